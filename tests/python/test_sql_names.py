"""Paths as tables, and column names in another case, compared with DuckDB and with the exact spelling."""

import contextlib
import json
import os
import shlex
import subprocess
import tempfile
from pathlib import Path

import duckdb
import numpy as np
import pandas as pd
from program import PROGRAM, Case
from query_cluster import start_cluster

CASE_QUERIES = [
    "SELECT gender, sum(amount) AS amount, max(amount) AS top FROM p GROUP BY gender HAVING sum(amount) > 0",
    "SELECT P.id, o.TOTAL, tags[1] AS a, p.TAGS[1] AS b, home.city FROM p JOIN o ON p.id = o.id WHERE AMOUNT > 3",
    "SELECT id, ID + 1 AS next, total FROM p FULL JOIN o USING (id)",
    "SELECT id FROM p LEFT JOIN o USING (Id) ORDER BY id DESC LIMIT 3",
    "SELECT id FROM p ANTI JOIN o ON o.total = amount",
    "SELECT -amount AS Amount2, id FROM p ORDER BY amount2, id LIMIT 2",
    "SELECT total, (SELECT max(amount) FROM p WHERE p.ID <= o.ID) FROM o",
    "SELECT o.id, s.id FROM o JOIN (SELECT id FROM p) s ON s.id = o.id",
    "WITH s AS (SELECT * EXCLUDE (tags, HOME) REPLACE (amount + 1 AS amount) FROM p) SELECT * FROM s",
    "SELECT id, tag FROM p, unnest(tags) AS u(Tag)",
    "SELECT id, lag(amount) OVER w, id * 2 AS Twice, twice + 1 FROM p WINDOW w AS (PARTITION BY gender ORDER BY id)",
    "SELECT id FROM p UNION SELECT id FROM o ORDER BY id DESC LIMIT 2",
    "SELECT id, amount FROM p UNION ALL BY NAME SELECT total, id FROM o",
    "WITH s AS (SELECT id FROM p) SELECT count(id) FROM (SELECT 99 AS id UNION BY NAME SELECT * FROM s)",
    "SELECT * FROM (SELECT id, amount FROM p) NATURAL JOIN (SELECT id, total FROM o)",
    "SELECT id, total FROM (SELECT id FROM p) a NATURAL FULL JOIN o NATURAL LEFT JOIN (SELECT id, gender FROM p) b",
    "WITH RECURSIVE r AS (SELECT min(id) AS N FROM p UNION ALL SELECT n + 1 FROM r WHERE n < 3) SELECT n FROM r",
    "SELECT * FROM (SELECT gender, amount, id % 2 AS Odd FROM p) PIVOT (sum(amount) FOR gender IN ('f', 'm'))",
]


