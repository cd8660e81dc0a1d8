"""Compares the coverage and width of Sheaf's 90% prediction intervals with MAPIE's, on the larger regression tables.

    pip install -r bench/quality/requirements.txt
    python bench/quality/intervals.py PROGRAM [--tables A,B] [--data DIR]

All systems train 100 boosted trees on the same rows, and calibrate on the same held-out rows.
The list includes held-out tables, so do not choose settings with it. Tables with related rows run only if --tables
names them. Most are split by time or by group, where no method guarantees its coverage.
"""

import argparse
import json
import logging
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
from lightgbm import LGBMRegressor
from mapie.conformity_scores import ResidualNormalisedScore
from mapie.regression import ConformalizedQuantileRegressor, SplitConformalRegressor
from splits import Floats, Split, load_split
from systems import Sheaf
from tables import INDEPENDENT, SECOND_SET, TABLES

LEVEL = 0.9
MIN_TEST_ROWS = 2000
SEED = 7


def find_calibration_start(split: Split) -> int:
    return len(split.train) * 3 // 4


def run_sheaf(program: Path, split: Split) -> Floats:
    """Returns the lower and the upper bound of each test row."""
    system = Sheaf(program, "gradient_boosting")
    job = {
        "version": 1,
        "name": "intervals",
        "tables": {"rows": "train.parquet"},
        "columns": {"target": "label"},
        "split": {"by": "column", "column": "part"},
        "train": {"algorithm": system.algorithm, "task": "regression", "trees": 100, "learning_rate": 0.1},
        "evaluate": {"prediction_intervals": LEVEL},
        "publish": {"model": "intervals"},
    }
    part = np.where(split.train.index < find_calibration_start(split), "train", "validation")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "job.json").write_text(json.dumps(job))
        split.train.assign(part=part).to_parquet(folder / "train.parquet", index=False)
        split.test.drop(columns="label").reset_index(names="row").to_parquet(folder / "test.parquet", index=False)
        system.call(folder, "run", "job.json", "--workers=1")
        system.call(folder, "predict", "intervals@1", "--local", "--input=test.parquet", "--keep=row", "--to=scored")
        scored = pd.concat(map(pd.read_parquet, folder.glob("scored/*.parquet"))).sort_values("row")
    return np.asarray(scored[["prediction_lower", "prediction_upper"]])


def run_mapie(split: Split) -> dict[str, Floats]:
    """Returns the bounds of constant-width, residual-normalized and conformalized quantile regression with LightGBM."""
    frame = pd.concat([split.train, split.test])
    labels = frame.pop("label").to_numpy()
    frame = frame.assign(**{name: pd.factorize(frame[name])[0] + 1 for name in split.categorical})
    categorical = [list(frame).index(name) for name in split.categorical]
    ends = [find_calibration_start(split), len(split.train)]
    train, calibration, test = zip(np.split(frame.to_numpy(), ends), np.split(labels, ends), strict=True)

    def fit(**params: object) -> LGBMRegressor:
        return LGBMRegressor(n_jobs=1, verbose=-1, **params).fit(*train, categorical_feature=categorical)

    point = fit()
    quantiles = [fit(objective="quantile", alpha=alpha) for alpha in ((1 - LEVEL) / 2, (1 + LEVEL) / 2, 0.5)]
    scale = LGBMRegressor(n_estimators=50, max_depth=3, n_jobs=1, verbose=-1)
    methods = {
        "constant": SplitConformalRegressor(point, LEVEL),
        "normalized": SplitConformalRegressor(
            point, LEVEL, ResidualNormalisedScore(scale, split_size=0.5, random_state=SEED)
        ),
        "quantile": ConformalizedQuantileRegressor(quantiles, LEVEL, prefit=True),
    }
    # Sheaf cuts the intervals of a non-negative target at 0, so MAPIE gets the same advantage.
    floor = 0 if split.train["label"].min() >= 0 else -np.inf
    return {
        name: np.maximum(method.conformalize(*calibration).predict_interval(test[0])[1][:, :, 0], floor)
        for name, method in methods.items()
    }


def measure(bounds: Floats, labels: Floats) -> dict[str, float]:
    lower, upper = bounds.T
    miss = np.maximum(lower - labels, 0) + np.maximum(labels - upper, 0)
    width = np.mean(upper - lower)
    return {"coverage": np.mean(miss == 0), "width": width, "score": width + 2 / (1 - LEVEL) * np.mean(miss)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="Sheaf's executable")
    names = [name for name, table in INDEPENDENT.items() if table.task == "regression" and name not in SECOND_SET]
    parser.add_argument("--tables", default=",".join(names))
    parser.add_argument("--data", type=Path, default=Path(__file__).with_name(".work"), help="the download directory")
    arguments = parser.parse_args()
    logging.disable(logging.INFO)

    results = {}
    for name in arguments.tables.split(","):
        split = load_split(TABLES[name], arguments.data, SEED)
        if len(split.test) >= MIN_TEST_ROWS:
            for method, bounds in {"sheaf": run_sheaf(arguments.program.resolve(), split), **run_mapie(split)}.items():
                results[name, len(split.test), method] = measure(bounds, split.test["label"].to_numpy())
    table = pd.DataFrame(results).T.rename_axis(["table", "test rows", "method"]).unstack()
    print(f"Coverage\n{table['coverage'].round(4).to_string()}")
    for metric in ("width", "score"):
        ratios = table[metric].drop(columns="sheaf").rdiv(table[metric]["sheaf"], axis=0)
        print(f"\nSheaf's {metric} divided by MAPIE's\n{ratios.round(3).to_string()}")
        print("Geometric mean:", (ratios.prod() ** (1 / len(ratios))).round(3).to_dict())


if __name__ == "__main__":
    main()
