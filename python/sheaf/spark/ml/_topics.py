"""Latent Dirichlet allocation."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np
from pyspark.ml.linalg import DenseVector
from pyspark.sql.types import ArrayType, DoubleType, IntegerType

from .._errors import UnsupportedError
from .._frame import Column, Frame
from ._linear import to_matrix
from ._lookup import attach
from ._operator import ESTIMATORS, Attributes, Model, Operator, register
from ._sql import array, array_sum, constant_array, digamma, log_gamma, number
from ._training import Floats, TrainedModel, read_features, train
from ._vectors import dense_column


def _sum_dirichlet_terms(parameters: str, expected_logs: str, prior: float) -> str:
    """Returns the terms of E[ln p] - E[ln q] that belong to single parameters of a Dirichlet distribution q."""
    term = f"({number(prior)} - x) * expected + {log_gamma('x')} - {number(math.lgamma(prior))}"
    return array_sum(f"zip_with({parameters}, {expected_logs}, (x, expected) -> {term})")


@dataclass
class Topics(TrainedModel):
    """The model of `LDA`."""

    topic_prior: float

    @property
    def weights(self) -> Floats:
        """The variational parameters of each topic's distribution over the terms."""
        model = self.trained.parameters
        return self.trained.to_vector_order(np.reshape(model["weights"], (-1, model["topics"])).T)

    def _infer(self, op: Operator, frame: Frame) -> tuple[Frame, list[str], str]:
        """Returns the topic shares and the number of words of each document."""
        vector = read_features(op, frame, self.trained.size)
        frame, (details,) = self.trained.call(op, vector.frame, "predict_details")
        frame, (words,) = frame.compute([array_sum(f"{vector.sql}.values")])
        return frame, [f"{details}.topic_{topic}" for topic in range(self.trained.parameters["topics"])], words

    def transform(self, op: Operator, frame: Frame) -> Frame:
        frame, shares, words = self._infer(op, frame)
        shares = [f"if({words} = 0, 0D, {share})" for share in shares]
        return op.append(frame, dense_column(op["topicDistributionCol"], shares))

    def _bound_topics(self, op: Operator) -> tuple[float, Frame]:
        """Returns the topics' part of the bound, and each term's expected log probability in each topic."""
        totals = self.weights.sum(axis=1)
        terms = op.create_frame(enumerate(self.weights.T.tolist()), term=IntegerType(), weights=ArrayType(DoubleType()))
        term, weights = terms.columns
        logs = f"zip_with({weights.sql}, {constant_array(totals)}, (x, y) -> {digamma('x')} - {digamma('y')})"
        terms = terms.select([term, Column("logs", logs)])
        (bound,) = op.aggregate(
            terms, [f"sum({_sum_dirichlet_terms(weights.sql, terms.columns[1].sql, self.topic_prior)})"]
        )
        normalizers = (math.lgamma(self.topic_prior * self.trained.size) - math.lgamma(total) for total in totals)
        return bound + sum(normalizers), terms

    def _bound(self, op: Operator, frame: Frame) -> tuple[float, float]:
        """Returns the variational bound on the log-likelihood (Hoffman et al. 2010), and the number of words."""
        prior = self.trained.parameters["doc_concentration"]
        frame, shares, words = self._infer(op, frame)
        frame, (total,) = frame.compute([f"{words} + {number(prior * op['k'])}"])
        frame, (posterior,) = frame.compute([array(f"{share} * {total}" for share in shares)])
        frame, (logs,) = frame.compute([f"transform({posterior}, x -> {digamma('x')} - {digamma(total)})"])
        normalizer = f"{number(math.lgamma(prior * op['k']))} - {log_gamma(total)}"
        own = f"{_sum_dirichlet_terms(posterior, logs, prior)} + {normalizer}"
        documents, count = op.aggregate(frame, [f"sum({own})", f"sum({words})"])
        op.check(count, "the documents have no words")
        topics, terms = self._bound_topics(op)
        entries, index, value = read_features(op, frame, self.trained.size).entries()
        entries, term_logs = attach(entries, index, terms)
        entries, (joint,) = entries.compute([f"zip_with({logs}, {term_logs}, (x, y) -> x + y)"])
        entries, (peak,) = entries.compute([f"array_max({joint})"])
        likelihood = f"{peak} + ln({array_sum(f'transform({joint}, x -> exp(x - {peak}))')})"
        return documents + topics + op.aggregate(entries, [f"sum({value} * ({likelihood}))"])[0], count

    def _describe(self, op: Operator, count: int) -> Frame:
        rows = []
        for topic, weights in enumerate(self.weights):
            top = np.argsort(-weights, kind="stable")[:count]
            rows.append((topic, top.tolist(), (weights[top] / weights.sum()).tolist()))
        lists = {"termIndices": ArrayType(IntegerType()), "termWeights": ArrayType(DoubleType())}
        return op.create_frame(rows, topic=IntegerType(), **lists)

    def attributes(self, op: Operator) -> Attributes:
        return {
            "isDistributed": False,
            "toLocal": (op, self),
            "vocabSize": self.trained.size,
            "topicsMatrix": lambda: to_matrix(self.weights.T),
            "estimatedDocConcentration": DenseVector([self.trained.parameters["doc_concentration"]] * op["k"]),
            "describeTopics": lambda count=10: self._describe(op, count),
            "logLikelihood": lambda frame: self._bound(op, frame)[0],
            "logPerplexity": lambda frame: -np.divide(*self._bound(op, frame)),
        }


@register(ESTIMATORS, "LDA")
def _fit_lda(op: Operator, frame: Frame) -> Model:
    op.ignore("optimizer", "learningOffset", "learningDecay", "subsamplingRate", reason="Sheaf uses batch inference")
    op.check(op["k"] > 1, "k must be at least 2")
    priors = set(op.get("docConcentration") or [1 / op["k"]])
    if len(priors) > 1:
        raise UnsupportedError("a different docConcentration for each topic", "pass one value")
    topic_prior = op.get("topicConcentration") or 1 / op["k"]
    learner = {"algorithm": "lda", "k": op["k"], "epochs": op["maxIter"]}
    learner |= {"doc_concentration": priors.pop(), "topic_concentration": topic_prior}
    return Topics(train(op, read_features(op, frame), "uniform", learner), topic_prior)
