"""Inputs that are too deep or too wide are rejected with a message, and wide tables give the right rows."""

import json
import random
import subprocess

import numpy as np
import pandas as pd
import pyarrow as pa
from program import PROGRAM, Case


class OversizedInput(Case):
    def reject(self, name, content):
        (self.folder / name).write_text(content)
        return self.sheaf(f"data schema {name}", codes=(1, 2, 3)).stderr.decode()

    def test_json_depth(self):
        def nested(depth):
            return '{"id": 1, "k":' + '{"k":' * (depth - 1) + "7" + "}" * depth

        (self.folder / "deep.json").write_text(nested(128))
        self.assertEqual(self.ask("data schema deep.json")["columns"][1]["name"], "_".join("k" * 128))
        for depth in (129, 50_000):
            self.assertIn("nested more than 128 levels", self.reject("deeper.json", nested(depth)))

    def test_json_width(self):
        fields = {f"k{number}": 1 for number in range(20_001)}
        self.assertIn("more than 20000 columns", self.reject("wide.json", json.dumps(fields)))
        self.assertIn("longer than 4096 bytes", self.reject("key.json", json.dumps({"k" * 500_000: fields})))
        table = {"columns": ["k" * 500_000], "data": [[1]] * 5000}
        self.assertIn("too large", self.reject("split.json", json.dumps(table)))

    def test_header_width(self):
        self.assertIn("more than 20000 columns", self.reject("wide.csv", "ab," * 2_000_000 + "c\n"))
        self.assertIn("longer than 1 MiB", self.reject("long.csv", "a," + "b" * 3_000_000 + "\n1,2\n"))

    def test_repeated_names_become_unique(self):
        rng = random.Random(14)
        names = [rng.choice(["a", "a", "a_2", "a_3_2", "b", "", "column_9"]) for _ in range(3000)]
        (self.folder / "repeated.csv").write_text(",".join(names) + "\n" + ",".join("1" * len(names)) + "\n")
        table = self.ask("data schema repeated.csv")
        found = [column["name"] for column in table["columns"]]
        self.assertEqual(len(set(found)), len(names))
        for name in set(names) - {""}:
            self.assertEqual(found[names.index(name)], name)
        for name, new in zip(names, found, strict=True):
            self.assertRegex(new, f"^{name or 'column'}(_[0-9]+)?$")
        self.assertLessEqual(len(table["warnings"]), 11)

    def test_sql_chains(self):
        for statement, words in [
            ("SELECT a" + "['k']" * 90_000 + " FROM (SELECT 1 AS a)", "too many operators"),
            ("SELECT CAST(1 AS " + "STRUCT<a INT, b " * 30_000 + "INT" + " >" * 30_000 + ")", "levels of parentheses"),
            ("SELECT 1, 2" + " UNION SELECT 1, 2" * 50_000, "too many queries"),
        ]:
            with self.subTest(statement[:40]):
                done = self.sheaf("sql - --workers 1", codes=(1, 2, 3), given=statement.encode())
                self.assertIn(words, done.stderr.decode()[:2000])


class WideTables(Case):
    """Tables of 256 columns or more are planned without the projection of `SELECT *`."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(13)
        cls.rows = pd.DataFrame(rng.integers(-99, 99, (12, 300)) / 4, columns=[f"c{i}" for i in range(300)])
        cls.rows.insert(0, "id", range(12))
        cls.rows.insert(5, "Town name", rng.choice(["Bath", "York"], 12))
        cls.rows.to_csv(cls.folder / "wide.csv", index=False)
        cls.rows.to_parquet(cls.folder / "wide.parquet")

    def test_select_star_matches_pandas(self):
        rows = self.rows
        for table, statement, expected in [
            ("wide.csv", "SELECT * FROM t", rows),
            ("wide.parquet", "SELECT * FROM t AS u WHERE u.c7 + c9 > 0 LIMIT 50", rows[rows.c7 + rows.c9 > 0]),
            ("wide.csv", "SELECT * FROM t WHERE c1 > (SELECT min(c1) FROM t)", rows[rows.c1 > rows.c1.min()]),
        ]:
            with self.subTest(statement):
                command = [PROGRAM, "sql", statement, "--table", f"t={table}", "--workers", "1", "-o", "arrow"]
                done = subprocess.run(command, cwd=self.folder, capture_output=True, timeout=300, check=True)
                found = pa.ipc.open_stream(done.stdout).read_all()
                self.assertEqual(found.column_names, list(rows.columns))
                self.assertEqual(found.sort_by("id").to_pylist(), expected.to_dict("records"))

    def test_model_is_the_same_with_the_columns_written_out(self):
        sections = {
            "columns": {"target": "c0", "key": ["id"], "ignore": ["Town name"]},
            "train": {"algorithm": "decision_tree", "task": "regression", "min_samples_leaf": 1},
        }
        listed = "SELECT " + ", ".join(f'"{name}"' for name in self.rows.columns) + " FROM t"
        hashes = set()
        for prepare in ({}, {"prepare": listed}):
            self.write("wide", tables={"t": "wide.parquet"}, **prepare, **sections)
            hashes.add(self.ask("run wide.yaml --workers 1")["model"]["sha256"])
        self.assertEqual(len(hashes), 1)
