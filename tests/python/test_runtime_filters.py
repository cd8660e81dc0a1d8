"""Runtime filters and stage reuse skip work, and give DuckDB's rows."""

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case
from query_cluster import start_cluster

ROWS = 20_000
JOINS = [
    *(f"facts f JOIN keys d USING ({key})" for key in ("id", "k", "day", "wide", "k, day")),
    "facts f JOIN keys d ON f.k IS NOT DISTINCT FROM d.k",
    "facts f JOIN keys d ON f.k = d.k + 1 JOIN keys e ON e.day = f.day WHERE f.name = 'a'",
    "facts f LEFT JOIN keys d ON f.k = d.k JOIN keys e ON e.day = f.day",
    "facts f JOIN keys d ON f.day = d.day JOIN keys e ON e.k = d.k",
    "facts f JOIN (SELECT * FROM keys WHERE k IS NULL) d USING (k)",
    "(SELECT k AS id, id AS k FROM facts) f JOIN keys d ON f.k = d.id",
    "(SELECT * FROM facts ORDER BY id LIMIT 9100) f JOIN keys d USING (day)",
    "facts f WHERE day IN (SELECT day FROM keys) AND NOT EXISTS (SELECT 1 FROM keys d WHERE d.k = f.k)",
]
TOTALS = "(SELECT k, sum(id + {}) AS total FROM facts GROUP BY k)"


class RuntimeFilters(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng, ids = np.random.default_rng(49), np.arange(ROWS)
        columns = {
            "id": ids,
            "k": pa.array(rng.integers(-90, 90, ROWS, np.int32), mask=ids % 7 == 0),
            "day": pa.array((ids // 50).astype("datetime64[D]"), mask=ids % 11 == 0),
            "wide": rng.integers(-(2**63), 2**63, ROWS),
            "name": rng.choice(["a", "b"], ROWS),
        }
        facts, cls.peer = pa.table(columns), cls.enterClassContext(duckdb.connect())
        for name, table in {"facts": facts, "keys": facts.take(np.arange(8999, 11001, 69))}.items():
            pq.write_table(table, cls.folder / f"{name}.parquet", row_group_size=1000, write_page_index=True)
            cls.peer.from_arrow(table).create(name)
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 2, 1, "1GiB"))

    def compare(self, query, facts="facts"):
        result = self.cluster.query(query, f"--table=facts={facts}.parquet", "--table=keys=keys.parquet")
        self.assertCountEqual([tuple(row.values()) for row in result.to_pylist()], self.peer.sql(query).fetchall())

    def test_filters_drop_no_matching_row(self):
        for join in JOINS:
            with self.subTest(join):
                self.compare(f"SELECT count(*), sum(f.id) FROM {join}")

    def test_keys_may_be_partitions_or_differ_between_files(self):
        facts = pq.read_table(self.folder / "facts.parquet", columns=["id", "k"])
        ids, key = facts.select(["id"]), facts["k"].cast(pa.int64())
        files = {"mixed/a": facts, "mixed/b": ids.append_column("k", key), "mixed/c": ids}
        files |= {f"hive/k={value}/a": ids[index * 99 :] for index, value in enumerate([-5, 1, 2, 70])}
        for name, table in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            pq.write_table(table, self.folder / f"{name}.parquet")
        query = "SELECT count(*), sum(f.id) FROM {} f JOIN keys d ON f.k = d.id % 4"
        for name in ("mixed", "hive"):
            [row] = self.cluster.query(query.format("t"), f"--table=t={name}", "--table=keys=keys.parquet").to_pylist()
            source = f"read_parquet('{self.folder / name}/**/*.parquet', union_by_name = true)"
            self.assertEqual([tuple(row.values())], self.peer.sql(query.format(source)).fetchall(), name)

    def test_row_groups_outside_the_keys_are_not_read(self):
        content = bytearray((self.folder / "facts.parquet").read_bytes())
        start = pq.read_metadata(self.folder / "facts.parquet").row_group(15).column(0).data_page_offset
        content[start : start + 32] = bytes(32)
        (self.folder / "damaged.parquet").write_bytes(content)
        self.compare("SELECT sum(f.id) FROM facts f JOIN keys USING (day)", facts="damaged")
        self.assertRaisesRegex(AssertionError, "(?i)parquet", self.compare, "SELECT sum(id) FROM facts", "damaged")

    def test_only_identical_stages_are_reused(self):
        for other, scans in [(1, 1), (2, 2)]:
            query = f"SELECT a.total - b.total FROM {TOTALS.format(1)} a FULL JOIN {TOTALS.format(other)} b USING (k)"
            self.compare(query)
            queries = self.cluster.ask("jobs list --queries")
            [stages] = (found["stages"] for found in queries if found["sql"] == query)
            self.assertEqual(sum(stage["does"].startswith("read") for stage in stages), scans, stages)
