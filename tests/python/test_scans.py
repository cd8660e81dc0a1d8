"""Scans read only what is needed: row group pruning, the order of files, JSON fields, and profiles of wide tables."""

import gzip
import json
import os
import re
import unittest
from pathlib import Path

import deltalake
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, list_operators, total

SPARK = f"{ONE_WORKER} --dialect spark"
ROWS_PER_DAY = 24
LAST_DAY = [
    "id >= 456",
    "id > 455.5",
    "id >= '456' AND x > -1",
    "(id >= 456 AND x > -1) OR id < 0",
    "price > 455.555",
    "name LIKE '2027%'",
    "is_last",
    "us >= '2027-01-01'",
    "us >= TIMESTAMP '2027-01-01 00:00:00'",
    "utc BETWEEN TIMESTAMP '2026-12-31 23:00:00.0005' AND TIMESTAMP '2027-02-01 00:00:00'",
    "TIMESTAMP '2027-01-02 00:00:00' - INTERVAL '1' DAY <= ns",
    "ns >= DATE '2027-01-01'",
    "day > TIMESTAMP '2026-12-31 12:00:00'",
    "CAST(us AS DATE) = DATE '2027-01-01'",
    "to_date(utc) IN (DATE '2027-01-01', DATE '2027-01-02', DATE '2027-01-03', DATE '2027-01-04')",
    "year(day) = 2027",
]


def create_events():
    """Returns a row for each hour of 20 days. Only the last day is in 2027."""
    ids = np.arange(20 * ROWS_PER_DAY)
    hours = np.datetime64("2026-12-13", "h") + ids
    return pa.table(
        {
            "id": pa.array(ids, mask=ids < ROWS_PER_DAY),
            "x": np.random.default_rng(0).random(len(ids)),
            "price": pa.array(ids, pa.int32()).cast(pa.decimal128(12, 2)),
            "name": hours.astype(str),
            "is_last": ids >= 19 * ROWS_PER_DAY,
            "us": hours.astype("M8[us]"),
            "ns": hours.astype("M8[ns]"),
            "utc": pa.array(hours.astype("M8[ms]"), pa.timestamp("ms", "UTC")),
            "day": hours.astype("M8[D]"),
        }
    )


def damage_row_groups(path, groups):
    """Makes every read of these row groups fail."""
    content = bytearray(path.read_bytes())
    for group in map(pq.read_metadata(path).row_group, groups):
        for chunk in map(group.column, range(group.num_columns)):
            start = chunk.dictionary_page_offset or chunk.data_page_offset
            content[start : start + chunk.total_compressed_size] = b"\xff" * chunk.total_compressed_size
    path.write_bytes(content)


def select_each(items, sources):
    branches = [f"SELECT {k} AS k, {items} FROM {source}" for k, source in enumerate(sources)]
    return " UNION ALL ".join(branches)


class ScanCase(QueryCase):
    @classmethod
    def save(cls, name, table, damaged=(), **options):
        path = cls.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(table, path, **{"row_group_size": ROWS_PER_DAY, **options})
        damage_row_groups(path, damaged)
        return path


