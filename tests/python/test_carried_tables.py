"""Models that carry their tables. The expected predictions are those of a job that reads all tables on a cluster."""

import contextlib
import json
import os
import re
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import requests
from package_case import until
from program import Case, stream

import sheaf

EXAMPLES = Path(__file__).parents[2] / "examples"
ARROW = {"Content-Type": "application/vnd.apache.arrow.stream"}


class Carrying(Case):
    def post(self, url, rows):
        answer = requests.post(f"{url}/invocations", data=stream(rows), headers=ARROW, timeout=120)
        self.assertEqual(answer.status_code, 200, answer.text[:500])
        return pa.ipc.open_stream(answer.content).read_all().to_pandas(), answer.headers["sheaf-tables-as-of"]

    def check_interfaces(self, model, table, rows, keys, expected, each_row=True):
        """Checks that HTTP, Python and `sheaf predict` score raw rows as `expected`, which has their keys."""
        output = "probability" if "probability" in expected else "prediction"
        wanted = rows.select(keys).to_pandas().merge(expected, how="left", on=keys)[output].to_numpy()
        self.assertGreater(np.isfinite(wanted).sum(), 5)
        with self.served(f"{model} --allow-python") as url:
            np.testing.assert_array_equal(self.post(url, rows)[0][output], wanted)
            for index in range(5 if each_row else 0):
                np.testing.assert_array_equal(self.post(url, rows.slice(index, 1))[0][output], wanted[index])
        with contextlib.chdir(self.folder), sheaf.cluster(threads=1):
            np.testing.assert_array_equal(sheaf.model(model).predict(rows)[output].to_pandas(), wanted)
        pq.write_table(rows, self.folder / "request.parquet")
        shutil.rmtree(self.folder / "answers", ignore_errors=True)
        self.sheaf(f"predict {model} --table {table}=request.parquet --to answers")
        scored = rows.select(keys).to_pandas().merge(pd.read_parquet(self.folder / "answers"), how="left", on=keys)
        np.testing.assert_array_equal(scored[output], wanted)


