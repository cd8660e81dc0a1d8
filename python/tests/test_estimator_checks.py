"""scikit-learn's `check_estimator` for one estimator. test_estimator_checks_full.py has the others."""

from __future__ import annotations

import unittest

from sklearn.utils.estimator_checks import check_estimator
from test_sheaf import Case

from sheaf import estimators

WEIGHTS_AS_REPEATS = {"check_sample_weight_equivalence_on_dense_data", "check_sample_weight_equivalence_on_sparse_data"}

# docs/python.md explains each of these.
EXCEPTIONS = {
    "DecisionTreeClassifier": WEIGHTS_AS_REPEATS,
    "ExtraTreesClassifier": WEIGHTS_AS_REPEATS,
    "ExtraTreesRegressor": WEIGHTS_AS_REPEATS,
    "IsolationForest": WEIGHTS_AS_REPEATS | {"check_sample_weights_not_overwritten"},
    "KMeans": WEIGHTS_AS_REPEATS,
    "MLPClassifier": WEIGHTS_AS_REPEATS,
    "MLPRegressor": WEIGHTS_AS_REPEATS,
    "RandomForestClassifier": WEIGHTS_AS_REPEATS,
    "RandomForestRegressor": WEIGHTS_AS_REPEATS,
}

DEFAULT_TIER = "KMeans"


class CheckCase(Case):
    def check(self, name: str) -> None:
        estimator = getattr(estimators, name)()
        if "trees" in estimator.get_params():
            estimator.set_params(trees=10)
        results = check_estimator(estimator, on_fail=None, on_skip=None)
        self.assertGreater(sum(result["status"] == "passed" for result in results), 40)
        failed = {result["check_name"]: result["exception"] for result in results if result["status"] == "failed"}
        self.assertLessEqual(set(failed), EXCEPTIONS.get(name, set()), failed)


class Checks(CheckCase):
    def test_check_estimator(self) -> None:
        self.check(DEFAULT_TIER)


if __name__ == "__main__":
    unittest.main()
