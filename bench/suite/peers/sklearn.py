"""scikit-learn. oneDAL reuses the functions that take an estimator class."""

from typing import Any

import numpy as np
import polars as pl
import sklearn
from datasets import RATING_FACTORS, SEED, Array
from scipy import sparse
from scipy.special import digamma, gammaln
from sklearn.cluster import BisectingKMeans, KMeans, kmeans_plusplus
from sklearn.decomposition import LatentDirichletAllocation
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.feature_extraction.text import CountVectorizer, TfidfTransformer
from sklearn.isotonic import IsotonicRegression
from sklearn.linear_model import (
    HuberRegressor,
    LogisticRegression,
    LogisticRegressionCV,
    PoissonRegressor,
    QuantileRegressor,
    SGDClassifier,
)
from sklearn.mixture import GaussianMixture
from sklearn.multiclass import OneVsRestClassifier
from sklearn.naive_bayes import GaussianNB
from sklearn.svm import LinearSVC

from peers.task import FEATURES, Task, list_string_features, read_table, to_codes

DEFAULT_TOLERANCE = 1e-4
KMEANS_INIT_ROWS = 16_384
# LIBLINEAR's own default for its dual solver. scikit-learn's default, 1e-4, is much stricter.
DUAL_TOLERANCE = 0.1
SGD_EPOCHS = 2
SGD_LEARNING_RATE = 0.001

sklearn.set_config(assume_finite=True)


def fit(task: Task, x: Any, y: Array, estimator: Any = LogisticRegression) -> Any:
    """Fits a logistic regression."""
    train = task.workload.train
    # oneDAL falls back to scikit-learn if C is infinite, whereas a huge C makes a multiclass Hessian singular.
    no_penalty = np.inf if estimator is LogisticRegression else 1e12
    inverse_penalty = 1 / (train["l2"] * len(y)) if train["l2"] else no_penalty
    parameters = {"tol": train.get("tolerance", DEFAULT_TOLERANCE), "max_iter": train["max_iterations"]} | task.options
    if parameters.get("dual"):
        parameters["random_state"] = SEED
    return estimator(C=inverse_penalty, **parameters).fit(x, y)


def score(task: Task, model: Any, x: Any) -> Array:
    return task.select_scores(model.predict_proba(x))


def read_tf_idf(task: Task) -> tuple[Any, Array, Any]:
    """Like `Task.read`, for texts. polars splits them and numbers the words much faster than `TfidfVectorizer`."""
    rows, test = task.read_frames()
    words = pl.concat([rows["text"], test["text"]]).str.to_lowercase().str.split(" ")
    codes = to_codes(words.explode()).to_numpy()
    offsets = np.concatenate([[0], words.list.len().to_numpy()]).cumsum()
    del words
    counts = sparse.csr_matrix((np.ones(len(codes), dtype=np.float32), codes.astype(np.int32), offsets))
    counts.sum_duplicates()
    weighting = TfidfTransformer()
    x = weighting.fit_transform(counts[: len(rows)])
    return x, rows["label"].to_numpy(), weighting.transform(counts[len(rows) :])


def hash_strings(rows: pl.DataFrame, size: int) -> Any:
    """Returns the numeric features and then the hash buckets. polars hashes much faster than `FeatureHasher`."""
    strings = list_string_features(rows)
    numbers = rows.select(FEATURES).drop(strings)
    buckets = rows.select((pl.col(name).hash(seed) % size).cast(pl.Int32) for seed, name in enumerate(strings))
    # Every row has one entry for each column.
    shape = len(rows), numbers.width + buckets.width
    values, indices = np.ones(shape, dtype=np.float32), np.empty(shape, dtype=np.int32)
    values[:, : numbers.width] = numbers.to_numpy()
    indices[:, : numbers.width] = np.arange(numbers.width)
    indices[:, numbers.width :] = buckets.to_numpy() + numbers.width
    offsets = np.arange(len(rows) + 1) * shape[1]
    return sparse.csr_matrix((values.ravel(), indices.ravel(), offsets), (len(rows), numbers.width + size))


