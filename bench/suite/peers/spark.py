"""Spark MLlib in local mode, which needs Java 17.

Importing this module starts the JVM and runs a first query, so start-up is not timed, like the imports of other peers.
"""

import os

import numpy as np
from datasets import SEED, Array
from pyspark.ml.classification import LogisticRegression
from pyspark.ml.feature import VectorAssembler
from pyspark.ml.functions import vector_to_array
from pyspark.ml.recommendation import ALS
from pyspark.sql import SparkSession

from peers.task import Task

THREADS = os.environ["OMP_NUM_THREADS"]
SETTINGS = {
    "spark.master": f"local[{THREADS}]",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.driver.host": "127.0.0.1",
    "spark.driver.memory": "3g",
    "spark.driver.extraJavaOptions": f"-XX:+UseParallelGC -XX:ParallelGCThreads={THREADS}",
    "spark.shuffle.compress": "false",
    "spark.sql.shuffle.partitions": THREADS,
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
}
SPARK = SparkSession.builder.config(map=dict(SETTINGS)).getOrCreate()
SPARK.range(10).repartition(2).toArrow()


def logistic_regression(task: Task) -> Array:
    train = task.workload.train
    rows = SPARK.read.parquet(str(task.path))
    names = [name for name in rows.columns if name.startswith("x")]
    rows = VectorAssembler(inputCols=names, outputCol="features").transform(rows)
    learner = LogisticRegression(regParam=train["l2"], tol=train["tolerance"], maxIter=train["max_iterations"])
    scored = learner.fit(rows.where("part = 'train'")).transform(rows.where("part = 'test'"))
    table = scored.select("label", vector_to_array(scored["probability"])[1].alias("score")).toArrow()
    task.test_labels = table["label"].to_numpy()
    return np.asarray(table["score"])


def als(task: Task) -> Array:
    train = task.workload.train
    rows = SPARK.read.parquet(str(task.path))
    model = ALS(
        ratingCol="label",
        rank=train["rank"],
        maxIter=train["epochs"],
        regParam=train["l2"],
        coldStartStrategy=train["cold_start"],
        # One block per thread shuffles fewer factors than the default of ten.
        numUserBlocks=task.threads,
        numItemBlocks=task.threads,
        seed=SEED,
    ).fit(rows.where("part = 'train'"))
    scored = model.transform(rows.where("part = 'test'")).select("label", "prediction").toArrow()
    task.test_labels = scored["label"].to_numpy()
    return np.asarray(scored["prediction"])
