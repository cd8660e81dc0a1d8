"""scikit-learn's `check_estimator` for every estimator that the default tier does not check."""

from __future__ import annotations

import unittest

import test_estimator_checks

from sheaf import estimators


class AllChecks(test_estimator_checks.CheckCase):
    def test_check_estimator(self) -> None:
        # scikit-learn has no checks for an estimator that takes only one feature.
        for name in sorted(set(estimators.__all__) - {test_estimator_checks.DEFAULT_TIER, "IsotonicRegression"}):
            with self.subTest(name):
                self.check(name)


if __name__ == "__main__":
    unittest.main()
