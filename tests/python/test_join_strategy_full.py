"""Generated queries that mix broadcast, partitioned and sort-merge joins give DuckDB's rows.

The tables of the general query generator are so small that every join is a broadcast. Here the sizes lie on both sides
of the limits, and the operators above a join rely on its partitioning, its order or its constants.
"""

import random

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case
from query_cluster import start_cluster

TABLES = {"tiny": 12, "small": 3000, "medium": 200_000, "large": 900_000}
SHAPES = [(1, 1, "128MiB"), (2, 1, "128MiB"), (2, 2, "256MiB"), (2, 2, "64MiB")]
# Every relation has the columns k, j and x. No value of k or j occurs often, so joins stay small.
OPERATORS = [
    "SELECT * FROM {0}",
    "SELECT * FROM {0} WHERE x = 1",
    "SELECT * FROM {0} WHERE k = 5",
    "SELECT * FROM {0} WHERE j % 50 = 1",
    "SELECT k, j, 1 AS x FROM {0}",
    "SELECT * FROM {0} ORDER BY k, j, x LIMIT 40",
    "SELECT k, min(j) AS j, count(*) AS x FROM {0} GROUP BY k",
    "SELECT max(k) AS k, j, count(*) AS x FROM {0} GROUP BY j",
    "SELECT k, j, count(*) OVER (PARTITION BY k) AS x FROM {0} WHERE k < 5000",
    "SELECT k, j, count(*) OVER (PARTITION BY x ORDER BY j) AS x FROM {0} WHERE j < 5000",
    "SELECT * FROM {0} UNION ALL SELECT * FROM tiny",
]
CONDITIONS = [
    "a.k = b.k",
    "a.k = b.j",
    "a.j = b.k",
    "a.k + 1 = b.k",
    "a.k = b.k AND a.x = b.x",
    "a.k = b.k AND a.x < b.x",
]
RESULTS = [
    "SELECT count(*), sum(k), sum(j), sum(x) FROM {0}",
    "SELECT x % 7, count(*), sum(k), sum(j) FROM {0} GROUP BY 1 ORDER BY 1",
    "SELECT * FROM {0} ORDER BY k, j, x LIMIT 50",
]


def generate_relation(rng, joins):
    source = rng.choice(list(TABLES))
    if joins:
        left_joins = rng.randrange(joins)
        left, right = generate_relation(rng, left_joins), generate_relation(rng, joins - 1 - left_joins)
        kind = rng.choice(["INNER", "INNER", "INNER", "LEFT", "RIGHT", "FULL", "EXISTS", "NOT EXISTS"])
        condition = rng.choice(CONDITIONS)
        if "EXISTS" in kind:
            source = f"(SELECT * FROM {left} a WHERE {kind} (SELECT 1 FROM {right} b WHERE {condition}))"
        else:
            columns = ", ".join(f"{rng.choice('ab')}.{name}" for name in "kjx")
            source = f"(SELECT {columns} FROM {left} a {kind} JOIN {right} b ON {condition})"
    return source if rng.random() < 0.25 else f"({rng.choice(OPERATORS).format(f'{source} t')})"


def generate_query(rng):
    return rng.choice(RESULTS).format(f"{generate_relation(rng, rng.randint(1, 3))} t")


def write_tables(folder, peer):
    """Writes the tables, registers them with DuckDB, and returns their flags."""
    rng = np.random.default_rng(49)
    for name, rows in TABLES.items():
        draws = {"k": (rows, np.int64), "j": (rows, np.int32), "x": (4, np.int64)}
        table = pa.table(
            {
                column: pa.array(rng.integers(0, top, rows, kind), mask=rng.random(rows) < 0.05)
                for column, (top, kind) in draws.items()
            }
        )
        pq.write_table(table, folder / f"{name}.parquet", row_group_size=100_000)
        peer.register(name, table)
    return [f"--table={name}={name}.parquet" for name in TABLES]


class GeneratedJoins(Case):
    def test_results_match_duckdb(self):
        rng, peer = random.Random(49), self.enterContext(duckdb.connect())
        flags = write_tables(self.folder, peer)
        for shape in SHAPES:
            with start_cluster(self.folder, *shape) as cluster:
                for query in [generate_query(rng) for _ in range(40)]:
                    with self.subTest(query, shape=shape):
                        rows = [tuple(row.values()) for row in cluster.query(query, *flags).to_pylist()]
                        self.assertEqual(rows, peer.sql(query).fetchall())
