"""Frequent patterns and power iteration clustering on public data, compared with Spark."""

import os
import sys
from unittest import mock

import networkx as nx
import numpy as np
from pyspark.ml.clustering import PowerIterationClustering
from pyspark.ml.fpm import FPGrowth, PrefixSpan
from pyspark.sql import SparkSession
from unsupervised_case import GRAPH, SEEDS, UnsupervisedCase, freeze_sequence, join_baskets, join_sequences
from unsupervised_data import list_edges, load_baskets, load_graphs, load_sequences


def mine_itemsets_with_spark(spark, baskets, min_support):
    """Returns the itemsets, the rules and the predictions."""
    rows = spark.createDataFrame([(sorted(set(basket)),) for basket in baskets], "items array<string>")
    # Spark rounds 0.55 × 100 = 55.00000000000001 up to 56, and would leave out the itemsets with exactly that support.
    model = FPGrowth(minSupport=min_support - 1e-12).fit(rows)
    itemsets = {frozenset(items): count for items, count in model.freqItemsets.collect()}
    rules = {
        (frozenset(rule.antecedent), rule.consequent[0]): (rule.confidence, rule.lift, rule.support)
        for rule in model.associationRules.collect()
    }
    return itemsets, rules, [sorted(row.prediction) for row in model.transform(rows).collect()]


def mine_sequences_with_spark(spark, sequences, min_support, max_length):
    rows = [([sorted(set(items)) for items in sequence],) for sequence in sequences]
    miner = PrefixSpan(minSupport=min_support, maxPatternLength=max_length)
    found = miner.findFrequentSequentialPatterns(spark.createDataFrame(rows, "sequence array<array<string>>"))
    return {freeze_sequence(sequence): count for sequence, count in found.collect()}


def cluster_with_spark(spark, graph, k, init, seed):
    """Returns each vertex's cluster. Spark has no seed parameter, so the seed shuffles the vertex numbers."""
    numbers = dict(zip(graph, np.random.default_rng(seed).permutation(len(graph)).tolist(), strict=True))
    edges = [(numbers[a], numbers[b], float(w)) for a, b, w in graph.edges(data="weight", default=1)]
    learner = PowerIterationClustering(k=k, initMode=init, weightCol="w")
    clusters = dict(learner.assignClusters(spark.createDataFrame(edges, "src long, dst long, w double")).collect())
    return {str(vertex): clusters[number] for vertex, number in numbers.items() if number in clusters}


def compute_modularity(graph, clusters):
    graph = graph.edge_subgraph((a, b) for a, b in graph.edges if a != b)
    groups = nx.utils.groups({vertex: clusters[str(vertex)] for vertex in graph})
    return nx.community.modularity(graph, groups.values())


def start_spark():
    settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "1"}
    return SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()


class Spark(UnsupervisedCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1"))
        cls.spark = cls.enterClassContext(start_spark())

    def test_itemsets_rules_and_predictions_equal_spark(self):
        for name, (baskets, min_support) in load_baskets().items():
            with self.subTest(name):
                itemsets, rules, predictions = mine_itemsets_with_spark(self.spark, baskets, min_support)
                rows = join_baskets(baskets)
                result = self.fit(rows, {"algorithm": "fp_growth", "min_support": min_support}, shard_rows=500)
                self.assert_itemsets(result, itemsets, rules, len(rows))
                found = self.predict(result, rows)["prediction"]
                self.assertEqual([sorted(filter(None, text.split(","))) for text in found], predictions)

    def test_sequences_equal_spark(self):
        for name, (sequences, min_support, max_length) in load_sequences().items():
            with self.subTest(name):
                expected = mine_sequences_with_spark(self.spark, sequences, min_support, max_length)
                train = {"algorithm": "prefix_span", "min_support": min_support, "max_length": max_length}
                result = self.fit(join_sequences(sequences), train, shard_rows=100)
                self.assert_sequences(result, expected, len(sequences))

    def test_modularity_is_no_worse_than_spark(self):
        for name, (graph, k) in load_graphs().items():
            with self.subTest(name):
                found, expected = [], []
                for seed in SEEDS:
                    result = self.fit(list_edges(graph), GRAPH | {"k": k, "seed": seed})
                    clusters = self.read_assignments(result)["cluster"].to_dict()
                    peer = cluster_with_spark(self.spark, graph, k, "random", seed)
                    self.assertEqual(set(clusters), set(peer))
                    found.append([-compute_modularity(graph, clusters)])
                    expected.append([-compute_modularity(graph, peer)])
                self.assert_no_worse(found, expected)
