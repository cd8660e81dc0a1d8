"""A grid of models of XGBoost, LightGBM and scikit-learn, and the check that an import predicts as its library does."""

import contextlib
import io
import itertools
import os
import tempfile
import unittest
import warnings
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

import lightgbm
import numpy as np
import pandas as pd
import xgboost
from sklearn import ensemble, linear_model, preprocessing, svm, tree
from sklearn.base import clone
from sklearn.compose import ColumnTransformer, make_column_selector, make_column_transformer
from sklearn.cross_decomposition import PLSRegression
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.feature_selection import SelectKBest, VarianceThreshold
from sklearn.impute import MissingIndicator, SimpleImputer
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import make_pipeline, make_union
from sklearn.preprocessing import MinMaxScaler, OneHotEncoder, OrdinalEncoder, StandardScaler

import sheaf

TRAINING_ROWS, ALL_ROWS = 300, 500


def make_data(seed):
    """Returns columns of many types, and targets that depend on all of them."""
    random = np.random.default_rng(seed)
    rows = pd.DataFrame(
        {
            "price": np.round(random.normal(50, 20, ALL_ROWS), 1),
            "time": 1.7e9 + random.integers(0, 900, ALL_ROWS),
            "visits": random.poisson(2.0, ALL_ROWS),
            "ratio": np.where(random.random(ALL_ROWS) < 0.2, np.nan, random.normal(size=ALL_ROWS)),
            "gauge": np.where(random.random(ALL_ROWS) < 0.2, -999.0, random.normal(size=ALL_ROWS)),
            "shop": random.integers(0, 9, ALL_ROWS),
            "member": random.random(ALL_ROWS) < 0.4,
            "town": random.choice(["Bath", "Leeds, West", "Ube", "York", " Ely"], ALL_ROWS),
            "region": random.choice(np.array(["north", "south", "São Tomé", np.nan], dtype=object), ALL_ROWS),
            "size": pd.Categorical(random.choice(list("SML"), ALL_ROWS), list("SML"), ordered=True),
            "rate": pd.Categorical(random.choice([0.1, 2.5, 7.0, 19.99], ALL_ROWS)),
            "zip": pd.Categorical(random.choice([10115, 20095, 50667, 80331, 99084, 2**40], ALL_ROWS)),
            "idle": pd.Categorical(["on"] * (ALL_ROWS - 2) + ["off"] * 2),
        }
    )
    rows["city"], rows["area"] = rows["town"].astype("category"), rows["region"].astype("category")
    rows["brand"] = rows["town"].where(rows.index % 11 != 0, "Rare").mask(rows.index >= ALL_ROWS - 40, "Unseen")
    score = (
        rows["price"] / 20
        + (rows["time"] - 1.7e9) / 500
        + (rows["visits"] == 0) * 1.5
        + rows["ratio"].fillna(2.0)
        + rows["gauge"].replace(-999.0, 1.5)
        + rows["shop"].isin([0, 4, 7]) * 2.0
        + rows["member"]
        + rows["town"].isin(["Bath", "York"]) * 2.0
        + rows["region"].isna() * 1.5
        + (rows["region"] == "São Tomé") * 2.0
        + rows["size"].cat.codes * 1.5
        + rows["rate"].isin([0.1, 7.0]) * 2.0
        + rows["zip"].isin([20095, 2**40]) * 2.0
    ).to_numpy(dtype=float)
    rank = pd.Series(score).rank(pct=True).to_numpy()
    targets = {
        "number": score - score.mean(),
        "positive": np.exp(score / 5),
        "share": rank * 0.98 + 0.01,
        "binary": (rank > 0.6).astype(int),
        "three": np.digitize(rank, [0.3, 0.7]),
        "labels": np.array(["low, very", "007", " high"])[np.digitize(rank, [0.3, 0.7])],
        "flag": rank > 0.5,
    }
    return rows, targets


ROWS, TARGETS = make_data(42)
COMPLETE = ["price", "time", "visits", "member"]
NUMBERS = [*COMPLETE, "ratio"]


