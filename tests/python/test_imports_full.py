"""Every model of the import grid predicts what its library predicts."""

from import_grid import ImportCase, list_lightgbm_cases, list_sklearn_cases, list_xgboost_cases


class WholeGrid(ImportCase):
    def test_xgboost(self):
        self.check_cases(list_xgboost_cases())

    def test_lightgbm(self):
        self.check_cases(list_lightgbm_cases())

    def test_sklearn(self):
        self.check_cases(list_sklearn_cases())
