"""Writes glm_penalized.jsonl: the coefficients that glum and Spark fit to glm.csv, for tests/python/test_glm*.py.

pip install glum==3.4.1 pyspark==4.3.0 && python tests/reference/make_glm_penalized_reference.py
"""

import json
from pathlib import Path
from typing import Any

import glum
import pandas as pd
from pyspark.ml.feature import VectorAssembler
from pyspark.ml.regression import GeneralizedLinearRegression
from pyspark.sql import SparkSession

TABLE = Path(__file__).with_name("glm.csv")
ROWS = pd.read_csv(TABLE)
L1, L2 = 0.03, 0.02


def fit_glum(target: str, family: Any, train: dict[str, Any]) -> dict[str, Any]:
    design = pd.get_dummies(ROWS[["a", "b", "g"]], prefix_sep="=", dtype=float)
    model = glum.GeneralizedLinearRegressor(
        family=family,
        link=train.get("link", "auto"),
        alpha=L1 + L2,
        l1_ratio=L1 / (L1 + L2),
        scale_predictors=train.get("standardization", True),
        gradient_tol=1e-11,
    ).fit(design.to_numpy(copy=True), ROWS[target], sample_weight=ROWS["w"], offset=ROWS["o"])
    return {
        "name": train["family"],
        "train": train | {"l1": L1, "l2": L2},
        "features": ["a", "b", "g"],
        "columns": {"target": target, "weight": "w", "offset": "o"},
        "coefficients": dict(zip(design, model.coef_, strict=True)) | {"(intercept)": model.intercept_},
    }


def fit_spark(name: str, target: str, family: str, l2: float) -> dict[str, Any]:
    """Fits with `regParam=0.3`. With the Gaussian family, this is Spark's generalized_linear_regression_example."""
    local = {"spark.driver.bindAddress": "127.0.0.1", "spark.driver.host": "127.0.0.1", "spark.ui.enabled": "false"}
    spark = SparkSession.builder.master("local[1]").config(map=dict(local)).getOrCreate()
    rows = spark.read.csv(str(TABLE), header=True, inferSchema=True)
    rows = VectorAssembler(inputCols=["a", "b"], outputCol="features").transform(rows)
    model = GeneralizedLinearRegression(labelCol=target, family=family, maxIter=10, regParam=0.3).fit(rows)
    return {
        "name": name,
        "train": {"family": family, "l2": l2, "standardization": family == "gaussian"},
        "features": ["a", "b"],
        "columns": {"target": target},
        "coefficients": dict(zip("ab", model.coefficients, strict=True)) | {"(intercept)": model.intercept},
    }


fits = [
    fit_glum("amount", "normal", {"family": "gaussian"}),
    fit_glum("count", "poisson", {"family": "poisson"}),
    fit_glum("event", "binomial", {"family": "binomial", "link": "cloglog"}),
    fit_glum("amount", "gamma", {"family": "gamma", "link": "log", "standardization": False}),
    fit_glum("loss", glum.TweedieDistribution(1.5), {"family": "tweedie", "standardization": False}),
    fit_glum("count", glum.NegativeBinomialDistribution(0.4), {"family": "negative_binomial", "theta": 2.5}),
    fit_spark("spark", "amount", "gaussian", 0.3 / ROWS["amount"].std(ddof=0)),
    # In IRLS, Spark penalizes unstandardized coefficients and divides the loss by the sum of the working weights.
    fit_spark("spark-poisson", "count", "poisson", 0.3 * ROWS["count"].mean()),
]
TABLE.with_name("glm_penalized.jsonl").write_text("".join(json.dumps(fit) + "\n" for fit in fits))
