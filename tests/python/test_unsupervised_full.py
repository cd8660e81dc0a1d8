"""Clustering and topic models on public tables and corpora, compared with scikit-learn.

These learners find local optima, so the tests compare the training objective over several seeds.
"""

import numpy as np
import pandas as pd
from sklearn.cluster import BisectingKMeans, KMeans
from sklearn.decomposition import LatentDirichletAllocation
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.mixture import GaussianMixture
from unsupervised_case import BISECTING, COVARIANCES, LDA, MIXTURE, SEEDS, UnsupervisedCase, compute_bounds, to_rows
from unsupervised_data import load_corpora, load_tables


def compute_squared_errors(matrix, clusters):
    return ((matrix - pd.DataFrame(matrix).groupby(clusters).transform("mean")) ** 2).sum(axis=1)


def count_words(texts):
    """Returns the counts of all but the rarest and the most common words, and the equivalent feature steps."""
    min_texts = 2 if len(texts) > 10 else 1
    peer = CountVectorizer(min_df=min_texts, max_df=0.5)
    counts = pd.DataFrame(peer.fit_transform(texts).toarray(), columns=peer.get_feature_names_out())
    step = {"columns": "text", "pattern": peer.token_pattern, "min_texts": min_texts, "max_share": 0.5}
    return counts, [{"count_words": step}]


class PublicData(UnsupervisedCase):
    def score_with_each_seed(self, matrix, train, column):
        rows = to_rows(matrix)
        return [self.predict(self.fit(rows, train | {"seed": seed}), rows)[column] for seed in SEEDS]

    def test_kmeans_and_bisecting_kmeans_are_no_worse_than_scikit_learn(self):
        for name, (matrix, k) in load_tables().items():
            for train, peer in (({"algorithm": "kmeans"}, KMeans), (BISECTING, BisectingKMeans)):
                with self.subTest(name, **train):
                    expected = [peer(2 * k, random_state=seed).fit_predict(matrix) for seed in SEEDS]
                    found = self.score_with_each_seed(matrix, train | {"k": 2 * k}, "cluster")
                    self.assert_no_worse(
                        [compute_squared_errors(matrix, clusters) for clusters in found],
                        [compute_squared_errors(matrix, clusters) for clusters in expected],
                    )

    def test_mixtures_are_no_worse_than_scikit_learn(self):
        for name, (matrix, k) in load_tables().items():
            for covariance, kind in COVARIANCES.items():
                with self.subTest(name, covariance=covariance):
                    peers = [GaussianMixture(k, covariance_type=kind, tol=1e-4, random_state=seed) for seed in SEEDS]
                    expected = [-peer.fit(matrix).score_samples(matrix) for peer in peers]
                    train = MIXTURE | {"k": k, "covariance": covariance}
                    found = self.score_with_each_seed(matrix, train, "log_likelihood")
                    self.assert_no_worse(np.negative(found), expected)

    def test_topics_are_no_worse_than_scikit_learn(self):
        for name, (texts, k) in load_corpora().items():
            with self.subTest(name):
                counts, steps = count_words(texts)
                matrix, found, expected = counts.to_numpy(), [], []
                for seed in SEEDS:
                    peer = LatentDirichletAllocation(k, max_iter=20, random_state=seed).fit(matrix)
                    expected.append(-compute_bounds(matrix, peer.components_, 1 / k))
                    result = self.fit(pd.DataFrame({"text": texts}), LDA | {"k": k, "seed": seed}, features=steps)
                    topics = self.read_topics(result)
                    self.assertEqual(set(topics), set(counts))
                    found.append(-compute_bounds(matrix, topics[counts.columns].to_numpy(), 1 / k))
                    perplexity = np.exp(found[-1].sum() / matrix.sum())
                    np.testing.assert_allclose(result["metrics"]["train"]["perplexity"], perplexity, rtol=1e-3)
                self.assert_no_worse(found, expected)