@dataclass
class GridCase:
    name: str
    estimator: Any
    columns: list[str]
    target: str = "number"
    fit_options: dict = field(default_factory=dict)
    # Whether `import_model` gets some training rows.
    needs_rows: bool = False
    tolerance: float = 1e-11


def list_xgboost_cases():
    def case(name, kind=xgboost.XGBRegressor, columns=NUMBERS, target="number", fit=None, rows=False, **params):
        trees = {} if params.get("booster") == "gblinear" else {"max_depth": 4, "enable_categorical": True}
        estimator = kind(**{"n_estimators": 6, "n_jobs": 1, "random_state": 1, **trees, **params})
        return GridCase(f"xgboost {name}", estimator, columns, target, fit or {}, rows, 1e-5)

    classifier = xgboost.XGBClassifier
    objectives = {
        "number": ["reg:squarederror", "reg:absoluteerror", "reg:pseudohubererror"],
        "positive": ["reg:squaredlogerror", "count:poisson", "reg:gamma", "reg:tweedie", "survival:cox"],
        "share": ["reg:logistic"],
        "binary": ["binary:logistic", "binary:hinge", "binary:logitraw", "reg:logistic"],
        "three": ["multi:softprob", "multi:softmax"],
    }
    for target, names in objectives.items():
        kind = classifier if target in ("binary", "three") else xgboost.XGBRegressor
        for objective, booster in itertools.product(names, ["gbtree", "dart"]):
            options = {"rate_drop": 0.3} if booster == "dart" else {}
            yield case(
                f"{objective} {target} {booster}", kind, target=target, objective=objective, booster=booster, **options
            )
    yield case("quantile", objective="reg:quantileerror", quantile_alpha=0.8)
    yield case("logitraw with a base score", classifier, target="binary", objective="binary:logitraw", base_score=0.2)
    yield case("ranker", xgboost.XGBRanker, target="three", fit={"group": [10] * (TRAINING_ROWS // 10)})
    yield case("forest", xgboost.XGBRFClassifier, target="three")
    for missing in (-999, 0, np.inf):
        yield case(f"missing={missing}", columns=[*NUMBERS, "gauge"], missing=missing)
    yield case("missing=0 with categories", columns=["price", "visits", "city", "size"], missing=0)
    for kind, target in [(xgboost.XGBRegressor, "number"), (classifier, "binary"), (classifier, "three")]:
        yield case(f"linear {target}", kind, ["visits", "ratio", "gauge"], target, booster="gblinear", missing=-999)
    for limit in (1, 100):
        yield case(
            f"categories, one-hot up to {limit}",
            columns=["price", "city", "size", "zip", "idle"],
            max_cat_to_onehot=limit,
        )
    yield case("categories beyond ASCII", columns=["price", "area"], rows=True)
    for parallel in (1, 3):
        fit = {"eval_set": [(ROWS[NUMBERS][TRAINING_ROWS:], TARGETS["three"][TRAINING_ROWS:])], "verbose": False}
        options = {"n_estimators": 40, "learning_rate": 0.9, "early_stopping_rounds": 3, "num_parallel_tree": parallel}
        yield case(f"early stopping with {parallel} parallel trees", classifier, target="three", fit=fit, **options)


def list_lightgbm_cases():
    def case(name, kind=lightgbm.LGBMRegressor, columns=NUMBERS, target="number", fit=None, rows=False, **params):
        small = {"n_estimators": 8, "num_leaves": 12, "min_child_samples": 5, "min_data_per_group": 5, "cat_smooth": 1}
        estimator = kind(**{**small, "n_jobs": 1, "random_state": 1, "verbose": -1, **params})
        return GridCase(f"lightgbm {name}", estimator, columns, target, fit or {}, rows)

    classifier = lightgbm.LGBMClassifier
    regression = ["regression", "regression_l1", "huber", "fair", "quantile", "mape", "poisson", "gamma", "tweedie"]
    for objective, root in itertools.product(regression, [False, True]):
        target = "positive" if objective in regression[-3:] else "number"
        yield case(f"{objective} reg_sqrt={root}", target=target, objective=objective, reg_sqrt=root)
    for objective in ("cross_entropy", "cross_entropy_lambda"):
        yield case(objective, target="share", objective=objective)
    boosters = {"gbdt": {}, "dart": {"skip_drop": 0.0}, "rf": {"subsample": 0.6, "subsample_freq": 1}}
    objectives = [("binary", "flag"), ("cross_entropy", "binary"), ("multiclass", "labels"), ("multiclassova", "three")]
    for (booster, options), (objective, target) in itertools.product(boosters.items(), objectives):
        yield case(
            f"{objective} {booster}",
            classifier,
            target=target,
            objective=objective,
            boosting_type=booster,
            sigmoid=1.5,
            **options,
        )
    yield case("ranker", lightgbm.LGBMRanker, target="three", fit={"group": [10] * (TRAINING_ROWS // 10)})
    yield case("zero as missing", columns=[*NUMBERS, "size"], zero_as_missing=True)
    yield case("without missing values", use_missing=False)
    for columns in (["city", "area"], ["idle", "city"], ["size"], ["size", "city"], ["rate"], ["zip"]):
        yield case(f"categories {'+'.join(columns)}", columns=["price", *columns, "ratio"])
    for named, columns in itertools.product([["shop"], ["shop", "city"]], [["shop", "city"], ["city", "shop"]]):
        fit = {"categorical_feature": named}
        yield case(f"{'+'.join(named)} categorical among {'+'.join(columns)}", columns=["price", *columns], fit=fit)
    fit = {"categorical_feature": ["shop"]}
    yield case("integer categories that are not named", columns=["price", "shop", "zip"], fit=fit)
    yield case("integer categories among counts", columns=["visits", "shop", "zip", "size"], fit=fit, rows=True)
    validation = [(ROWS[NUMBERS][TRAINING_ROWS:], TARGETS["number"][TRAINING_ROWS:])]
    fit = {"eval_set": validation, "callbacks": [lightgbm.early_stopping(3, verbose=False)]}
    yield case("early stopping", fit=fit, n_estimators=50, learning_rate=0.8)


def list_preprocessors():
    """Yields a name, a transformer whose output has no missing values, and its input columns."""
    yield "standard scaler", StandardScaler(), COMPLETE
    yield "min-max scaler", MinMaxScaler((-3, 7)), COMPLETE
    yield "two scalers", make_pipeline(preprocessing.RobustScaler(), preprocessing.MaxAbsScaler()), COMPLETE
    yield "imputer after scaler", make_pipeline(StandardScaler(), SimpleImputer(strategy="median")), NUMBERS
    yield "imputer with indicator", make_pipeline(SimpleImputer(add_indicator=True), StandardScaler()), NUMBERS
    sentinel = make_pipeline(SimpleImputer(missing_values=-999, add_indicator=True), MinMaxScaler())
    yield "imputer of a sentinel", sentinel, ["price", "gauge"]
    yield "selectors", make_pipeline(StandardScaler(), VarianceThreshold(), SelectKBest(k=3)), COMPLETE
    union = make_union(make_pipeline(SimpleImputer(), MinMaxScaler()), MissingIndicator(), SimpleImputer())
    yield "union", union, ["visits", "ratio"]
    parts = [("last", StandardScaler(), [2]), ("flip", MinMaxScaler(), [0]), ("none", "drop", [1])]
    weighted = ColumnTransformer(parts, remainder="passthrough", transformer_weights={"flip": -2.0})
    yield "reordered, dropped and negated columns", weighted, COMPLETE
    encoders = {
        "one-hot": OneHotEncoder(handle_unknown="ignore", sparse_output=False),
        "infrequent": OneHotEncoder(handle_unknown="infrequent_if_exist", max_categories=4, sparse_output=False),
        "ordinal": OrdinalEncoder(handle_unknown="use_encoded_value", unknown_value=-1, encoded_missing_value=-2),
        "target": preprocessing.TargetEncoder(),
        "imputed one-hot": make_pipeline(
            SimpleImputer(strategy="most_frequent"),
            OneHotEncoder(handle_unknown="ignore", drop="first", sparse_output=False),
        ),
    }
    flagged = make_pipeline(SimpleImputer(strategy="constant", add_indicator=True), OrdinalEncoder())
    yield (
        "encoded indicator",
        make_column_transformer((flagged, ["region"]), remainder="passthrough"),
        ["region", "price"],
    )
    for name, encoder in encoders.items():
        by_name = make_column_transformer((encoder, ["brand", "region", "shop"]), (StandardScaler(), ["price", "time"]))
        yield f"{name} encoder by name", by_name, ["price", "brand", "visits", "region", "time", "shop"]
    strict = OneHotEncoder(drop="if_binary", sparse_output=False)
    by_type = make_column_transformer((strict, make_column_selector(dtype_exclude="number")), remainder=MinMaxScaler())
    yield "strict encoder by type", by_type.set_output(transform="pandas"), ["price", "rate", "member", "zip", "size"]


def list_sklearn_cases():
    forest = {"n_estimators": 4, "max_depth": 5, "random_state": 1}
    boosting = {"n_estimators": 5, "random_state": 1}
    histogram = {"max_iter": 5, "min_samples_leaf": 5}
    finals = [
        ("tree", tree.DecisionTreeRegressor(random_state=1), "number", 1e-11),
        ("forest", ensemble.RandomForestClassifier(**forest), "labels", 1e-11),
        ("histogram boosting", ensemble.HistGradientBoostingClassifier(**histogram), "flag", 1e-11),
        ("logistic regression", linear_model.LogisticRegression(), "three", 1e-8),
        ("xgboost", xgboost.XGBRegressor(n_estimators=5, max_depth=4, n_jobs=1), "number", 1e-5),
        ("lightgbm", lightgbm.LGBMClassifier(n_estimators=5, n_jobs=1, verbose=-1), "binary", 1e-11),
    ]
    for (first, steps, columns), (last, final, target, tolerance) in itertools.product(list_preprocessors(), finals):
        yield GridCase(f"{first} before {last}", make_pipeline(steps, final), columns, target, tolerance=tolerance)
    encoded = make_column_transformer((OneHotEncoder(), ["town", "shop"]), remainder="passthrough", sparse_threshold=1)
    for last, final, target, tolerance in finals[:2] + finals[3:]:
        pipeline = make_pipeline(encoded, StandardScaler(with_mean=False), final)
        yield GridCase(
            f"sparse matrix before {last}", pipeline, ["visits", "town", "shop"], target, tolerance=tolerance
        )

    def case(estimator, columns, target="number", tolerance=1e-11):
        name = " ".join(repr(estimator).split())
        return GridCase(f"{name} for {target}", estimator, columns, target, tolerance=tolerance)

    yield case(tree.DecisionTreeClassifier(random_state=1), NUMBERS, "flag")
    yield case(tree.ExtraTreeRegressor(random_state=1), NUMBERS)
    for kind in (ensemble.RandomForestRegressor, ensemble.ExtraTreesRegressor):
        yield case(kind(4, random_state=1), NUMBERS)
    for kind, target in itertools.product(
        [ensemble.RandomForestClassifier, ensemble.ExtraTreesClassifier], ["binary", "three"]
    ):
        yield case(kind(10, class_weight="balanced", random_state=1), NUMBERS, target)
    for loss in ("squared_error", "absolute_error", "huber", "quantile"):
        yield case(ensemble.GradientBoostingRegressor(loss=loss, **boosting), COMPLETE)
    for loss, target in [("log_loss", "binary"), ("log_loss", "three"), ("exponential", "binary")]:
        yield case(ensemble.GradientBoostingClassifier(loss=loss, **boosting), COMPLETE, target)
    yield case(ensemble.GradientBoostingRegressor(init="zero", **boosting), COMPLETE)
    for loss in ("squared_error", "absolute_error", "poisson", "gamma"):
        yield case(ensemble.HistGradientBoostingRegressor(loss=loss, **histogram), NUMBERS, "positive")
    yield case(
        ensemble.HistGradientBoostingClassifier(**histogram), ["price", "city", "ratio", "area", "zip", "rate"], "three"
    )
    by_name = ensemble.HistGradientBoostingRegressor(categorical_features=["shop", "brand"], **histogram)
    yield case(by_name, ["price", "shop", "brand"])
    ordinal = make_column_transformer((OrdinalEncoder(), ["town"]), remainder="passthrough")
    by_position = ensemble.HistGradientBoostingRegressor(categorical_features=[0], **histogram)
    yield GridCase("ordinal codes as histogram categories", make_pipeline(ordinal, by_position), ["price", "town"])
    passed = make_column_transformer((StandardScaler(), ["price"]), remainder="passthrough").set_output(
        transform="pandas"
    )
    native = xgboost.XGBRegressor(n_estimators=5, enable_categorical=True, n_jobs=1)
    for last, final in [
        ("xgboost", native),
        ("lightgbm", lightgbm.LGBMRegressor(n_estimators=5, n_jobs=1, verbose=-1)),
    ]:
        yield GridCase(
            f"pandas categories passed to {last}", make_pipeline(passed, final), ["city", "price"], tolerance=1e-5
        )
    small = ["price", "visits", "member"]
    for linear in (
        linear_model.Lasso(0.01),
        linear_model.BayesianRidge(),
        linear_model.HuberRegressor(),
        svm.LinearSVR(),
    ):
        yield case(linear, small)
    yield case(linear_model.SGDClassifier(loss="log_loss", random_state=1), ["visits", "member"], "binary")
    for target in ("binary", "three"):
        yield case(LinearDiscriminantAnalysis(), small, target)
    search = GridSearchCV(make_pipeline(StandardScaler(), linear_model.Ridge()), {"ridge__alpha": [1, 9]}, cv=2)
    yield GridCase("grid search", search, small)
    yield GridCase("partial least squares through ONNX", PLSRegression(2), small, tolerance=1e-5)


def list_cases():
    return [*list_xgboost_cases(), *list_lightgbm_cases(), *list_sklearn_cases()]


class ImportCase(unittest.TestCase):
    """Gives each test an empty registry."""

    def setUp(self):
        self.folder = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(mock.patch.dict(os.environ, {"SHEAF_STORE": os.path.join(self.folder, "store")}))
        self.enterContext(warnings.catch_warnings())
        warnings.simplefilter("ignore")
        self.remarks = self.enterContext(contextlib.redirect_stderr(io.StringIO()))

    def assert_same_predictions(self, imported, estimator, rows, tolerance=1e-11):
        scored = imported.predict(rows)
        probabilities = scored.filter(regex="^probability").to_numpy()
        if getattr(estimator, "objective", None) == "binary:logitraw":
            found, expected = scored["prediction"], estimator.predict(rows, output_margin=True)
        elif hasattr(estimator, "predict_proba"):
            found, expected = probabilities, estimator.predict_proba(rows)[:, -probabilities.shape[1] :]
            self.assertEqual(scored["prediction"].tolist(), estimator.predict(rows).tolist())
        else:
            found, expected = scored["prediction"], np.ravel(estimator.predict(rows))
        np.testing.assert_allclose(found, expected, rtol=tolerance, atol=tolerance)

    def check_cases(self, cases):
        """Trains each model on the first rows, imports it, and compares the predictions for all rows."""
        for number, case in enumerate(cases):
            with self.subTest(case.name):
                rows = ROWS[case.columns]
                estimator = clone(case.estimator)
                estimator.fit(rows[:TRAINING_ROWS], TARGETS[case.target][:TRAINING_ROWS], **case.fit_options)
                imported = sheaf.import_model(estimator, f"m{number}", rows=rows[:20] if case.needs_rows else None)
                self.assert_same_predictions(imported, estimator, rows, case.tolerance)
