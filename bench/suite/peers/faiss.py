"""faiss, with its default initialization from random rows."""

import faiss
import numpy as np
from datasets import SEED, Array

from peers.task import Task


def kmeans(task: Task) -> Array:
    train = task.workload.train
    x, _, test = task.read("c")
    # By default, faiss trains on a sample of 256 rows per center.
    model = faiss.Kmeans(
        x.shape[1], train["k"], niter=train["max_iterations"], max_points_per_centroid=len(x), seed=SEED
    )
    model.train(x)
    return np.asarray(model.assign(test)[0])
