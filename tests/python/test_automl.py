"""Stacking compared with scikit-learn and SciPy, and `algorithm: auto`. test_automl_full.py has the slow cases."""

import json

import numpy as np
from automl_case import (
    BRANCHES,
    ROWS,
    AutoMLCase,
    messy_table,
    predict_members,
    predict_out_of_fold,
    solve_super_learner,
    stacking_job,
)
from numpy.testing import assert_allclose
from scipy.special import logit
from sklearn.calibration import _SigmoidCalibration
from sklearn.metrics import r2_score


class Stacking(AutoMLCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.result = cls.train("stack", ROWS, **stacking_job("binary"))

    def test_a_binary_ensemble_matches_scipy(self):
        self.assert_is_super_learner("stack", self.result, "binary")

    def test_contributions_of_a_binary_ensemble_match_scikit_learn(self):
        self.assert_contributions_are_integrated_gradients("stack", self.result, "binary")

    def test_contributions_of_other_ensembles_match_scikit_learn_in_full_tier(self):
        for task in ("regression", "multiclass"):
            with self.subTest(task):
                result = self.train(f"explained-{task}", ROWS, **stacking_job(task))
                self.assert_contributions_are_integrated_gradients(f"explained-{task}", result, task)

    def test_weighted_regression_and_multiclass_ensembles_match_scipy_in_full_tier(self):
        for task in ("regression", "multiclass"):
            with self.subTest(task):
                result = self.train(task, ROWS, **stacking_job(task, weighted=True))
                self.assert_is_super_learner(task, result, task, weighted=True)

    def test_validation_rows_give_the_weights_and_test_rows_are_not_used_in_full_tier(self):
        task = "regression"
        result = self.train("holdout", ROWS, **stacking_job(task, split={"by": "column", "column": "part"}))
        train, valid, both = (ROWS.query(f"part {test}") for test in ("== 'train'", "== 'validation'", "!= 'test'"))
        weights = solve_super_learner(task, predict_members(task, train, valid, np.ones(len(train))), valid, None)
        self.assert_ensemble("holdout", result, task, weights, predict_members(task, both, ROWS, np.ones(len(both))))

    def test_calibration_is_fitted_on_the_out_of_fold_predictions_of_the_ensemble_in_full_tier(self):
        job, ones = stacking_job("binary", evaluate={"metrics": [BRANCHES], "calibrate": "platt"}), np.ones(len(ROWS))
        out_of_fold = predict_out_of_fold("binary", self.train("platt", ROWS, **job), ones)
        weights = solve_super_learner("binary", out_of_fold, ROWS, ones)
        platt = _SigmoidCalibration().fit(logit(out_of_fold[:, 1] @ weights), ROWS["bad"])
        expected = platt.predict(logit(predict_members("binary", ROWS, ROWS, ones)[:, 1] @ weights))
        assert_allclose(self.predict("platt", ROWS)["probability"], expected, atol=2e-5)

    def test_unsupported_settings_are_rejected_before_training(self):
        cases = {
            "does not support `publish.export`": {"publish": {"export": ["onnx"]}},
            "does not support the optional outputs": {
                "train": [{"algorithm": name, "task": "binary"} for name in ("decision_tree", "extra_trees")],
                "predict": {"to": "scored", "leaves": True},
            },
            "write.features": {"write": {"features": "matrix"}},
            "folds": {"split": {"test": 0.2}},
            "runs its own search": {"train": {"algorithm": "auto"}},
        }
        for message, changes in cases.items():
            with self.subTest(message):
                self.write("invalid", tables={"rows": "stack.parquet"}, **stacking_job("binary", **changes))
                errors = self.sheaf("plan invalid.yaml", codes=(2,)).stderr.decode()
                self.assertRegex(errors, f"(error|help).*{message}")

    def test_the_members_table_agrees_with_the_job_result(self):
        table = map(json.loads, self.sheaf("models table stack@latest members -o json").stdout.splitlines())
        self.assertCountEqual(
            [(row["algorithm"], row["weight"]) for row in table],
            [("logistic_regression", member["weight"]) for member in self.result["tune"]["ensemble"]["members"]],
        )

    def test_the_winner_file_gives_the_same_hash_in_full_tier(self):
        self.assert_winner_has_the_same_hash("stack", self.result)

    def test_three_workers_give_the_same_hash(self):
        self.assert_three_workers_give_the_same_hash("stack", self.result)

    def test_the_model_can_be_reproduced_in_full_tier(self):
        self.assertTrue(self.ask("models reproduce stack@1")["same"])

    def test_serve_equals_predict(self):
        self.assert_serve_equals_predict("stack", ROWS[:20])


class Auto(AutoMLCase):
    def test_the_task_is_inferred_from_the_target_in_full_tier(self):
        labels = np.where(ROWS["bad"], "yes", "no")
        cases = {
            "floats": (ROWS["amount"], {}, []),
            "many-integers": ((ROWS["amount"] * 10).astype(int), {}, []),
            "few-integers": (ROWS["grade"], {}, [f"probability_{grade}" for grade in range(4)]),
            "booleans": (ROWS["bad"], {}, ["probability"]),
            "zero-or-one": (ROWS["bad"].astype(int), {}, ["probability"]),
            "positive": (labels, {"positive": "yes"}, ["probability"]),
            "strings": (labels, {}, ["probability_no", "probability_yes"]),
        }
        train = {"algorithm": "auto", "algorithms": ["linear"], "trials": 2, "stack": False}
        for name, (target, roles, probabilities) in cases.items():
            with self.subTest(name):
                rows = ROWS[["income", "debt"]].assign(y=target)
                self.train(name, rows, columns={"target": "y", **roles}, split={"folds": 2}, train=train)
                self.assertEqual(list(self.predict(name, rows[:2])), ["prediction", *probabilities])

    def test_a_split_by_time_gets_a_validation_period(self):
        rows = ROWS[["debt", "amount"]].assign(day=np.datetime64("2024-01-01") + np.arange(len(ROWS)))
        sections = {"columns": {"target": "amount", "time": "day"}, "split": {"by": "time", "test": 0.2}}
        result = self.train(
            "days", rows, train={"algorithm": "auto", "algorithms": ["linear"], "trials": 1}, **sections
        )
        self.assertIn("validation", result["metrics"])

    def test_text_without_words_does_not_fail_its_trial(self):
        rows = ROWS[["debt", "amount"]][:100].assign(marks=["!" * count for count in range(100)])
        train = {"algorithm": "auto", "algorithms": ["linear"], "trials": 2}
        result = self.train("marks", rows, columns={"target": "amount"}, split={"folds": 2}, train=train)
        self.assertEqual([trial["error"] for trial in result["tune"]["trials"]], [None, None])

    def test_a_rare_class_changes_the_default_metric_to_log_loss(self):
        train = {"algorithm": "auto", "algorithms": ["linear"], "trials": 1}
        for positives, metric in ((99, "log_loss"), (100, "auc")):
            rows = ROWS[["debt"]].assign(y=np.arange(len(ROWS)) < positives)
            result = self.train("rare", rows, columns={"target": "y"}, split={"folds": 2}, train=train)
            self.assertEqual(result["tune"]["metric"], metric)
        rows = ROWS[["debt"]].assign(y=np.arange(len(ROWS)) % 2 == 0)
        result = self.train("few", rows, columns={"target": "y"}, split={"validation": 0.1}, train=train)
        self.assertEqual(result["tune"]["metric"], "log_loss")

    def test_every_useful_column_of_a_messy_table_is_used(self):
        train = {"algorithm": "auto", "algorithms": ["linear"], "trials": 2}
        sections = {"columns": {"target": "y", "key": "id"}, "split": {"folds": 2}, "train": train}
        result = self.train("messy", messy_table(1000), **sections)
        self.assertEqual([trial["error"] for trial in result["tune"]["trials"]], [None, None])
        # A model that misses one of the five parts of the target cannot exceed 0.8.
        new = messy_table(1000, seed=1)
        self.assertGreater(r2_score(new["y"], self.predict("messy", new.drop(columns="y"))["prediction"]), 0.85)
        self.assert_winner_has_the_same_hash("messy", result)
