"""Longer tests of `pyspark.ml`, and Spark's own examples and docstrings. The lists in `pyspark_ml` may only grow."""

import json
import os
import shutil
import subprocess
import sys

import numpy as np
import program
import pyspark_ml_cases as cases
import pyspark_ml_examples as examples
from pyspark.ml import Pipeline
from pyspark.ml.classification import RandomForestClassifier
from pyspark.ml.clustering import BisectingKMeans, KMeans
from pyspark.ml.evaluation import BinaryClassificationEvaluator
from pyspark.ml.recommendation import ALS
from pyspark.ml.regression import FMRegressor
from pyspark.ml.tuning import TrainValidationSplit, TrainValidationSplitModel
from test_pyspark import SubmitCase
from test_pyspark_ml import SessionCase, open_session


class SparksOwnPrograms(program.Case):
    def test_docstrings_pass(self):
        self.assertGreaterEqual(len(set(examples.read_list("docstrings"))), 35)
        docstrings = examples.find_docstrings()
        with open_session(self.folder) as spark:
            for name in examples.read_list("docstrings"):
                with self.subTest(name):
                    self.assertEqual(examples.run_docstring(spark, docstrings[name]), "")

    def test_examples_run_and_print_what_spark_prints(self):
        matching = examples.read_list("matching_examples")
        self.assertGreaterEqual(len(set(matching)), 44)
        self.assertGreaterEqual(len({*matching, *examples.read_list("running_examples")}), 63)
        # An earlier session has pointed these variables at Sheaf.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SPARK_")}
        environment["PYSPARK_PYTHON"] = sys.executable
        shutil.copytree(examples.PACKAGE / "data", self.folder / "data")
        command = [sys.executable, examples.__file__, *matching]
        expected = json.loads(subprocess.check_output(command, cwd=self.folder, env=environment))
        with open_session(self.folder):
            for name in matching + examples.read_list("running_examples"):
                with self.subTest(name):
                    output = examples.run_example(name)
                    if name in matching:
                        self.assertIsNone(examples.find_difference(output, expected[name]))


class Operators(SessionCase):
    def test_centers_are_the_means_of_their_rows(self):
        for learner in (KMeans(k=3), BisectingKMeans(k=3)):
            model = learner.fit(self.rows)
            scored = model.transform(self.rows).collect()
            for index, center in enumerate(model.clusterCenters()):
                members = [row.features.toArray() for row in scored if row.prediction == index]
                np.testing.assert_allclose(center, np.mean(members, axis=0), atol=1e-5)

    def test_factors_reproduce_the_predictions(self):
        model = FMRegressor(labelCol="y", factorSize=2, maxIter=20).fit(self.rows)
        row = model.transform(self.rows).head()
        x, factors = row.features.toArray(), model.factors.toArray()
        pairs = x @ np.triu(factors @ factors.T, 1) @ x
        self.assertAlmostEqual(row.prediction, model.intercept + model.linear.dot(x) + pairs, 4)

        model = ALS(userCol="b", itemCol="n", ratingCol="y", rank=2, maxIter=2).fit(self.raw)
        users, items = dict(model.userFactors.collect()), dict(model.itemFactors.collect())
        best = {user: max(items, key=lambda item: np.dot(own, items[item])) for user, own in users.items()}
        self.assertEqual({row.b: row.recommendations[0].n for row in model.recommendForAllUsers(2).collect()}, best)


class Clusters(program.Case):
    def test_same_bits_on_three_workers_and_from_another_store(self):
        results = []
        for workers in (1, 3):
            with open_session(self.folder, f"store{workers}", workers) as spark:
                rows = cases.make_rows(spark)
                pipeline = Pipeline(stages=[*cases.encoders(), RandomForestClassifier(numTrees=3)])
                evaluator = BinaryClassificationEvaluator()
                search = TrainValidationSplit(estimator=pipeline, estimatorParamMaps=[{}], evaluator=evaluator, seed=1)
                fitted = search.fit(rows)
                if workers == 1:
                    fitted.save("search")
                for model in [fitted] if workers == 1 else [fitted, TrainValidationSplitModel.load("search")]:
                    results.append((model.validationMetrics, model.transform(rows).select("probability").collect()))
        self.assertEqual(results, results[:1] * 3)


SCRIPT = """
import sys
from pathlib import Path
from pyspark.ml.tuning import CrossValidatorModel
from pyspark.ml.linalg import VectorUDT
from pyspark.sql.functions import udf
from pyspark_ml_cases import *
from sheaf.spark.ml import publish

spark = SparkSession.builder.getOrCreate()
make_rows(spark).write.parquet("rows", mode="ignore")
rows = spark.read.parquet("rows")
pipeline = Pipeline(stages=[*encoders(), c.LogisticRegression(regParam=0.1)])
search = CrossValidator(estimator=pipeline, estimatorParamMaps=[{}], evaluator=e.BinaryClassificationEvaluator())
model = search.setNumFolds(2).fit(rows)
if not Path("search").exists():
    model.save("search")
CrossValidatorModel.load("search").transform(rows).select("id", "prediction").write.csv(sys.argv[1], header=True)
print(model.avgMetrics, model.bestModel.stages[-1].coefficients, spark.read.csv(sys.argv[1], header=True).collect())
print(publish(model, "towns", rows))

points = rows.select(udf(lambda a, b: Vectors.dense(a, b), VectorUDT())("a", "b").alias("features"), "label")
clusters = clustering.KMeans().fit(points)
clusters.write().overwrite().save("clusters")
print(clusters.computeCost(points), r.GBTRegressor(maxIter=2).fit(points).featureImportances)
print(r.RandomForestRegressor(numTrees=2).fit(assemble(rows, "a", "b").cache()).featureImportances)
factors = ALS(userCol="b", itemCol="n", ratingCol="y", rank=1, maxIter=1).fit(rows).itemFactors
print(factors.collect(), fpm.FPGrowth().fit(rows.selectExpr("array(town) items")).freqItemsets.collect())
sys.exit(42)
"""


class Submit(SubmitCase):
    def test_models_have_the_same_bits_locally_and_on_a_cluster_with_a_token(self):
        (self.laptop / "train.py").write_text(SCRIPT)
        shutil.copy(cases.__file__, self.laptop)
        local = self.submit("train.py", "scores")
        self.assertNotIn(".pickle", (self.laptop / "clusters/data/model.sheaf").read_text())
        self.assertEqual(self.submit_with_a_token("train.py", self.lake / "scores"), local)
