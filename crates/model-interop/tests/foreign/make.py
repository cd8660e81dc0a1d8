"""Trains the models beside this file and writes what their own libraries predict for the rows of `rows.parquet`.

    pip install xgboost-cpu lightgbm scikit-learn skl2onnx onnxmltools pandas pyarrow
    python crates/model-interop/tests/foreign/make.py

The rows are made up. They have what tells readers apart: missing values, numbers that f32 cannot hold, thresholds that
lie on values, categories that no training row had.
"""

from __future__ import annotations

import json
import warnings
from pathlib import Path
from typing import Any

import lightgbm as lgb
import numpy as np
import onnxmltools
import pandas as pd
import skl2onnx
import xgboost as xgb
from onnxmltools.convert.common.data_types import FloatTensorType
from sklearn.compose import make_column_transformer
from sklearn.ensemble import (
    ExtraTreesRegressor,
    GradientBoostingClassifier,
    HistGradientBoostingRegressor,
    RandomForestClassifier,
)
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression, Ridge, SGDClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MinMaxScaler, OneHotEncoder, OrdinalEncoder, StandardScaler

warnings.filterwarnings("ignore")
HERE = Path(__file__).parent
ROWS, TRAINED = 500, 400
random = np.random.default_rng(7)

towns = np.array(["Bath", "Ålesund", "São Paulo", "Ube", "York"], dtype=object)
rows = pd.DataFrame(
    {
        "amount": np.round(random.normal(size=ROWS), 1),
        "ratio": random.normal(size=ROWS),
        "seen": 1_700_000_000 + random.integers(0, 900, ROWS),
        "visits": random.poisson(1.0, ROWS).astype(float),
        "town": random.choice(towns, ROWS),
        "shop": random.integers(0, 7, ROWS),
        "member": random.random(ROWS) < 0.4,
    }
)
rows.loc[random.random(ROWS) < 0.15, "ratio"] = np.nan
rows.loc[random.random(ROWS) < 0.1, "town"] = None
rows["place"] = rows["town"]
# Behind the training rows stand categories that these do not have.
rows.loc[TRAINED::9, "place"] = "Elsewhere"
rows.loc[TRAINED::7, "shop"] = 11
rows.to_parquet(HERE / "rows.parquet", index=False)

