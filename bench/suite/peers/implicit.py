"""implicit, with 32-bit factors and its conjugate gradient (CG) solver, which by default takes three steps."""

import numpy as np
import polars as pl
from datasets import SEED, Array
from implicit.cpu.als import AlternatingLeastSquares
from metrics import TOP_K
from scipy import sparse
from threadpoolctl import threadpool_limits

from peers.task import Task

# implicit has its own threads, and is slower if BLAS starts more.
threadpool_limits(1, "blas")


def als(task: Task) -> Array:
    """Returns which recommendations are relevant, and sets `test_labels` to each user's number of relevant items."""
    train = task.workload.train
    rows, test = task.read_frames()
    for name in ("user", "item"):
        # The inner join drops the test rows of unknown users and items, as `cold_start: drop` does.
        indices = rows.select(pl.col(name).unique().sort()).with_row_index(f"{name}_index")
        rows, test = (table.join(indices, on=name).drop(name) for table in (rows, test))
    confidence = 1 + train["alpha"] * rows["label"].to_numpy().astype(np.float32)
    matrix = sparse.csr_matrix((confidence, (rows["user_index"].to_numpy(), rows["item_index"].to_numpy())))
    del rows, confidence
    model = AlternatingLeastSquares(
        factors=train["rank"],
        # Sheaf multiplies the penalty by the rows of each user or item. This is the geometric mean of the two averages.
        regularization=train["l2"] * matrix.nnz / np.sqrt(np.prod(matrix.shape)),
        iterations=train["epochs"],
        num_threads=task.threads,
        random_state=SEED,
    )
    model.cg_steps = task.options["cg_steps"]
    model.fit(matrix, show_progress=False)

    test_users, test_items = (test[name].to_numpy().astype(np.int64) for name in ("user_index", "item_index"))
    users, task.test_labels = np.unique(test_users, return_counts=True)
    items, _ = model.recommend(users, matrix[users], N=TOP_K, filter_already_liked_items=True)
    return np.isin(users[:, None] << 32 | items, test_users << 32 | test_items)
