"""`pyspark.ml` on Sheaf: Spark's recorded results, saved and published pipelines, and errors."""

import contextlib
import dataclasses
import gc
import inspect
import json
import os
import re
import tarfile
import urllib.request
from pathlib import Path
from unittest import mock

import numpy as np
import program
import pyspark_ml_cases as cases
from pyspark.errors import IllegalArgumentException, PySparkException, UnsupportedOperationException
from pyspark.ml import Pipeline, PipelineModel
from pyspark.ml.classification import DecisionTreeClassifier, GBTClassifier, LogisticRegression
from pyspark.ml.clustering import KMeans
from pyspark.ml.feature import HashingTF, StandardScaler, StringIndexerModel, VectorAssembler
from pyspark.ml.linalg import Vectors

import sheaf.spark.ml
from sheaf.spark.ml._operator import ESTIMATORS, EVALUATORS, TRANSFORMERS, Model
from sheaf.spark.ml._saved_kinds import SAVED_KINDS


@contextlib.contextmanager
def open_session(folder, store=".sheaf", workers=1):
    environment = mock.patch.dict(os.environ, SHEAF_STORE=str(folder / store))
    with (
        contextlib.chdir(folder),
        environment,
        sheaf.cluster(workers=workers, threads=1),
        sheaf.spark.session() as spark,
    ):
        yield spark


