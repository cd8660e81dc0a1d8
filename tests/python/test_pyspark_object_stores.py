"""PySpark's saved models and files in an S3 server on loopback."""

import json
import os
import tarfile
import tempfile
from pathlib import Path
from unittest import mock

import boto3
from iceberg_peer import KEYS
from iceberg_server import start_seaweedfs
from pyspark.errors import PySparkException
from pyspark.ml import PipelineModel
from pyspark.ml.feature import StringIndexerModel
from pyspark_case import SessionCase
from pyspark_saved_cases import ARCHIVE


def make_model(*labels):
    return PipelineModel([StringIndexerModel.from_labels(list(labels), "town", "index")])


class Bucket(SessionCase):
    @classmethod
    def setUpClass(cls):
        folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        endpoint, _ = cls.enterClassContext(start_seaweedfs(folder / "weed"))
        stores = json.dumps([{"prefix": "s3://models", "endpoint": endpoint, "allow_http": True} | KEYS])
        cls.enterClassContext(mock.patch.dict(os.environ, SHEAF_STORES=stores, AWS_EC2_METADATA_DISABLED="true"))
        keys = {"aws_access_key_id": KEYS["access_key"], "aws_secret_access_key": KEYS["secret_key"]}
        cls.bucket = boto3.resource("s3", KEYS["region"], endpoint_url=endpoint, **keys).create_bucket(Bucket="models")
        super().setUpClass()

    def test_a_pipeline_is_saved_replaced_and_copied(self):
        self.assertRaisesRegex(PySparkException, "PATH_NOT_FOUND", PipelineModel.load, "s3a://models/towns")
        make_model("a").save("s3a://models/towns")
        self.assertRaisesRegex(PySparkException, "already exists", make_model("b").save, "s3a://models/towns")
        labels = ["Łódź", "x" * 2**20]
        make_model(*labels).write().overwrite().save("s3a://models/towns")
        for item in self.bucket.objects.filter(Prefix="towns/"):
            if item.size:
                Path(item.key).parent.mkdir(parents=True, exist_ok=True)
                self.bucket.download_file(item.key, item.key)
        for path in ("s3://models/towns/", "towns"):
            self.assertEqual(PipelineModel.load(path).stages[0].labels, labels)

    def test_a_pipeline_of_spark_is_loaded_but_not_replaced(self):
        with tarfile.open(ARCHIVE) as archive:
            for member in archive:
                if member.isfile() and member.name.startswith("saved/forest/"):
                    self.bucket.put_object(Key=member.name, Body=archive.extractfile(member).read())
        with self.assertRaisesRegex(PySparkException, "files that Sheaf did not save"):
            make_model("a").write().overwrite().save("s3://models/saved/forest")
        self.assertEqual(PipelineModel.load("s3://models/saved/forest").stages[-1].getNumTrees, 4)

    def test_parquet_is_read_from_a_directory_a_file_and_a_delta_table(self):
        for form in ("parquet", "delta"):
            self.spark.range(2).coalesce(1).write.save(f"s3a://models/{form}", form)
        for path in ("parquet", "parquet/part-00000.parquet", "delta"):
            self.assertEqual(self.spark.read.schema("id long").parquet(f"s3a://models/{path}").collect(), [(0,), (1,)])
        with self.assertRaisesRegex(PySparkException, "name each table"):
            self.spark.read.parquet("s3a://models/[pd]*").count()

    def test_an_overwrite_leaves_nothing_of_a_nested_output(self):
        self.spark.range(1).write.csv("s3a://models/nested/summary")
        self.spark.range(1).write.parquet("s3a://models/nested", "overwrite")
        keys = [item.key for item in self.bucket.objects.filter(Prefix="nested/summary/")]
        self.assertEqual([key for key in keys if not key.endswith("/")], [])
