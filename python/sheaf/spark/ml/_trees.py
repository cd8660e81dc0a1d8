"""Decision trees, random forests and gradient-boosted trees."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from pyspark.sql.types import DoubleType

from .._errors import UnsupportedError
from .._frame import Column, Frame
from ._classifier import Classifier, inspect_labels, train_classifier
from ._linear import to_sparse
from ._lookup import look_up
from ._operator import ESTIMATORS, Attributes, Model, Operator, register
from ._regression import Regressor, train_regressor
from ._sql import array, constant_array
from ._training import Floats, Trained, TrainedModel, predict_one, read_features
from ._vectors import dense_column

_MAX_WEIGHT_RATIO = 10_000
"""The split search counts weights in units of 1/32,766 of the largest one."""


def normalize_sum(values: Floats) -> Floats:
    """Divides values by their sum, unless that is zero."""
    return values / (float(values.sum()) or 1.0)


class _Node(NamedTuple):
    """A node of a tree, with the condition that leads to it."""

    stored: tuple[int, ...]
    """The node of each copy that contains it. Leaf `n` is `~n`."""
    depth: int
    condition: str

    @property
    def is_leaf(self) -> bool:
        return max(self.stored) < 0


@dataclass
class Tree(Model):
    """One tree of a model. A multiclass tree has a stored copy per class, without the splits that do not affect it."""

    trained: Trained
    position: int

    @property
    def copies(self) -> list[dict[str, Any]]:
        """The stored trees."""
        count = len(self.trained.parameters["base"])
        return list(self.trained.parameters["trees"][self.position * count : (self.position + 1) * count])

    def _find_feature(self, tree_input: int) -> tuple[int, list[str]]:
        """Returns the index in the vector and the categories of a feature, or of the feature behind an encoding."""
        features = self.trained.features
        if tree_input < len(features):
            return features[tree_input]
        return features[int(self.trained.parameters["encodings"][tree_input - len(features)]["feature"])]

    def _list_left_categories(self, tree: dict[str, Any], node: int) -> list[int]:
        """Returns the categories that go left. A split has a list of them, or a bitset of an encoding's values."""
        stored = tree["slots"][node]
        if not isinstance(stored, str):
            return list(stored)
        bitset = int.from_bytes(bytes.fromhex(stored), "little")
        encoding = self.trained.parameters["encodings"][tree["feature"][node] - len(self.trained.features)]
        return [slot for slot, value in enumerate(encoding["values"][:-1]) if bitset >> value & 1]

    def _describe_split(self, tree: dict[str, Any], node: int) -> tuple[str, str]:
        index, names = self._find_feature(tree["feature"][node])
        left, right = f"<= {tree['threshold'][node]}", f"> {tree['threshold'][node]}"
        if tree["categorical"][node]:
            categories = sorted(float(names[slot]) for slot in self._list_left_categories(tree, node))
            left = f"in {{{','.join(map(str, categories))}}}"
            right = f"not {left}"
        return f"If (feature {index} {left})", f"Else (feature {index} {right})"

    def walk(self) -> Iterator[_Node]:
        """Yields the nodes in preorder, by descending all copies together."""
        pending = [_Node(tuple(0 if tree["feature"] else -1 for tree in self.copies), 0, "")]
        while pending:
            node = pending.pop()
            yield node
            places = list(zip(self.copies, node.stored, strict=True))
            splits = {self._describe_split(tree, at) for tree, at in places if at >= 0}
            if len(splits) > 1:
                raise UnsupportedError(
                    "the nodes of a tree with this many classes and features: each class has its own"
                )
            for left, right in splits:
                for side, condition in (("right", right), ("left", left)):
                    children = tuple(tree[side][at] if at >= 0 else at for tree, at in places)
                    pending.append(_Node(children, node.depth + 1, condition))

    def count_nodes(self) -> int:
        """Returns the number of splits and leaves."""
        return sum(1 for _ in self.walk())

    def number_leaf(self, leaves: str) -> str:
        """Returns the position of a row's leaf from the left, given the result of `predict_leaves`."""
        paths = np.array([node.stored for node in self.walk() if node.is_leaf])
        # A copy's leaf stands for a run of leaves. The row's leaf is where the last of its runs starts.
        starts = (constant_array(np.unique(~column, return_index=True)[1]) for column in paths.T)
        numbers = (f"get({own}, {leaves}[{at}])" for at, own in enumerate(starts, self.position * len(self.copies)))
        return f"array_max({array(numbers)})"

    def _predict(self, op: Operator, leaf: _Node) -> float:
        model = self.trained.parameters
        values = np.array([tree["value"][~at] for tree, at in zip(self.copies, leaf.stored, strict=True)])
        if op.name.startswith("GBT"):
            margin = values[0] + (0 if self.position else model["base"][0])
            return float(margin / _list_weights(op)[self.position] / (2 if model["task"] == "binary" else 1))
        scores = model["base"] + values * (len(model["trees"]) // len(values))
        if model["task"] == "multiclass":
            return float(self.trained.artifact["pipeline"]["schema"]["classes"][scores.argmax()])
        return float(scores[0] > 0.5 if model["task"] == "binary" else scores[0])

    def describe(self, op: Operator, indent: int) -> str:
        """Returns the rules in the format of `toDebugString`."""
        text = ""
        for node in self.walk():
            text += f"{' ' * (indent + node.depth - 1)}{node.condition}\n" if node.condition else ""
            text += f"{' ' * (indent + node.depth)}Predict: {self._predict(op, node)}\n" if node.is_leaf else ""
        return text

    def sum_gains(self) -> Floats:
        """Returns the total gain of each feature."""
        gains = np.zeros(self.trained.size)
        for tree in self.copies:
            for feature, gain in zip(tree["feature"], tree["gain"], strict=True):
                gains[self._find_feature(feature)[0]] += gain
        return gains

    def attributes(self, op: Operator) -> Attributes:
        return {
            "numFeatures": self.trained.size,
            "numNodes": self.count_nodes,
            "depth": lambda: max(node.depth for node in self.walk()),
            "featureImportances": lambda: to_sparse(normalize_sum(self.sum_gains())),
            "rules": lambda: self.describe(op, 2),
        }


def _list_weights(op: Operator) -> list[float]:
    return [1.0] + [op["stepSize"]] * (op["maxIter"] - 1) if op.name.startswith("GBT") else [1.0] * int(op["numTrees"])


def _list_trees(trained: Trained) -> list[Tree]:
    return [Tree(trained, i) for i in range(len(trained.parameters["trees"]) // len(trained.parameters["base"]))]


def _describe_trees(model: TrainedModel, op: Operator) -> Attributes:
    trees = _list_trees(model.trained)
    attributes: Attributes = {"predictLeaf": lambda features: predict_one(model, op, "leafCol", features)}
    if op.name.startswith("DecisionTree"):
        return attributes | trees[0].attributes(op)
    weights = _list_weights(op)[: len(trees)]

    def compute_importances() -> Any:
        gains = (tree.sum_gains() if op.name.startswith("GBT") else normalize_sum(tree.sum_gains()) for tree in trees)
        return to_sparse(normalize_sum(sum(gains, np.zeros(model.trained.size))))

    return attributes | {
        "trees": [(op, tree) for tree in trees],
        "getNumTrees": len(trees),
        "treeWeights": weights,
        "totalNumNodes": lambda: sum(tree.count_nodes() for tree in trees),
        "featureImportances": compute_importances,
        "rules": lambda: "".join(
            f"  Tree {i} (weight {w}):\n{trees[i].describe(op, 4)}" for i, w in enumerate(weights)
        ),
    }


def _append_leaves(trained: Trained, op: Operator, frame: Frame) -> Frame:
    """Adds `leafCol`, for which Spark numbers the leaves from left to right."""
    if not op["leafCol"]:
        return frame
    frame, (leaves,) = trained.call(op, frame, "predict_leaves")
    numbers = [tree.number_leaf(leaves) for tree in _list_trees(trained)]
    is_single = op.name.startswith("DecisionTree")
    name = op["leafCol"]
    return op.append(frame, Column(name, numbers[0], DoubleType()) if is_single else dense_column(name, numbers))


@dataclass
class TreeClassifier(Classifier):
    """A classifier of one or more trees."""

    def raw_scores(self, op: Operator, frame: Frame, probabilities: Sequence[str]) -> tuple[Frame, list[str]]:
        if op.name == "GBTClassifier":
            frame, margins = super().raw_scores(op, frame, probabilities)
            return frame, [f"{margin} / 2" for margin in margins]
        if op.name == "RandomForestClassifier":
            return frame, [f"{probability} * {op['numTrees']}" for probability in probabilities]
        frame, (leaves,) = self.trained.call(op, frame, "predict_leaves")
        covers = []
        for at, tree in enumerate(self.trained.parameters["trees"]):
            frame, cover = look_up(op, frame, dict(enumerate(tree["leaf_cover"])), f"{leaves}[{at}]")
            covers.append(cover)
        frame, (cover,) = frame.compute([f"array_min({array(covers)})"])
        counts = [f"{probability} * {cover}" for probability in probabilities]
        return frame, counts if op.get("weightCol") else [f"rint({count})" for count in counts]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        return _append_leaves(self.trained, op, super().transform(op, frame))

    def attributes(self, op: Operator) -> Attributes:
        return super().attributes(op) | _describe_trees(self, op)


@dataclass
class TreeRegressor(Regressor):
    """A regression model of one or more trees."""

    def transform(self, op: Operator, frame: Frame) -> Frame:
        op.reject("varianceCol")
        return _append_leaves(self.trained, op, super().transform(op, frame))

    def attributes(self, op: Operator) -> Attributes:
        return super().attributes(op) | _describe_trees(self, op)


def _choose_feature_share(op: Operator, size: int) -> float:
    strategy = op["featureSubsetStrategy"].lower()
    if strategy == "auto":
        is_forest = (op.get("numTrees") or 1) > 1
        strategy = ("sqrt" if op.name.endswith("Classifier") else "onethird") if is_forest else "all"
    counts = {"all": size, "sqrt": math.sqrt(size), "log2": math.log2(size), "onethird": size / 3}
    if re.fullmatch(r"\d*\.?\d+", strategy):
        counts[strategy] = int(strategy) if strategy.isdigit() else float(strategy) * size
    op.check(strategy in counts, f"featureSubsetStrategy must be auto, {', '.join(counts)} or a number")
    return min(max(math.ceil(counts[strategy]), 1), size) / size


def _choose_leaf_limits(op: Operator, frame: Frame) -> dict[str, Any]:
    """Converts `minInstancesPerNode` and `minWeightFractionPerNode`.

    The learner estimates the rows of a leaf from its weight. With uneven weights, it gets the weight of that many of
    the lightest rows instead, which every leaf that Spark allows has.
    """
    rows = int(op["minInstancesPerNode"])
    share = op["minWeightFractionPerNode"]
    limits: dict[str, Any] = {"min_samples_leaf": rows, "min_data_per_group": 1, "cat_smooth": 1}
    if not (share or op.get("weightCol")):
        return limits
    weight = op.weight(frame)
    totals = ["count(*)", f"sum({weight})", f"min(nullif({weight}, 0D))", f"max({weight})"]
    count, total, lightest, heaviest = op.aggregate(frame, totals)
    if not lightest:
        return limits

    # The learner's defaults suit weights of at least 1.
    unit = min(lightest, 1)
    limits |= {"cat_smooth": unit, "min_child_weight": 0.001 * unit}
    is_even = math.isclose(lightest, heaviest)
    if op.name.startswith("GBT"):
        # A penalty would shrink the leaves of light categories far more than the others.
        limits["cat_l2"] = 10 * unit if is_even else 0
    if is_even:
        return limits | {"min_samples_leaf": max(rows, math.ceil(share * count))}

    if rows > 1:
        op.warnings.append(
            f"With weightCol, {op.name} applies minInstancesPerNode={rows} as a minimum weight of about "
            f"{rows * lightest:.3g} per leaf, so a leaf can have fewer heavy rows than in Spark."
        )
    if heaviest > _MAX_WEIGHT_RATIO * lightest:
        op.warnings.append(
            f"The weights range from {lightest:.3g} to {heaviest:.3g}. {op.name} rounds them when it chooses splits, "
            "so the lightest rows may not get a leaf of their own, unlike in Spark. Raise their weights if they must."
        )
    if op.name == "GBTClassifier":
        # Its `min_child_weight` counts Hessians, which shrink as the model improves.
        size = max(1, math.floor(rows * lightest / heaviest), math.ceil(share * count))
        return limits | {"min_samples_leaf": size}
    # The margins allow for the rounding of the weights.
    return limits | {"min_samples_leaf": 1, "min_child_weight": max((rows - 0.5) * lightest, 0.9999 * share * total)}


def _choose_learner(op: Operator, frame: Frame, task: str) -> dict[str, Any]:
    op.reject("validationIndicatorCol", "impurity", "minInfoGain")
    learner = {"task": task, "max_depth": op["maxDepth"], "max_bins": min(op["maxBins"], 255)}
    learner |= _choose_leaf_limits(op, frame)
    if op.name.startswith("DecisionTree"):
        return learner | {"algorithm": "decision_tree"}
    learner["colsample_bynode"] = _choose_feature_share(op, read_features(op, frame).size)
    if op.name.startswith("RandomForest"):
        op.reject("subsamplingRate", "bootstrap")
        return learner | {"algorithm": "random_forest", "trees": op["numTrees"]}
    learner |= {"algorithm": "gradient_boosting", "growth": "depth_wise", "trees": op["maxIter"], "l2": 0}
    learner |= {"subsample": op["subsamplingRate"], "colsample_bytree": 1, "early_stopping": False}
    learner["category_statistics"] = False
    if op["stepSize"] > 0.5:
        op.ignore("stepSize", reason="it uses 0.5, which is a full Newton step")
    # Spark's losses are twice the usual ones, and so are its steps.
    return learner | {"learning_rate": min(2 * op["stepSize"], 1)}


def _boost(op: Operator, frame: Frame, learner: dict[str, Any], train: Callable[..., Trained]) -> Trained:
    """Leaves the first tree unshrunk, as Spark does. Without that, its few default iterations would underfit."""
    trained = train(op, frame, "tree", learner | {"trees": 1, "learning_rate": 1})
    remaining = {"trees": op["maxIter"] - 1, "warm_start": trained.stored.reference}
    return train(op, frame, "tree", learner | remaining) if op["maxIter"] > 1 else trained


@register(ESTIMATORS, "DecisionTreeClassifier", "RandomForestClassifier", "GBTClassifier")
def _fit_classifier(op: Operator, frame: Frame) -> Model:
    labels = inspect_labels(op, frame, is_binary=op.name == "GBTClassifier")
    learner = _choose_learner(op, frame, labels.task)
    if op.name == "GBTClassifier":
        learner["max_delta_step"] = 4  # Spark's gradient steps have this bound.
        return TreeClassifier(_boost(op, frame, learner, train_classifier), labels.classes)
    return TreeClassifier(train_classifier(op, frame, "tree", learner), labels.classes)


@register(ESTIMATORS, "DecisionTreeRegressor", "RandomForestRegressor")
def _fit_regressor(op: Operator, frame: Frame) -> Model:
    return TreeRegressor(train_regressor(op, frame, "tree", _choose_learner(op, frame, "regression")))


@register(ESTIMATORS, "GBTRegressor")
def _fit_boosted_regressor(op: Operator, frame: Frame) -> Model:
    learner = _choose_learner(op, frame, "regression")
    if op.choice("lossType", "squared", "absolute") == "absolute":
        learner["objective"] = "absolute"
    return TreeRegressor(_boost(op, frame, learner, train_regressor))