class Pruning(ScanCase):
    """Only the matching row group is readable, which is stricter than a bound on the bytes."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.events = create_events()
        for name in ["flat.parquet", "hive.parquet/p=1/a.parquet", "evolved.parquet/a.parquet"]:
            cls.save(name, cls.events, range(19))
        cls.save("evolved.parquet/b.parquet", cls.events.select(["us", "x", "id"])[:48], range(2))

    def assert_reads_last_day(self, sources, options=ONE_WORKER):
        found = self.query(select_each("x", sources), options)
        self.assertCountEqual(found["x"].to_pylist(), self.events["x"][-ROWS_PER_DAY:].to_pylist() * len(sources))

    def test_each_type_of_literal_in_both_dialects(self):
        for options in [ONE_WORKER, SPARK]:
            with self.subTest(options):
                self.assert_reads_last_day([f"flat WHERE {test}" for test in LAST_DAY], options)

    def test_each_layout(self):
        rows = self.events.select(["id", "x", "us"]).append_column("p", pa.repeat(1, len(self.events)))
        properties = deltalake.WriterProperties(max_row_group_size=ROWS_PER_DAY)
        deltalake.write_deltalake(self.folder / "lake.parquet", rows, partition_by="p", writer_properties=properties)
        damage_row_groups(next(self.folder.glob("lake.parquet/*/*.parquet")), range(19))
        tests = ["id >= 456", "us >= TIMESTAMP '2027-01-01 00:00:00'"]
        sources = [f"{table} WHERE {test}" for table in ["hive", "evolved", "lake"] for test in tests]
        self.assert_reads_last_day([*sources, "hive WHERE p = 2 OR id >= 456"], THREE_WORKERS)

    def test_runtime_filters(self):
        self.create_table("wanted", {"id": range(456, 480)})
        self.assert_reads_last_day([f"{table} JOIN wanted USING (id)" for table in ["flat", "hive"]])

    def test_jobs_give_the_same_model_and_rows_as_without_statistics(self):
        prepare = "SELECT id, x FROM t WHERE us BETWEEN TIMESTAMP '2027-01-01' AND TIMESTAMP '2028-01-01'"
        training = {"columns": {"target": "x"}, "train": {"algorithm": "linear_regression"}}
        self.save("plain/flat.parquet", self.events, write_statistics=False)
        hashes = set()
        for path in ["flat.parquet", "plain/flat.parquet"]:
            self.write("train", tables={"t": path}, prepare=prepare, **training)
            hashes.add(self.ask("run train.yaml --workers 1")["model"]["sha256"])
        self.assertEqual(len(hashes), 1)

        self.write("copy", tables={"t": "hive.parquet"}, prepare=prepare, write={"prepared": "copy"})
        self.sheaf("run copy.yaml --workers 1")
        self.assertEqual(pq.read_table(self.folder / "copy")["id"].to_pylist(), list(range(456, 480)))

    def assert_filters_keep_their_rows(self, table, tests, options=ONE_WORKER):
        """Compares each filter with the same test as a column, which prunes nothing."""
        items = ", ".join(f"{test} AS c{k}" for k, test in enumerate(tests))
        rows = self.query(f"SELECT id, {items} FROM {table}", options).to_pylist()
        found = self.query(select_each("id", [f"{table} WHERE {test}" for test in tests]), options).to_pylist()
        expected = [(test, row["id"]) for k, test in enumerate(tests) for row in rows if row[f"c{k}"]]
        self.assertCountEqual([(tests[row["k"]], row["id"]) for row in found], expected)

    def test_misleading_statistics_lose_no_rows(self):
        for first, unit in [(0, "ms"), (3, "us")]:
            times = np.array(["2026-01-01T01", "2026-01-01T23", "2026-01-02T02"], f"M8[{unit}]")
            rows = pa.table({"id": range(first, first + 3), "x": [1, np.nan, 2], "n": [-1, 0, 1], "ts": times})
            self.save(f"awkward.parquet/{unit}.parquet", rows, write_page_index=True)
        tests = ["x > 5 AND id >= 0", "x > 5 OR id > 9", "ts < '2026-01-01 01:00:00.0005' AND id < 2"]
        tests += ["CAST(ts AS TIME) > TIME '12:00:00'", "CAST(n AS BOOLEAN) < true"]
        tests += [f"TRY_CAST(n AS INT UNSIGNED) IS {test}" for test in ["NULL", "DISTINCT FROM 1"]]
        self.assert_filters_keep_their_rows("awkward", tests)

    def test_bounds_of_converted_times_in_full_tier(self):
        day = 86_400 * 10**9
        nanos = np.array([days * day + offset for days in [-1, 0, 365] for offset in [-1000, -1, 0, 1, 10**6]])
        columns = {unit.lower(): nanos.astype("M8[ns]").astype(f"M8[{unit}]") for unit in ["ns", "ms", "D"]}
        self.save("edges.parquet", pa.table({"id": range(len(nanos)), **columns}), row_group_size=1)
        days = ["1969-12-31", "1970-01-01", "1971-01-01"]
        times = [f"TIMESTAMP '{day} 00:00:00{fraction}'" for day in days for fraction in ["", ".000001"]]
        pairs = [(name, time) for name in columns for time in times]
        pairs += [("to_date(ns)", f"DATE '{day}'") for day in days] + [("year(ns)", 1970), ("year(d)", 1971)]
        for operator in ["<", "<=", "=", ">=", ">"]:
            for options in [ONE_WORKER, SPARK]:
                tests = [f"{value} {operator} {constant}" for value, constant in pairs]
                self.assert_filters_keep_their_rows("edges", tests, options)

    def test_every_source_counts_its_bytes(self):
        files = {"a.csv": b"n\n1\n2\n", "b.csv.gz": gzip.compress(b"n\n" + b"1\n" * 99), "c.jsonl": b'{"n": 1}\n'}
        for name, content in files.items():
            (self.folder / name).write_bytes(content)
        others = {"d": {"path": "a.csv", "format": "files"}, "flat": "flat.parquet"}
        self.write("sources", tables={name[0]: name for name in files} | others)
        sources = [*"abc", "(SELECT length(md5(bytes)) AS n FROM d)", "(SELECT id AS n FROM flat WHERE id >= 456)"]
        stages = self.analyze(select_each("n", sources), f"{ONE_WORKER} --job sources.yaml")
        chunk = pq.read_metadata(self.folder / "flat.parquet").row_group(19).column(0)
        expected = sum(map(len, files.values())) + len(files["a.csv"]) + chunk.total_compressed_size
        self.assertEqual(total(stages, "scanned_bytes"), expected)


class ScanOrder(ScanCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for part in range(4):
            rows = pa.table({"id": range(96 * part, 96 * (part + 1))})
            cls.save(f"whole/{part}.parquet", rows)
            cls.save(f"heads/{part}.parquet", rows, range(1, 4))
            cls.save(f"start/{part}.parquet", rows, range(0 if part else 1, 4))
        cls.write("catalog", tables={name: {"path": name, "row_position": "n"} for name in ["whole", "heads", "start"]})

    def test_a_limit_reads_and_computes_only_the_first_rows(self):
        options = f"{THREE_WORKERS} --job catalog.yaml --dialect spark"
        found = self.query("SELECT 6 DIV (3 - id) AS v FROM start ORDER BY n LIMIT 2 OFFSET 1", options)
        self.assertEqual(found["v"].to_pylist(), [3, 6])
        found = self.query("SELECT 12 DIV (6 - id) AS v FROM heads WHERE id % 2 = 0 ORDER BY n LIMIT 3", options)
        self.assertEqual(found["v"].to_pylist(), [2, 3, 6])

    def test_ordering_by_position_does_not_sort(self):
        for sql, cluster, expected in [
            ("SELECT -id AS v FROM whole WHERE id > 0 ORDER BY n", THREE_WORKERS, list(range(-1, -384, -1))),
            ("SELECT CAST(row_number() OVER (ORDER BY n) AS INT) - id AS v FROM whole", ONE_WORKER, [1] * 384),
        ]:
            options = f"{cluster} --job catalog.yaml"
            self.assertEqual(self.query(sql, options)["v"].to_pylist(), expected)
            self.assertNotIn("SortExec", list_operators(self.analyze(sql, options)))

    def test_repeated_positions_are_still_sorted(self):
        sql = "SELECT v FROM (SELECT n, unnest([id + 10, id]) AS v FROM whole) ORDER BY n, v LIMIT 3"
        self.assertEqual(self.query(sql, f"{ONE_WORKER} --job catalog.yaml")["v"].to_pylist(), [0, 10, 1])


class JsonFields(QueryCase):
    def test_calls_on_one_document_share_a_pass(self):
        documents = ['{"a":1.50,"b":{"c":["x\\n",2]},"a":2}', "{'a':null,'\\u0061':-0}", '{"a":1,', None]
        self.create_table("logs", {"id": range(4), "j": documents})
        items = [f"get_json_object(j, '{path}')" for path in ["$.a", "$.b.c[0]", "$.b.c[*]", "invalid"]]
        items += ["CASE WHEN id = 0 THEN get_json_object(j, '$.b.c[1]') END", "a", "z"]
        sql = f"SELECT {', '.join(items)} FROM logs LATERAL VIEW json_tuple(j, 'a', 'z') v AS a, z ORDER BY id"
        expected = [["1.5", "x\n", '["x\\n",2]', None, "2", "2", None], ["0", None, None, None, None, "0", None]]
        self.assertEqual(
            [list(row.values()) for row in self.query(sql, SPARK).to_pylist()], expected + [[None] * 7] * 2
        )

        grouped = f"SELECT {items[0]} AS a, max({items[1]}) AS b, min({items[2]}) AS c FROM logs GROUP BY 1"
        for statement, options, calls in [(sql, SPARK, ["keys", "paths"]), (grouped, ONE_WORKER, ["paths"])]:
            plan = self.run_sql(statement, f"{options} --explain").decode()
            self.assertCountEqual(re.findall(r"json_(\w+)\(j@", plan), calls, plan)


class WideProfile(QueryCase):
    @unittest.skipUnless(os.path.exists("/proc/self/io"), "only Linux counts the bytes that processes read")
    def test_a_wide_table_is_read_three_times(self):
        def count_read_bytes():
            return int(Path("/proc/self/io").read_text().split()[1])

        values = np.random.default_rng(1).integers(3, size=(260, 1000))
        columns = {f"x{j}": column for j, column in enumerate(values)}
        self.create_table("wide", columns, use_dictionary=False, compression="none")
        before = count_read_bytes()
        output = self.sheaf("data profile wide.parquet --target x0 --duplicates --histogram 3 -o json").stdout
        # The remainder consists of the footers and the output.
        self.assertEqual((count_read_bytes() - before) // (self.folder / "wide.parquet").stat().st_size, 3)

        report = json.loads(output)
        np.testing.assert_allclose([column["numbers"]["mean"] for column in report["columns"]], values.mean(axis=1))
        self.assertEqual(report["histograms"][-1]["counts"], np.bincount(values[-1]).tolist())
