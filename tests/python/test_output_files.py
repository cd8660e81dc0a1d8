"""The number, size, order and bytes of output files."""

import gzip
import hashlib
import os
import re
from unittest import mock

import deltalake
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, total

ROWS = 24_000
JOIN = "SELECT a.* EXCLUDE (id), b.id % 9000 AS id FROM t a JOIN t b ON a.id = b.id"
SMALL_MEMORY = "--workers 2 --threads 2 --memory 256MiB"
# A job that checks its rows needs shards.
CHECKS = {"checks": [{"not_null": ["id"]}]}


def make_events(rows):
    random = np.random.default_rng(5)
    number = np.arange(rows)
    return {
        "id": number,
        # Every other row is in one partition.
        "day": pa.array(np.where(number % 2, 0, random.integers(30, size=rows)), mask=number % 50 == 0),
        "x": pa.array(random.choice([1.5, -2.0, np.inf], rows), mask=number % 9001 == 0),
        "tags": [[None, [], ["a", None]][n % 3] for n in range(rows)],
    }


class OutputFiles(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.create_table("events", make_events(ROWS), row_group_size=1000)

    def save(self, name, prepare, options=ONE_WORKER, table="events.parquet", sections=None, **write):
        self.write(name, tables={"t": table}, prepare=prepare, write={"prepared": name, **write}, **(sections or {}))
        return self.ask(f"run {name}.yaml {options}")

    def list_files(self, name):
        return sorted((self.folder / name).rglob("part-*"))

    def hash_files(self, name):
        root = self.folder / name
        return {path.relative_to(root): hashlib.sha256(path.read_bytes()).digest() for path in self.list_files(name)}

    def read(self, name, columns=None):
        return pa.concat_tables(pq.ParquetFile(path).read(columns) for path in self.list_files(name))

    def assert_few_files(self, name, partitions):
        sizes = [path.stat().st_size for path in self.list_files(name)]
        self.assertLessEqual(len(sizes), partitions + sum(sizes) // (64 << 20))
        self.assertLess(max(sizes), 300 << 20)

    def test_a_query_writes_its_output_without_shards(self):
        result = self.save("one", JOIN, partition_by=["day"])
        self.assertEqual(result["rows"], {"prepared": ROWS, "train": ROWS})
        self.assertIn("ShardsExec: files=output", result["query_stages"][-1]["plan"])
        self.assertEqual(sum(phase["rows"] for phase in result["work"]), 0, "no stage reads the rows again")
        self.assert_few_files("one", 31)

        self.save("three", JOIN, THREE_WORKERS, partition_by=["day"])
        self.assertEqual(self.hash_files("one"), self.hash_files("three"))
        self.save("shards", JOIN, sections=CHECKS | {"shard_rows": 1000}, partition_by=["day"])
        self.assert_few_files("shards", 31)
        self.assertEqual(self.read("one"), self.read("shards"))

    def test_a_selective_filter_writes_no_shards(self):
        result = self.save("few", "SELECT id FROM t WHERE id % 100 = 0")
        self.assertIn("ShardsExec: files=output", result["query_stages"][-1]["plan"])
        self.assertCountEqual(self.read("few")["id"].to_pylist(), range(0, ROWS, 100))

    def test_every_writer_gets_the_same_number_of_buckets(self):
        self.write("even", tables={"t": "events.parquet"}, prepare=JOIN, write={"prepared": "even"})
        with mock.patch.dict(os.environ, SHEAF_LOG="info"):
            log = self.sheaf("run even.yaml --workers 2 --threads 4").stderr.decode()
        [(fewest, most)] = set(re.findall(r"write.*8 of 8 tasks.* (\d+)/\d+/(\d+) rows", log))
        self.assertLess(int(most), 1.2 * int(fewest))

    def test_partitions_keep_the_order_of_the_files(self):
        self.save("days", "SELECT * FROM t", sections={"shard_rows": 1000}, partition_by=["day"])
        self.assert_few_files("days", 31)
        expected = {}
        for row in pa.table(make_events(ROWS)).to_pylist():
            expected.setdefault(f"day={row.pop('day')}".replace("None", "__HIVE_DEFAULT_PARTITION__"), []).append(row)
        files = {path.parent.name: pq.ParquetFile(path) for path in self.list_files("days")}
        self.assertEqual({name: file.read().to_pylist() for name, file in files.items()}, expected)
        self.assertEqual({file.num_row_groups for file in files.values()}, {1})

    def test_values_that_share_the_directory_of_null_stay_in_order(self):
        self.create_table("nulls", {"id": range(9), "p": ["__HIVE_DEFAULT_PARTITION__", None, ""] * 3})
        self.save("shared", "SELECT * FROM t ORDER BY id", table="nulls.parquet", partition_by=["p"], ordered=True)
        self.assertEqual(self.read("shared")["id"].to_pylist(), list(range(9)))

    def test_one_precise_timestamp_keeps_nanoseconds_in_all_files(self):
        number = np.arange(12_000)
        for last, unit in [(0, "us"), (1, "ns")]:
            times = pa.array(1000 * (number - 50) + last * (number == 9999), pa.timestamp("ns"), mask=number % 7 == 0)
            self.create_table("times", {"p": number // 5000, "ts": times})
            self.save(unit, "SELECT * FROM t", table="times.parquet", partition_by=["p"])
            self.assertEqual(self.read(unit)["ts"].combine_chunks(), times.cast(pa.timestamp(unit, "UTC")))

    def test_delta_statistics_cover_all_row_groups(self):
        sql = "SELECT id, CASE WHEN id = 7000 THEN CAST('NaN' AS DOUBLE) ELSE 1 END AS x FROM t"
        self.save("lake", sql, sections={"shard_rows": 5000}, format="delta")
        [file] = pa.table(deltalake.DeltaTable(self.folder / "lake").get_add_actions(flatten=True)).to_pylist()
        self.assertEqual((file["min.id"], file["max.id"], file.get("max.x")), (0, ROWS - 1, None))
        path = self.folder / "lake" / file["path"]
        self.assertEqual((pq.ParquetFile(path).num_row_groups, path.stat().st_size), (5, file["size_bytes"]))

    def test_compressed_text_has_one_header(self):
        text = {"extension": "csv.gz", "header": "id"}
        self.save("lines", "SELECT CAST(id AS TEXT) AS line FROM t", sections={"shard_rows": 5000}, text=text)
        [file] = self.list_files("lines")
        self.assertEqual(gzip.decompress(file.read_bytes()).decode().split(), ["id", *map(str, range(ROWS))])

    def test_rows_in_file_order_are_not_sorted(self):
        ids = np.random.default_rng(1).permutation(2000)
        self.create_table("shuffled", {"id": ids}, row_group_size=300)
        pd.DataFrame({"id": ids}).to_csv(self.folder / "shuffled.csv", index=False)
        for extension, key, limit, expected, runs_query in [
            ("parquet", "n", 1500, ids[ids < 1500], False),
            ("csv", "n", 2000, ids, False),
            ("parquet", "n", 50, ids[ids < 50], True),
            ("parquet", "id", 2000, np.sort(ids), True),
        ]:
            with self.subTest(extension=extension, key=key, limit=limit):
                sql = f"WITH s AS (SELECT {key} AS n, id FROM t) SELECT id FROM s WHERE id < {limit} ORDER BY n"
                table = {"path": f"shuffled.{extension}", "row_position": "n"}
                result = self.save("ordered", sql, table=table, ordered=True)
                self.assertEqual(self.read("ordered")["id"].to_pylist(), expected.tolist())
                self.assertEqual(bool(result.get("query_stages")), runs_query)

    def test_memory_does_not_change_the_bytes_in_full_tier(self):
        # All rows have the same key, and so the same bucket, which is sorted on disk.
        sql = f"SELECT *, 1 AS k, repeat('ab', 1500) || id AS note FROM ({JOIN}) s"
        for name, options in [("ample", ONE_WORKER), ("scarce", SMALL_MEMORY)]:
            result = self.save(name, sql, options, sections={"columns": {"key": ["k"]}}, partition_by=["day"])
            self.assertEqual(total(result["query_stages"], "spilled_bytes") > 0, name == "scarce")
        self.assertEqual(self.hash_files("ample"), self.hash_files("scarce"))
        self.assert_few_files("scarce", 31)

    def test_a_hot_partition_among_many_is_divided_in_full_tier(self):
        random = np.random.default_rng(2)
        # The hot partition exceeds 128 MiB by more than one fragment, at whose end a file is cut.
        rows = 130_000
        days = np.where(np.arange(rows) % 4, 0, random.integers(400, size=rows))
        columns = {"id": np.arange(rows), "day": days, "blob": [random.bytes(2000) for _ in range(rows)]}
        self.create_table("large", columns, row_group_size=2000)
        for name, sql in [("copied", "SELECT * FROM t"), ("joined", "SELECT a.* FROM t a JOIN t b ON a.id = b.id")]:
            self.save(name, sql, SMALL_MEMORY, "large.parquet", partition_by=["day"])
            self.assert_few_files(name, 400)
            self.assertEqual(len(self.list_files(f"{name}/day=0")), 2)
            np.testing.assert_array_equal(np.sort(self.read(name, ["id"])["id"]), columns["id"])
        np.testing.assert_array_equal(self.read("copied/day=0", ["id"])["id"], np.flatnonzero(days == 0))
