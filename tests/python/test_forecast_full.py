"""Forecasts with other learners, searches and calendars, and the use of a stored forecasting model."""

import numpy as np
import pandas as pd
from forecast_case import BOOSTING, KEYS, LINEAR, ForecastCase, make_sales
from standing_cluster import StandingCluster

SALES = make_sales()


class Forecasts(ForecastCase):
    def test_learners_and_searches_beat_the_seasonal_naive_forecast(self):
        backtests = {"by": "time", "test": 7, "folds": 2}
        for name, sections in {
            "poisson": {"train": BOOSTING | {"objective": "poisson"}},
            "tuned": {"train": LINEAR, "tune": {"space": {"train.l2": [0.01, 0.1]}}, "split": backtests},
            "auto": {"train": {"algorithm": "auto", "trials": 2, "algorithms": ["gradient_boosting", "linear"]}},
        }.items():
            with self.subTest(name):
                result = self.fit(name, SALES.assign(kind=SALES["region"]) if name == "auto" else SALES, **sections)
                self.assertLess(result["metrics"]["test"]["mase"], result["metrics"]["test"]["naive_mase"])
                if name != "poisson":
                    self.assertEqual(result["tune"]["metric"], "mase")

    def test_rows_that_a_search_has_refitted_on_are_not_plotted_as_forecasts(self):
        result = self.fit("refit", SALES, train=LINEAR, tune={"space": {"train.l2": [0.01, 0.1]}}, split=None)
        self.assertFalse(result["forecast"].get("samples"))

    def test_default_boosting_does_not_overfit_short_random_walks(self):
        """No forecast of a random walk is better than its last value."""
        walks = 100 + np.random.default_rng(0).normal(size=(100, 40)).cumsum(axis=1)
        rows = make_sales(100).groupby(KEYS).head(40).assign(units=walks.ravel())
        train = {"algorithm": "gradient_boosting", "task": "regression"}
        best = np.abs(walks[:, -7:] - walks[:, [-8]]).mean()
        self.assertLess(self.fit("walks", rows, train=train)["metrics"]["test"]["mae"], 1.05 * best)

    def test_future_times_follow_the_calendar(self):
        sections = {"columns": {"target": "units", "time": "day"}, "split": None, "train": LINEAR}
        for code, frequency, seasons in [("15min", "15min", [96, 672]), ("ME", "month", [12]), ("QS", "quarter", [4])]:
            with self.subTest(code):
                times = pd.date_range("2001-01-01", periods=57, freq=code, tz="UTC")
                rows = pd.DataFrame({"day": times[:50], "units": np.arange(50.0) + 10}).drop([5, 6, 20])
                summary = self.fit("times", rows, evaluate={"prediction_intervals": False}, **sections)["forecast"]
                self.assertEqual((summary["frequency"], summary["seasons"]), (frequency, seasons))
                future = self.forecast("times", rows)
                self.assertEqual(list(future["day"]), list(times[50:]))
                np.testing.assert_allclose(future["prediction"], range(60, 67), rtol=0.05)

    def test_quarters_of_91_days_are_not_13_weeks(self):
        rows = SALES[:4].assign(day=pd.date_range("2024-01-01", periods=4, freq="QS"))
        result = self.fit("leap", rows, split=None, evaluate={"prediction_intervals": False})
        self.assertEqual(result["forecast"]["frequency"], "quarter")

    def test_a_stored_model_is_evaluated_monitored_and_reproduced(self):
        expected = self.fit("stored", SALES, monitor={"min_rows": 10})["metrics"]["test"]["mase"]
        self.write("again", model="stored@1")
        self.assertAlmostEqual(self.ask("run again.yaml --workers 1")["metrics"]["test"]["mase"], expected)
        watched = self.ask("monitor stored --table rows=stored.parquet --workers 1", codes=(0, 8))
        self.assertAlmostEqual(watched["metrics"]["test"]["mase"], expected)
        self.sheaf("models reproduce stored@1 --workers 3")
        # These series span several batches.
        many = make_sales(300)
        local = self.forecast("stored", many, "--monitor off")
        self.assertEqual(len(local), 300 * 7)
        pd.testing.assert_frame_equal(
            local, self.forecast("stored", many, "--monitor off --workers 3"), check_exact=True
        )

    def test_kills_in_each_phase_leave_the_model_unchanged(self):
        expected = self.fit("killed", make_sales(120), split=None)["model"]["sha256"]
        with StandingCluster(self.folder) as cluster:
            hold, reached = cluster.root / "hold", cluster.root / "hold.reached"
            cluster.add_worker()
            job = None
            # The second hold of `train` is in the final model's training.
            for point in ["train 5", "fit features again 0", "train 5", "fit intervals 0"]:
                worker = cluster.add_worker()
                hold.with_suffix(".new").write_text(point)
                hold.with_suffix(".new").replace(hold)
                job = job or cluster.submit("killed.yaml")
                cluster.wait_until(lambda point=point: reached.exists() and point in reached.read_text(), point)
                reached.unlink()
                cluster.kill(worker)
                cluster.kill(cluster.coordinators[1])
                cluster.start_coordinator(1)
                cluster.wait_until(lambda: cluster.run("cluster status", code=None).returncode == 0, "a leader")
            hold.unlink()
            summary = cluster.finish(job)
        self.assertEqual((summary["result"]["model"]["sha256"], summary["restarts"]), (expected, 4))
