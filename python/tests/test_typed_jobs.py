"""Typed sections mean the same as a job file. `typed_jobs.py` has the cases for mypy."""

from __future__ import annotations

import copy
import pickle
from pathlib import Path

import jedi
import pandas as pd
from order_data import ROWS, orders
from package_case import Case
from sklearn import linear_model
from typed_jobs import create_job

import sheaf
from sheaf._program import call_json
from sheaf.estimators import GradientBoostingRegressor, LogisticRegression, RandomForestClassifier
from sheaf.learners import GradientBoosting
from sheaf.steps import Hash

JOB_FILE = """
version: 1
name: written
seed: 3
tables:
  orders: {path: orders.parquet, time: at}
  earlier: {sql: SELECT * FROM orders, time: at}
point_in_time: {rows: orders, by: country, windows: 7d, earlier: {count: true, mean: amount}}
columns: {target: returned, key: order_id, time: at}
checks:
  - not_null: items
  - {range: {columns: items, min: 0, max: 5}, severity: warn}
  - row_count: {min: 1}
  - no_look_ahead: 0
split: {by: time, test: 0.2, validation: 0.2}
features:
  - {id: amounts, impute: {columns: amount, strategy: median}}
  - sql: {id: items * 2}
  - {id: names, rename: {id: doubled}}
  - one_hot: country
train: {algorithm: gradient_boosting, task: binary, trees: 4, early_stopping: {rounds: 2}}
tune: {trials: 2, space: {train.learning_rate: {log: [0.1, 0.5]}}}
evaluate: {metrics: [auc, lift@10]}
"""


class TypedJobs(Case):
    def test_a_typed_job_trains_the_model_of_its_job_file_in_full_tier(self) -> None:
        orders().assign(at=pd.date_range("2026-01-01", periods=ROWS)).to_parquet("orders.parquet", index=False)
        Path("written.yaml").write_text(JOB_FILE)
        expected = sheaf.Job("written.yaml").run(quiet=True).result
        job = create_job()
        found = job.run(quiet=True).result
        self.assertEqual((found.model.sha256, found.metrics), (expected.model.sha256, expected.metrics))
        self.assertEqual(found.checks, expected.checks)
        self.assertEqual(len(pd.read_parquet("scored")), ROWS)
        self.assertEqual(call_json(["run", str(job.save("typed.yaml")), "--quiet"])["model"], found.model)

    def test_an_estimator_trains_the_model_of_its_learner(self) -> None:
        forest = {"algorithm": "random_forest", "trees": 2, "seed": 5}
        boosting = {"algorithm": "gradient_boosting", "task": "regression", "trees": 3, "early_stopping": {"rounds": 2}}
        steps = [{"impute": "amount"}, {"one_hot": "country"}]
        for target, estimator, sections in [
            (
                "returned",
                RandomForestClassifier(n_estimators=2, random_state=5, class_weight={True: 3}),
                {"train": forest | {"task": "binary", "class_weight": {"true": 3}}},
            ),
            ("country", RandomForestClassifier(trees=2, seed=5), {"train": forest | {"task": "multiclass"}}),
            ("items", GradientBoostingRegressor(trees=3, early_stopping=2), {"train": boosting}),
            (
                "returned",
                LogisticRegression(features=steps, random_state=9),
                {"train": {"algorithm": "logistic_regression", "features": steps}, "seed": 9},
            ),
        ]:
            shared = {"columns": {"target": target, "key": "order_id"}, "split": {"validation": 0.3}}
            jobs = [sheaf.Job(tables={"t": orders()}, **shared, **own) for own in ({"train": estimator}, sections)]
            found, expected = (job.run({"evaluate.splits": "train"}, quiet=True).result.model.sha256 for job in jobs)
            self.assertEqual(found, expected, estimator)

    def test_unusable_estimators_are_explained(self) -> None:
        for sections, message in [
            ({"train": linear_model.Ridge()}, "class in sheaf.estimators .* not Ridge"),
            ({"train": [LogisticRegression]}, "takes an instance"),
            ({"train": LogisticRegression()}, "needs a target"),
            ({"train": LogisticRegression(random_state=1), "seed": 2, "columns": {"positive": 1}}, "already 2"),
        ]:
            with self.assertRaisesRegex((TypeError, sheaf.InvalidJob), message):
                sheaf.Job(tables={"t": orders()}, **sections).to_yaml()

    def test_sections_are_dicts(self) -> None:
        learner = GradientBoosting(trees=5, l2=0, features=[Hash("city", 8, as_="cities")])
        steps = [{"hash": {"columns": "city", "size": 8, "as": "cities"}}]
        for one in (learner, copy.deepcopy(learner), pickle.loads(pickle.dumps(learner))):
            self.assertEqual(one, {"algorithm": "gradient_boosting", "trees": 5, "l2": 0, "features": steps})
        with self.assertRaisesRegex(TypeError, "'tres'"):
            GradientBoosting(tres=5)

    def test_jupyter_completes_parameters_in_full_tier(self) -> None:
        for code, expected in [
            ("sheaf.Job(colu", "columns="),
            ("sheaf.sections.Script(processes_", "processes_per_node="),
            ("sheaf.steps.Impute('age', strat", "strategy="),
            ("sheaf.learners.GradientBoosting(learning_", "learning_rate="),
        ]:
            completions = jedi.Interpreter(code, [{"sheaf": sheaf}]).complete()
            self.assertIn(expected, [completion.name for completion in completions], code)