class Payments(Carrying):
    """Payments have a lookup table, their own earlier rows as events, and the refunds of their shop's chain."""

    def setUp(self):
        random = np.random.default_rng(0)
        times = pd.Timestamp("2026-01-01", tz="UTC") + pd.to_timedelta(np.sort(random.integers(0, 10**7, 900)), "s")
        self.shops = pd.DataFrame({"shop": range(45), "size": random.normal(size=45), "chain": np.arange(45) % 7})
        self.payments = pd.DataFrame(
            {"id": range(900), "card": random.integers(0, 40, 900), "shop": random.integers(0, 47, 900), "at": times}
        ).assign(amount=random.gamma(2, 9, 900), y=random.normal(size=900))
        refunds = pd.DataFrame({"brand": random.integers(0, 7, 300), "on": times[::3].date, "sum": random.random(300)})
        for name, rows in {"shops": self.shops, "payments": self.payments, "refunds": refunds}.items():
            rows.to_parquet(self.folder / f"{name}.parquet", index=False)
        self.write(
            "m",
            tables={
                "shops": "shops.parquet",
                "payments": {"path": "payments.parquet", "time": "at"},
                "refunds": {"path": "refunds.parquet", "time": "on"},
                "joined": {"sql": "SELECT * FROM payments LEFT JOIN shops USING (shop)", "time": "at"},
            },
            point_in_time={
                "rows": "joined",
                "by": "card",
                "windows": ["7d", "all"],
                "payments": {"count": True, "mean": "amount", "since": True},
                "refunds": {"for": "chain", "by": "brand", "sum": "sum"},
            },
            prepare="SELECT * FROM history",
            columns={"key": "id", "target": "y", "time": "at", "ignore": ["card", "shop"]},
            train={"algorithm": "gradient_boosting", "task": "regression", "trees": 20, "learning_rate": 0.3},
            publish={"request_table": "payments"},
            predict={"to": "scored/", "mode": "overwrite"},
        )
        self.sheaf("run m.yaml")
        self.expected = pd.read_parquet(self.folder / "scored")
        self.rows = pa.Table.from_pandas(self.payments.drop(columns="y")[::-7], preserve_index=False)

    def test_raw_rows_are_scored_alike_everywhere_without_the_original_tables(self):
        for name in ["shops", "payments", "refunds"]:
            (self.folder / f"{name}.parquet").unlink()
        self.check_interfaces("m@latest", "payments", self.rows, ["id"], self.expected)
        self.check_rows_without_a_time()

    def check_rows_without_a_time(self):
        rows = self.rows.to_pandas()
        timeless = rows.assign(at=rows["at"].where(rows.index >= 2))
        timeless.to_parquet(self.folder / "timeless.parquet", index=False)
        with self.served("m@latest") as url:
            timed, null, absent = (
                requests.post(f"{url}/invocations", data=stream(request), headers=ARROW, timeout=120)
                for request in [rows, timeless, rows.drop(columns="at")]
            )
        from_file = self.ask("predict m@latest --table payments=timeless.parquet --to timeless")
        piped = self.sheaf("predict m@latest --table payments=- --to -", given=stream(timeless))

        self.assertEqual([answer.status_code for answer in (timed, null, absent)], [200, 200, 400])
        self.assertNotIn("sheaf-warning", timed.headers)
        for warnings in [null.headers.get("sheaf-warning", ""), str(from_file["warnings"]), piped.stderr.decode()]:
            self.assertIn("`at` is null in 2 rows", warnings)
        self.assertIn("send the time of the prediction as `at`", absent.text)

    def test_a_refresh_reports_its_rows_and_keeps_the_types_of_training(self):
        refunds = pd.read_parquet(self.folder / "refunds.parquet")
        as_text = refunds.assign(on=refunds["on"].astype(str))
        as_text[:149].to_parquet(self.folder / "few.parquet", index=False)
        as_text.assign(on=as_text["on"].mask(as_text.index == 7, "10/01/2027")).to_csv(self.folder / "bad.csv")
        self.write("few", model="m@latest", refresh=True, tables={"refunds": "few.parquet", "shop": "shops.parquet"})
        self.write("bad", model="m@latest", refresh=True, tables={"refunds": "bad.csv"})

        result = self.ask("run few.yaml")
        refused = self.sheaf("run bad.yaml", codes=range(1, 9))
        shown = " ".join(self.sheaf("models show m@latest").stdout.decode().split())

        self.assertEqual(result["model"]["version"], self.ask("models show m@latest")["version"])
        self.assertEqual(result["refreshed"]["refunds"], {"rows_before": 300, "rows_after": 149})
        warnings = "\n".join(result["warnings"])
        self.assertIn("did you mean `shops`", warnings)
        self.assertEqual(re.findall(r"`(\w+)` has shrunk from (\d+) to (\d+)", warnings), [("refunds", "300", "149")])
        self.assertIn('`refunds`: column `on` contains "10/01/2027"', " ".join(refused.stderr.decode().split()))
        self.assertRegex(shown, r"request table payments last read \d{4}-.* refunds \(149 rows\)")

        # Half of the rows, rounded up, are enough.
        as_text[:75].to_parquet(self.folder / "few.parquet", index=False)
        self.assertNotIn("has shrunk", "\n".join(self.ask("run few.yaml")["warnings"]))

    def test_monitoring_and_comparison_use_the_carried_events_and_an_import_has_none_in_full_tier(self):
        later = self.payments[-200:]
        later.to_parquet(self.folder / "later.parquet", index=False)
        scored = later.merge(self.expected, on="id")
        rmse = np.sqrt(np.mean((scored["y"] - scored["prediction"]) ** 2))
        for command in ["monitor m@1", "models compare m@1 m@1"]:
            done = self.sheaf(f"{command} --table payments=later.parquet -o json", codes=(0, 5, 8))
            found = re.findall(r'"rmse": ?([\d.]+)', done.stdout.decode())
            self.assertTrue(np.isclose(list(map(float, found)), rmse).any(), (command, found, rmse))
        self.sheaf("models export m@1 --format sheaf --out m.sheaf")
        self.sheaf("models import m.sheaf --store other")
        refused = self.sheaf("predict m@1 --store other --table payments=later.parquet --to lost", codes=(2,))
        self.assertIn("refresh: true", " ".join(refused.stderr.decode().split()))

    def test_subqueries_a_window_and_a_parameter_in_full_tier(self):
        self.write(
            "q",
            params={"factor": 2.0},
            tables={
                "shops": "shops.parquet",
                "refunds": "refunds.parquet",
                "scaled": {"sql": "SELECT shop, size * $factor AS size FROM shops"},
                "payments": {"path": "payments.parquet", "time": "at"},
            },
            point_in_time={
                "rows": "payments",
                "by": "card",
                "payments": {"count": True, "where": 'amount > (SELECT 30 * avg("sum") FROM refunds)'},
            },
            prepare="SELECT *, card IN (SELECT chain FROM shops) AS a, shop IN (SELECT shop FROM shops) AS b, "
            "row_number() OVER (PARTITION BY id ORDER BY size) + size AS n FROM history LEFT JOIN scaled USING (shop)",
            columns={"key": "id", "target": "y", "time": "at", "ignore": ["card", "shop"]},
            train={"algorithm": "gradient_boosting", "task": "regression", "trees": 20, "learning_rate": 0.3},
            publish={"request_table": "payments"},
            predict={"to": "queried/"},
        )
        self.sheaf("run q.yaml")
        self.check_interfaces("q@1", "payments", self.rows, ["id"], pd.read_parquet(self.folder / "queried"))
        refused = self.sheaf("predict q@1 --table payments=request.parquet --set factor=3 --to other", codes=(2,))
        self.assertIn("carries the result of `scaled`", " ".join(refused.stderr.decode().split()))

    def test_a_refresh_under_load_fails_no_request_in_full_tier(self):
        self.shops.assign(size=-self.shops["size"]).to_parquet(self.folder / "shops.parquet", index=False)
        self.write("refresh", model="m@latest", refresh=True)
        self.write("live", model="m@latest", predict={"to": "live/"})
        self.sheaf("run live.yaml")
        keys = self.rows.select(["id"]).to_pandas()
        old, new = (
            keys.merge(rows)["prediction"].tolist() for rows in [self.expected, pd.read_parquet(self.folder / "live")]
        )
        self.assertNotEqual(old, new)

        answers, is_done = [], threading.Event()
        with self.served("m@latest") as url, ThreadPoolExecutor(2) as pool:

            def ask():
                while not is_done.is_set():
                    scores, as_of = self.post(url, self.rows)
                    answers.append((as_of, scores["prediction"].tolist()))

            clients = [pool.submit(ask) for _ in range(2)]
            try:
                until(lambda: answers, "an answer")
                self.sheaf("run refresh.yaml")
                until(lambda: answers[-1][0] != answers[0][0] or clients[0].done(), "the new tables")
            finally:
                is_done.set()
            for client in clients:
                client.result()
        first, second = sorted({as_of for as_of, _ in answers})
        self.assertTrue(all(scores == {first: old, second: new}[as_of] for as_of, scores in answers))

    def test_cleaning_the_store_removes_only_replaced_rows_in_full_tier(self):
        self.write("refresh", model="m@latest", refresh=True)
        self.sheaf("run refresh.yaml")
        files = list((self.folder / ".sheaf" / "extracts").glob("*/*"))
        for file in files:
            os.utime(file, (0, 0))
        self.sheaf("store clean")
        self.assertEqual(sum(file.exists() for file in files), 3)
        with self.served("m@latest") as url:
            self.assertEqual(len(self.post(url, self.rows)[0]), len(self.rows))

    def test_mistakes_are_named(self):
        error = self.sheaf("plan m.yaml --set publish.request_table=payment", codes=(2,)).stderr.decode()
        self.assertIn("did you mean `payments`", error)
        pd.concat([self.shops, self.shops]).to_parquet(self.folder / "shops.parquet", index=False)
        self.write("refresh", model="m@latest", refresh=True)
        self.sheaf("run refresh.yaml")
        with self.served("m@latest") as url:
            answer = requests.post(f"{url}/invocations", data=stream(self.rows), headers=ARROW, timeout=120)
        self.assertIn("keys of its joins are unique", answer.text)
        self.assertIn("a carried table (`shops`) has a duplicate key", answer.text)


