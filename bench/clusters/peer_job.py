"""scikit-learn's side of measure.py, from Parquet to the loss: `python peer_job.py FILE kmeans|softmax SEED`."""

import json
import sys
import time

import numpy as np
import pyarrow.parquet as pq
from sklearn.cluster import KMeans
from sklearn.linear_model import LogisticRegression


def main() -> None:
    imports = time.process_time()
    table = pq.ParquetFile(sys.argv[1]).read(use_threads=False)
    x = np.column_stack([table[name] for name in table.column_names if name != "label"])
    if sys.argv[2] == "kmeans":
        fit = KMeans(20, n_init=1, random_state=int(sys.argv[3])).fit(x)
        # `inertia_` is summed in f32, too coarse for a million rows.
        loss = np.square(x - fit.cluster_centers_[fit.labels_]).sum(dtype=np.float64)
    else:
        y = table["label"].to_numpy()
        fit = LogisticRegression(C=1e6 / len(x), max_iter=1000).fit(x, y)
        loss = -np.log(fit.predict_proba(x)[np.arange(len(x)), np.searchsorted(fit.classes_, y)]).mean(dtype=np.float64)
    print(json.dumps({"imports": imports, "loss": float(loss)}))


if __name__ == "__main__":
    main()
