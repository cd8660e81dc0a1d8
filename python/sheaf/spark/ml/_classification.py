"""Classifiers other than trees."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from pyspark.ml.linalg import DenseMatrix, DenseVector, Matrix, SparseMatrix

from .._frame import Frame
from ._classifier import Classifier, inspect_labels, train_classifier
from ._linear import compress, describe_factorization, factorization_settings, linear_settings, to_matrix
from ._operator import ESTIMATORS, Attributes, Model, Operator, register
from ._sql import add_up, number
from ._training import Floats, read_features


def _compress_matrix(rows: Floats) -> Matrix:
    if 12 * np.count_nonzero(rows) + 4 * (len(rows) + 1) + 24 >= 8 * rows.size:
        return to_matrix(rows)
    starts = [0, *np.cumsum(np.count_nonzero(rows, axis=1))]
    return SparseMatrix(len(rows), rows.shape[1], starts, np.nonzero(rows)[1], rows[rows != 0], True)


@dataclass
class LinearClassifier(Classifier):
    """The model of `LogisticRegression` and of `LinearSVC`.

    Multinomial scores are unique only up to a shift. Spark centers the intercepts, and unpenalized coefficients too.
    """

    def raw_scores(self, op: Operator, frame: Frame, probabilities: Sequence[str]) -> tuple[Frame, list[str]]:
        frame, raw = super().raw_scores(op, frame, probabilities)
        if self.is_binary:
            return frame, raw
        mean = f"{add_up([raw[label] for label in self.seen_classes])} / {len(self.seen_classes)}"
        frame, (shift,) = frame.compute([number(self.trained.linear_terms()[1].mean()) if op["regParam"] else mean])
        return frame, [f"{score} - {shift}" for score in raw]

    def attributes(self, op: Operator) -> Attributes:
        attributes = super().attributes(op)
        coefficients, intercepts = self.trained.linear_terms()
        if self.is_binary:
            vector = DenseVector(coefficients[0]) if op.name == "LinearSVC" else compress(coefficients[0])
            attributes |= {"coefficients": vector, "intercept": intercepts[0]}
        else:
            message = "a multinomial model has coefficientMatrix and interceptVector instead"
            attributes |= dict.fromkeys(("coefficients", "intercept"), lambda: op.check(False, message))
            coefficients = self.to_class_order(coefficients - (0 if op["regParam"] else coefficients.mean(axis=0)), 0.0)
            intercepts = self.to_class_order(intercepts - intercepts.mean(), -math.inf)
        return attributes | {
            "coefficientMatrix": _compress_matrix(coefficients),
            "interceptVector": compress(intercepts),
        }


@register(ESTIMATORS, "LogisticRegression")
def _fit_logistic_regression(op: Operator, frame: Frame) -> Model:
    op.reject(*(f"{side}BoundsOn{terms}" for side in ("lower", "upper") for terms in ("Coefficients", "Intercepts")))
    family = op.choice("family", "auto", "binomial", "multinomial")
    labels = inspect_labels(op, frame, is_binary=family == "binomial")
    learner = {"algorithm": "logistic_regression", "task": "multiclass" if family == "multinomial" else labels.task}
    settings = linear_settings(op, labels.variance_ratio) | {"summary": False}
    return LinearClassifier(train_classifier(op, frame, "linear", learner | settings), labels.classes)


@register(ESTIMATORS, "LinearSVC")
def _fit_linear_svm(op: Operator, frame: Frame) -> Model:
    settings = linear_settings(op, inspect_labels(op, frame, is_binary=True).variance_ratio)
    return LinearClassifier(train_classifier(op, frame, "linear", {"algorithm": "linear_svm", **settings}), 2)


@dataclass
class BayesClassifier(Classifier):
    """The model of `NaiveBayes`."""

    priors: list[float]

    def raw_scores(self, op: Operator, frame: Frame, probabilities: Sequence[str]) -> tuple[Frame, list[str]]:
        frame, raw = super().raw_scores(op, frame, probabilities)
        shift = "0D"
        if op["modelType"] == "gaussian":  # Spark omits the constant factor of the density.
            shift = number(self.trained.size * math.log(2 * math.pi) / 2)
        elif op["modelType"] == "complement":  # Spark's scores are log probabilities.
            shift = f"ln(greatest({', '.join(probabilities)})) - greatest({', '.join(raw)})"
        frame, (shift,) = frame.compute([shift])
        return frame, [f"{score} + {shift}" for score in raw]

    def _read_matrix(self, op: Operator, name: str) -> Matrix:
        values = self.trained.parameters[name]
        if not values:
            return DenseMatrix(0, 0, [])
        rows = self.trained.to_vector_order(np.reshape(values, (-1, len(self.seen_classes))).T)
        if op["modelType"] == "bernoulli":  # Sheaf stores log odds, and Spark log probabilities.
            rows = -np.logaddexp(0, -rows)
        return to_matrix(self.to_class_order(rows, math.nan))

    def attributes(self, op: Operator) -> Attributes:
        return super().attributes(op) | {
            "pi": DenseVector(self.to_class_order(np.log(self.priors), -math.inf)),
            "theta": lambda: self._read_matrix(op, "values"),
            "sigma": lambda: self._read_matrix(op, "variances"),
        }


@register(ESTIMATORS, "NaiveBayes")
def _fit_naive_bayes(op: Operator, frame: Frame) -> Model:
    kind = op.choice("modelType", "multinomial", "bernoulli", "complement", "gaussian")
    labels = inspect_labels(op, frame)
    learner: dict[str, object] = {"algorithm": "naive_bayes", "task": "multiclass", "model_type": kind}
    if kind != "gaussian":
        learner |= {"smoothing": op["smoothing"] or 1e-300, "prior": "smoothed"}
    if kind == "bernoulli":
        vector = read_features(op, frame)
        (is_binary,) = op.aggregate(vector.frame, [f"every(forall({vector.sql}.values, x -> x IN (0, 1)))"])
        op.check(is_binary, "the Bernoulli model needs features that are 0 or 1; apply a Binarizer")
    trained = train_classifier(op, frame, "dense" if kind == "gaussian" else "uniform", learner)
    counts = np.add(labels.weights, 0 if kind == "gaussian" else op["smoothing"])
    return BayesClassifier(trained, labels.classes, (counts / counts.sum()).tolist())


@dataclass
class FactorizationClassifier(Classifier):
    """The model of `FMClassifier`."""

    def attributes(self, op: Operator) -> Attributes:
        return super().attributes(op) | describe_factorization(self.trained)


@register(ESTIMATORS, "FMClassifier")
def _fit_factorization_machine(op: Operator, frame: Frame) -> Model:
    inspect_labels(op, frame, is_binary=True)
    return FactorizationClassifier(train_classifier(op, frame, "uniform", factorization_settings(op, "binary")), 2)


@register(ESTIMATORS, "MultilayerPerceptronClassifier")
def _fit_perceptron(op: Operator, frame: Frame) -> Model:
    op.reject("initialWeights")
    op.ignore("solver", "stepSize", "tol", reason="Sheaf trains it with Adam, for maxIter epochs")
    op.check(len(op["layers"]) >= 2, "layers needs at least the sizes of the input and the output")
    inputs, *hidden, outputs = op["layers"]
    op.check(inputs == read_features(op, frame).size, f"the first layer has {inputs} units, unlike the features")
    op.check(inspect_labels(op, frame).classes <= outputs, f"there are more classes than the {outputs} output units")
    # A tanh unit is a rescaled sigmoid unit, so these networks can express the same functions as Spark's.
    network = {"algorithm": "mlp", "task": "multiclass", "hidden": hidden, "activation": "tanh"}
    schedule = {"epochs": op["maxIter"], "learning_rate": 0.03, "schedule": "cosine"}
    return Classifier(train_classifier(op, frame, "uniform", network | schedule), outputs)
