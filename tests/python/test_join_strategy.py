"""The strategy is chosen for each join, and joins that Ballista replans give DuckDB's rows in DuckDB's order."""

import os
import subprocess

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM, Case
from query_cluster import start_cluster

SMALL_JOINS = [
    # The order of the probe side, which is lost if the sides are swapped.
    "SELECT a.x FROM facts a JOIN facts b USING (id) ORDER BY a.x NULLS LAST",
    "SELECT f.id, count(*) OVER (PARTITION BY f.x) FROM facts f JOIN shops s USING (k) ORDER BY 1, 2",
    # A constant of the build side, which the stage of the join does not know.
    "SELECT f.id, rank() OVER (PARTITION BY s.x ORDER BY f.id) FROM facts f JOIN shops s USING (k) "
    "WHERE s.x = 1 ORDER BY 1, 2",
    # Build sides without statistics.
    "SELECT f.id, s.id AS shop FROM (SELECT * FROM shops ORDER BY id LIMIT 9) s JOIN facts f USING (k) ORDER BY 1, 2",
    "SELECT f.x, sum(n) FROM (SELECT * FROM shops ORDER BY id LIMIT 9) s "
    "JOIN (SELECT x, count(*) AS n FROM facts GROUP BY x) f ON s.k = f.x GROUP BY f.x ORDER BY 1",
    "SELECT s.id, count(f.id) FROM shops s LEFT JOIN facts f ON s.k = f.k AND s.x < f.x GROUP BY 1 ORDER BY 1",
]
BRANCH = "SELECT a.id, b.id AS other, a.k + a.x + b.k + b.x AS x FROM medium a JOIN large b ON a.id = b.id WHERE"
EQUAL_KEYS = (
    "SELECT count(*), sum(n) FROM (SELECT b.id, count(*) OVER (PARTITION BY b.id) AS n "
    "FROM (SELECT * FROM medium WHERE id = 5) a JOIN (SELECT *, id * 1 AS key FROM medium WHERE id = 5) b "
    "ON a.id = b.key) t JOIN medium USING (id)"
)


class JoinStrategy(Case):
    def test_replanned_stages_keep_their_partitioning(self):
        peer, flags = self.write_tables(medium=200_000, large=900_000)
        # Both filters have the same estimate, but only the sides of the first join are swapped.
        union = f"{BRANCH} b.x % 3 = 0 UNION ALL {BRANCH} b.k % 50 = 1"
        # In EQUAL_KEYS, only an earlier stage knows that the keys of the window and of the join are equal.
        for memory, query in [("256MiB", f"SELECT sum(id), sum(other), sum(x) FROM ({union})"), ("64MiB", EQUAL_KEYS)]:
            with self.subTest(query), start_cluster(self.folder, 1, 2, memory) as cluster:
                rows = [tuple(row.values()) for row in cluster.query(query, *flags).to_pylist()]
                self.assertEqual(rows, peer.sql(query).fetchall())

    def test_the_last_retry_sorts_small_tables(self):
        peer, flags = self.write_tables(medium=200)
        command = [PROGRAM, "sql", EQUAL_KEYS, *flags, "--workers=1", "--threads=2", "--memory=64MiB"]
        options = {"cwd": self.folder, "env": os.environ | {"SHEAF_LOW_MEMORY_QUERIES": "on"}, "timeout": 300}
        plan = subprocess.check_output([*command, "--explain"], **options)
        self.assertEqual((plan.count(b"SortMergeJoin"), plan.count(b"HashJoin")), (2, 0), plan.decode())
        rows = pa.ipc.open_stream(subprocess.check_output([*command, "-o", "arrow"], **options)).read_all()
        self.assertEqual([tuple(row.values()) for row in rows.to_pylist()], peer.sql(EQUAL_KEYS).fetchall())

    def test_one_task_reads_a_small_broadcast_table(self):
        peer, flags = self.write_tables(small=120_000, large=900_000)
        # DataFusion splits only files of some size.
        pq.write_table(peer.sql("FROM small").to_arrow_table(), self.folder / "small.parquet", 9000, compression=None)
        query = "SELECT count(*), sum(s.k * l.x) FROM large l JOIN small s USING (id) WHERE s.x > 0"
        with start_cluster(self.folder, 2, 2, "1GiB") as cluster:
            self.assertEqual(tuple(cluster.query(query, *flags).to_pylist()[0].values()), peer.sql(query).fetchall()[0])
            [stages] = (found["stages"] for found in cluster.ask("jobs list --queries"))
        self.assertEqual([stage["tasks"] for stage in stages[:2]], [1, 4], stages)

    def write_tables(self, **sizes):
        rng, peer, flags = np.random.default_rng(49), self.enterContext(duckdb.connect()), []
        for name, rows in sizes.items():
            k, x = (pa.array(rng.integers(0, top, rows), mask=rng.random(rows) < 0.1) for top in (20, 4))
            table = pa.table({"id": np.arange(rows), "k": k, "x": x})
            pq.write_table(table, self.folder / f"{name}.parquet")
            peer.register(name, table)
            flags.append(f"--table={name}={name}.parquet")
        return peer, flags

    def test_small_build_sides_are_hashed(self):
        self.check_small_build_sides([(3, 1, "64MiB")])

    def test_small_build_sides_are_hashed_in_full_tier(self):
        self.check_small_build_sides([(1, 1, "256MiB"), (2, 2, "256MiB")])

    def check_small_build_sides(self, shapes):
        peer, flags = self.write_tables(shops=30, facts=2000, large=3_000_000)
        for workers, threads, memory in shapes:
            with start_cluster(self.folder, workers, threads, memory) as cluster:
                for query in SMALL_JOINS:
                    with self.subTest(query, workers=workers):
                        rows = [tuple(row.values()) for row in cluster.query(query, *flags).to_pylist()]
                        self.assertEqual(rows, peer.sql(query).fetchall())
                        self.assertNotIn(b"SortMergeJoin", cluster.run_sql(query, *flags, "--explain"))
                with self.subTest("a large and a small join", workers=workers):
                    query = "SELECT a.x, b.k + b.x FROM large a JOIN large b USING (id) JOIN shops s ON s.k = a.k"
                    # The large join sorts only if it cannot get more partitions.
                    for options, joins in [([], (0, 2)), (["--target-partitions=3"], (1, 1))]:
                        plan = cluster.run_sql(query, *flags, "--explain", *options)
                        self.assertEqual((plan.count(b"SortMergeJoin"), plan.count(b"HashJoin")), joins, plan.decode())
