"""Boosted trees at their defaults but for 255 leaves, on two workers and with all segments measured, beside LightGBM.

    pip install lightgbm==4.7.0 scikit-learn pyarrow
    python ../logistic/make_higgs.py FOLDER 1800000
    python defaults.py PROGRAM FOLDER

Prints CPU seconds of all processes. LightGBM runs on one thread, where it wastes least, and its imports do not count.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

import lightgbm
from sklearn.metrics import roc_auc_score

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from higgs import read  # noqa: E402


def cpu() -> float:
    return sum(os.times()[:4])


def ours(program: str, data: str) -> float:
    job = {
        "version": 1,
        "name": "bench",
        "tables": {"rows": data},
        "columns": {"target": "label"},
        "split": {"by": "column", "column": "part"},
        "train": {"algorithm": "gradient_boosting", "objective": "binary", "max_leaves": 255},
    }
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "job.json").write_text(json.dumps(job))
        command = [program, "run", "job.json", "--allow-root", data, "--workers", "2", "--quiet", "-o", "json"]
        return float(json.loads(subprocess.check_output(command, cwd=folder))["metrics"]["test"]["auc"])


def main() -> None:
    program, data = map(os.path.abspath, sys.argv[1:3])
    began = cpu()
    auc = ours(program, data)
    own, began = cpu() - began, cpu()
    print(f"sheaf {own:.1f} CPU s, test AUC {auc:.5f}", flush=True)
    _, x, y, train = read(data)
    parameters = {"objective": "binary", "num_leaves": 255, "num_threads": 1, "verbosity": -1}
    model = lightgbm.train(parameters, lightgbm.Dataset(x[train], y[train]))
    for name, rows in (("test", ~train), ("train", train)):
        auc = roc_auc_score(y[rows], model.predict(x[rows], num_threads=1))
        print(f"LightGBM {cpu() - began:.1f} CPU s up to its {name} AUC {auc:.5f}: ratio {own / (cpu() - began):.2f}")


if __name__ == "__main__":
    main()
