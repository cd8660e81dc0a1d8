"""Compares Sheaf's forecasts with the seasonal naive forecast, statsforecast and mlforecast on public data.

Every system receives only the history of each series and the columns that are known in advance, and this script
computes all errors. `series.py` lists the collections and their sources.
"""

import argparse
import json
import os
import subprocess
import tempfile
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
from lightgbm import LGBMRegressor
from mlforecast import MLForecast
from mlforecast.lag_transforms import RollingMean
from mlforecast.target_transforms import Differences, LocalStandardScaler
from series import REPORTED, TUNING, Collection, load
from statsforecast.models import IMAPA, AutoETS


def fill_gaps(data: Collection) -> list[pd.DataFrame]:
    """Returns the history of each series with a row in every period, which the peers need."""
    histories = [rows.set_index("ds") for _, rows in data.history.groupby("unique_id")]
    return [rows.asfreq(data.frequency, method="ffill").reset_index() for rows in histories]


def seasonal_naive(data: Collection) -> pd.DataFrame:
    forecasts = [np.resize(rows.y.to_numpy()[-data.season :], data.horizon) for rows in fill_gaps(data)]
    return pd.DataFrame({"prediction": np.concatenate(forecasts)})


def statsforecast(data: Collection) -> pd.DataFrame:
    """Runs AutoETS, or IMAPA on a series that is mostly zero. Neither uses other columns."""
    forecasts = []
    for rows in fill_gaps(data):
        model = IMAPA() if (rows.y == 0).mean() > 0.5 else AutoETS(season_length=data.season)
        forecasts.append(model.forecast(rows.y.to_numpy(), data.horizon)["mean"])
    return pd.DataFrame({"prediction": np.concatenate(forecasts)})


def mlforecast(data: Collection) -> pd.DataFrame:
    """Runs default LightGBM recursively, on lags and a rolling mean of standardized seasonal differences.

    Series with known columns, holidays or mostly zeros are not differenced, because their levels are what matters.
    """

    def add_calendar(rows: pd.DataFrame) -> pd.DataFrame:
        times = rows.ds.dt
        return rows.assign(
            ds=periods.get_indexer(rows.ds),
            cycle=times.hour if is_hourly else times.month,
            weekday=times.weekday if is_hourly or data.frequency in ("B", "D") else 0,
            holiday=data.holidays is not None and times.date.isin(data.holidays.day),
        )

    periods = pd.date_range(data.rows.ds.min(), data.rows.ds.max(), freq=data.frequency)
    is_hourly = periods.hour.nunique() > 1
    keeps_levels = data.known or data.holidays is not None or (data.history.y == 0).mean() > 0.5
    seasonal_lags = [data.season * cycle for cycle in range(1, 8 if is_hourly else 3)]
    model = MLForecast(
        {"prediction": LGBMRegressor(n_jobs=1, verbose=-1)},
        freq=1,
        lags=sorted({*range(1, 13), *seasonal_lags, *([52] if data.frequency == "W" else [])}),
        lag_transforms={1: [RollingMean(max(data.season, 4))]},
        target_transforms=[*([] if keeps_levels else [Differences([data.season])]), LocalStandardScaler()],
    )
    model.fit(add_calendar(pd.concat(fill_gaps(data), ignore_index=True)), static_features=[], dropna=False)
    return model.predict(data.horizon, X_df=add_calendar(data.future.drop(columns="y")))


