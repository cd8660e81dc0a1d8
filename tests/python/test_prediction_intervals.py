"""Conformal prediction intervals, on rows whose noise is known."""

import io
import json
import math
import urllib.request

import numpy as np
import package_case
import pandas as pd
import program
from numpy.testing import assert_allclose, assert_array_equal
from scipy import stats

import sheaf
from sheaf.estimators import LinearRegression

BOUNDS = ["prediction_lower", "prediction_upper"]
LINEAR = {"algorithm": "linear_regression", "l2": 1e-6}
BY_PART = {"by": "column", "column": "part"}


def generate(count, seed):
    """The noise grows with `spread`, and is three times as large in the south. Neither affects the mean."""
    draw = np.random.default_rng(seed)
    rows = pd.DataFrame({"id": np.arange(count), "x": draw.normal(size=count), "spread": draw.uniform(1, 3, count)})
    rows["region"] = draw.choice(["north", "south"], count)
    rows["sigma"] = rows["spread"] * np.where(rows["region"] == "south", 3, 1)
    rows["y"] = 60 + 3 * rows["x"] + draw.normal(0, rows["sigma"])
    rows["part"] = draw.choice(["train", "validation", "test"], count, p=[0.2, 0.6, 0.2])
    rows["weight"] = draw.integers(0, 4, count) / 2
    rows["shop"] = draw.integers(0, 300, count).astype(str)
    rows["day"] = pd.Timestamp("2024-01-01") + pd.to_timedelta(draw.integers(0, 100, count), "D")
    return rows


ROWS, NEW = generate(4000, 1), generate(4000, 2)


def describe_job(roles=None, evaluate=None, inputs=("x", "spread", "region"), **sections):
    roles = {"target": "y", "key": "id", **(roles or {})}
    sections = {"split": BY_PART, "features": [{"one_hot": "region"}], "train": LINEAR, "shard_rows": 1024, **sections}
    used = [*inputs, *roles.values(), sections["split"].get("column")]
    return {
        "columns": {**roles, "ignore": [name for name in ROWS if name not in used]},
        "evaluate": {"prediction_intervals": 0.9, **(evaluate or {})},
        **{name: section for name, section in sections.items() if section},
    }


def run(rows=ROWS, **sections):
    return sheaf.Job({"name": "noise", **describe_job(**sections)}, tables={"rows": rows}).run(quiet=True)


def measure(rows, weights=None):
    y, lower, upper = (rows[name] for name in ["y", *BOUNDS])
    terms = {
        "interval_coverage": y.between(lower, upper),
        "interval_width": upper - lower,
        "interval_score": upper - lower + 20 * abs(y - y.clip(lower, upper)),
    }
    return {name: np.average(values, weights=weights) for name, values in terms.items()}


def assert_metrics(found, expected):
    assert_allclose([found[name] for name in expected], list(expected.values()), rtol=1e-10)