class Snapshots(Carrying):
    def test_only_the_server_drops_a_condition_on_a_date_that_the_label_reads(self):
        days = pd.to_datetime(["2026-01-01", "2026-02-01"]).date
        accounts = pd.DataFrame({"id": range(40), "plan": np.arange(40) % 3, "day": np.repeat(days, 20)})
        accounts.to_parquet(self.folder / "new.parquet")
        ended = pd.Timestamp("2026-03-01") + pd.to_timedelta(accounts["plan"], "D")
        accounts.assign(ended=ended.dt.date).to_parquet(self.folder / "accounts.parquet")
        pd.DataFrame({"plan": range(3), "fee": [5.0, 7.0, 9.0]}).to_parquet(self.folder / "plans.parquet")
        self.write(
            "m",
            params={"day": "2026-01-01"},
            tables={"plans": "plans.parquet", "accounts": "accounts.parquet"},
            prepare="SELECT id, fee, ended - day AS y FROM accounts JOIN plans USING (plan) WHERE day = $day",
            columns={"key": "id", "target": "y"},
            train={"algorithm": "linear_regression"},
            publish={"request_table": "accounts"},
        )
        self.sheaf("run m.yaml")

        for name, other_tables in {"given": "--table plans=plans.parquet", "carried": ""}.items():
            self.sheaf(f"predict m@1 --table accounts=new.parquet {other_tables} --set day=2026-02-01 --to {name}")
            self.assertEqual(sorted(pd.read_parquet(self.folder / name)["id"]), list(range(20, 40)), name)

        rows = pa.Table.from_pandas(accounts)
        expected = 59.0 + accounts["plan"]
        piped = self.sheaf("predict m@1 --table accounts=- --to -", given=stream(rows)).stdout
        found = pa.ipc.open_stream(piped).read_pandas()["prediction"]
        np.testing.assert_allclose(found, expected.where(accounts["day"] == days[0]), rtol=1e-6)
        with self.served("m@1") as url:
            np.testing.assert_allclose(self.post(url, rows.drop_columns("day"))[0]["prediction"], expected, rtol=1e-6)


