"""Python and PySpark read and write a mock S3 bucket with only the standard variables, as the command line does."""

import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
from directory_bucket import DirectoryBucket
from mock_server import mock_server
from package_case import Case

import sheaf

ROWS = pd.DataFrame({"id": range(20), "x": np.arange(20.0), "y": 2 * np.arange(20.0)})
LINE = {"columns": {"target": "y", "key": "id"}, "train": {"algorithm": "linear_regression"}}


class Bucket(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.bucket = cls.folder / "bucket"
        (cls.bucket / "rows").mkdir(parents=True)
        ROWS.to_parquet(cls.bucket / "rows/a.parquet")
        cls.endpoint, cls.requests = cls.enterClassContext(mock_server(DirectoryBucket(cls.bucket)))

    def setUp(self):
        prefixes = ("AWS_", "SHEAF_STORES", "SHEAF_S3")
        variables = {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
        variables |= {"AWS_ENDPOINT_URL": self.endpoint, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"}
        variables |= {"AWS_ACCESS_KEY_ID": "first", "AWS_SECRET_ACCESS_KEY": "x", "AWS_EC2_METADATA_DISABLED": "true"}
        self.enterContext(mock.patch.dict(os.environ, variables, clear=True))
        # No test may profit from the buckets that another one has named.
        self.enterContext(sheaf.cluster(threads=1))

    def test_queries(self):
        self.assertEqual(sheaf.sql("SELECT 1 AS n")["n"][0].as_py(), 1)
        self.assertEqual(sheaf.sql("SELECT count(*) AS n FROM t", t="s3://lake/rows/*.parquet")["n"][0].as_py(), 20)
        self.assertEqual(sheaf.sql("SELECT count(*) AS n FROM 's3://lake/rows/a.parquet'")["n"][0].as_py(), 20)
        os.environ["AWS_ACCESS_KEY_ID"] = "second"
        sheaf.sql("CREATE TABLE copy USING delta LOCATION 's3://lake/copy' AS SELECT * FROM t", t=ROWS)
        self.assertEqual(len(pd.read_parquet(next((self.bucket / "copy").rglob("*.parquet")))), 20)
        self.assertIn("Credential=second/", self.requests[-1].headers["authorization"])

    def test_jobs_and_models(self):
        job = sheaf.Job(tables={"t": "s3://lake/rows"}, predict={"to": "s3://lake/scored"}, publish={}, **LINE)
        self.assertEqual(job.prepared().num_rows, 20)
        self.assertIn("20", repr(job.plan()))
        model = job.run(quiet=True).model
        for scored in (pd.read_parquet(self.bucket / "scored"), model.predict(t="s3://lake/rows").to_pandas()):
            np.testing.assert_allclose(scored.sort_values("id")["prediction"], ROWS.y, atol=1e-6)

    def test_a_job_file_with_a_text_output(self):
        ROWS.to_csv("rows.csv", index=False)
        Path("job.yaml").write_text(
            "version: 1\nname: line\ntables: {t: rows.csv}  # Formerly: az://old/rows\ncolumns: {target: y, key: id}\n"
            "train: {algorithm: linear_regression}\npredict: {to: 's3://lake/scores.csv'}\n"
        )
        sheaf.Job("job.yaml").run(quiet=True)
        np.testing.assert_allclose(pd.read_csv(self.bucket / "scores.csv")["prediction"], ROWS.y, atol=1e-6)

    def test_spark_submit(self):
        Path("program.py").write_text(
            "from pyspark.sql import SparkSession\n"
            "spark = SparkSession.builder.getOrCreate()\n"
            "spark.range(3).write.mode('append').parquet('s3a://lake/range')\n"
            "spark.range(3).write.format('delta').save('s3://lake/delta')\n"
            "spark.sql('DELETE FROM delta.`s3://lake/delta` WHERE id = 0')\n"
            "print(spark.read.format('delta').load('s3://lake/delta').count())\n"
            "print(spark.read.parquet('s3a://lake/rows').count())\n"
        )
        command = [sheaf.program(), "spark-submit", "--workers", "1", "program.py"]
        variables = os.environ | {"PYSPARK_PYTHON": sys.executable, "PYSPARK_DRIVER_PYTHON": sys.executable}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=300)
        self.assertEqual(done.stdout.split(), ["2", "20"], done.stderr)
        self.assertEqual(list(pd.read_parquet(self.bucket / "range")["id"]), [0, 1, 2])