class Calibration(package_case.Case):
    def assert_calibrated(self, found, adapts=True):
        """With 1,000 calibration rows and 4,000 new ones, the coverage has a standard error of 0.011."""
        rows = NEW.join(found.model.predict(NEW))
        self.assertAlmostEqual(measure(rows)["interval_coverage"], 0.9, delta=0.033)
        if adapts:
            self.assertGreater(rows["sigma"].corr(rows[BOUNDS[1]] - rows[BOUNDS[0]]), 0.8)
        return rows

    def test_intervals_approach_those_of_the_true_noise(self):
        rows = self.assert_calibrated(run())
        assert_allclose(measure(rows)["interval_width"], 2 * stats.norm.ppf(0.95) * rows["sigma"].mean(), rtol=0.1)
        # A constant width covers all of the north and 80% of the south.
        for _, region in rows.groupby("region"):
            self.assertAlmostEqual(measure(region)["interval_coverage"], 0.9, delta=0.05)

    def test_a_log_normal_target_is_covered_at_every_size(self):
        random = np.random.default_rng(4)
        old, new = (rows.assign(x=random.normal(size=len(rows))) for rows in (ROWS, NEW))
        old, new = (rows.assign(y=np.exp(2 * rows["x"] + random.normal(size=len(rows)))) for rows in (old, new))
        rows = new.join(run(old, roles={"target_transform": "log"}).model.predict(new))
        assert_allclose(rows[BOUNDS[0]] * rows[BOUNDS[1]], rows["prediction"] ** 2)
        assert_allclose(np.log(rows[BOUNDS[1]] / rows["prediction"]).mean(), stats.norm.ppf(0.95), rtol=0.1)
        self.assertGreater(measure(rows.nlargest(80, "prediction"))["interval_coverage"], 0.78)

    def test_a_model_without_training_error_in_full_tier(self):
        tree = {"algorithm": "decision_tree", "task": "regression", "max_depth": 30, "min_samples_leaf": 1}
        rows = self.assert_calibrated(run(train=tree, features=None, roles={"target_transform": "log"}), adapts=False)
        # The tree's own errors add to the noise, so the widths are not proportional to it.
        north, south = (measure(region)["interval_width"] for _, region in rows.groupby("region"))
        self.assertGreater(south, 1.5 * north)

    def test_folds_do_not_leak_through_target_encoding_in_full_tier(self):
        features = [{"one_hot": "region"}, {"target_encode": "shop"}, {"standardize": "spread"}]
        found = run(split={"test": 0, "folds": 3}, inputs=["x", "spread", "region", "shop"], features=features)
        self.assert_calibrated(found)
        self.assertEqual(found.result.prediction_intervals.calibration_rows, sum(found.result.folds.rows[1:]))

    def test_few_rows_give_the_split_conformal_quantile(self):
        rows = ROWS[:150]
        found = run(rows, publish={"export": "onnx"})
        self.assertIn("ONNX file has no prediction intervals", str(found.result.warnings))
        rows = rows.join(found.model.predict(rows)).query("part == 'validation'")
        expected = np.sort(abs(rows["y"] - rows["prediction"]))[math.ceil(0.9 * (len(rows) + 1)) - 1]
        self.assertTrue((rows[BOUNDS[1]] - rows["prediction"]).between(expected, expected * 1.001).all())
        self.assertIn("do not adapt to the row", str(found.result.warnings))
        with self.assertRaisesRegex(Exception, f"{len(rows)} held-out rows are too few for the level 0.999"):
            run(ROWS[:150], evaluate={"prediction_intervals": 0.999})

    def test_only_a_non_negative_target_is_cut_at_zero_in_full_tier(self):
        rows = ROWS[:150].assign(y=np.random.default_rng(3).exponential(size=150) ** 2 + 0.5)
        self.assertEqual(run(rows).model.predict(rows)[BOUNDS[0]].median(), 0)
        self.assertLess(run(rows.assign(y=rows["y"] - 0.6)).model.predict(rows)[BOUNDS[0]].median(), 0)

    def test_invalid_jobs_name_the_fix(self):
        cases = {
            "write 0.9": {"evaluate": {"prediction_intervals": 90}},
            "requires validation rows": {"split": {"by": "stratified", "column": "x0", "test": 0.2}},
            "require regression": {"train": {"algorithm": "logistic_regression"}},
            "requires prediction intervals": {"evaluate": {"prediction_intervals": False, "metrics": "interval_width"}},
            "only the final model": {"tune": {"metric": "interval_score", "space": {"train.l1": [0.1, 1]}}},
        }
        for message, sections in cases.items():
            with self.subTest(message), self.assertRaisesRegex(sheaf.InvalidJob, message):
                run(**sections)

    def test_a_custom_metric_may_have_the_name_of_an_interval_metric(self):
        found = run(ROWS[:150], evaluate={"prediction_intervals": False, "metrics": {"interval_width": "avg(7)"}})
        self.assertEqual(found.metrics.test.interval_width, 7)

    def test_estimator_in_full_tier(self):
        inputs = ["x", "sigma"]
        model = LinearRegression().fit(ROWS[inputs], ROWS["y"], prediction_intervals=0.8)
        self.assertAlmostEqual(NEW["y"].between(*model.predict_interval(NEW[inputs]).T).mean(), 0.8, delta=0.06)
        assert_allclose(model.coef_, [3, 0], atol=0.3)
        with self.assertRaisesRegex(ValueError, "has no intervals"):
            model.fit(ROWS[inputs], ROWS["y"]).predict_interval(NEW[inputs])

    def test_other_learners_in_full_tier(self):
        with_task = ["gradient_boosting", "random_forest", "extra_trees", "mlp", "factorization_machine"]
        learners = [{"algorithm": name, "task": "regression"} for name in with_task]
        learners += [{"algorithm": name, "l2": 1e-6} for name in ["huber_regression", "quantile_regression"]]
        for train in [*learners, {"algorithm": "generalized_linear_model", "family": "gamma", "l2": 1e-6}]:
            with self.subTest(train):
                self.assert_calibrated(run(train=train))
        isotonic = {"algorithm": "isotonic_regression"}
        self.assert_calibrated(run(train=isotonic, inputs=["x"], features=None), adapts=False)
        self.assert_calibrated(run(features=[{"hash": {"columns": "region", "size": 16}}]), adapts=False)

    def test_recommender_in_full_tier(self):
        found = run(
            roles={"user": "shop", "item": "region"},
            inputs=[],
            features=None,
            train={"algorithm": "als", "task": "regression", "rank": 1},
            evaluate={"metrics": ["rmse", "ndcg@10"]},
        )
        rows = ROWS.join(found.model.predict(ROWS)[["prediction", *BOUNDS]]).query("part == 'test'")
        assert_array_equal(rows[BOUNDS[0]].isna(), rows["prediction"].isna())
        assert_metrics(found.metrics.test, measure(rows.dropna()))

    def test_other_splits_and_searches_in_full_tier(self):
        boosting = {"algorithm": "gradient_boosting", "task": "regression", "trees": 20, "max_leaves": 3}
        cases = [
            {"roles": {"group": "shop"}, "split": {"by": "group", "validation": 0.6, "test": 0.1}},
            {"roles": {"time": "day"}, "split": {"by": "time", "validation": "60d", "test": "10d"}},
            {"roles": {"time": "day"}, "split": {"by": "time", "test": "20d", "folds": 3}},
            {"tune": {"space": {"train.l1": [0.01, 1]}, "refit": True}},
            {"train": [{**LINEAR, "l2": 0.3}, boosting], "tune": {"stack": True}, "split": {"folds": 3}},
            {"train": {"algorithm": "auto", "trials": 3}, "features": None},
        ]
        for sections in cases:
            with self.subTest(sections):
                self.assert_calibrated(run(**sections))


