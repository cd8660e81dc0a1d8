"""Forecasts of short, dirty and price-driven series. Bounds follow from the formulas that generate the rows."""

import numpy as np
import pandas as pd
from forecast_case import BOOSTING, LINEAR, ForecastCase

DEFAULT = {"algorithm": "gradient_boosting", "task": "regression"}
COLUMNS = {"target": "units", "time": "day", "group": "shop"}
OUTPUTS = ["prediction_lower", "prediction", "prediction_upper"]


def to_rows(units, frequency="D", **others):
    """Converts matrices with one row for each series."""
    shops, periods = units.shape
    days = pd.date_range("2020-01-01", periods=periods, freq=frequency).date
    columns = {name: values.ravel() for name, values in {"units": units, **others}.items()}
    return pd.DataFrame({"shop": np.repeat(range(shops), periods), "day": np.tile(days, shops), **columns})


def noise(*shape):
    return np.random.default_rng(5).normal(size=shape)


class Robustness(ForecastCase):
    def run_job(self, rows, horizon, test=None, known=(), **sections):
        forecast = {"horizon": horizon, **({"known": known} if known else {})}
        split = test and {"by": "time", "test": test}
        return self.fit(
            "case", rows, **{"columns": COLUMNS, "forecast": forecast, "split": split, "train": DEFAULT} | sections
        )

    def assert_season_is_used(self, months):
        """Repeating the last year has the error 3.4, and ignoring the season 31."""
        units = 100 + 50 * np.sin(np.arange(months + 12) * np.pi / 6) + 3 * noise(20, months + 12)
        metrics = self.run_job(to_rows(units, "MS"), 12, test=12)["metrics"]["test"]
        self.assertLess(metrics["mae"], 4.5)
        self.assertGreater(metrics["interval_coverage"], 0.75)

    def test_two_years_of_a_season(self):
        self.assert_season_is_used(24)

    def test_other_lengths_of_a_season_in_full_tier(self):
        for months in (18, 30, 36):
            with self.subTest(months):
                self.assert_season_is_used(months)

    def assert_unit_does_not_matter(self, shops, **sections):
        """Every other series gets another unit. Some are constant, linear, zero or intermittent."""
        units = np.round(20 + noise(shops, 30).cumsum(axis=1) + 5 * (np.arange(30) % 7)) / 7
        units[0], units[2], units[4], units[6] = 0.3, 0.1 * np.arange(30), 0, (noise(30) > 0.5) / 3
        factors = np.resize([1000, 1], (shops, 1))
        forecasts = []
        for values in (units, units * factors):
            result = self.run_job(to_rows(values), 3, predict={"to": "units"}, **sections)
            forecasts.append(self.read("units")[OUTPUTS].to_numpy().reshape(shops, -1))
        np.testing.assert_allclose(forecasts[1] / factors, forecasts[0], rtol=1e-9, atol=1e-12)
        np.testing.assert_array_equal(forecasts[0][4], 0)
        return result

    def test_a_series_times_1000_has_1000_times_the_forecast_in_full_tier(self):
        self.assert_unit_does_not_matter(10, train=BOOSTING)

    def test_adaptive_intervals_and_ratios_follow_the_unit_in_full_tier(self):
        self.assertTrue(self.assert_unit_does_not_matter(120)["prediction_intervals"]["adaptive"])
        self.assert_unit_does_not_matter(10, train=BOOSTING | {"objective": "poisson"})

    def test_the_model_learns_from_the_rows_that_calibrate_it_in_full_tier(self):
        """A kind of event that doubles the sales occurs only in the last ten days."""
        is_fair = (noise(100, 41) > 0.5) & (np.arange(41) >= 30)
        units = 100 + 100 * is_fair + 10 * noise(41, 100).T
        units[:, -1] = np.nan
        rows = to_rows(units, event=np.where(is_fair, "fair", "none"))
        for train in (DEFAULT, DEFAULT | {"early_stopping": {"rounds": 5}}):
            self.run_job(rows, 5, known="event", train=train)
            forecasts = self.forecast("case", rows)["prediction"]
            effect = forecasts[is_fair[:, -1]].mean() - forecasts[~is_fair[:, -1]].mean()
            self.assertGreater(effect, 50 if train == DEFAULT else 5)

    def test_tiny_tables_are_forecast_in_full_tier(self):
        for months, has_intervals in [(2, False), (5, False), (24, True)]:
            with self.subTest(months):
                result = self.run_job(to_rows(100 + noise(1, months), "MS"), 6, predict={"to": "tiny"})
                rows = self.read("tiny")
                np.testing.assert_allclose(rows["prediction"], [100] * 6, atol=5)
                self.assertEqual("prediction_lower" in rows, has_intervals)
                self.assertNotEqual("no prediction intervals" in str(result["warnings"]), has_intervals)

    def test_wrong_values_are_ignored_in_full_tier(self):
        units = 100 + 5 * noise(8, 120)
        units[0, 30], units[1, -1], units[2, -5], units[3, [20, 45, 81, 100]] = 999_999, 999_999, 1000, 999_999
        result = self.run_job(to_rows(units), 3, predict={"to": "cleaned"})
        self.assertIn("outliers that the baseline ignores: 2 in 2 of 8 series, such as `0`", str(result["warnings"]))
        np.testing.assert_allclose(self.read("cleaned")[OUTPUTS], 100, atol=25)

    def test_rare_orders_keep_their_mean_in_full_tier(self):
        units = 20.0 * (noise(40, 200) > 1.88)
        self.run_job(to_rows(units), 3, predict={"to": "orders"})
        np.testing.assert_allclose(self.read("orders")["prediction"].mean(), 0.6, rtol=0.25)

    def test_intervals_of_rare_orders_contain_zero_in_full_tier(self):
        """Each customer orders in the first month, and most never again. One series has had a refund."""
        random = np.random.default_rng(0)
        units = random.poisson(random.gamma(0.3, 1, (200, 1)) * 0.9 ** np.arange(18)) + 2.0 * (np.arange(18) == 0)
        units[0] = 5 * noise(18) + 1
        for train in (DEFAULT, DEFAULT | {"objective": "poisson"}):
            rows = to_rows((units if train == DEFAULT else abs(units))[:, :15], "MS")
            self.run_job(rows, 3, train=train, predict={"to": "rare"})
            lower, _, upper = self.read("rare")[OUTPUTS].to_numpy().T
            actual = units[:, 15:].ravel()
            self.assertGreater(((lower <= actual) & (actual <= upper)).mean(), 0.85)
            self.assertGreaterEqual(lower[3:].min(), 0)
            self.assertEqual(lower[0] < 0, train == DEFAULT)

    def test_prices_count_relative_to_their_own_level(self):
        """The noise alone gives the error 5, and ignoring the price about 50."""
        relative = np.repeat(np.random.default_rng(1).choice([0.8, 1, 1.2], (8, 12)), 5, axis=1)
        rows = to_rows(200 / relative**2 * (1 + 0.03 * noise(8, 60)), price=relative * 2.0 ** np.arange(8)[:, None])
        result = self.run_job(rows, 5, test=10, known="price", train=LINEAR)
        self.assertLess(result["metrics"]["test"]["mae"], 10)
        self.assertNotIn("forecast: ", str(result["warnings"]))

    def test_poor_backtests_cause_warnings(self):
        """The series rise steadily, and then fall."""
        units = 200 - 3 * abs(np.arange(40) - 34) + noise(6, 40)
        warnings = str(self.run_job(to_rows(units), 5, test=5, train=LINEAR)["warnings"])
        self.assertIn("worse than repeating the last season: in the test period", warnings)
        self.assertIn("intervals are too narrow", warnings)

    def test_poor_backtests_of_a_stored_model_cause_warnings_in_full_tier(self):
        units = 200 - 3 * abs(np.arange(40) - 34) + noise(6, 40)
        self.run_job(to_rows(units[:, :35]), 5, train=LINEAR, monitor={"min_rows": 10})
        to_rows(units).to_parquet(self.folder / "case.parquet", index=False)
        self.write("later", model="case")
        for command in ("run later.yaml", "monitor case --table rows=case.parquet"):
            warnings = str(self.ask(f"{command} --workers 1", codes=(0, 8))["warnings"])
            self.assertIn("worse than repeating the last season", warnings)
            self.assertIn("intervals are too narrow", warnings)

    def test_columns_that_read_the_target_after_the_origin(self):
        to_rows(noise(2, 20), price=noise(2, 20)).to_parquet(self.folder / "leak.parquet")
        window = "OVER (PARTITION BY shop ORDER BY day"
        rejected = "not known in advance"
        for expression, known, message in [
            (f"lag(units, 6) {window})", "x", rejected),
            ("price / units", "x", rejected),
            (f"avg(units) {window} ROWS BETWEEN 9 PRECEDING AND 1 PRECEDING)", "x", rejected),
            (f"lag(units, 7) {window}) + lag(price) {window}) + row_number() {window})", "x", None),
            ("(SELECT avg(units) FROM rows)", "x", "the same table columns as the target"),
            (f"avg(units) {window} ROWS BETWEEN 3 PRECEDING AND 3 FOLLOWING)", "price", "later values of the target"),
            (f"avg(units) {window})", "price", None),
            ("avg(units) OVER (PARTITION BY shop)", "price", "later values of the target"),
            ("avg(units) OVER (PARTITION BY day)", "price", None),
            ("lag(units, 7) OVER (ORDER BY day, shop)", "x", "the same table columns as the target"),
        ]:
            with self.subTest(expression):
                sections = {"columns": COLUMNS, "forecast": {"horizon": 7, "known": known}, "train": LINEAR}
                self.write(
                    "leak",
                    tables={"rows": "leak.parquet"},
                    prepare=f"SELECT *, {expression} AS x FROM rows",
                    **sections,
                )
                done = self.sheaf("plan leak.yaml", codes=range(1, 10) if message == rejected else (0,))
                text = " ".join((done.stdout + done.stderr).decode().split())
                if message:
                    self.assertIn(message, text)
                else:
                    self.assertNotIn("is computed from", text)
