"""An ordinary PySpark program, which Sheaf and Spark both run unchanged."""

from pathlib import Path
from typing import Any

from pyspark.ml import Pipeline
from pyspark.ml.classification import LogisticRegression
from pyspark.ml.evaluation import BinaryClassificationEvaluator
from pyspark.ml.feature import OneHotEncoder, StringIndexer, VectorAssembler
from pyspark.sql import SparkSession

NUMBERS = ["x0", "x1", "x2", "x3", "x4", "x5", "x8", "x9"]


def run(spark: SparkSession, orders: Path, customers: Path, train: dict[str, Any]) -> float:
    """Joins, encodes and trains, and returns the AUC of the test rows."""
    rows = spark.read.parquet(str(orders)).join(spark.read.parquet(str(customers)), "customer")
    pipeline = Pipeline(
        stages=[
            StringIndexer(inputCols=["x6", "x10"], outputCols=["index6", "index10"], handleInvalid="keep"),
            OneHotEncoder(inputCols=["index6", "index10"], outputCols=["vector6", "vector10"]),
            VectorAssembler(inputCols=[*NUMBERS, "vector6", "vector10"], outputCol="features"),
            LogisticRegression(regParam=train["l2"]),
        ]
    )
    model = pipeline.fit(rows.where("part = 'train'"))
    return BinaryClassificationEvaluator().evaluate(model.transform(rows.where("part = 'test'")))