def read_hashed(task: Task) -> tuple[Any, Array, Any]:
    """Like `Task.read`, with the string features hashed."""
    rows, test = task.read_frames()
    size = task.workload.steps[0]["hash"]["size"]
    return hash_strings(rows, size), rows["label"].to_numpy(), hash_strings(test, size)


def logistic_regression(task: Task, estimator: Any = LogisticRegression) -> Array:
    if task.workload.features == "text":
        x, y, test = read_tf_idf(task)
    elif task.workload.features == "hashed":
        x, y, test = read_hashed(task)
    else:
        x, y, test = task.read("fortran" if estimator is LogisticRegression else "c")
    return score(task, fit(task, x, y, estimator), test)


def search_logistic_regression(task: Task) -> Array:
    """Searches the penalties in their order, from strong to weak. Each fit starts from the previous solution."""
    train, tune = task.workload.train, task.workload.tune
    assert tune
    x, y, test = task.read("c")
    fold_rows = len(y) * (1 - 1 / tune["folds"])
    model = LogisticRegressionCV(
        Cs=[1 / (l2 * fold_rows) for l2 in tune["space"]["train.l2"]],
        l1_ratios=(0,),
        cv=tune["folds"],
        scoring="neg_log_loss",
        tol=train["tolerance"],
        max_iter=train["max_iterations"],
        use_legacy_attributes=False,
        **task.options,
    )
    return score(task, model.fit(x, y), test)


def kmeans(task: Task, estimator: Any = KMeans) -> Array:
    train = task.workload.train
    x, _, test = task.read("c")
    # The rows are in random order, so the first ones are a sample. The default, k-means++ on all rows, is slower.
    centers, _ = kmeans_plusplus(x[:KMEANS_INIT_ROWS], train["k"], random_state=SEED)
    model = estimator(
        train["k"], init=centers, n_init=1, max_iter=train["max_iterations"], tol=train["tolerance"], copy_x=False
    ).fit(x)
    return np.asarray(np.square(test - model.cluster_centers_[model.predict(test)]).sum(axis=1))


