"""`ALS`."""

from __future__ import annotations

from dataclasses import dataclass

import pyarrow as pa
from pyspark.sql.types import FloatType

from .._frame import Column, Frame
from .._text import string
from ._operator import ESTIMATORS, Attributes, Model, Operator, register
from ._sql import NAN, require
from ._training import TrainedModel, run_training

_SIDES = ("user", "item")


def _read_key(op: Operator, frame: Frame, side: str) -> str:
    value = op.double(frame, op[f"{side}Col"])
    message = f"ALS: {side}Col must hold 32-bit integers, but contains {{}}"
    return f"bigint({require(f'{value} = try_cast({value} AS INT)', value, message)})"


@dataclass
class Factors(TrainedModel):
    """The model of `ALS`, with the known users and items."""

    keys: dict[str, list[int]]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        frame, (rating,) = self.trained.call_with(frame, {s: _read_key(op, frame, s) for s in _SIDES}, "predict")
        if op.choice("coldStartStrategy", "nan", "drop") == "drop":
            frame = frame.filter(f"{rating} IS NOT NULL")
        sql = f"float(coalesce({rating}, {NAN}))"
        return op.append(frame, Column(op["predictionCol"], sql, FloatType(), nullable=False))

    def _list_factors(self, op: Operator, side: str) -> Frame:
        stored = self.trained.stored
        found = (stored.user_factors if side == "user" else stored.item_factors)(self.keys[side])
        columns = {
            "id": pa.array(self.keys[side], pa.int32()),
            "features": found["factors"].cast(pa.list_(pa.float32())),
        }
        return op.session.engine.from_arrow(pa.table(columns))

    def _recommend(self, op: Operator, side: str, count: int, subset: Frame | None = None) -> Frame:
        """Scores all pairs. Sheaf's own top-k search would leave out the training pairs, which Spark includes."""
        other = "item" if side == "user" else "user"
        frames = {s: op.session.engine.from_arrow(pa.table({s: self.keys[s]})).with_new_ids() for s in _SIDES}
        ids = {s: frame.columns[0].sql for s, frame in frames.items()}
        if subset is not None:
            frames[side] = frames[side].join(
                subset, f"{ids[side]} = {subset.column(op[f'{side}Col']).sql}", "LEFT SEMI"
            )
        pairs, (rating,) = self.trained.call_with(frames[side].join(frames[other], "true"), ids, "predict")
        pairs, (rank,) = pairs.compute(
            [f"row_number() OVER (PARTITION BY {ids[side]} ORDER BY {rating} DESC, {ids[other]})"]
        )
        entry = f"named_struct({string(op[f'{other}Col'])}, int({ids[other]}), 'rating', float({rating}))"
        best = Column("recommendations", f"collect_list({entry} ORDER BY {rank})")
        return pairs.filter(f"{rank} <= {count}").aggregate([Column(op[f"{side}Col"], f"int({ids[side]})")], [best])

    def attributes(self, op: Operator) -> Attributes:
        return {
            "rank": op["rank"],
            "userFactors": lambda: self._list_factors(op, "user"),
            "itemFactors": lambda: self._list_factors(op, "item"),
            "recommendForAllUsers": lambda count: self._recommend(op, "user", count),
            "recommendForAllItems": lambda count: self._recommend(op, "item", count),
            "recommendForUserSubset": lambda users, count: self._recommend(op, "user", count, users),
            "recommendForItemSubset": lambda items, count: self._recommend(op, "item", count, items),
        }


@register(ESTIMATORS, "ALS")
def _fit_als(op: Operator, frame: Frame) -> Model:
    values = {side: _read_key(op, frame, side) for side in _SIDES}
    keys = {side: [key for (key,) in op.query(frame, [sql], "GROUP BY 1 ORDER BY 1")] for side, sql in values.items()}
    values["target"] = op.finite(frame, "ratingCol") if op["ratingCol"] else "1D"
    learner = {"algorithm": "als", "rank": op["rank"], "l2": op["regParam"], "epochs": op["maxIter"]}
    learner |= {"nonnegative": op["nonnegative"], "cold_start": "drop", "task": "regression"}
    if op["implicitPrefs"]:
        learner |= {"implicit": True, "alpha": op["alpha"]}
    return Factors(run_training(op, frame, values, columns={role: role for role in values}, train=learner), keys)
