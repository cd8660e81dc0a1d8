"""Exports a fitted scikit-learn estimator or pipeline as JSON.

The reader is `crates/model-interop/src/import/sklearn.rs`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import sklearn
from sklearn import ensemble, linear_model, svm, tree
from sklearn.base import is_classifier
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.dummy import DummyClassifier, DummyRegressor
from sklearn.pipeline import Pipeline

from ._import_probes import InputHints
from ._sklearn_steps import FeatureMatrix, FeatureSpec, StepExporter, UnsupportedStep, describe_features

_TREES = (tree.DecisionTreeClassifier, tree.DecisionTreeRegressor)
_FORESTS = (
    ensemble.RandomForestClassifier,
    ensemble.RandomForestRegressor,
    ensemble.ExtraTreesClassifier,
    ensemble.ExtraTreesRegressor,
)
_BOOSTING = (ensemble.GradientBoostingClassifier, ensemble.GradientBoostingRegressor)
_HISTOGRAM_BOOSTING = (ensemble.HistGradientBoostingClassifier, ensemble.HistGradientBoostingRegressor)
_LARGEST_FLOAT32 = float(np.finfo(np.float32).max)


def split_pipeline(model: Any) -> tuple[list[Any], Any]:
    """Returns the transformers and the final estimator of a model. For a search, it uses `best_estimator_`."""
    transformers = []
    while True:
        if isinstance(model, Pipeline):
            transformers += [step for _, step in model.steps[:-1]]
            model = model.steps[-1][1]
        elif hasattr(model, "best_estimator_"):
            model = model.best_estimator_
        else:
            return transformers, model


def describe_model(model: Any, names: list[str], folder: Path) -> tuple[dict[str, Any], dict[int, InputHints]]:
    """Returns the description of a model with these input columns, and what probe rows need to know about them."""
    transformers, estimator = split_pipeline(model)
    exporter = StepExporter()
    matrix = FeatureMatrix([FeatureSpec(at) for at in range(len(names))])
    for step in transformers:
        matrix = exporter.apply(step, matrix)
    features = matrix.features
    if hasattr(estimator, "get_booster"):
        estimator.save_model(str(folder / "embedded.json"))
        # XGBoost treats the absent entries of a sparse matrix as missing values.
        missing = 0.0 if matrix.is_sparse else estimator.missing
        text = (folder / "embedded.json").read_text(encoding="utf-8")
        body: dict[str, Any] = {"xgboost": {"text": text, "missing": None if missing is None else str(float(missing))}}
    elif hasattr(estimator, "booster_"):
        body = {"lightgbm": {"text": estimator.booster_.model_to_string()}}
    elif isinstance(estimator, (*_TREES, *_FORESTS)):
        body = {"trees": _describe_forest(estimator)}
    elif isinstance(estimator, _BOOSTING):
        body = {"trees": _describe_boosting(estimator)}
    elif isinstance(estimator, _HISTOGRAM_BOOSTING):
        features = _encode_histogram_categories(estimator, features, exporter)
        body = {"trees": _describe_histogram_boosting(estimator)}
    else:
        body = {"linear": _describe_linear(estimator)}
    description = {
        "sheaf_sklearn": 1,
        "library": f"scikit-learn {sklearn.__version__}",
        "inputs": [(name, exporter.types.get(at)) for at, name in enumerate(names)],
        "features": describe_features(features),
        "model": body,
    }
    return description, exporter.hints


def _find_task(estimator: Any) -> str:
    if getattr(estimator, "n_outputs_", 1) > 1:
        raise UnsupportedStep(f"{type(estimator).__name__} with several targets")
    if not is_classifier(estimator):
        return "regression"
    if len(estimator.classes_) < 2:
        raise UnsupportedStep(f"{type(estimator).__name__} with one class")
    return "binary" if len(estimator.classes_) == 2 else "multiclass"


def _describe_linear(estimator: Any) -> dict[str, Any]:
    name, task = type(estimator).__name__, _find_task(estimator)
    if task == "regression":
        is_linear = any(kind.__module__.startswith("sklearn.linear_model") for kind in type(estimator).__mro__)
        link = type(getattr(getattr(estimator, "_base_loss", None), "link", None)).__name__
        if link == "LogLink":
            raise UnsupportedStep(f"{name} with a log link")
        is_supported = is_linear or isinstance(estimator, svm.LinearSVR)
    else:
        is_logistic = isinstance(estimator, linear_model.SGDClassifier) and estimator.loss == "log_loss"
        is_supported = isinstance(estimator, (linear_model.LogisticRegression, LinearDiscriminantAnalysis))
        is_supported |= is_logistic and task == "binary"
    if not is_supported or not hasattr(estimator, "coef_"):
        raise UnsupportedStep(name)
    weights = estimator.coef_.toarray() if hasattr(estimator.coef_, "toarray") else estimator.coef_
    coefficients = np.atleast_2d(weights).astype(np.float64)
    if task == "regression" and len(coefficients) > 1:
        raise UnsupportedStep(f"{name} with several targets")
    intercepts = np.broadcast_to(estimator.intercept_, len(coefficients)).astype(np.float64)
    # Before version 1.8, a binary multinomial model is the softmax of its score and the negated score.
    factor = 2.0 if task == "binary" and getattr(estimator, "multi_class", None) == "multinomial" else 1.0
    return {
        "task": task,
        "intercepts": (intercepts * factor).tolist(),
        "coefficients": (coefficients * factor).tolist(),
    }


def _list_thresholds(thresholds: Any) -> Any:
    """JSON has no infinity, which is the threshold of a split that only separates missing values."""
    return np.where(np.isinf(thresholds), np.copysign(_LARGEST_FLOAT32, thresholds), thresholds).tolist()


def _describe_tree(nodes: Any, values: dict[int, Any]) -> dict[str, Any]:
    left, right = nodes.children_left, nodes.children_right
    impurity = nodes.impurity * nodes.weighted_n_node_samples
    missing_left = getattr(nodes, "missing_go_to_left", np.zeros(len(left)))
    return {
        "left": left.tolist(),
        "right": right.tolist(),
        "feature": np.maximum(nodes.feature, 0).tolist(),
        "threshold": _list_thresholds(nodes.threshold),
        "missing_left": missing_left.astype(bool).tolist(),
        "gain": np.nan_to_num(np.where(left < 0, 0.0, impurity - impurity[left] - impurity[right])).tolist(),
        "cover": nodes.weighted_n_node_samples.tolist(),
        "rows": nodes.n_node_samples.tolist(),
        "categories": {},
        "values": {output: column.tolist() for output, column in values.items()},
    }


def _describe_forest(estimator: Any) -> dict[str, Any]:
    task = _find_task(estimator)
    members = getattr(estimator, "estimators_", [estimator])
    trees = []
    for member in members:
        values = member.tree_.value[:, 0, :]
        if task != "regression":
            totals = values.sum(axis=1, keepdims=True)
            values = (values / np.where(totals == 0, 1.0, totals))[:, 1 if task == "binary" else 0 :]
        trees.append(_describe_tree(member.tree_, dict(enumerate(values.T / len(members)))))
    link = "probability" if task == "binary" else "identity"
    return {"task": task, "link": link, "base": [0.0] * len(trees[0]["values"]), "float32_inputs": True, "trees": trees}


def _describe_boosting(estimator: Any) -> dict[str, Any]:
    task = _find_task(estimator)
    is_constant = isinstance(estimator.init_, (str, DummyRegressor, DummyClassifier))
    if not is_constant:
        raise UnsupportedStep(f"{type(estimator).__name__}(init={type(estimator.init_).__name__})")
    # The probability of the exponential loss is the logistic function of twice the score.
    factor = 2.0 if estimator.loss == "exponential" else 1.0
    base = estimator._raw_predict_init(np.zeros((1, estimator.n_features_in_), dtype=np.float32))[0] * factor
    trees = [
        _describe_tree(member.tree_, {output: member.tree_.value[:, 0, 0] * estimator.learning_rate * factor})
        for members in estimator.estimators_
        for output, member in enumerate(members)
    ]
    link = {"regression": "identity", "binary": "logistic", "multiclass": "softmax"}[task]
    return {"task": task, "link": link, "base": base.tolist(), "float32_inputs": True, "trees": trees}


def _encode_histogram_categories(estimator: Any, features: list[FeatureSpec], steps: StepExporter) -> list[FeatureSpec]:
    """Returns the features in the order of the trees, which have the categorical ones first."""
    mask = estimator.is_categorical_
    if mask is None:
        return features
    if getattr(estimator, "_preprocessor", None) is None:
        raise UnsupportedStep(f"{type(estimator).__name__} with categorical features before scikit-learn 1.4")
    lists = estimator._preprocessor.named_transformers_["encoder"].categories_
    categorical = [
        features[at].then({"slots": steps.declare_categories(features[at], categories)})
        for at, categories in zip(np.flatnonzero(mask), lists, strict=True)
    ]
    return categorical + [features[at] for at in np.flatnonzero(~mask)]


def _describe_histogram_tree(predictor: Any, output: int) -> dict[str, Any]:
    nodes = predictor.nodes
    is_leaf = nodes["is_leaf"].astype(bool)
    categories = {}
    for at in np.flatnonzero(nodes["is_categorical"].astype(bool) & ~is_leaf):
        words = predictor.raw_left_cat_bitsets[nodes["bitset_idx"][at]].tolist()
        categories[int(at)] = [code for code in range(32 * len(words)) if words[code // 32] >> code % 32 & 1]
    return {
        "left": np.where(is_leaf, -1, nodes["left"].astype(np.int64)).tolist(),
        "right": nodes["right"].tolist(),
        "feature": nodes["feature_idx"].tolist(),
        "threshold": _list_thresholds(nodes["num_threshold"]),
        "missing_left": nodes["missing_go_to_left"].astype(bool).tolist(),
        "gain": np.nan_to_num(nodes["gain"]).tolist(),
        "cover": nodes["count"].tolist(),
        "rows": nodes["count"].tolist(),
        "categories": categories,
        "values": {output: nodes["value"].tolist()},
    }


def _describe_histogram_boosting(estimator: Any) -> dict[str, Any]:
    links = {"IdentityLink": "identity", "LogLink": "log", "LogitLink": "logistic", "MultinomialLogit": "softmax"}
    link = type(estimator._loss.link).__name__
    if link not in links:
        raise UnsupportedStep(f"{type(estimator).__name__} with the link {link}")
    trees = [
        _describe_histogram_tree(predictor, output)
        for predictors in estimator._predictors
        for output, predictor in enumerate(predictors)
    ]
    base = np.ravel(estimator._baseline_prediction).tolist()
    return {"task": _find_task(estimator), "link": links[link], "base": base, "float32_inputs": False, "trees": trees}
