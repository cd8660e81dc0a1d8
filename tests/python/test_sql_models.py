"""Models in SQL, and the dialect of a job. NumPy and scikit-learn compute the expected values."""

import contextlib
import json
import re
import subprocess
import urllib.request

import numpy as np
import pandas as pd
import pyarrow as pa
from numpy.testing import assert_allclose
from program import PROGRAM, Case, stream
from sklearn import metrics
from sklearn.linear_model import LinearRegression, LogisticRegression

import sheaf

LINEAR = "OPTIONS (model_type = 'LINEAR_REG', input_label_cols = ['y'], data_split_method = 'NO_SPLIT')"


class SqlModels(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        random = np.random.default_rng(49)
        rows = pd.DataFrame({"id": range(300), "a": random.normal(size=300), "B c": random.integers(-5, 5, 300)})
        rows["city"] = random.choice(["it's", "北京", "$x"], 300)
        rows["y"] = 2 * rows["a"] - rows["B c"] + (rows["city"] == "$x") + random.normal(size=300)
        rows["label"] = np.where(rows["y"] > 0, "yes", "no")
        rows.loc[::17, "a"] = np.nan
        rows.to_parquet(cls.folder / "t.parquet", index=False)
        cls.rows = rows
        cls.matrix = pd.get_dummies(rows[["a", "B c", "city"]], drop_first=True).fillna(rows["a"].mean())
        cls.expected = LinearRegression().fit(cls.matrix, rows["y"]).predict(cls.matrix)
        cls.sql(f'CREATE MODEL shop.line {LINEAR} AS SELECT a, "B c", city, y FROM t;')

    @classmethod
    def sql(cls, statement, *flags, workers=1, code=0):
        command = [PROGRAM, "sql", statement, "--table=t=t.parquet", f"--workers={workers}", "-o", "arrow", *flags]
        done = subprocess.run(command, cwd=cls.folder, capture_output=True, timeout=300, check=False)
        assert done.returncode == code, (statement, done.stderr.decode())
        return done.stderr.decode() if code else pa.ipc.open_stream(done.stdout).read_pandas()

    def assert_scores(self, model, expected):
        """Checks the predictions for a stream and for an HTTP request."""
        rows = self.rows.drop(columns=["y"])
        piped = self.sheaf(f"predict {model} --table rows=- --to -", given=stream(rows)).stdout
        assert_allclose(pa.ipc.open_stream(piped).read_pandas()["prediction"], expected, atol=1e-5)
        with self.served(model) as url:
            body = rows.to_csv(index=False).encode()
            request = urllib.request.Request(f"{url}/invocations", body, {"Content-Type": "text/csv"})
            with urllib.request.urlopen(request, timeout=60) as response:
                assert_allclose(pd.DataFrame(json.load(response)["predictions"]).iloc[:, 0], expected, atol=1e-5)

    def test_arguments_are_matched_by_name_on_any_cluster(self):
        query = """
            SELECT predict('shop.line@1', city, y, t."B c", a) AS listed, -- predict('absent', a)
                   PREDICT($model, t.*) AS wildcard, /* ML.PREDICT( /* nested */ predict('absent') */
                   predict_details('shop.line', *, a => a + 0, concat(city, '') AS city)['prediction'] AS named
            FROM t WHERE city <> 'predict(''absent'', a)' ORDER BY id"""
        one, three = (self.sql(query, "--set=model=shop.line@latest", workers=count) for count in (1, 3))
        pd.testing.assert_frame_equal(one, three, check_exact=True)
        for column in one:
            assert_allclose(one[column], self.expected, atol=1e-5)

    def test_classifier_matches_scikit_learn(self):
        options = "OPTIONS (model_type = 'logistic_reg', data_split_method = 'custom', data_split_col = 'held')"
        created = self.sql(f'CREATE MODEL buys {options} AS SELECT "B c", label, id >= 200 AS held FROM t')
        self.assertEqual(created.values.tolist(), [["buys", 1]])
        x, y = self.rows[["B c"]], self.rows["label"]
        peer = LogisticRegression(C=1e12, tol=1e-10).fit(x[:200], y[:200])
        probabilities = peer.predict_proba(x)
        scored = self.sql("SELECT *, predict_proba('buys', *) AS p FROM ML.PREDICT(MODEL `buys`, TABLE t) ORDER BY id")
        self.assertEqual(list(scored["predicted_label"]), list(peer.predict(x)))
        assert_allclose(scored["p"], probabilities[:, 1], atol=1e-5)
        margins = self.sql("SELECT predict_margins('buys', *)[1] AS m FROM t ORDER BY id")
        assert_allclose(margins["m"], peer.decision_function(x), atol=1e-4)
        by_class = pd.DataFrame([{e["label"]: e["prob"] for e in row} for row in scored["predicted_label_probs"]])
        assert_allclose(by_class[["no", "yes"]], probabilities, atol=1e-5)
        evaluated = self.sql(
            "SELECT * FROM ML.EVALUATE(MODEL buys) UNION ALL "
            "SELECT * FROM ML.EVALUATE(MODEL buys@1, (SELECT * FROM t WHERE id >= 200))"
        )
        assert_allclose(evaluated["log_loss"], [metrics.log_loss(y[200:], probabilities[200:])] * 2, atol=1e-5)
        assert_allclose(evaluated["f1_score"], metrics.f1_score(y[200:], peer.predict(x[200:]), pos_label="yes"))

    def test_a_script_trains_and_explains_a_model(self):
        script = f"""#standardSQL
            CREATE OR REPLACE VIEW `shop.input` AS SELECT id, "B c", y FROM t WHERE MOD(id, 10) < 8;
            CREATE MODEL `shop.explained` {LINEAR} AS SELECT * FROM `shop.input`;
            SELECT * FROM ML.EXPLAIN_PREDICT(MODEL `shop.explained`, TABLE `shop.input`, STRUCT(1 AS top_k_features))
            ORDER BY id"""
        rows = self.rows[self.rows["id"] % 10 < 8]
        x = rows[["B c", "id"]]
        peer = LinearRegression().fit(x, rows["y"])
        contributions = (x - x.mean()) * peer.coef_
        explained = self.sql(script)
        assert_allclose(explained["prediction_value"], peer.predict(x), atol=1e-4)
        top_features = [entry["feature"] for (entry,) in explained["top_feature_attributions"]]
        self.assertEqual(top_features, list(contributions.abs().idxmax(axis=1)))
        overall = self.sql("SELECT * FROM ML.GLOBAL_EXPLAIN(MODEL `shop.explained`) ORDER BY feature")
        assert_allclose(overall["attribution"], contributions.abs().mean(), atol=1e-4)
        weights = self.sql("SELECT * FROM ML.WEIGHTS(MODEL `shop.explained`)").set_index("processed_input")["weight"]
        assert_allclose(weights[["B c", "id", "__INTERCEPT__"]], [*peer.coef_, peer.intercept_], atol=1e-4)

    def test_ml_predict_scores_each_row_once(self):
        self.sql("CREATE MODEL once OPTIONS (model_type = 'logistic_reg') AS SELECT a, label FROM t")
        query = b"SELECT * FROM ML.PREDICT(MODEL once, TABLE t)"
        plans = self.sheaf("sql - --table t=t.parquet --workers 1 --explain", given=query).stdout.decode()
        # One call is in the logical plan, and one in the physical plan.
        self.assertEqual(len(re.findall(r"ml_predict_[0-9a-f]{16}\(", plans)), 2, plans)

    def test_a_trained_model_keeps_the_version_that_it_called(self):
        self.sql(f'CREATE MODEL base {LINEAR} AS SELECT a, "B c", city, y FROM t')
        prepare = "SELECT predict($called, *) AS score, y FROM rows"
        sections = {"params": {"called": "base"}, "columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        self.train("stack", self.rows, prepare=prepare, **sections)
        self.assertEqual(self.sql(f"CREATE OR REPLACE MODEL base {LINEAR} AS SELECT a, y FROM t")["version"][0], 2)
        # Least squares on fitted values reproduces them.
        self.assert_scores("stack", self.expected)
        for place in ["t.parquet --to swapped", "t.parquet --to swapped --workers 1", "- --to -"]:
            done = self.sheaf(f"predict stack --set called=base@2 --table rows={place}", codes=(2,), given=b"")
            self.assertIn(b"--set called: this parameter names a model", done.stderr)
        self.sheaf("predict stack --set called=base --table rows=t.parquet --to unchanged")

    def test_the_dialect_is_stored_with_the_model(self):
        prepare = r"SELECT `b C` / 2 AS half, y FROM `ROWS` WHERE CITY <> 'it\'s $not'"
        sections = {"columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        self.train("halves", self.rows, dialect="spark", prepare=prepare, **sections)
        x = self.rows[["B c"]] / 2
        self.assert_scores("halves", LinearRegression().fit(x, self.rows["y"]).predict(x))

    def test_single_expressions_have_sparks_meaning(self):
        rows = self.rows.assign(lambda_0=self.rows["id"] % 5)
        expressions = {
            "half": "ID / :divisor",
            "filled": "nvl(A, log(id + 1)) + length(typeof(label))",
            "scaled": "transform(array(1, 2), x -> x * lambda_0)[1]",
        }
        custom = {
            "halves": r"sum((ID + 1) / 2) FILTER (WHERE city = 'it\'s') / count(*) - -1L",
            "logs": 'avg(log(id + 1)) + count(A) + coalesce(sum(id) FILTER (WHERE city = "city"), $divisor)',
        }
        self.rows = rows  # `assert_scores` sends these.
        result = self.train(
            "single",
            rows,
            dialect="spark",
            params={"divisor": 2},
            columns={"target": "y"},
            checks=[{"sql": "id / 2 * 2 = id"}, {"sql": "ID = 2", "where": "id / 2 = 1"}],
            features=[{"sql": expressions}, {"drop": list(rows.columns.drop("y"))}],
            train={"algorithm": "linear"},
            evaluate={"metrics": ["rmse", custom]},
            predict={"where": 'ID / ${divisor} <= 1 AND city <> "city"', "keep": ["id"], "to": "single"},
        )
        logs = np.log(rows["id"] + 1)
        x = np.column_stack([rows["id"] / 2, rows["a"].fillna(logs), rows["lambda_0"]])
        self.assert_scores("single", LinearRegression().fit(x, rows["y"]).predict(x))
        self.assertEqual(sorted(pd.read_parquet(self.folder / "single")["id"]), [0, 1, 2])
        found = result["metrics"]["train"]
        assert_allclose(found["halves"], ((rows["id"] + 1) / 2)[rows["city"] == "it's"].sum() / len(rows) + 1)
        assert_allclose(found["logs"], logs.mean() + rows["a"].count() + 2)

    def test_event_filters_have_sparks_meaning(self):
        events = pd.DataFrame({"k": 1, "at": pd.date_range("2024-01-01", periods=6), "n": range(6)})
        events.to_parquet(self.folder / "events.parquet")
        self.write(
            "filtered",
            dialect="spark",
            tables={name: {"path": "events.parquet", "time": "at"} for name in ("days", "events")},
            point_in_time={
                "rows": "days",
                "by": "k",
                "windows": ["all"],
                "events": {"where": "N / 2 > 1", "count": True},
            },
            write={"prepared": "filtered"},
        )
        self.sheaf("run filtered.yaml --workers 1")
        counts = pd.read_parquet(self.folder / "filtered").sort_values("n")["events_count_all"]
        self.assertEqual(list(counts), [0, 0, 0, 0, 1, 2])

    def test_expressions_of_the_default_dialect_can_call_coalesce(self):
        checks = [{"sql": "coalesce(a, id) IS NOT NULL AND ifnull(a, 0) = nvl2(a, a, 0)"}]
        self.write("filled", tables={"t": "t.parquet"}, checks=checks)
        self.sheaf("run filled.yaml --workers 1")

    def test_single_expressions_are_rejected_by_name(self):
        job = {"tables": {"t": "t.parquet"}, "columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        for sections, message in [
            ({"features": [{"sql": {"x": "strpos(city, 'a')"}}]}, "strpos"),
            ({"features": [{"sql": {"x": "Y + 1"}}]}, "reads the target"),
            ({"checks": [{"sql": "sum(a) > 0"}]}, "one row at a time"),
            (
                {"prepare": "SELECT id, y FROM t", "evaluate": {"metrics": [{"m": "sum(id) DIV 2"}]}},
                "`sum(id) DIV 2` is not",
            ),
        ]:
            self.write("wrong", dialect="spark", **job, **sections)
            self.assertIn(message, self.sheaf("plan wrong.yaml", codes=(2,)).stderr.decode())

    def test_models_can_be_called_in_sparks_dialect(self):
        query = """SELECT predicted_y, predict("shop.line", A, `b c`, City) AS p
                   FROM ML.PREDICT(MODEL shop.line, (SELECT * FROM T)) ORDER BY ID"""
        assert_allclose(self.sql(query, "--dialect=spark").T, [self.expected] * 2, atol=1e-5)

    def test_python_accepts_a_dialect_or_a_table_named_dialect(self):
        rows = pd.DataFrame({"dialect": [7]})
        (self.folder / "spark").mkdir()
        rows.to_parquet(self.folder / "spark/rows.parquet")
        with contextlib.chdir(self.folder), contextlib.closing(sheaf.cluster(workers=1)) as cluster:
            for table in [rows, self.folder / "spark", "spark/*.parquet", "spark"]:
                result = sheaf.sql("SELECT dialect / 2 AS half FROM dialect", on=cluster, dialect=table)
                self.assertEqual(result.to_pylist(), [{"half": 3}])
            result = sheaf.sql("SELECT dialect / 2 AS half FROM t", on=cluster, dialect="spark", t=rows)
            self.assertEqual(result.to_pylist(), [{"half": 3.5}])
            with self.assertRaisesRegex(sheaf.SheafError, "sprak"):
                sheaf.sql("SELECT 7 / 2", on=cluster, dialect="sprak")

    def test_mistakes_are_rejected_by_name(self):
        for statement, message in [
            ("SELECT predict('absent', a) FROM t", "`absent` not found"),
            ("SELECT predict('shop.line', a, city) FROM t", "reads `B c`"),
            ("SELECT predict('shop.line', *, a + 1) FROM t", "has no name"),
            ("SELECT predict('shop.line', *, 'x' AS cty) FROM t", "does not read `cty`"),
            ("SELECT predict_proba('shop.line', *) FROM t", "needs a binary classifier"),
            ("WITH t AS (SELECT 1) SELECT * FROM ML.EVALUATE(MODEL shop.line, TABLE t)", "outer WITH query `t`"),
            (f"CREATE MODEL shop.line {LINEAR} AS SELECT a, y FROM t", "already exists"),
            ("CREATE MODEL m OPTIONS (model_type = 'arima_plus') AS SELECT 1", "`arima_plus` is not supported"),
            ("CREATE MODEL m OPTIONS (model_type = 'kmeans', k = 2, colour = 1) AS SELECT a FROM t", "`colour`"),
        ]:
            with self.subTest(statement):
                self.assertIn(message, self.sql(statement, code=2))
