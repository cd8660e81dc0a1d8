"""Jobs with typed sections. mypy checks this file in CI, and `test_typed_jobs.py` runs the first job.

mypy reports an unused `type: ignore`, so each of these comments asserts that it rejects the line for that reason.
"""

from pathlib import Path

import sheaf
from sheaf.checks import NoLookAhead, NotNull, Range, RowCount
from sheaf.estimators import GradientBoostingRegressor
from sheaf.learners import EarlyStopping, GradientBoosting, KMeans, Torch
from sheaf.sections import (
    Columns,
    Evaluate,
    Events,
    Limit,
    PointInTime,
    Predict,
    Publish,
    SearchRange,
    Split,
    Table,
    TimeSplit,
    Tune,
    View,
)
from sheaf.steps import Hash, Impute, OneHot, Rename, Sql


def create_job() -> sheaf.Job:
    return sheaf.Job(
        name="typed",
        seed=3,
        tables={
            "orders": Table(Path("orders.parquet"), time="at"),
            "earlier": View("SELECT * FROM orders", time="at"),
        },
        point_in_time=PointInTime("orders", by="country", windows=["7d"], earlier=Events(count=True, mean="amount")),
        columns=Columns(target="returned", key="order_id", time="at"),
        checks=[
            NotNull(["items"]),
            Range("items", min=0, max=5, severity="warn"),
            RowCount(min=1),
            NoLookAhead(dates=0),
        ],
        split=TimeSplit(test=0.2, validation=0.2),
        features=[
            Impute("amount", strategy="median", indicator=False, id="amounts"),
            Sql({"id": "items * 2"}),
            Rename({"id": "doubled"}, id="names"),
            OneHot("country"),
        ],
        train=GradientBoosting(task="binary", trees=4, early_stopping=EarlyStopping(2)),
        tune=Tune(trials=2, space={"train.learning_rate": SearchRange(log=[0.1, 0.5])}),
        evaluate=Evaluate(metrics=["auc", "lift@10"], limits={"test.auc": Limit(min=0.6)}),
        publish=Publish(),
        predict=Predict("scored", from_="history"),
    )


class Query:
    """Stands for a PySpark DataFrame or an Ibis table."""

    columns = ("a", "b")


def accepted() -> None:
    sheaf.Job(columns={"target": "y"}, features=[{"one_hot": "*"}], train={"algorithm": "lightgbm"}, split=None)
    sheaf.Job(prepare=Query(), features=[Hash("city", 64, as_="cities")], shard_rows=1024)
    sheaf.Job(train=[Torch(task="binary", module=Query), GradientBoostingRegressor(n_estimators=5, seed=1)])


def rejected() -> None:
    sheaf.Job(colums=Columns(target="y"))  # type: ignore[call-arg]
    sheaf.Job(prepare=3)  # type: ignore[arg-type]
    Columns(tagret="y")  # type: ignore[call-arg]
    Split(by="radnom")  # type: ignore[arg-type]
    Evaluate(metrics=["acu"])  # type: ignore[list-item]
    Impute("age", stratgy="mean")  # type: ignore[call-arg]
    Range("age", severity="warning")  # type: ignore[arg-type]
    GradientBoosting(tres=5)  # type: ignore[call-arg]
    GradientBoosting(trees="many")  # type: ignore[arg-type]
    KMeans()  # type: ignore[call-arg]
    GradientBoostingRegressor(n_estimator=5)  # type: ignore[call-arg]