score = (
    rows["amount"]
    + rows["ratio"].fillna(0.8) * (rows["visits"] > 0)
    + (rows["seen"] % 2)
    + rows["town"].isin(["Bath", "Ube"]) * 1.5
    - rows["shop"].isin([1, 4]) * 1.2
    + random.normal(size=ROWS) * 0.3
)
number, flag, third = score.to_numpy(), (score > 1).astype(int).to_numpy(), np.digitize(score, [0.3, 1.8])
numbers = ["amount", "ratio", "seen", "visits", "member"]
queries = np.full(TRAINED // 10, 10)

expected: dict[str, Any] = {}
said: dict[str, dict[str, Any]] = {}


def keep(name: str, predictions: Any, **options: Any) -> None:
    """Notes the predictions of a file, a column for each number of a row, and what is said beside the file."""
    for i, column in enumerate(np.asarray(predictions).reshape(ROWS, -1).T):
        expected[f"{name}:{i}"] = column
    said[name] = options


def boosted(name: str, columns: list[str], target: Any, rounds: int = 12, ending: str = "json", **params: Any) -> None:
    """A model of XGBoost."""
    frame = rows[columns].copy()
    for column in frame.columns.intersection(["town"]):
        frame[column] = frame[column].astype("category")
    params = {"max_depth": 3, "eta": 0.3, "max_cat_to_onehot": 2, "seed": 1, **params}
    train = xgb.DMatrix(frame[:TRAINED], target[:TRAINED], enable_categorical=True)
    if params.get("objective", "").startswith("rank:"):
        train.set_group(queries)
    model = xgb.train(params, train, rounds)
    model.save_model(HERE / f"{name}.{ending}")
    # XGBoost 3.2 writes names of categories wrongly that are not ASCII.
    options = {"categories": {"town": sorted(towns)}} if "town" in columns else {}
    keep(f"{name}.{ending}", model.predict(xgb.DMatrix(frame, enable_categorical=True)), **options)


boosted("xgb-squares", numbers, number)
boosted("xgb-binary", numbers, flag, objective="binary:logistic", ending="ubj")
boosted("xgb-classes", [*numbers, "town"], third, 6, objective="multi:softprob", num_class=3)
boosted("xgb-dart", numbers, flag, objective="binary:logistic", booster="dart", rate_drop=0.4, skip_drop=0.1)
boosted("xgb-dart-squares", numbers, number, booster="dart", rate_drop=0.4, normalize_type="forest")
boosted("xgb-ndcg", numbers, third, objective="rank:ndcg")
boosted("xgb-town", [*numbers, "town"], flag, objective="binary:logistic")
boosted("xgb-poisson", numbers, rows["visits"], objective="count:poisson")
boosted("xgb-tweedie", numbers, np.abs(number), objective="reg:tweedie")
boosted("xgb-hinge", numbers, flag, objective="binary:hinge")
boosted("xgb-forest", numbers, third, 2, objective="multi:softprob", num_class=3, num_parallel_tree=4, subsample=0.6)
boosted("xgb-linear", numbers, number, booster="gblinear")
boosted("xgb-quantile", numbers, number, objective="reg:quantileerror", quantile_alpha=0.8)

codes = rows[["amount", "shop"]].to_numpy(dtype=np.float32)
codes[::17, 1] = np.nan
rows_of_codes = pd.DataFrame({"amount": rows["amount"], "code": codes[:, 1]})
train = xgb.DMatrix(codes[:TRAINED], number[:TRAINED], feature_types=["float", "c"], enable_categorical=True)
model = xgb.train({"max_depth": 3, "max_cat_to_onehot": 2}, train, 12)
model.save_model(HERE / "xgb-codes.json")
given = xgb.DMatrix(codes, feature_types=["float", "c"], enable_categorical=True)
keep("xgb-codes.json", model.predict(given), columns=["amount", "code"])
rows["code"] = codes[:, 1]

stopped = xgb.XGBClassifier(n_estimators=200, max_depth=3, learning_rate=0.5, early_stopping_rounds=3)
stopped.fit(rows[numbers][:300], flag[:300], eval_set=[(rows[numbers][300:TRAINED], flag[300:TRAINED])], verbose=False)
stopped.save_model(HERE / "xgb-stopped.json")
keep("xgb-stopped.json", stopped.predict_proba(rows[numbers])[:, 1], classes=["no", "yes"])


def light(name: str, columns: list[str], target: Any, rounds: int = 12, **params: Any) -> None:
    """A model of LightGBM."""
    frame = rows[columns].copy()
    for column in frame.columns.intersection(["place"]):
        frame[column] = pd.Categorical(frame[column], towns)
    params = {"num_leaves": 7, "min_data_in_leaf": 5, "min_data_per_group": 5, "cat_smooth": 1, "verbose": -1, **params}
    group = queries if params.get("objective") == "lambdarank" else None
    model = lgb.train(params, lgb.Dataset(frame[:TRAINED], target[:TRAINED], group=group), rounds)
    model.save_model(HERE / f"{name}.txt")
    keep(f"{name}.txt", model.predict(frame))


light("lgb-squares", numbers, number)
light("lgb-root", numbers, number, reg_sqrt=True)
light("lgb-binary", numbers, flag, objective="binary", sigmoid=2.0)
light("lgb-classes", [*numbers, "place"], third, 6, objective="multiclass", num_class=3)
light("lgb-each", numbers, third, 6, objective="multiclassova", num_class=3)
light("lgb-dart", numbers, flag, objective="binary", boosting="dart", drop_rate=0.5, skip_drop=0.0)
light("lgb-ranks", numbers, third, objective="lambdarank")
light("lgb-place", [*numbers, "place"], number)
light("lgb-shop", ["amount", "shop"], number, categorical_feature=[1])
light("lgb-forest", numbers, flag, objective="binary", boosting="rf", bagging_fraction=0.6, bagging_freq=1)
light("lgb-zeros", numbers, number, zero_as_missing=True)
light("lgb-whole", numbers, number, use_missing=False)
light("lgb-gamma", numbers, np.abs(number) + 0.1, objective="gamma")
light("lgb-entropy", numbers, flag * 0.9, objective="cross_entropy_lambda")


def scikit(name: str, model: Any, columns: list[str], target: Any, **options: Any) -> None:
    """A model of scikit-learn as ONNX."""
    frame = rows[columns].copy()
    plain = [column for column in columns if column != "home"]
    frame[plain] = frame[plain].astype(np.float32)
    if len(plain) == len(columns):
        frame = frame.to_numpy()
        options["columns"] = columns
    model.fit(frame[:TRAINED], target[:TRAINED])
    (HERE / f"{name}.onnx").write_bytes(skl2onnx.to_onnx(model, frame[:1]).SerializeToString())
    predictions = model.predict_proba(frame) if hasattr(model, "predict_proba") else model.predict(frame)
    keep(f"{name}.onnx", predictions[:, 1] if predictions.shape[1:] == (2,) else predictions, **options)


some = ["amount", "visits", "member"]
rows["home"] = rows["town"].fillna("York")
scikit("skl-logistic", make_pipeline(StandardScaler(), LogisticRegression()), some, flag)
scikit("skl-softmax", LogisticRegression(), some, third)
scikit("skl-ridge", make_pipeline(SimpleImputer(), MinMaxScaler(), Ridge()), ["amount", "ratio", "visits"], number)
scikit("skl-sgd", SGDClassifier(loss="log_loss", random_state=1), some, flag)
scikit("skl-forest", RandomForestClassifier(6, max_depth=4, random_state=1), some, third)
scikit("skl-two", RandomForestClassifier(6, max_depth=4, random_state=1), some, flag)
scikit("skl-extra", ExtraTreesRegressor(5, max_depth=4, random_state=1), some, number)
scikit("skl-boosted", GradientBoostingClassifier(n_estimators=6, max_depth=2, random_state=1), some, third)
scikit("skl-histograms", HistGradientBoostingRegressor(max_iter=6, max_depth=3), ["amount", "ratio", "visits"], number)
prepare = make_column_transformer(
    (OneHotEncoder(handle_unknown="ignore"), ["home"]), (StandardScaler(), ["amount", "visits"])
)
scikit("skl-columns", make_pipeline(prepare, LogisticRegression()), ["amount", "visits", "home"], flag)
prepare = make_column_transformer((OrdinalEncoder(), ["home"]), (SimpleImputer(), ["amount", "ratio"]))
scikit(
    "skl-ordinal",
    make_pipeline(prepare, GradientBoostingClassifier(n_estimators=6, max_depth=2, random_state=1)),
    ["amount", "ratio", "home"],
    flag,
)
frame = rows[some].to_numpy(dtype=np.float32)
other = xgb.XGBClassifier(n_estimators=6, max_depth=3).fit(frame[:TRAINED], flag[:TRAINED])
onnx = onnxmltools.convert_xgboost(other, initial_types=[("rows", FloatTensorType([None, 3]))], target_opset=15)
(HERE / "xgb-as.onnx").write_bytes(onnx.SerializeToString())
keep("xgb-as.onnx", other.predict_proba(frame)[:, 1], columns=some)

rows.to_parquet(HERE / "rows.parquet", index=False)
pd.DataFrame(expected).to_parquet(HERE / "expected.parquet", index=False)
versions = {"xgboost": xgb.__version__, "lightgbm": lgb.__version__, "skl2onnx": skl2onnx.__version__}
(HERE / "said.json").write_text(json.dumps({"versions": versions, "files": said}, indent=1) + "\n")
