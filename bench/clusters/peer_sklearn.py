"""The fits of `crates/learn/examples/clusters_speed.rs` in scikit-learn, on one thread, over the rows that it wrote:

python peer_sklearn.py FILE COLUMNS
"""

import sys
import time

import numpy as np
from sklearn.cluster import KMeans
from sklearn.linear_model import LogisticRegression
from threadpoolctl import threadpool_limits

SEEDS = 8


def main() -> None:
    """Prints CPU seconds, steps and losses, of k-means the means over eight seeds."""
    columns = int(sys.argv[2])
    rows = np.fromfile(sys.argv[1], dtype=np.float32).reshape(-1, columns + 1)
    x, y = np.ascontiguousarray(rows[:, :columns]), rows[:, columns].astype(int)
    with threadpool_limits(1):
        start = time.process_time()
        fits = [KMeans(20, random_state=seed).fit(x) for seed in range(1, SEEDS + 1)]
        seconds = (time.process_time() - start) / SEEDS
        steps, loss = (
            np.mean([value(fit) for fit in fits]) for value in (lambda fit: fit.n_iter_, lambda fit: fit.inertia_)
        )
        print(f"kmeans: {seconds:.2f} s, {steps:.0f} steps, loss {loss / len(x):.4f}")
        start = time.process_time()
        classes = LogisticRegression(C=1e6 / len(x), max_iter=1000).fit(x, y)
        seconds = time.process_time() - start
        loss = -np.log(classes.predict_proba(x)[np.arange(len(x)), y]).mean()
        print(f"logistic_regression: {seconds:.2f} s, {classes.n_iter_[0]} steps, loss {loss:.4f}")


if __name__ == "__main__":
    main()