def sheaf(program: Path, overrides: list[str], data: Collection) -> pd.DataFrame:
    tables = {"series": pd.concat([data.history, data.future.assign(y=np.nan)]) if data.known else data.history}
    forecast: dict[str, object] = {"horizon": data.horizon, **({"known": data.known} if data.known else {})}
    if data.holidays is not None:
        tables = {"holidays": data.holidays, **tables}
        forecast["holidays"] = "holidays"
    job = {
        "version": 1,
        "name": "forecast",
        "tables": {name: f"{name}.parquet" for name in tables},
        "prepare": "SELECT * FROM series",
        "columns": {"target": "y", "time": "ds", "group": "unique_id"},
        "forecast": forecast,
        "train": {"algorithm": "gradient_boosting", "task": "regression"},
        "predict": {"to": "future"},
    }
    with tempfile.TemporaryDirectory() as directory:
        for name, table in tables.items():
            table.to_parquet(Path(directory, f"{name}.parquet"), index=False)
        Path(directory, "job.yaml").write_text(json.dumps(job))
        command = [str(program.resolve()), "run", "job.yaml", "--workers=1", "--threads=1", "--quiet", "--output=json"]
        command += [f"--set={override}" for override in overrides]
        result = json.loads(subprocess.check_output(command, cwd=directory))
        rows = pd.read_parquet(Path(directory, "future")).sort_values(["unique_id", "ds"])
    if list(rows.ds.dt.tz_localize(None)) != list(data.future.ds):
        raise ValueError("Sheaf forecast other times than those of the collection")
    rows.attrs["warnings"] = result["warnings"]
    return rows


def measure(system: Callable[[Collection], pd.DataFrame], tables: list[Collection]) -> dict[str, object]:
    start = sum(os.times()[:4])
    results = [system(data) for data in tables]
    seconds = sum(os.times()[:4]) - start

    rows = pd.concat(results)
    forecast = rows["prediction"].to_numpy()
    actual = np.concatenate([data.future.y for data in tables])
    errors = np.abs(forecast - actual)
    changes = [history.y.diff(data.season) for data in tables for history in fill_gaps(data)]
    by_series = errors.reshape(len(changes), -1)
    figures = {
        "mase": np.mean(by_series.mean(axis=1) / [change.abs().mean() for change in changes]),
        # On intermittent demand, MASE rewards a forecast of zero, and RMSSE the right mean.
        "rmsse": np.mean(np.sqrt((by_series**2).mean(axis=1) / [(change**2).mean() for change in changes])),
        "smape": np.mean(200 * errors / np.maximum(np.abs(forecast) + np.abs(actual), 1e-300)),
        "cpu_seconds": seconds,
    }
    if "prediction_lower" in rows:
        figures["coverage"] = np.mean((rows["prediction_lower"] <= actual) & (rows["prediction_upper"] >= actual))
    rounded = {name: round(float(value), 3) for name, value in figures.items()}
    messages = [text for result in results for text in result.attrs.get("warnings", [])]
    return {"series": len(changes), **rounded, "warnings": messages}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("collections", nargs="*", help="by default, all of the half")
    parser.add_argument("--half", choices=["tuning", "reported"], default="tuning")
    parser.add_argument("--data", type=Path, default=Path("data"), help="the directory with the cloned repositories")
    parser.add_argument("--sample", type=int, help="the number of random series of each collection; by default, all")
    parser.add_argument("--singles", type=int, default=10, help="the number of series that get a model of their own")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the samples")
    parser.add_argument("--systems", default="naive,statsforecast,mlforecast,sheaf")
    parser.add_argument("--set", action="append", default=[], help="override a key of Sheaf's job")
    args = parser.parse_args()
    warnings.filterwarnings("ignore", "Found null values")  # LightGBM accepts the missing lags of short series.
    systems: dict[str, Callable[[Collection], pd.DataFrame]] = {
        "naive": seasonal_naive,
        "statsforecast": statsforecast,
        "mlforecast": mlforecast,
        "sheaf": partial(sheaf, args.program, args.set),
    }
    for name in args.collections or (TUNING if args.half == "tuning" else REPORTED):
        tables = load(name, args.data, args.singles if name.endswith("@single") else args.sample, args.seed)
        for system in args.systems.split(","):
            labels = {"collection": name, "seed": args.seed, "system": system}
            print(json.dumps(labels | measure(systems[system], tables)), flush=True)


if __name__ == "__main__":
    main()
