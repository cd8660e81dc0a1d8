"""CatBoost, LightGBM, XGBoost and FLAML with their defaults and their own support for categories, on one thread."""

import time
from unittest import mock

import catboost
import lightgbm
import numpy as np
import pandas as pd
import xgboost
from flaml import AutoML
from splits import Floats, Split
from threadpoolctl import threadpool_limits


def encode_features(peer: str, split: Split, rows: pd.DataFrame) -> pd.DataFrame:
    features = rows.drop(columns="label")
    for name in split.categorical:
        if peer == "catboost":
            # CatBoost rejects missing categories.
            features[name] = features[name].fillna("(missing)").astype(object)
        elif peer == "flaml":
            features[name] = features[name].astype(object)
        else:
            # Categories without training rows become missing values.
            known = sorted(split.train[name].dropna().unique())
            features[name] = features[name].astype("category").cat.set_categories(known)
    return features


def run_peer(peer: str, split: Split, budget_s: float | None) -> tuple[Floats, float]:
    """Returns the test predictions, and the CPU time of encoding and training. Only FLAML has a budget."""
    regression = split.task == "regression"
    if peer == "catboost":
        estimator = catboost.CatBoostRegressor if regression else catboost.CatBoostClassifier
        model = estimator(cat_features=split.categorical, thread_count=1, verbose=False, allow_writing_files=False)
    elif peer == "lightgbm":
        estimator = lightgbm.LGBMRegressor if regression else lightgbm.LGBMClassifier
        model = estimator(n_jobs=1, verbosity=-1)
    elif peer == "xgboost":
        estimator = xgboost.XGBRegressor if regression else xgboost.XGBClassifier
        model = estimator(n_jobs=1, enable_categorical=True)
    else:
        model = AutoML(task=split.task, metric=split.metric, time_budget=budget_s, n_jobs=1, verbose=0)

    # FLAML checks its budget with `time.time`. With the CPU clock, other programs cannot use up a part of that budget.
    with threadpool_limits(1), mock.patch("time.time", time.process_time):
        start = time.process_time()
        model.fit(encode_features(peer, split, split.train), split.train["label"])
        cpu_s = time.process_time() - start
        predict = model.predict if regression else model.predict_proba
        return np.asarray(predict(encode_features(peer, split, split.test)), dtype=float), cpu_s