class SqlNames(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        generator = np.random.default_rng(5)
        ids = np.arange(60)
        people = pd.DataFrame({"ID": ids, "Gender": generator.choice(["f", "m"], 60), "Amount": ids * 7 % 11})
        people.assign(Churn=(people.Amount > 5) * 1, Note="x").to_csv(cls.folder / "people.csv", index=False)
        people.assign(Tags=[[id, 1] for id in ids], Home=[{"city": "Ghent"}] * 60).to_parquet(cls.folder / "p.parquet")
        orders = pd.DataFrame({"id": [1, 2, 70], "Total": [3, 4, 5]})
        orders.to_parquet(cls.folder / "o.parquet")
        orders.to_json(cls.folder / "orders.jsonl", orient="records", lines=True)
        (cls.folder / "parts").mkdir()
        for part in range(2):
            orders.to_csv(cls.folder / f"parts/{part}.csv", index=False)
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 1, 1, "512MiB"))
        cls.outside = Path(cls.enterClassContext(tempfile.TemporaryDirectory()), "far.csv")
        cls.outside.write_text("x\n1\n2\n")

    def query(self, sql, *options):
        result = self.cluster.query(sql, *options)
        return list(zip(*(column.to_pylist() for column in result.columns), strict=True))

    def query_duckdb(self, sql):
        with contextlib.chdir(self.folder), duckdb.connect() as peer:
            peer.execute("CREATE VIEW p AS FROM 'p.parquet'; CREATE VIEW o AS FROM 'o.parquet'")
            return peer.sql(sql).fetchall()

    def fail_with(self, *words):
        return " ".join(self.cluster.run(shlex.join(words), 2).stderr.split())

    def test_paths_are_tables(self):
        for sql in [
            "SELECT p.ID, Total FROM 'p.parquet' JOIN 'orders.jsonl' ON p.ID = orders.id, 'o.parquet' x(a, b)",
            "SELECT sum(Total) FROM 'parts/*.csv' WHERE id IN (SELECT a.ID FROM './p.parquet' AS a)",
            "SELECT 'people.csv', trim('.' FROM 'a.csv') IS DISTINCT FROM 'b.csv' FROM 'o.parquet'",
            "CREATE TEMP VIEW v AS FROM 'o.parquet'; SELECT count(*) FROM v",
        ]:
            with self.subTest(sql):
                self.assertCountEqual(self.query(sql), self.query_duckdb(sql))
        for path in ["parts", "parts/*", f"file://{self.folder}/parts/"]:
            self.assertEqual(self.query(f"SELECT count(*) FROM '{path}'"), [(6,)])
        self.assertEqual(self.query("SELECT count(*) FROM 'people.csv'", "--table=people.csv=o.parquet"), [(3,)])
        self.assertIn("FROM 'sales.csv', or pass --table", self.fail_with("sql", "SELECT * FROM sales"))

    def test_a_path_is_confined_like_a_table_flag(self):
        sql = f"SELECT sum(x) AS total FROM '{self.outside}'"
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SHEAF_")}
        environment["SHEAF_CONFIG_DIR"] = str(self.folder / "no_contexts")
        local = subprocess.check_output([PROGRAM, "sql", sql, "-o", "csv"], cwd=self.folder, env=environment)
        self.assertEqual(local, b"total\n3\n")
        with self.assertRaisesRegex(AssertionError, "outside"):
            self.query(sql)
        self.assertEqual(self.query(sql, "--upload=on"), [(3,)])

    def test_names_in_another_case_match_duckdb(self):
        for sql in CASE_QUERIES:
            with self.subTest(sql):
                found = self.query(sql, "--table=p=p.parquet", "--table=o=o.parquet")
                self.assertCountEqual(found, self.query_duckdb(sql))

    def test_an_exact_name_wins_and_two_others_are_ambiguous(self):
        # `id` is the column of the outer query, although the inner one has `ID`.
        sql = "SELECT total FROM 'o.parquet' WHERE EXISTS (SELECT 1 FROM 'p.parquet' WHERE ID = id)"
        self.assertCountEqual(self.query(sql), [(3,), (4,)])
        error = self.fail_with("sql", "SELECT Id FROM 'o.parquet', 'p.parquet'")
        self.assertIn("column `Id` is ambiguous: apart from its case, it matches `ID` and `id`", error)

    def test_a_partition_column_in_another_case_prunes_nothing(self):
        for year in (1, 2):
            (self.folder / f"years/Year={year}").mkdir(parents=True)
            pd.DataFrame({"year": [2]}).to_parquet(self.folder / f"years/Year={year}/0.parquet")
        self.assertEqual(self.query("SELECT count(year) FROM 'years' WHERE year = 2 OR Year = 7"), [(2,)])

    def train_and_score(self, name, spell):
        identifier, gender, amount, churn, note = map(spell, ["ID", "Gender", "Amount", "Churn", "Note"])
        self.write(
            name,
            tables={"people": {"path": "people.csv", "schema": {amount: "float64"}}},
            prepare=f"SELECT {identifier}, {gender}, {amount}, {churn}, {note} FROM people WHERE {churn} IS NOT NULL",
            columns={"target": churn, "key": identifier, "ignore": [note]},
            checks=[{"not_null": [amount]}, {"sql": f"{amount} >= 0"}],
            split={"by": "stratified", "column": gender, "test": 0.3},
            features=[{"sql": {"Twice": f"{amount} * 2"}}, {"rename": {spell("Twice"): "t"}}, {"min_max": amount}],
            train={"algorithm": "gradient_boosting", "task": "binary", "trees": 3, "min_samples_leaf": 2}
            | {"monotone": {amount: 1}},
            evaluate={"slices": [gender]},
            publish={"model": name},
        )
        self.sheaf(f"run {name}.yaml")
        pd.read_csv(self.folder / "people.csv").drop(columns="Churn").to_csv(self.folder / "new.csv", index=False)
        self.sheaf(f"predict {name}@latest --table people=new.csv --keep {gender} --to {name}_scores")
        return pd.read_parquet(self.folder / f"{name}_scores").drop(columns="model", errors="ignore")

    def test_a_job_with_names_in_another_case_trains_and_scores_alike(self):
        exact = self.train_and_score("exact", str)
        self.assertGreater(exact.probability.nunique(), 1)
        pd.testing.assert_frame_equal(self.train_and_score("lower", str.lower), exact)
        self.sheaf("data head lower.yaml --after prepare")

    def test_point_in_time_features_take_names_in_another_case(self):
        days = pd.to_datetime(["2026-01-01", "2026-01-02", "2026-01-03"])
        pd.DataFrame({"Shop": "a", "Day": days, "Sales": [1, 2, 4]}).to_parquet(self.folder / "days.parquet")
        section = {"rows": "t", "by": "shop", "windows": ["7d"], "t": {"sum": "sales"}}
        self.write("past", tables={"t": {"path": "days.parquet", "time": "day"}}, point_in_time=section)
        rows = self.cluster.query("SELECT * FROM history ORDER BY day", "--job=past.yaml")
        self.assertEqual(rows.column_names, ["Shop", "Day", "Sales", "t_sum_sales_7d"])
        self.assertEqual(rows["t_sum_sales_7d"].to_pylist()[1:], [1, 3])

    def test_flags_take_names_in_another_case(self):
        command = [PROGRAM, "data", "profile", "SELECT * FROM 'people.csv'", "--target=churn", "--by=gender", "-ojson"]
        profile = json.loads(subprocess.check_output(command, cwd=self.folder))
        self.assertEqual((profile["target"][0]["column"], len(profile["groups"])), ("Amount", 2))
        self.assertIn("target: Churn", self.sheaf("init people.csv --target churn --to -").stdout.decode())
