"""Synthetic loans, and jobs that split them by a column so that other libraries can use the same rows."""

import numpy as np
import pandas as pd

import sheaf

X = ["income", "debt", "years", "noise"]


def loans(rows=3000):
    draw = np.random.default_rng(3)
    frame = pd.DataFrame(draw.normal(size=(rows, 4)) * [20, 3, 1, 1] + [50, 9, 5, 0], columns=X)
    frame["years"] = frame["years"].round()
    frame["id"] = np.arange(rows)
    frame["branch"] = frame["id"] % 40
    frame["sex"] = np.where(frame["income"] + draw.normal(0, 40, rows) > 50, "m", "f")
    frame["region"] = draw.choice(np.array(["north", "south", None]), rows)
    frame["weight"] = draw.integers(1, 4, rows) / 2
    frame["part"] = draw.choice(["train", "validation", "test"], rows)
    risk = 0.4 * frame["debt"] - 0.04 * frame["income"] - 0.5 * frame["years"]
    frame["bad"] = draw.random(rows) < 1 / (1 + np.exp(-risk))
    frame["amount"] = 30 + 2 * risk + draw.gamma(2, 2, rows)
    frame["grade"] = np.digitize(risk + draw.normal(0, 1, rows), [-2, -1, 0.5])
    return frame


ROWS = loans()


def part(name):
    return ROWS[ROWS["part"] == name]


def job(target="bad", roles=None, rows=ROWS, **sections):
    roles = {"target": target, "key": "id", **(roles or {})}
    sections = {
        "split": {"by": "column", "column": "part"},
        "train": {"algorithm": "logistic_regression", "l2": 0.1},
        **sections,
    }
    used = [*X, *roles.values(), sections["split"].get("column")]
    ignore = [name for name in rows.columns if name not in used]
    return sheaf.Job(
        {"name": "loans", "shard_rows": 512}, tables={"loans": rows}, columns={**roles, "ignore": ignore}, **sections
    )


def run(*arguments, **sections):
    return job(*arguments, **sections).run(quiet=True)
