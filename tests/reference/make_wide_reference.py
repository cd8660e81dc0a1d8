"""Writes tests/reference/wide.json: the coefficients of scikit-learn's linear models for weighted sparse rows.

    pip install scikit-learn
    python tests/reference/make_wide_reference.py

`generate_shards` in crates/learn/tests/wide_linear.rs draws the same rows. It multiplies each feature by a power of two
and the weights by a constant, which does not change a model on standardized features.
"""

import json
import pathlib

import numpy as np
import sklearn
from lcg import Lcg
from sklearn.linear_model import LogisticRegression, PoissonRegressor, Ridge
from sklearn.preprocessing import StandardScaler
from sklearn.svm import LinearSVC

ROWS = 400
FEATURES = 24
L1 = 0.02
L2 = 0.05


def draw_rows() -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Returns the features, the scores from which the targets are derived, and the weights."""
    random = Lcg(71)
    rows, scores, weights = [], [], []
    for _ in range(ROWS):
        row = [max(0, random.below(24) - 15) for _ in range(FEATURES)]
        rows.append(row)
        scores.append(sum((j % 5 - 2) * x for j, x in enumerate(row)) + random.below(41) - 20)
        weights.append(1 + random.below(3))
    return np.array(rows, dtype=float), np.array(scores, dtype=float), np.array(weights, dtype=float)


def main() -> None:
    features, scores, weights = draw_rows()
    scaler = StandardScaler().fit(features, sample_weight=weights)
    total = weights.sum()
    exact = {"tol": 1e-13, "max_iter": 100_000}
    ridge_logistic = LogisticRegression(C=1 / (L2 * total), solver="newton-cg", **exact)
    lasso_logistic = LogisticRegression(C=1 / (L1 * total), l1_ratio=1, solver="saga", random_state=0, **exact)
    poisson = PoissonRegressor(alpha=L2, solver="newton-cholesky", **exact)
    # LIBLINEAR penalizes the intercept, unless its column is large. This limits the precision of the reference.
    svm = LinearSVC(C=1 / (L2 * total), dual=False, intercept_scaling=300, **exact)
    targets = {
        "score": scores,
        "count": np.abs(scores) // 8,
        "binary": scores > 0,
        "ternary": np.digitize(scores, [-10, 10]),
    }
    cases = [
        ("linear_regression", {"l2": L2}, "score", Ridge(alpha=L2 * total), 1e-7),
        ("logistic_regression", {"l2": L2}, "binary", ridge_logistic, 1e-7),
        ("logistic_regression", {"l1": L1, "l2": 0}, "binary", lasso_logistic, 1e-7),
        ("logistic_regression", {"task": "multiclass", "l2": L2}, "ternary", ridge_logistic, 1e-7),
        ("generalized_linear_model", {"family": "poisson", "l2": L2}, "count", poisson, 1e-7),
        ("linear_svm", {"loss": "squared_hinge", "l2": L2}, "binary", svm, 1e-5),
    ]
    lines = []
    for algorithm, params, target, estimator, tolerance in cases:
        estimator.fit(scaler.transform(features), targets[target], sample_weight=weights)
        coefficients = np.atleast_2d(estimator.coef_ / scaler.scale_).tolist()
        case = {"algorithm": algorithm, "params": params, "target": target, "tolerance": tolerance}
        lines.append(json.dumps(case | {"coefficients": coefficients}))
    text = f'{{"scikit-learn": "{sklearn.__version__}", "cases": [\n' + ",\n".join(lines) + "\n]}\n"
    pathlib.Path(__file__).with_name("wide.json").write_text(text)


if __name__ == "__main__":
    main()