class SessionCase(program.Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.spark = cls.enterClassContext(open_session(cls.folder))
        cls.raw = cases.make_rows(cls.spark)
        cls.rows = cases.apply(cls.raw, *cases.encoders())


class Operators(SessionCase):
    def test_some_operators_match_spark(self):
        self.compare_operators(list(cases.CASES)[::4])

    def test_all_operators_match_spark_in_full_tier(self):
        self.compare_operators(cases.CASES)

    def compare_operators(self, names):
        recorded = cases.read_recorded()
        for name in names:
            with self.subTest(name):
                actual = cases.to_plain(cases.CASES[name](self.rows))
                self.assertEqual(cases.list_differences(actual, recorded[name], cases.TOLERANCES.get(name, 1e-5)), [])

    def test_the_index_of_a_term_matches_spark(self):
        # The results of the same calls in Spark 4.3.
        for term, index in {"é日本": 978, 5: 466, 2**40: 313, 1.5: 749, None: 42}.items():
            self.assertEqual(HashingTF(numFeatures=1000).indexOf(term), index)

    def test_every_operator_has_a_recorded_case(self):
        mentioned = set(re.findall(r"\w+", inspect.getsource(cases)))
        self.assertEqual({*ESTIMATORS, *EVALUATORS, *TRANSFORMERS} - mentioned, set())
        self.assertEqual(cases.CASES.keys(), cases.read_recorded().keys())

    def test_saved_pipeline_is_published_served_and_monitored(self):
        fitted = Pipeline(stages=[*cases.encoders(), LogisticRegression(regParam=0.1)]).fit(self.raw)
        fitted.save("pipeline")
        self.assertEqual(sheaf.spark.ml.publish(PipelineModel.load("pipeline"), "towns", self.raw), "towns@1")
        self.assertEqual(sheaf.spark.ml.publish(fitted, "towns", self.raw), "towns@1")
        scored = fitted.transform(self.raw).collect()
        records = [{"a": row.a, "b": row.b, "town": row.town} for row in scored]
        body = json.dumps({"dataframe_records": records}).encode()
        with self.served("towns") as url:
            request = urllib.request.Request(f"{url}/invocations", body, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request) as response:
                served = json.load(response)["predictions"]
        self.assertEqual([row["probability"] for row in served], [row.probability[1] for row in scored])
        self.raw.write.parquet("new")
        self.assertIn("hot", self.sheaf("monitor towns --table input=new").stdout.decode())

    def test_a_published_pipeline_keeps_its_key(self):
        fitted = Pipeline(stages=[*cases.encoders(), LogisticRegression(regParam=0.1)]).fit(self.raw)
        sheaf.spark.ml.publish(fitted, "keyed", self.raw)
        self.assertEqual(sheaf.spark.ml.publish(fitted, "keyed", self.raw, key="id"), "keyed@2")
        self.raw.drop("label").write.parquet("unlabeled")
        self.sheaf("predict keyed --table input=unlabeled --to scores")
        found = {row.id: row.probability for row in self.spark.read.parquet("scores").collect()}
        self.assertEqual(found, {row.id: row.probability[1] for row in fitted.transform(self.raw).collect()})
        with self.assertRaisesRegex(IllegalArgumentException, "key b is also an input"):
            sheaf.spark.ml.publish(fitted, "keyed", self.raw, key=["id", "b"])

    def test_sparse_vectors_survive_caching_and_files(self):
        vectors = [Vectors.sparse(9, {4: 2}), Vectors.dense(range(9)), None]
        rows = self.spark.createDataFrame([(vector,) for vector in vectors], ["v"]).cache()
        self.assertEqual(repr([row.v for row in rows.collect()]), repr(vectors))
        rows.dropna().write.parquet("vectors")
        model = StandardScaler(inputCol="v").fit(self.spark.read.parquet("vectors"))
        np.testing.assert_allclose(model.mean, (vectors[0].toArray() + vectors[1].toArray()) / 2)

    def test_errors_name_their_cause(self):
        with self.assertRaisesRegex(PySparkException, "Unseen label in town: York"):
            known = [town for town in cases.TOWNS if town != "York"]
            StringIndexerModel.from_labels(known, "town", "i").transform(self.raw).collect()
        with self.assertRaisesRegex(PySparkException, "gap contains (NULL|NaN)"):
            KMeans().fit(VectorAssembler(inputCols=["gap"], outputCol="features").transform(self.raw))
        with self.assertRaisesRegex(IllegalArgumentException, "from 0 to 1, but one is 2"):
            GBTClassifier(labelCol="kind").fit(self.rows)
        with self.assertRaisesRegex(UnsupportedOperationException, "distanceMeasure"):
            KMeans(distanceMeasure="cosine").fit(self.rows)
        with self.assertRaisesRegex(UnsupportedOperationException, "impurity"):
            DecisionTreeClassifier(impurity="entropy").fit(self.rows)
        with self.assertRaisesRegex(PySparkException, "out of bounds for a vector of size 2"):
            self.spark.sql("SELECT ml_sparse(2, array(2), array(1))").collect()

    def test_dropping_a_model_sends_no_request(self):
        model = StringIndexerModel.from_labels(["a"], "town", "i")
        with mock.patch.object(self.spark.client, "execute_command") as request:
            del model
            gc.collect()
        request.assert_not_called()

    def test_models_of_format_1_give_their_recorded_results(self):
        """The archive has pipelines with every kind of model, as release 0.4.0 saved them, and its results."""
        with tarfile.open(Path(__file__).parent / "pyspark_ml/saved_format_1.tar.xz") as archive:
            archive.extractall(filter="data")
        rows = self.spark.read.parquet("saved/rows.parquet")
        rows = VectorAssembler(inputCols=["x", "z", "visits"], outputCol="features").transform(rows)
        results = json.loads(Path("saved/results.json").read_text())
        for name in results:
            with self.subTest(name):
                found = PipelineModel.load(f"saved/{name}").transform(rows).select(*results[name][0]).collect()
                plain = json.loads(json.dumps(found, default=lambda vector: vector.toArray().tolist()))
                self.assertEqual(cases.list_differences(plain, [list(row.values()) for row in results[name]], 1e-9), [])

    def test_every_model_has_a_saved_kind(self):
        classes = [Model]
        for owner in classes:
            classes += [child for child in owner.__subclasses__() if child.__module__.startswith("sheaf.")]
        sizes = {owner: len(keys) for owner, keys in SAVED_KINDS.values()}
        unsaved = {owner.__name__ for owner in classes if sizes.get(owner) != len(dataclasses.fields(owner))}
        self.assertEqual(unsaved, {"Model", "TrainedModel", "SparkLearner", "QuantileSplits"})

    def test_a_saved_model_survives_renaming_and_a_newer_one_is_rejected(self):
        StringIndexerModel.from_labels(["a", "b"], "town", "i").save("first")
        renamed = dataclasses.make_dataclass("Renamed", ["other"], bases=(Model,))
        with mock.patch.dict(SAVED_KINDS, StringIndex=(renamed, ["labels"])):
            StringIndexerModel.load("first").save("second")
        self.assertEqual(StringIndexerModel.load("second").labels, ["a", "b"])

        metadata = Path("first/metadata/part-00000")
        metadata.write_text(json.dumps(json.loads(metadata.read_text()) | {"sheafFormat": 2}))
        self.assertRaisesRegex(PySparkException, "first has format version 2", StringIndexerModel.load, "first")

    def test_overwrite_removes_only_saved_models(self):
        (self.folder / "notes").mkdir()
        (self.folder / "notes/important.txt").touch()
        with self.assertRaisesRegex(PySparkException, "not a saved model"):
            Pipeline(stages=[]).write().overwrite().save("notes")
        self.spark.range(1).coalesce(1).write.json("notes/metadata")
        with self.assertRaisesRegex(PySparkException, "not a saved model"):
            KMeans().write().overwrite().save("notes")
        KMeans(k=3).save("learner")
        KMeans(k=4).write().overwrite().save("learner")
        self.assertEqual(KMeans.load("learner").getK(), 4)