class Examples(Carrying):
    def check_example(self, directory, table, rows, keys, each_row=True):
        """Trains an example with carried tables, and compares raw rows with scoring all its tables."""
        name = f"m-{table}"
        options = f"--set publish.model={name} --set publish.request_table={table} --set evaluate.limits={{}}"
        self.sheaf(f"run {directory}/job.yaml {options}")
        job = {"version": 1, "name": "all", "model": f"{name}@latest", "predict": {"to": "all/"}}
        (self.folder / directory / "all.yaml").write_text(json.dumps(job))
        self.sheaf(f"run {directory}/all.yaml")
        self.check_interfaces(
            f"{name}@latest", table, rows, keys, pd.read_parquet(self.folder / directory / "all"), each_row
        )

    def generate(self, name, rows):
        self.sheaf(f"demo {name} --rows {rows} --dir .", codes=range(8))
        shutil.rmtree(self.folder / name / "scored", ignore_errors=True)
        return self.folder / name / "data"

    def test_churn_in_full_tier(self):
        data = self.generate("churn", 400)
        rows = pq.read_table(data / "customer_months").drop_columns("churned")[:300]
        self.check_example("churn", "customer_months", rows, ["customer_id", "as_of"])

    def test_diabetes_risk_in_full_tier(self):
        self.generate("diabetes-risk", 3000)
        self.sheaf("sql --job diabetes-risk/job.yaml --to patients.parquet FROM(patients)")
        self.check_example(
            "diabetes-risk", "patients", pq.read_table(self.folder / "patients.parquet")[:300], ["patient_id"]
        )

    def test_vehicle_sensors_in_full_tier(self):
        rows = pq.read_table(self.generate("vehicle-sensors", 60000) / "readings")
        # The windows of this job read a van's earlier readings, which a request must therefore have.
        rows = rows.filter(pa.compute.field("vehicle_id") == rows["vehicle_id"][0])
        self.check_example("vehicle-sensors", "readings", rows, ["reading_id"], each_row=False)

    def test_machine_wear_in_full_tier(self):
        directory = shutil.copytree(EXAMPLES / "machine-wear", self.folder / "machine-wear")
        self.enterContext(mock.patch.dict(os.environ, {"SHEAF_WORKER_PYTHON": sys.executable}))
        rows = pq.read_table(directory / "data" / "machines.parquet").drop_columns("failed")
        self.check_example("machine-wear", "machines", rows, ["machine_id"])
