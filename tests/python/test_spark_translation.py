"""The Spark dialect with the rest of Sheaf: scoring, partition pruning, limits, and the default dialect's warnings."""

import subprocess
from math import nan

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from numpy.testing import assert_allclose
from program import PROGRAM, Case, stream


class SparkTranslation(Case):
    def sql(self, statement, *flags, code=0, workers=1):
        command = [PROGRAM, "sql", statement, f"--workers={workers}", "-o", "arrow", *flags]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, timeout=300, check=False)
        self.assertEqual(done.returncode, code, done.stderr.decode())
        return done

    def test_scoring_drops_the_filter_on_the_label(self):
        rows = pd.DataFrame({"Size": range(1, 101), "y": [size * 1.5 for size in range(1, 101)]})
        prepare = "SELECT SIZE / 2 AS half, y FROM Rows WHERE Y > 10 AND size <> 0 AND 100 / size > 1"
        sections = {"columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        self.train("halves", rows, dialect="spark", prepare=prepare, **sections)
        piped = self.sheaf("predict halves --table rows=- --to -", given=stream(pd.DataFrame({"Size": [1, 0, 7]})))
        assert_allclose(pa.ipc.open_stream(piped.stdout).read_pandas()["prediction"], [1.5, nan, 10.5], atol=1e-4)

    def test_scoring_drops_a_random_sample(self):
        rows = pd.DataFrame({"x": range(100), "y": [x * 1.5 for x in range(100)]})
        sections = {"columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        self.train("sampled", rows, dialect="spark", prepare="SELECT * FROM rows WHERE rand(1) < 0.5", **sections)
        for given in (rows, rows[["x"]]):
            piped = self.sheaf("predict sampled --table rows=- --to -", given=stream(given))
            assert_allclose(pa.ipc.open_stream(piped.stdout).read_pandas()["prediction"], rows["y"], atol=1e-3)

    def test_row_functions_do_not_depend_on_workers_or_files(self):
        rows = pd.DataFrame({"part": range(3000), "x": range(3000)}) % [6, 35]
        rows[["x", "part"]][::-1].to_parquet(self.folder / "whole.parquet", index=False)
        rows.to_parquet(self.folder / "parts", partition_cols=["part"])
        statement = """SELECT x, first(r), last(z), first(g), sum(id * r), count(DISTINCT g), count(DISTINCT part)
            FROM (SELECT *, rand() AS r, randn(2) AS z, uuid() AS g, monotonically_increasing_id() AS id
                FROM t WHERE rand(1) < (part + 1) / 8) GROUP BY x ORDER BY x"""
        one = self.sql(statement, "--dialect=spark", "--table=t=whole.parquet")
        three = self.sql(statement, "--dialect=spark", "--table=t=parts", workers=3)
        self.assertEqual(*(pa.ipc.open_stream(done.stdout).read_all().to_pydict() for done in (one, three)))
        self.assertIn(b"follow the order of the values", one.stderr)

    def test_partitions_are_pruned_with_fractional_division(self):
        pd.DataFrame({"part": [2, 3, 4], "v": [20, 30, 40]}).to_parquet(self.folder / "t", partition_cols=["part"])
        next((self.folder / "t/part=2").iterdir()).write_bytes(b"never opened")
        done = self.sql("SELECT V FROM T x WHERE X.PART / 2 > 1 ORDER BY 1", "--dialect=spark", "--table=t=t")
        self.assertEqual(pa.ipc.open_stream(done.stdout).read_all().to_pydict(), {"V": [30, 40]})

    def test_errors_name_the_limit_or_the_position(self):
        doubled = ", ".join(f"a{index} + a{index} AS a{index + 1}" for index in range(60))
        for statement, message in [
            ("SELECT " + "- " * 5000 + "x", "50 levels"),
            ("SELECT 1" + " + 1" * 5000, "250 operators"),
            (f"SELECT 1 AS a0, {doubled}", "too large"),
            ("SELECT 1,\n  absent", "[2:3]"),
        ]:
            with self.subTest(message):
                self.assertIn(message, self.sql(statement, "--dialect=spark", code=2).stderr.decode())

    def test_signed_nan_and_unsigned_integers_compare_as_in_spark(self):
        pq.write_table(pa.table({"x": [-nan, 1.0], "u": pa.array([1, 2], pa.uint8())}), self.folder / "odd.parquet")
        done = self.sql("SELECT x > 5 AS a, u - 3 AS b FROM t ORDER BY x", "--dialect=spark", "--table=t=odd.parquet")
        self.assertEqual(pa.ipc.open_stream(done.stdout).read_all().to_pydict(), {"a": [False, True], "b": [-1, -2]})

    def test_losing_the_order_of_a_subquery_is_a_warning(self):
        done = self.sql("SELECT * FROM (SELECT id FROM range(3) ORDER BY id DESC)", "--dialect=spark")
        self.assertIn(b"order of a subquery", done.stderr)

    def test_collecting_a_sorted_view_is_rejected(self):
        pq.write_table(pa.table({"x": [1, 2], "at": [2, 1]}), self.folder / "events.parquet")
        for order, code in [("", 0), ("ORDER BY at", 2)]:
            views = {"sorted": {"sql": f"SELECT * FROM events {order}"}, "recent": {"sql": "SELECT x FROM Sorted"}}
            tables, prepare = {"events": "events.parquet"} | views, "SELECT collect_list(x) AS xs FROM recent"
            self.write("lists", dialect="spark", tables=tables, prepare=prepare)
            done = self.sheaf("run lists.yaml --workers 1", codes=(code,))
        self.assertIn(b"collect_list does not keep the order of a subquery or view", done.stderr)

    def test_negating_an_in_subquery_of_a_view_is_rejected(self):
        pq.write_table(pa.table({"x": [1, 2, None], "y": [2, 3, 4]}), self.folder / "pairs.parquet")
        for test, code in [("IS TRUE", 0), ("", 2)]:
            view = {"sql": f"SELECT y, (x IN (SELECT y FROM pairs)) {test} AS known FROM pairs"}
            tables = {"pairs": "pairs.parquet", "marked": view}
            self.write("unknown", dialect="spark", tables=tables, prepare="SELECT y FROM marked WHERE NOT known")
            done = self.sheaf("run unknown.yaml --workers 1", codes=(code,))
        self.assertIn(b"compares the result of an IN subquery", done.stderr)

    def test_only_the_default_dialect_warns(self):
        statement = r"SELECT log(10) AS a, regexp_replace('a1', '\\d', '') AS b, substring('abc', 0, 2) AS c"
        self.assertEqual(self.sql(statement).stderr.count(b"Spark dialect"), 3)
        self.assertNotIn(b"Spark dialect", self.sql(statement, "--dialect=spark").stderr)

    def test_the_default_dialect_has_null_tests_and_safe_division(self):
        done = self.sql("SELECT try_divide(7, 2) AS a, isnull(try_divide(7, 0)) AS b, isnotnull(NULL) AS c")
        self.assertEqual(pa.ipc.open_stream(done.stdout).read_all().to_pylist(), [{"a": 3.5, "b": True, "c": False}])