class LaterPeriod(program.Case):
    def fit(self, name, rows, split):
        return self.train(name, rows, **describe_job({"time": "day"}, split={"by": "time", **split}))

    def test_low_coverage_in_the_test_split_causes_a_warning(self):
        # From the 76th of 100 days, the noise is three times as large.
        is_late = ROWS["day"] >= "2024-03-16"
        noisier = ROWS.assign(y=ROWS["y"] + 2 * is_late * (ROWS["y"] - 60 - 3 * ROWS["x"]))
        split = {"test": "2024-03-16", "validation": 0.2}
        self.assertEqual(self.fit("calm", ROWS, split)["warnings"], [])
        result = self.fit("noisy", noisier, split)
        self.assertRegex(str(result["warnings"]), r"intervals are too narrow: they contain 4\d% .* test split")

    def test_a_validation_fraction_ends_where_the_test_period_starts(self):
        rows = ROWS[:1000].assign(day=pd.date_range("2024-01-01", periods=100).repeat(10))
        for name, days, split, expected in [
            ("date", rows["day"].dt.date, {"test": "2024-03-16", "validation": 0.1}, [650, 100, 250]),
            ("gap", rows["day"], {"test": "20d", "gap": "5d", "validation": 0.3}, [400, 300, 200]),
        ]:
            counts = self.fit(name, rows.assign(day=days), split)["rows"]
            self.assertEqual([counts[part] for part in ("train", "validation", "test")], expected)


class Commands(program.Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        monitor = {"quality": {"metric": "interval_coverage", "min": 0.8}}
        cls.result = cls.train("m", ROWS, **describe_job({"weight": "weight"}, {"slices": "region"}, monitor=monitor))
        cls.sheaf("predict m --table rows=m.parquet --to scored --local --monitor off")
        cls.scored = ROWS.merge(pd.read_parquet(cls.folder / "scored"), on="id")

    def query(self, sql):
        done = self.sheaf("sql --table t=m.parquet --workers 1 -o csv", given=sql.encode())
        return pd.read_csv(io.BytesIO(done.stdout))

    def test_weighted_metrics_overall_and_by_slice(self):
        for name, rows in self.scored.groupby("part"):
            assert_metrics(self.result["metrics"][name], measure(rows, rows["weight"]))
        slices = {found["values"][0]: found["metrics"] for found in self.result["slices"]["test"]["region"]}
        for name, rows in self.scored.query("part == 'test'").groupby("region"):
            assert_metrics(slices[name], measure(rows, rows["weight"]))

    def test_an_onnx_export_warns_that_it_has_no_bounds(self):
        self.assertIn(b"no prediction intervals", self.sheaf("models export m@1 --format onnx --out m.onnx").stderr)

    def test_three_workers_reproduce_the_model_in_full_tier(self):
        self.sheaf("models reproduce m@1 --workers 3")

    def test_server_and_sql_return_the_bounds_of_batch_scoring(self):
        expected = self.scored[BOUNDS][:5]
        body = json.dumps({"dataframe_records": ROWS[["x", "spread", "region"]][:5].to_dict("records")}).encode()
        with self.served("m") as url:
            request = urllib.request.Request(f"{url}/invocations", body, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request) as response:
                assert_array_equal(pd.DataFrame(json.load(response)["predictions"])[BOUNDS], expected)
        found = self.query("SELECT * FROM ML.PREDICT(MODEL m, TABLE t) ORDER BY id LIMIT 5")
        assert_allclose(found[[f"predicted_{name}" for name in BOUNDS]], expected, rtol=1e-14)

    def test_create_model_in_full_tier(self):
        options = "model_type = 'linear_reg', input_label_cols = ['y'], prediction_intervals = 0.8"
        self.query(f"CREATE MODEL s OPTIONS ({options}) AS SELECT x, sigma, y FROM t")
        found = self.query(
            "SELECT avg(CAST(y BETWEEN p['prediction_lower'] AND p['prediction_upper'] AS INT)) AS coverage "
            "FROM (SELECT y, predict_details('s', x, sigma) AS p FROM t)"
        )
        self.assertAlmostEqual(found["coverage"][0], 0.8, delta=0.06)

    def test_monitor_detects_lost_coverage_in_full_tier(self):
        rows = self.scored.assign(y=self.scored["y"] + 5)
        rows[list(ROWS)].to_parquet(self.folder / "later.parquet")
        observation = self.ask("monitor m --table rows=later.parquet", [8])["monitor"]
        assert_metrics(observation["figures"]["(labelled)"], measure(rows, rows["weight"]))
