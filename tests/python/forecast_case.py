"""Synthetic sales of a few shops, and helpers to forecast them."""

import numpy as np
import pandas as pd
from program import Case

KEYS = ["region", "shop"]
BOOSTING = {"algorithm": "gradient_boosting", "task": "regression", "trees": 20}
LINEAR = {"algorithm": "linear_regression", "l2": 0.001}
SECTIONS = {
    "columns": {"target": "units", "time": "day", "group": KEYS},
    "forecast": {"horizon": 7},
    "split": {"by": "time", "test": "7d"},
    "train": BOOSTING,
}
DAYS = pd.date_range("2024-01-01", periods=70).date
TEST_START = DAYS[-7]


def make_sales(shops=6):
    """Returns series with a weekly season and 10% noise, whose sizes differ by powers of ten."""
    random = np.random.default_rng(3)
    frames = []
    for shop in range(shops):
        season = np.resize(random.uniform(0.5, 1.5, 7), len(DAYS))
        units = 10.0 ** (shop % 6) * season * random.normal(1, 0.1, len(DAYS))
        region = ["O'Hare", "<west>"][shop % 2]
        frames.append(pd.DataFrame({"region": region, "shop": shop // 2, "day": DAYS, "units": units}))
    return pd.concat(frames, ignore_index=True)


class ForecastCase(Case):
    @classmethod
    def fit(cls, name, rows, **sections):
        """Trains with `SECTIONS`, of which a section that is `None` is left out."""
        return cls.train(name, rows, **{key: value for key, value in (SECTIONS | sections).items() if value})

    @classmethod
    def forecast(cls, model, history, flags=""):
        history.to_parquet(cls.folder / "history.parquet", index=False)
        cls.sheaf(f"predict {model} --table rows=history.parquet --to {model}-future {flags}")
        return cls.read(f"{model}-future")

    @classmethod
    def read(cls, directory):
        rows = pd.read_parquet(cls.folder / directory)
        order = [name for name in [*KEYS, "day", "forecast_step"] if name in rows]
        return rows.sort_values(order, ignore_index=True)
