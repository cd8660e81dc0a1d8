"""Survival models on public tables and awkward data, compared with lifelines and statsmodels.

The tables ship with lifelines, and the documentation of `lifelines.datasets` gives their sources.
"""

import pandas as pd
from lifelines import datasets
from test_survival import AFT, COX, DISTRIBUTIONS, SurvivalCase, fit_cox, generate


def load_public(name, time, event, features=None):
    rows = getattr(datasets, f"load_{name}")()
    x = pd.get_dummies(rows[features] if features else rows.drop(columns=[time, event]), drop_first=True)
    x = pd.DataFrame(x.to_numpy(float), x.index).add_prefix("x")
    return x.assign(y=rows[time], event=rows[event]).dropna().reset_index(drop=True)


TABLES = {
    "Rossi recidivism, censored at one time": load_public("rossi", "week", "arrest"),
    "lung cancer, correlated scores": load_public("lung", "time", "status"),
    "GBSG2 breast cancer, heavy-tailed features": load_public("gbsg2", "time", "cens"),
    "leukemia, 42 rows": load_public("leukemia", "t", "status"),
    "kidney transplants, rare events": load_public("kidney_transplant", "time", "death"),
    "governments, heavy tail and ties": load_public("dd", "duration", "observed", ["regime", "start_year"]),
}


class PublicTables(SurvivalCase):
    def test_aft_matches_lifelines(self):
        for name, rows in TABLES.items():
            for distribution in DISTRIBUTIONS:
                with self.subTest(name, distribution=distribution):
                    self.assert_matches_aft(rows, distribution)

    def test_cox_matches_statsmodels(self):
        for name, rows in TABLES.items():
            for ties in ("efron", "breslow"):
                with self.subTest(name, ties=ties):
                    self.assert_matches_cox(rows, ties)

    def test_collinear_columns_keep_the_optimum(self):
        rows = load_public("rossi", "week", "arrest").eval("total = x0 + 2 * x1")
        for train in (AFT, AFT | {"solver": "lbfgs"}, COX):
            for options in ({}, {"l1": 0.01, "l2": 0.1, "standardization": False}):
                with self.subTest(train | options):
                    self.assert_stationary(rows, train | options)

    def test_separation_gets_a_warning_and_a_penalty_resolves_it(self):
        rows = load_public("rossi", "week", "arrest").eval("safe = 1 * ((event == 0) & (x1 > 30))")
        for train in (AFT, COX):
            with self.subTest(train):
                self.assert_stationary(rows, train | {"l2": 0.01})
                self.assertRegex(str(self.fit(rows, train)["warnings"]), "separat|finite|converge")


class GeneratedData(SurvivalCase):
    def test_extreme_scales_and_rare_events(self):
        for change in (
            "a = a + 1e6",
            "a = a / 1e9",
            "y = y + b / 1e9",
            "y = y**4",
            "event = event & (index % 12 == 0)",
        ):
            for check in (self.assert_matches_aft, self.assert_matches_cox):
                with self.subTest(change, check=check.__name__):
                    check(generate(20).eval(change))

    def test_cox_with_a_single_time_or_times_of_zero(self):
        for change in ("y = 5.0", "y = y - 1"):
            with self.subTest(change):
                self.assert_matches_cox(generate(21).eval(change))

    def test_grouped_times_get_a_warning_and_barely_change_the_estimates(self):
        rows = generate(22, 600).eval("y = y + index / 600")
        estimates, errors = fit_cox(rows)
        result = self.fit(rows, COX | {"max_times": 64})
        self.assertIn("max_times", str(result["warnings"]))
        self.assertLess(
            ((self.read_table(result, "coefficients")["coefficient"] - estimates) / errors).abs().max(), 0.5
        )

    def test_models_are_independent_of_the_workers(self):
        for train in (AFT, COX, COX | {"max_times": 16}):
            with self.subTest(train):
                self.assert_independent_of_workers(generate(23, weighted=True), train)