def gradient_boosting(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("fortran")
    model = HistGradientBoostingClassifier(
        max_iter=train["trees"],
        max_depth=train["max_depth"],
        max_leaf_nodes=None,
        learning_rate=train["learning_rate"],
        max_bins=train["max_bins"],
        min_samples_leaf=train["min_samples_leaf"],
        l2_regularization=train["l2"],
        early_stopping=False,
        random_state=SEED,
    )
    return task.select_scores(model.fit(x, y).predict_proba(test))


def encode_policies(rows: pl.DataFrame) -> Array:
    """Returns a dense design matrix, from which the Hessian is computed faster than from a sparse one."""
    indicators = {
        f"{name}={code}": pl.col(name) == code for name, levels in RATING_FACTORS.items() for code in range(1, levels)
    }
    columns = rows.select(FEATURES, **indicators)
    matrix = np.empty(columns.shape, dtype=np.float32, order="F")
    for index, column in enumerate(columns):
        matrix[:, index] = column.to_numpy()
    return matrix


def generalized_linear_model(task: Task) -> Array:
    train = task.workload.train
    rows, test = task.read_frames()
    model = PoissonRegressor(
        alpha=train["l2"], tol=train["tolerance"], max_iter=train["max_iterations"], **task.options
    )
    # scikit-learn has no offset. Rates that are weighted by the exposure give the same coefficients.
    exposure = np.exp(rows["log_exposure"].to_numpy())
    model.fit(encode_policies(rows), rows["label"].to_numpy() / exposure, sample_weight=exposure)
    return np.asarray(model.predict(encode_policies(test)) * np.exp(test["log_exposure"].to_numpy()))


def naive_bayes(task: Task) -> Array:
    x, y, test = task.read("c")
    return task.select_scores(GaussianNB().fit(x, y).predict_proba(test))


def linear_svm(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("c")
    if task.options.get("solver") == "sgd":
        # Averaged SGD only approximates the optimum, but it reaches the same AUC. The rows are already shuffled.
        model = SGDClassifier(
            train["loss"],
            alpha=1 / len(y),
            learning_rate="constant",
            eta0=SGD_LEARNING_RATE,
            max_iter=SGD_EPOCHS,
            tol=None,
            average=True,
            shuffle=False,
        )
    elif train["loss"] == "hinge":
        model = LinearSVC(loss="hinge", tol=DUAL_TOLERANCE, random_state=SEED)
    else:
        model = LinearSVC(dual=False, tol=train["tolerance"])
    return np.asarray(model.fit(x, y).decision_function(test))


def one_vs_rest(task: Task) -> Array:
    train = task.workload.train["classifier"]
    x, y, test = task.read("fortran")
    inverse_penalty = 1 / (train["l2"] * len(y)) if train["l2"] else np.inf
    binary = LogisticRegression(
        C=inverse_penalty, tol=train["tolerance"], max_iter=train["max_iterations"], **task.options
    )
    return np.asarray(OneVsRestClassifier(binary).fit(x, y).predict_proba(test))


def huber_regression(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("c")
    # scikit-learn's objective is a sum over the rows, so its penalty and gradient tolerance grow with their number.
    model = HuberRegressor(
        epsilon=train["epsilon"],
        alpha=train["l2"] * len(y),
        tol=train["tolerance"] * len(y),
        max_iter=train["max_iterations"],
    )
    # The coefficients are doubles, so floats would be converted again in every iteration.
    return np.asarray(model.fit(x.astype(np.float64), y).predict(test))


def quantile_regression(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("fortran")
    # The interior-point solver is faster than the default simplex solver.
    model = QuantileRegressor(quantile=train["quantile"], alpha=train["l1"], solver="highs-ipm")
    return np.asarray(model.fit(x, y).predict(test))


def isotonic_regression(task: Task) -> Array:
    x, y, test = task.read("fortran")
    return np.asarray(IsotonicRegression(out_of_bounds="clip").fit(x, y).predict(test))


def gaussian_mixture(task: Task) -> Array:
    train = task.workload.train
    x, _, test = task.read("c")
    model = GaussianMixture(
        train["k"],
        covariance_type=train["covariance"],
        max_iter=train["max_iterations"],
        tol=train["tolerance"],
        random_state=SEED,
    )
    return np.asarray(model.fit(x).score_samples(test))


def bisecting_kmeans(task: Task) -> Array:
    train = task.workload.train
    x, _, test = task.read("c")
    model = BisectingKMeans(train["k"], max_iter=train["max_iterations"], copy_x=False, random_state=SEED).fit(x)
    return np.asarray(np.square(test - model.cluster_centers_[model.predict(test)]).sum(axis=1))


def compute_document_bounds(model: Any, counts: Any) -> Array:
    """Returns each document's variational bound, with the topics fixed at their posterior means as in Sheaf.

    scikit-learn's own perplexity also includes the divergence of the topics from their prior.
    """
    topics = model.components_ / model.components_.sum(axis=1, keepdims=True)
    model.exp_dirichlet_component_ = topics
    posterior, prior = model.transform(counts, normalize=False), model.doc_topic_prior_
    log_mixtures = digamma(posterior) - digamma(posterior.sum(axis=1, keepdims=True))
    words = np.ravel(counts.multiply(np.log(np.exp(log_mixtures) @ topics)).sum(axis=1))
    divergence = ((posterior - prior) * log_mixtures - gammaln(posterior) + gammaln(prior)).sum(axis=1)
    divergence += gammaln(posterior.sum(axis=1)) - gammaln(prior * len(topics))
    return np.asarray(words - divergence)


def lda(task: Task) -> Array:
    train, table = task.workload.train, read_table(task.path)
    vectorizer = CountVectorizer(analyzer=str.split)
    counts = vectorizer.fit_transform(table.filter(part="train")["text"])
    test = vectorizer.transform(table.filter(part="test")["text"])
    task.test_labels = np.ravel(test.sum(axis=1))
    model = LatentDirichletAllocation(train["k"], max_iter=train["epochs"], n_jobs=task.threads, random_state=SEED)
    return compute_document_bounds(model.fit(counts), test)
