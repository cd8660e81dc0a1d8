"""Spark's examples of clustering, topic models and frequent patterns, as training jobs."""

import numpy as np
import pandas as pd
from scipy.special import digamma
from sklearn.decomposition import LatentDirichletAllocation
from spark_example_case import SparkExampleCase, assert_close, collect, expand


def join_items(items):
    return ",".join(sorted(map(str, items)))


def join_itemsets(sequence):
    return ";".join(map(join_items, sequence))


class Unsupervised(SparkExampleCase):
    def assert_same_clusters(self, found, expected):
        self.assertEqual(found.factorize()[0].tolist(), expected.factorize()[0].tolist())

    def assert_centers(self, spark, algorithm):
        rows = expand(spark.dataset.select("features"))
        result = self.fit(rows, algorithm, {"k": 2})
        assert_close(pd.DataFrame(self.show(result)["centres"]).sort_values("x000"), sorted(map(list, spark.centers)))
        metrics = result["metrics"]["train"]
        assert_close([metrics["silhouette"], metrics["sse"]], [spark.silhouette, spark.model.summary.trainingCost])
        self.assert_same_clusters(self.predict(result, rows)["cluster"], collect(spark.predictions)["prediction"])

    def test_kmeans_example(self):
        self.assert_centers(self.run_example(), "kmeans")

    def test_bisecting_k_means_example(self):
        self.assert_centers(self.run_example(), "bisecting_kmeans")

    def test_gaussian_mixture_example(self):
        spark = self.run_example()
        result = self.fit(expand(spark.dataset.select("features")), "gaussian_mixture", {"k": 2})
        means = self.read_table(result, "means").pivot(index="component", columns="feature", values="mean")
        covariances = self.read_table(result, "covariances").set_index("component")["covariance"]
        weights = self.read_table(result, "components").set_index("component")["weight"]
        peers = sorted(zip(spark.model.gaussians, spark.model.weights, strict=True), key=lambda pair: pair[0].mean[0])
        for component, (peer, weight) in zip(means.sort_values("x000").index, peers, strict=True):
            assert_close([*means.loc[component], weights[component]], [*peer.mean, weight])
            # Sheaf adds `regularization` to the diagonal.
            assert_close(covariances[component], (peer.cov.toArray() + 1e-6 * np.eye(3)).ravel())

    def test_lda_example(self):
        """The topics depend on the seed. scikit-learn measures the perplexity of Sheaf's, Spark's and its own."""
        spark = self.run_example()
        rows = expand(spark.dataset.select("features"))
        peers = [LatentDirichletAllocation(10, max_iter=10, random_state=seed).fit(rows) for seed in range(10)]

        def compute_perplexity(weights):
            peer = LatentDirichletAllocation(10, max_iter=0).fit(rows)
            peer.components_ = weights
            peer.exp_dirichlet_component_ = np.exp(digamma(weights) - digamma(weights.sum(axis=1, keepdims=True)))
            return peer.perplexity(rows)

        theirs = compute_perplexity(spark.model.topicsMatrix().toArray().T)
        result = self.fit(rows, "lda", {"k": 10, "epochs": 10})
        weights = self.read_table(result, "topic_terms").pivot(index="topic", columns="term", values="weight")
        ours = compute_perplexity(weights.to_numpy())
        self.assertLessEqual(ours, theirs)
        self.assertLessEqual(ours, max(peer.perplexity(rows) for peer in peers))
        assert_close(self.predict(result, rows).filter(like="topic_").sum(axis=1), np.ones(len(rows)))

    def test_power_iteration_clustering_example(self):
        spark = self.run_example()
        expected = collect(spark.pic.assignClusters(spark.df)).sort_values("id")
        columns = {"source": "src", "destination": "dst", "weight": "weight"}
        result = self.fit(collect(spark.df), "power_iteration_clustering", {"k": 2, "init": "degree"}, columns=columns)
        found = self.read_table(result, "assignments").sort_values("vertex")
        self.assert_same_clusters(found["cluster"], expected["cluster"])

    def test_fpgrowth_example(self):
        spark = self.run_example()
        output, rules = collect(spark.model.transform(spark.df)), collect(spark.model.associationRules)
        rows = output[["items"]].map(join_items)
        result = self.fit(rows, "fp_growth", {"min_support": 0.5, "min_confidence": 0.6}, columns={"items": "items"})
        itemsets = self.read_table(result, "itemsets")
        self.assertCountEqual(
            zip(itemsets["items"].map(join_items), itemsets["count"], strict=True),
            [(join_items(items), count) for items, count in spark.model.freqItemsets.collect()],
        )
        rules["consequent"] = rules["consequent"].map(join_items)
        found, expected = (
            table.set_index([table.pop("antecedent").map(join_items), "consequent"])
            for table in (self.read_table(result, "rules"), rules)
        )
        pd.testing.assert_frame_equal(found, expected, check_like=True, check_dtype=False, rtol=1e-12)
        predictions = self.predict(result, rows)["prediction"].str.split(",")
        self.assertEqual([*map(join_items, predictions)], [*map(join_items, output["prediction"])])

    def test_prefixspan_example(self):
        spark = self.run_example()
        expected = spark.prefixSpan.findFrequentSequentialPatterns(spark.df).collect()
        rows, train = collect(spark.df).map(join_itemsets), {"min_support": 0.5, "max_length": 5}
        found = self.read_table(self.fit(rows, "prefix_span", train, columns={"items": "sequence"}), "sequences")
        self.assertCountEqual(
            zip(found["sequence"].map(join_itemsets), found["count"], strict=True),
            [(join_itemsets(sequence), count) for sequence, count in expected],
        )
