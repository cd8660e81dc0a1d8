"""The ALS recommender, compared with Spark and `implicit`. Spark needs Java 17 or later."""

import os
import sys
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pyspark
from implicit.cpu.als import AlternatingLeastSquares
from numpy.testing import assert_allclose
from package_case import Case
from pyspark.ml.evaluation import RankingEvaluator, RegressionEvaluator
from pyspark.ml.recommendation import ALS
from pyspark.sql import SparkSession
from ratings import TEST, TRAIN, list_rankings, read_factors, run_job, score_unseen, solve_users
from scipy import sparse

SPARK_OPTIONS = {"userCol": "person", "itemCol": "movie", "ratingCol": "stars", "numUserBlocks": 1, "numItemBlocks": 1}


class Spark(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1"))
        settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "1"}
        cls.spark = cls.enterClassContext(SparkSession.builder.master("local[1]").config(map=settings).getOrCreate())

    def to_spark(self, name, rows):
        rows.to_parquet(self.folder / name, index=False)
        return self.spark.read.parquet(str(self.folder / name))

    def test_spark_and_sheaf_solve_the_same_equations(self):
        rows = TRAIN.assign(movie=TRAIN.movie.str[1:].astype(int), stars=TRAIN.stars - 2, weight=1.0)
        for implicit, nonnegative in ((False, False), (True, False), (False, True)):
            # Spark does not add up the implicit feedback of a repeated pair.
            own = rows.drop_duplicates(["person", "movie"]) if implicit else rows
            train = {"rank": 5, "nonnegative": nonnegative, "alpha": 3.0}
            learner = ALS(maxIter=2, implicitPrefs=implicit, seed=1, **train, **SPARK_OPTIONS)
            model = learner.fit(self.to_spark(f"rows-{implicit}-{nonnegative}", own))
            theirs = [pd.DataFrame(dict(side.collect())).T for side in (model.userFactors, model.itemFactors)]
            ours = read_factors(run_job(own, train=train | {"implicit": implicit}, split=None).model, own)
            for users, items in (theirs, ours):
                assert_allclose(users.sort_index(), solve_users(own, items, implicit=implicit, **train), atol=1e-5)

    def test_ranking_metrics(self):
        names = {"ndcg": "ndcg", "map": "meanAveragePrecision", "precision": "precision", "recall": "recall"}
        metrics = {f"{ours}@{k}": (f"{theirs}AtK", k) for ours, theirs in names.items() for k in (1, 10, 100)}
        run = run_job(train={"implicit": True, "cold_start": "drop"}, evaluate={"metrics": list(metrics)})
        rankings = list_rankings(score_unseen(*read_factors(run.model)), TEST)
        rows = pd.DataFrame(rankings, columns=["prediction", "label"]).map(
            lambda keys: [float(key[1:]) for key in keys]
        )
        rows = self.to_spark("rankings", rows)
        for ours, (theirs, k) in metrics.items():
            assert_allclose(run.metrics.test[ours], RankingEvaluator(metricName=theirs, k=k).evaluate(rows), rtol=1e-12)

    def test_the_als_example(self):
        file = Path(pyspark.__file__).parent / "data/mllib/als/sample_movielens_ratings.txt"
        rows = pd.read_csv(file, sep="::", engine="python", names=["person", "movie", "stars", "time"])
        rows["part"] = np.random.default_rng(1).choice(["train", "test"], len(rows), p=[0.8, 0.2])
        train, test = (self.to_spark(part, rows[rows.part == part]) for part in ("train", "test"))
        options, ours, theirs = {"rank": 10, "maxIter": 5, "regParam": 0.01, "coldStartStrategy": "drop"}, [], []
        for seed in range(4):
            model = ALS(seed=seed, **options, **SPARK_OPTIONS).fit(train)
            theirs.append(RegressionEvaluator(labelCol="stars").evaluate(model.transform(test)))
            run = run_job(rows, seed=seed, train={"rank": 10, "epochs": 5, "l2": 0.01, "cold_start": "drop"})
            ours.append(run.metrics.test.rmse)
        self.assertLess(np.mean(ours), np.mean(theirs) + 2 * pd.Series(theirs).sem())
        for found in (run.model.recommend_items(rows.person.unique()), run.model.recommend_users(rows.movie.unique())):
            self.assertEqual(max(map(len, found["recommendations"])), 10)


class Implicit(Case):
    def test_factors_recommendations_and_neighbors(self):
        # `implicit` does not scale its penalty by the counts, so the objectives are equal only without one.
        model = run_job(train={"implicit": True, "alpha": 2, "l2": 0, "rank": 8}).model
        users, items = read_factors(model)
        positions = users.index.get_indexer(TRAIN.person), items.index.get_indexer(TRAIN.movie)
        confidence, ids = sparse.csr_matrix((2 * TRAIN.stars, positions), dtype="float32"), np.arange(len(users))
        confidence.data += 1
        peer = AlternatingLeastSquares(factors=8, regularization=0, num_threads=1)
        peer.item_factors = np.ascontiguousarray(items, "float32")
        peer.user_factors = peer.recalculate_user(ids, confidence)
        assert_allclose(users, peer.user_factors, atol=1e-3)
        assert_allclose(np.stack(model.recommend_items(users).scores), peer.recommend(ids, confidence)[1], atol=1e-4)
        neighbors = peer.similar_items(np.arange(len(items)), N=11)[1][:, 1:]
        assert_allclose(np.stack(model.similar_items(items).scores), neighbors, atol=1e-5)
