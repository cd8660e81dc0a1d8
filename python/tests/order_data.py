"""A small table of orders, and a job that predicts their returns."""

import numpy as np
import pandas as pd

import sheaf

ROWS = 400


def orders() -> pd.DataFrame:
    """Returns orders of which the expensive ones tend to be returned. Some amounts are missing."""
    draw = np.random.default_rng(7)
    amount = draw.uniform(1, 100, ROWS).round(2)
    frame = pd.DataFrame(
        {
            "order_id": np.arange(ROWS) + 1000,
            "amount": np.where(draw.random(ROWS) < 0.1, np.nan, amount),
            "items": draw.integers(1, 9, ROWS),
            "country": draw.choice(["DE", "FR", "NO"], ROWS),
            "returned": amount + draw.normal(0, 20, ROWS) > 60,
        }
    )
    return frame.set_index(frame["order_id"].map("row {}".format).rename("row"))


def returns(frame: object) -> sheaf.Job:
    """Returns a job over the orders whose query filters rows and derives a column."""
    return sheaf.Job(
        {"name": "returns"},
        tables={"orders": frame},
        prepare="SELECT order_id, ln(amount) AS log_amount, items, country, returned\nFROM orders WHERE items < 8\n",
        columns={"target": "returned", "key": "order_id"},
        split={"by": "random", "test": 0.25},
        features=[{"impute": {"columns": "log_amount", "strategy": "mean"}}, {"one_hot": "country"}],
        train={"algorithm": "logistic_regression", "l2": 0.01},
        publish={"model": "returns"},
    )
