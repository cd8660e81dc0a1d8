"""glum, on a tabmat matrix that stores the categorical columns as codes."""

from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import tabmat
from datasets import RATING_FACTORS, Array
from glum import GeneralizedLinearRegressor

from peers.task import FEATURES, Task


def encode_policies(rows: pl.DataFrame, dtype: np.dtype[Any]) -> Any:
    numeric = tabmat.DenseMatrix(rows.select(FEATURES).to_numpy(order="c").astype(dtype, copy=False))
    # tabmat checks a plain array of codes in a Python loop, but not a pandas categorical.
    categorical = [
        tabmat.CategoricalMatrix(
            pd.Categorical.from_codes(rows[name].to_numpy(), range(levels)), drop_first=True, dtype=dtype
        )
        for name, levels in RATING_FACTORS.items()
    ]
    return tabmat.SplitMatrix([numeric, *categorical])


def generalized_linear_model(task: Task) -> Array:
    train, dtype = task.workload.train, np.dtype(task.options["dtype"])
    rows, test = task.read_frames()
    model = GeneralizedLinearRegressor(
        family=train["family"],
        alpha=train["l2"],
        solver="irls-ls",
        gradient_tol=train["tolerance"],
        max_iter=train["max_iterations"],
        force_all_finite=False,
    )
    counts, offset = (rows[name].to_numpy().astype(dtype) for name in ("label", "log_exposure"))
    model.fit(encode_policies(rows, dtype), counts, offset=offset)
    return np.asarray(model.predict(encode_policies(test, dtype), offset=test["log_exposure"].to_numpy()))
