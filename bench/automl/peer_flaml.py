"""FLAML with its default learners and resampling, on one thread.

    python peer_flaml.py TABLE SECONDS

Reads train.parquet and test.parquet in the current directory, and writes flaml.json.
"""

import json
import sys
import time
from pathlib import Path
from unittest import mock

import pandas as pd
from flaml import AutoML
from tables import SEED, TABLES


def read_rows(path: str) -> pd.DataFrame:
    """Returns a table whose strings have the type `object`, which FLAML treats as categories."""
    frame = pd.read_parquet(path)
    return frame.astype(dict.fromkeys(frame.select_dtypes("string"), object))


def main() -> None:
    table, budget = TABLES[sys.argv[1]], float(sys.argv[2])
    train, test = read_rows("train.parquet"), read_rows("test.parquet").drop(columns="row")
    labels, model, start = train.pop("label"), AutoML(), time.process_time()
    # FLAML checks its budget with `time.time`. With the CPU clock, other programs cannot use up a part of that budget.
    with mock.patch("time.time", time.process_time):
        model.fit(
            train, labels, task=table.task, metric=table.metric, time_budget=budget, n_jobs=1, seed=SEED, verbose=0
        )
    cpu_s = time.process_time() - start
    predictions = model.predict(test) if table.task == "regression" else model.predict_proba(test)
    result = {"cpu_s": cpu_s, "model": model.best_estimator, "predictions": predictions.tolist()}
    Path("flaml.json").write_text(json.dumps(result))


if __name__ == "__main__":
    main()
