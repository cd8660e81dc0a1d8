"""LSH recall and observed quantile bins, compared with Spark on five public tables.

The tables ship with scikit-learn: Iris (Fisher), Wine (Forina et al.), Breast Cancer Wisconsin (Wolberg, Street and
Mangasarian), Optical Digits (Alpaydin and Kaynak) and Diabetes (Efron, Hastie, Johnstone and Tibshirani).
"""

import os
import sys
from unittest import mock

import numpy as np
import pandas as pd
from pyspark.ml.feature import BucketedRandomProjectionLSH, MinHashLSH, QuantileDiscretizer, VectorAssembler
from pyspark.sql import SparkSession
from scipy import stats
from scipy.spatial import distance
from sklearn import datasets
from sklearn.preprocessing import scale
from test_similarity import SimilarityCase, to_indices

NAMES = ["iris", "wine", "breast_cancer", "digits", "diabetes"]
# Hash tables are independent, so one call with TRIALS * TABLES tables gives the buckets of TRIALS independent joins.
TRIALS, TABLES = 128, 2


def load_table(name):
    return getattr(datasets, f"load_{name}")().data[:400]


def to_frame(matrix):
    return pd.DataFrame(matrix, dtype=float).add_prefix("x")


def find_candidates(buckets):
    """Returns whether each pair of rows shares a bucket, with one row per trial and the pairs in `pdist` order."""
    a, b = np.triu_indices(len(buckets), 1)
    return np.array([(trial[a] == trial[b]).any(axis=1) for trial in np.hsplit(buckets, TRIALS)])


class Spark(SimilarityCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1"))
        settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "1"}
        cls.spark = cls.enterClassContext(SparkSession.builder.master("local[1]").config(map=settings).getOrCreate())

    def to_spark(self, matrix):
        to_frame(matrix).to_parquet(self.folder / "spark.parquet", index=False)
        return self.spark.read.parquet(str(self.folder / "spark.parquet"))

    def hash_with_spark(self, estimator, matrix):
        rows = self.to_spark(matrix)
        rows = VectorAssembler(inputCols=rows.columns, outputCol="vector").transform(rows)
        model = estimator.setParams(inputCol="vector", outputCol="hashes", numHashTables=TRIALS * TABLES, seed=0).fit(
            rows
        )
        return np.array(
            [[value[0] for value in row.hashes] for row in model.transform(rows).select("hashes").collect()]
        )

    def assert_recall_is_no_worse(self, call, lists, spark_buckets, distances, ideal_recall=None):
        """Compares the recall of the closest 5% of the pairs, and the number of candidates that it takes."""
        buckets = np.stack(self.query(f"SELECT {call} AS buckets FROM t ORDER BY id", t={"v": lists}).buckets)
        found, expected = find_candidates(buckets), find_candidates(spark_buckets)
        is_close = distances <= np.quantile(distances, 0.05)
        recall, spark_recall = found[:, is_close].mean(axis=1), expected[:, is_close].mean(axis=1)
        standard_error = np.hypot(stats.sem(recall), stats.sem(spark_recall))
        target = spark_recall.mean()
        if ideal_recall is not None:
            target = min(target, ideal_recall[is_close].mean())
        self.assertGreater(recall.mean(), target - 2 * standard_error)
        self.assertLess(found.mean(), 1.1 * expected.mean())

    def test_minhash_recall(self):
        for name in NAMES:
            with self.subTest(name):
                # A row's set holds the quartile of each of its columns.
                quartiles = np.ceil(4 * to_frame(load_table(name)).rank(pct=True))
                members = pd.get_dummies(quartiles.astype(str)).to_numpy()
                expected, call = self.hash_with_spark(MinHashLSH(), members), f"minhash_buckets(v, {TRIALS * TABLES})"
                # Spark's linear hashes are only approximately min-wise independent. Its recall in 5,120 trials on Iris
                # is 0.876 ± 0.001, where ideal MinHash gives 0.870, so the target is capped at the ideal recall.
                exact = distance.pdist(members, "jaccard")
                self.assert_recall_is_no_worse(call, to_indices(members), expected, exact, 1 - exact**TABLES)

    def test_random_projection_recall(self):
        for name in NAMES:
            with self.subTest(name):
                vectors = scale(load_table(name))
                expected = self.hash_with_spark(BucketedRandomProjectionLSH(bucketLength=1.0), vectors)
                call = f"random_projection_buckets(v, 1.0, {TRIALS * TABLES})"
                self.assert_recall_is_no_worse(call, list(vectors), expected, distance.pdist(vectors))

    def test_observed_bins_equal_quantile_discretizer(self):
        for name, bins in zip(NAMES, (10, 3, 100, 7, 25), strict=True):
            with self.subTest(name):
                matrix = load_table(name)[:, :10]
                rows, outputs = self.to_spark(matrix), [f"bin{index}" for index in range(matrix.shape[1])]
                peer = QuantileDiscretizer(inputCols=rows.columns, outputCols=outputs, numBuckets=bins, relativeError=0)
                expected = peer.fit(rows).transform(rows).select(outputs).collect()
                step = {"quantile_bins": {"columns": "*", "bins": bins, "method": "observed"}}
                np.testing.assert_array_equal(self.transform(to_frame(matrix), [step]), expected)
