"""Spark SQL, in local mode or on `BENCH_WORKERS` executors. Their start and a first query are not timed."""

import os
import tempfile

from processes import CORES
from pyspark.ml.classification import LogisticRegression
from pyspark.ml.evaluation import BinaryClassificationEvaluator
from pyspark.ml.feature import VectorAssembler
from pyspark.sql import SparkSession

from queries.task import Task
from queries.workloads import FEATURES

WORKERS = int(os.environ["BENCH_WORKERS"])
SETTINGS = {
    "spark.master": f"local[{CORES}]" if WORKERS == 1 else f"local-cluster[{WORKERS},1,2048]",
    "spark.driver.memory": "4g",
    "spark.executor.memory": "2g",
    "spark.cores.max": str(WORKERS),
    "spark.scheduler.minRegisteredResourcesRatio": "1",
    "spark.scheduler.maxRegisteredResourcesWaitingTime": "300s",
    "spark.local.dir": tempfile.gettempdir(),
    "spark.hadoop.parquet.compression.codec.zstd.level": "1",
    "spark.sql.shuffle.partitions": "6",
    "spark.sql.timestampType": "TIMESTAMP_NTZ",
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
}
os.environ |= {"SPARK_LOCAL_IP": "127.0.0.1", "SPARK_LOCAL_HOSTNAME": "127.0.0.1"}
SPARK = SparkSession.builder.config(map=dict(SETTINGS)).getOrCreate()
SPARK.range(1000).selectExpr("sum(id)").collect()


def run(task: Task) -> list[float]:
    for name, path in task.tables.items():
        if path.endswith(".csv"):
            table = SPARK.read.csv(path, header=True, inferSchema=True, samplingRatio=0.01)
        else:
            table = SPARK.read.parquet(path)
        table.createTempView(name)
    rows = SPARK.sql(task.sql)

    if task.workload.kind == "train":
        rows = VectorAssembler(inputCols=FEATURES, outputCol="features").transform(rows.cache())
        model = LogisticRegression(tol=1e-4).fit(rows.where("part = 'train'"))
        return [BinaryClassificationEvaluator().evaluate(model.transform(rows.where("part = 'test'")))]
    if task.workload.kind == "profile":
        summary = {row["summary"]: row["amount"] for row in rows.summary().collect()}
        return [float(summary[name]) for name in ("count", "mean", "max")]
    rows.write.parquet(task.output, partitionBy=task.workload.partition_by, compression=task.compression)
    return []
