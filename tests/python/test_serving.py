"""`sheaf serve` through MLflow's client and plain HTTP. `sheaf predict` gives the expected predictions."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import lightgbm
import numpy as np
import pandas as pd
import pyarrow as pa
import requests
from loans import X, loans
from mlflow.pyfunc.scoring_server.client import ScoringServerClient
from program import Case, stream

ARROW = {"Content-Type": "application/vnd.apache.arrow.stream"}
ROWS = loans(2000)[["id", *X, "region", "bad", "grade"]].assign(
    at=pd.date_range("2026-01-01", periods=2000, freq="37min", tz="UTC")
)
ROWS.loc[::7, "debt"] = np.nan
NEW = ROWS.drop(columns=["id", "bad", "grade"])
TEXTS = NEW.assign(at=NEW["at"].map(pd.Timestamp.isoformat))
ROW = TEXTS.iloc[1].to_dict() | {"region": "north"}
TREES = {"algorithm": "gradient_boosting", "objective": "binary", "trees": 3}
JOB = {
    "prepare": "SELECT *, hour(at) AS hour, years / 2 AS half FROM rows",
    "columns": {"target": "bad", "key": "id", "ignore": ["at", "grade"]},
}


def until(condition):
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end, "timed out after two minutes"
        time.sleep(0.01)


class Serving(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for trees in [3, 6]:
            cls.train("m", ROWS, train={**TREES, "trees": trees}, **JOB)
        cls.right = {model: cls.predicted(model) for model in ["m@1", "m@2"]}

    @classmethod
    def predicted(cls, model, file="m.parquet"):
        cls.sheaf(f"predict {model} --table rows={file} --to {model} --workers 2")
        return pd.read_parquet(cls.folder / model).sort_values("id").drop(columns="id").to_dict("list")

    def setUp(self):
        # unittest would take hours to compute a diff of thousands of lines.
        self.addTypeEqualityFunc(dict, lambda a, b, msg=None: self.assertTrue(a == b, f"{a!s:.300}\n{b!s:.300}"))

    def post(self, url, body, status=200, **more):
        answer = requests.post(url, data=body if isinstance(body, bytes) else json.dumps(body), timeout=120, **more)
        self.assertEqual(answer.status_code, status, answer.text[:500])
        return answer

    def frame(self, answer):
        if answer.headers["Content-Type"] == ARROW["Content-Type"]:
            return pa.ipc.open_stream(answer.content).read_all().to_pydict()
        return pd.DataFrame(answer.json()["predictions"]).rename(columns={0: "prediction"}).to_dict("list")

    def test_every_request_format_matches_predict_exactly(self):
        with self.served("m@1 m@2") as url:
            client = ScoringServerClient(*url.removeprefix("http://").split(":"))
            client.ping()
            self.assertEqual(client.invoke(NEW).get_predictions().to_dict("list"), self.right["m@1"])
            other_types = NEW.astype({"years": "int16", "region": "category"}).assign(
                at=NEW["at"].dt.tz_convert("Asia/Tokyo")
            )
            for body, headers in [
                ({"dataframe_records": TEXTS.assign(id="ignored value").to_dict("records")}, {}),
                ({"dataframe_split": TEXTS.iloc[:, ::-1].to_dict("split")}, {}),
                ({"inputs": TEXTS.to_dict("list")}, {}),
                ({"instances": TEXTS.to_numpy().tolist()}, {}),
                (NEW.to_csv(lineterminator="\r\n").encode("utf-8-sig"), {"Content-Type": "text/csv; charset=utf-8"}),
                (stream(NEW), ARROW),
                (stream(other_types, compression="zstd"), {**ARROW, "Accept": "application/json"}),
            ]:
                self.assertEqual(
                    self.frame(self.post(f"{url}/models/m@2/invocations", body, headers=headers)), self.right["m@2"]
                )
            described = requests.get(f"{url}/v2/models/m/versions/2", timeout=60).json()
            self.assertEqual([tensor["name"] for tensor in described["inputs"]], list(NEW))
            inputs = [
                {**tensor, "shape": [len(NEW), 1], "data": TEXTS[tensor["name"]].tolist()}
                for tensor in described["inputs"]
            ]
            answer = self.post(
                f"{url}/v2/models/m/versions/2/infer",
                {"id": "7", "inputs": inputs, "outputs": [{"name": "probability"}]},
            )
            output = {
                "name": "probability",
                "datatype": "FP64",
                "shape": [len(NEW)],
                "data": self.right["m@2"]["probability"],
            }
            self.assertEqual(answer.json(), {"id": "7", "model_name": "m", "model_version": "2", "outputs": [output]})
            self.assertEqual(self.post(f"{url}/invocations", []).json(), {"predictions": []})

    def test_other_kinds_of_model_in_full_tier(self):
        query = "SELECT id, income, years, grade FROM rows"
        for name, target, train in [
            ("many", "grade", "logistic_regression"),
            ("groups", None, "kmeans"),
            ("odd", None, "isolation_forest"),
        ]:
            roles = {"key": "id", "target" if target else "ignore": "grade"}
            train = {"algorithm": train, **{"many": {"task": "multiclass"}, "groups": {"k": 3}}.get(name, {})}
            self.train(name, ROWS, prepare=query, columns=roles, train=train, monitor={"slices": "years"})
            with self.served(name) as url:
                self.assertEqual(
                    self.frame(self.post(f"{url}/invocations", TEXTS.to_dict("records"))), self.predicted(name)
                )
            self.assertEqual(
                [(seen["source"], seen["standing"]) for seen in self.ask(f"monitor {name} --history")],
                [("predict", {}), ("serve", {})],
            )
        theirs = lightgbm.train({"verbose": -1}, lightgbm.Dataset(ROWS[X], ROWS["grade"]), 3)
        theirs.save_model(self.folder / "theirs.txt")
        self.sheaf("models import theirs.txt")
        with self.served("theirs") as url:
            matrix = {
                "name": "input-0",
                "datatype": "FP64",
                "shape": [len(ROWS), 4],
                "data": ROWS[X].to_numpy().tolist(),
            }
            answer = self.post(f"{url}/v2/models/theirs/infer", {"inputs": [matrix]}).json()
        np.testing.assert_allclose(answer["outputs"][0]["data"], theirs.predict(ROWS[X]), 1e-12)

    def test_a_query_that_is_not_row_wise_is_reported(self):
        query = "SELECT id, bad, income - avg(income) OVER (PARTITION BY region) AS above FROM rows"
        self.train("whole", ROWS, prepare=query, columns={"target": "bad", "key": "id"}, train=TREES)
        with self.served("whole") as url:
            self.assertRegex(
                self.post(f"{url}/invocations", [ROW], 400).json()["message"], "cannot be evaluated row by row.*`above`"
            )
            self.post(f"{url}/invocations", [{"above": 1.5}])
            # The new version needs different input columns, so the server must not switch to it.
            self.train("whole", ROWS, train=TREES, **JOB)
            until(lambda: "update the callers" in (self.folder / "serve.log").read_text())
            self.assertEqual(self.post(f"{url}/invocations", [{"above": 1.5}]).headers["sheaf-model"], "whole@1")

    def test_text_is_read_as_in_training_and_needs_no_label(self):
        written = {"sep": ";", "decimal": ",", "na_rep": "-999", "date_format": "%d.%m.%Y %H:%M", "index": False}
        ROWS.to_csv(self.folder / "swiss.csv", **written)
        ROWS.assign(bad=None).to_csv(self.folder / "later.csv", **written)
        tables = {"rows": {"path": "swiss.csv", "csv": {"null": "-999", "decimal": ","}}}
        labelled = JOB | {"prepare": JOB["prepare"] + " WHERE bad IS NOT NULL"}
        self.write("swiss", tables=tables, train=TREES, publish={"model": "swiss"}, **labelled)
        self.sheaf("run swiss.yaml")
        with self.served("swiss") as url:
            answer = self.post(
                f"{url}/invocations", NEW.to_csv(**written).encode(), headers={"Content-Type": "text/csv"}
            )
        self.assertEqual(self.frame(answer), self.predicted("swiss", "swiss.csv"))
        self.assertEqual(self.ask("monitor swiss --table rows=later.csv")["monitor"]["rows"], len(ROWS))

    def test_errors_for_invalid_requests_name_the_problem_and_its_location(self):
        whole = stream(NEW[:5])
        with self.served("m@1 --max-body 64KiB") as url:
            for body, headers, status, why in [
                ([ROW, ROW | {"income": "1,5"}], {}, 400, 'row 2: column `income` contains "1,5"'),
                ([ROW | {"at": 1767225600}], {}, 400, "`at`.*timestamps, so pass a string"),
                ([ROW | {"at": "03/04/2026"}], {}, 400, "`at`.*03/04/2026"),
                (b'id,note\n1,"a\n2,b\n', {"Content-Type": "text/csv"}, 400, "unterminated quoted field"),
                ([{"incom": 1}], {}, 400, "reads `income`"),
                ({"inputs": [[1, 2]]}, {}, 400, "2 values, not 6"),
                ({"rows": [ROW]}, {}, 400, "dataframe_split"),
                (b"income, region\n1, north", {"Content-Type": "text/csv"}, 400, "a space before `region`"),
                (b"{", {}, 400, "not valid JSON"),
                (b"<a/>", {"Content-Type": "text/xml"}, 415, "text/csv"),
                (whole[:-40], ARROW, 400, "Arrow IPC stream, or it is truncated"),
                (b" " * 70_000, {}, 413, "--max-body"),
                (stream(pa.table({"income": np.zeros(100_000)}), compression="zstd"), ARROW, 413, "uncompressed body"),
                ([ROW], {"Host": "elsewhere.example"}, 403, "loopback"),
            ]:
                self.assertRegex(self.post(f"{url}/invocations", body, status, headers=headers).json()["error"], why)
            self.post(f"{url}/v2/models/m/versions/2/infer", {}, 404)
        with self.served("m@1 --max-rate 1") as url:
            until(lambda: requests.post(f"{url}/invocations", json=[ROW], timeout=60).status_code == 429)
            until(lambda: requests.post(f"{url}/invocations", json=[ROW], timeout=60).ok)

    def test_tls_and_tokens(self):
        self.assertIn(b"without TLS and tokens", self.sheaf("serve m@1 --listen 0.0.0.0:0", [2]).stderr)
        self.sheaf("pki init")
        self.sheaf("pki issue --role coordinator --name s --host 127.0.0.1")
        tokens, trust = self.folder / "tokens", str(self.folder / "pki/ca.pem")
        tokens.write_text("a" * 32)
        with self.served("m@1 --tls-cert s.pem --tls-key s.key --token-file tokens") as url:

            def status(path, letter):
                return requests.get(
                    url + path, headers={"Authorization": "Bearer " + letter * 32}, verify=trust, timeout=60
                ).status_code

            self.assertEqual(
                [status(path, "b") for path in ["/v2/health/ready", "/metrics", "/v2/models/m", "/x"]],
                [200, 401, 401, 401],
            )
            self.post(f"{url}/invocations", [ROW], 401, verify=trust)
            self.post(f"{url}/invocations", [ROW], verify=trust, headers={"Authorization": "Bearer " + "a" * 32})
            tokens.write_text("b" * 32)
            until(lambda: (status("/metrics", "a"), status("/metrics", "b")) == (401, 200))

    def test_a_million_rows_while_the_alias_moves_in_full_tier(self):
        self.sheaf("models promote m@1 busy")
        body, answered = stream(NEW), []

        def load(url):
            # Half of the rows come after the change, however long that takes.
            while answered.count("m@2") < 250 and len(answered) < 20_000:
                answer = self.post(f"{url}/invocations", body, headers=ARROW)
                self.assertTrue(
                    self.frame(answer) == self.right[answer.headers["sheaf-model"]],
                    "the response does not match a single model version",
                )
                answered.append(answer.headers["sheaf-model"])

        with self.served("m@busy --monitor on --monitor-every 1s") as url, ThreadPoolExecutor(6) as pool:
            clients = [pool.submit(load, url) for _ in range(6)]
            until(lambda: len(answered) >= 250 or any(client.done() for client in clients))
            self.sheaf("models promote m@2 busy")
            for client in clients:
                client.result()
            metrics = requests.get(f"{url}/metrics", timeout=60).text
        self.assertIn(f'sheaf_serve_rows_total{{model="m@busy"}} {len(answered) * len(NEW)}\n', metrics)
        self.assertIn('sheaf_serve_model_version{model="m@busy"} 2\n', metrics)
        for model in self.right:
            self.assertGreaterEqual(answered.count(model) * len(NEW), 500_000)
            self.assertEqual(
                sum(seen["rows"] for seen in self.ask(f"monitor {model} --history=1000")),
                answered.count(model) * len(NEW),
            )
