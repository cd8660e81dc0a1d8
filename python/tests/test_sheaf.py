"""End-to-end tests of the package on a cluster of real processes: frames, jobs, models, queries and estimators."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import unittest
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import polars
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from order_data import ROWS, orders, returns
from package_case import Case, is_running, until

import sheaf
import sheaf.mlflow
from sheaf import _cluster, _results, _yaml, estimators
from sheaf._program import call, call_json


class Jobs(Case):
    def test_a_saved_job_trains_the_same_model_from_the_command_line(self) -> None:
        frame = orders()
        run = returns(frame).run()
        self.assertEqual(run.result.state, "succeeded")
        self.assertGreater(run.metrics.test.auc, 0.75)
        Path("production").mkdir()
        saved = returns(frame).save("production/returns.yaml")
        again = call_json(["run", str(saved), "--quiet"])
        self.assertEqual(again["model"]["sha256"], run.result.model.sha256)
        page = run.report("report.html")
        self.assertTrue(page.startswith("<!doctype html>") and "returns" in page, page[:200])
        self.assertIn("srcdoc", run._repr_html_() or "")
        with self.assertRaisesRegex(AttributeError, "no key `auk`; available keys:"):
            _ = run.metrics.test.auk

    def test_rows_and_the_plan_can_be_previewed_without_training(self) -> None:
        job = returns(polars.from_pandas(orders()))
        prepared = job.prepared(limit=5)
        self.assertEqual(prepared.column_names, ["order_id", "log_amount", "items", "country", "returned"])
        self.assertEqual(prepared.num_rows, 5)
        self.assertIn("segment", job.features(limit=5).column_names)
        plan = job.plan()
        self.assertIn("log_amount", str(plan))
        self.assertTrue(plan.details)

    def test_overrides_apply_to_one_run(self) -> None:
        returns(orders()).save("changed.yaml")
        job = sheaf.Job("changed.yaml")
        weak, strong = (job.run({"train.l2": l2}).model.coefficients for l2 in (0.001, 100))
        self.assertLess(abs(strong["log_amount"]), abs(weak["log_amount"]))

    def test_errors_show_the_lines_of_the_job(self) -> None:
        with self.assertRaises(sheaf.InvalidJob) as caught:
            returns(orders()).run({"train.algorithm": "logistic_regresion"})
        text = str(caught.exception)
        self.assertIn("logistic_regression", text)
        self.assertRegex(text, r"--> sheaf\.Job\(train=\.\.\.\)\n")
        job = returns(orders())
        job._sections["evaluate"] = {"limits": {"test.auc": {"min": 0.9999}}}
        with self.assertRaises(sheaf.CheckFailedError) as broken:
            job.run()
        self.assertFalse(broken.exception.result["limits"][0]["passed"])

    def test_unreadable_frames_are_rejected(self) -> None:
        twice = pd.DataFrame([[1, 2]], columns=["a", "a"])
        with self.assertRaisesRegex(ValueError, "duplicate column names: 'a'"):
            sheaf.sql("SELECT * FROM t", t=twice)
        with self.assertRaisesRegex(TypeError, "frame or a 2-D array"):
            sheaf.sql("SELECT * FROM t", t=np.zeros(3))


class Models(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.model = returns(orders()).run().model

    def test_predictions_keep_the_index_of_the_frame(self) -> None:
        rows = orders().sample(frac=1, random_state=3)
        scored = self.model.predict(rows.drop(columns="returned"))
        self.assertEqual(list(scored.columns), ["prediction", "probability"])
        self.assertTrue(scored.index.equals(rows.index))
        # Rows that the job's query filters out have no prediction.
        self.assertTrue((scored["probability"].isna() == (rows["items"] >= 8)).all())
        pq.write_table(pa.Table.from_pandas(rows, preserve_index=False), "rows.parquet")
        call(["predict", self.model.reference, "--table", "orders=rows.parquet", "--to", "scored", "--quiet"])
        filed = pq.read_table("scored").to_pandas().set_index("order_id")["probability"]
        kept = scored[rows["items"] < 8].set_axis(rows["order_id"][rows["items"] < 8])["probability"]
        self.assertEqual(len(filed), len(kept))
        self.assertTrue((filed.sort_index().to_numpy() == kept.sort_index().to_numpy()).all(), "predictions differ")

    def test_other_frame_types(self) -> None:
        rows = orders()
        expected = self.model.predict(rows)["probability"].to_numpy()
        frame = self.model.predict(polars.from_pandas(rows))
        self.assertIsInstance(frame, polars.DataFrame)
        self.assertTrue(np.array_equal(frame["probability"].to_numpy(), expected, equal_nan=True))
        table = self.model.predict(rows.to_dict("list"), keep=["country"])
        self.assertEqual(table.column_names, ["country", "prediction", "probability"])
        self.assertEqual(self.model.predict(rows.head(0)).shape, (0, 2))
        whole = rows.assign(items=rows["items"].astype(float))
        self.assertTrue(np.array_equal(self.model.predict(whole)["probability"], expected, equal_nan=True))
        with self.assertRaisesRegex(sheaf.SheafError, "contains 1.5; the model expects integers"):
            self.model.predict(whole.assign(items=1.5))
        with self.assertRaisesRegex(sheaf.InvalidJob, "column `items` not found"):
            self.model.predict(rows.drop(columns="items"))

    def test_lazy_frames_and_datasets(self) -> None:
        rows = orders()
        expected = self.model.predict(rows)["probability"].to_numpy()
        dataset = ds.dataset(pa.Table.from_pandas(rows, preserve_index=False))
        for lazy, result_type in ((polars.from_pandas(rows).lazy(), polars.DataFrame), (dataset, pa.Table)):
            scored = self.model.predict(lazy)
            self.assertIsInstance(scored, result_type)
            np.testing.assert_array_equal(scored["probability"].to_numpy(), expected)
            self.assertEqual(returns({"path": lazy}).run().result.model.sha256, self.model.record["sha256"])
        scanner = dataset.scanner(filter=ds.field("items") > 3)
        counted = sheaf.sql("SELECT count(*) AS n FROM t", t=scanner)
        self.assertEqual(counted["n"].to_pylist(), [(rows["items"] > 3).sum()])

    def test_a_dictionary_is_one_row(self) -> None:
        rows = orders().query("items < 8").head(3)
        rows.loc[rows.index[1], "amount"] = rows.loc[rows.index[2], "country"] = None
        for (_, row), expected in zip(rows.iterrows(), self.model.predict(rows)["probability"], strict=True):
            self.assertEqual(self.model.predict(row.to_dict())["probability"].to_pylist(), [expected])
        for row in ({"word": "one"}, {"n": 1, "tags": ["a", "b"]}):
            self.assertEqual(sheaf.sql("SELECT * FROM t", t=row).to_pylist(), [row])

    def test_the_model_is_in_the_registry(self) -> None:
        self.assertIn(self.model.reference, [model.reference for model in sheaf.models()])
        self.assertEqual(sheaf.model("returns@latest").record["name"], "returns")
        self.assertIn("log_amount", self.model.coefficients)
        with self.assertRaises(sheaf.NotFound):
            sheaf.model("nobody@latest")


class Questions(Case):
    def test_sql_over_frames_and_files(self) -> None:
        orders().to_csv("orders.csv", index=False)
        joined = "f JOIN c USING (order_id) WHERE f.items > $least"
        text = f"SELECT f.country, count(*) AS n FROM {joined} GROUP BY 1 ORDER BY 1"
        found = sheaf.sql(text, f=orders(), c="orders.csv", params={"least": 3})
        expected = orders().query("items > 3").groupby("country").size()
        self.assertEqual(dict(zip(*found.to_pydict().values(), strict=True)), expected.to_dict())
        with self.assertRaisesRegex(sheaf.InvalidJob, "did you mean `country`"):
            sheaf.sql("SELECT contry FROM f", f=orders())

    def test_a_profile(self) -> None:
        found = sheaf.profile(orders(), target="returned")
        self.assertEqual(found.details.rows, ROWS)
        self.assertIn("country", str(found))

    def test_a_killed_cluster_is_replaced(self) -> None:
        sheaf.sql("SELECT 1 AS one FROM t", t={"a": [1]})
        process = _cluster.session()._process
        process.kill()
        process.wait()
        self.assertEqual(sheaf.sql("SELECT a FROM t", t={"a": [1]}).to_pylist(), [{"a": 1}])

    def test_no_process_outlives_a_killed_python(self) -> None:
        script = (
            "import os, sheaf\nfrom sheaf import _cluster\nsheaf.sql('SELECT a FROM t', t={'a': [1]})\n"
            "print(_cluster.session()._process.pid, flush=True)\ninput()"
        )
        env = {**os.environ, "PYTHONPATH": str(Path(sheaf.__file__).parents[1])}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, "-c", script], env=env, text=True, **pipes) as python:
            cluster = int(python.stdout.readline())
            os.kill(python.pid, signal.SIGKILL)
            python.wait()
        until(lambda: not is_running(cluster), "the cluster to end with the Python that started it")


class FormerNames(unittest.TestCase):
    """Names from earlier releases keep working as aliases."""

    def test_classes(self) -> None:
        self.assertIs(sheaf.Broken, sheaf.CheckFailedError)
        self.assertIs(sheaf.mlflow.Logged, sheaf.mlflow.LoggedRun)
        self.assertIs(_results.Facts, _results.AttributeDict)

    def test_attributes(self) -> None:
        for result_type in (sheaf.Plan, sheaf.Profile, sheaf.Comparison):
            result = result_type({"rows": 3}, "")
            self.assertEqual(result.details, {"rows": 3})
            self.assertIs(result.facts, result.details)
        for estimator, expected in ((estimators.RandomForestClassifier(), True), (estimators.KMeans(), False)):
            self.assertEqual((estimator.has_task_parameter, estimator.says_task), (expected, expected))

    def test_close_and_forget_delete_temporary_files(self) -> None:
        self.addCleanup(_cluster.session().close)
        job = sheaf.Job(tables={"t": {"a": [1]}})
        for close in (job.close, job.forget):
            file = Path(_read_yaml(job.to_yaml())["tables"]["t"])
            self.assertTrue(file.exists())
            close()
            self.assertFalse(file.exists())

    def test_store_and_place(self) -> None:
        self.assertEqual(sheaf.Model("m@1", store="a").store, "a")
        self.assertEqual(sheaf.Model("m@1", place="a").store, "a")
        with self.assertRaisesRegex(TypeError, "pass only `store`"):
            sheaf.Model("m@1", "a", store="b")

    def test_reason_and_why(self) -> None:
        model = sheaf.Model("m@1")
        with mock.patch("sheaf._registry.call_json", return_value={"name": "m", "version": 1}) as command:
            for method in (model.promote, model.rollback):
                for keyword in ("reason", "why"):
                    method(**{keyword: "reviewed"})
                    self.assertIn("--why=reviewed", command.call_args.args[0])
                with self.assertRaisesRegex(TypeError, "pass only `reason`"):
                    method(reason="a", why="b")


class Texts(unittest.TestCase):
    def test_job_files_round_trip_through_yaml(self) -> None:
        odd = ["yes", "1.5", "a: b", "#", " a", "", "ä", "a\\b", '"', "-", "$x", "2026-01-01", "~", "null", "a\tb", "{"]
        document = {"name": "x", "lists": odd, "one": {text or "k": text for text in odd}, "n": [1, 2.5, None, True]}
        document["sql"] = "SELECT a,\n  b\n\nFROM t"
        document["long"] = [{"name": "x" * 60, "text": "SELECT 1\n"}, {"name": "y" * 60, "deep": {"a": ["z" * 90, 1]}}]
        text = _yaml.write(document)
        self.assertEqual(_read_yaml(text), json.loads(json.dumps(document)), text)


def _read_yaml(text: str) -> object:
    import yaml

    return yaml.safe_load(text)


if __name__ == "__main__":
    unittest.main()
