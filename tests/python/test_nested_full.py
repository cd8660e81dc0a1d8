"""Queries that carry nested columns through each operator match DuckDB, on one worker and on three."""

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import write_deltalake
from program import Case
from query_cluster import start_cluster
from test_nested import generate

QUERIES = [
    "SELECT * FROM t WHERE person['age'] > 1 OR counts['a'] IS NULL",
    "SELECT id FROM t WHERE person['Home Town']['since'] IS NULL",
    "SELECT id FROM t WHERE tags IS NULL OR person IS NULL",
    "SELECT count(tags), count(person), count(counts), count(bought), count(person['age']) FROM t",
    "SELECT DISTINCT bought, tags FROM t",
    "SELECT counts, count(*) FROM t GROUP BY counts",
    "SELECT person_id, count(DISTINCT tags), min(tags), max(tags) FROM t GROUP BY person_id",
    "SELECT person['Home Town'], count(*) FROM t GROUP BY 1",
    "SELECT a.id, b.person['age'], b.counts, b.bought FROM t a LEFT JOIN t b ON a.id = b.id * 2",
    "SELECT a.id, b.id FROM t a JOIN t b ON a.person = b.person",
    "SELECT id, lag(person) OVER w, lead(counts) OVER w FROM t WINDOW w AS (PARTITION BY person_id ORDER BY id)",
    "SELECT *, row_number() OVER (PARTITION BY tags ORDER BY id) FROM t",
    "SELECT * FROM t ORDER BY id DESC LIMIT 7",
    "SELECT person, counts FROM t WHERE id < 9 UNION SELECT person, counts FROM t WHERE id < 20",
    "SELECT id, item['price'] FROM (SELECT id, unnest(bought) AS item FROM t)",
    "SELECT id, CASE WHEN id % 2 = 0 THEN person END, coalesce(tags, ['none']), map_keys(counts) FROM t",
    "SELECT person_id, array_agg(person ORDER BY id) FROM t GROUP BY person_id",
    "SELECT id, person.age, t.person.id AS inner_id FROM t",
]
# Each wraps a type and a value in one more level.
CONTAINERS = {
    "list": lambda kind, value: (pa.list_(kind), [value]),
    "struct": lambda kind, value: (pa.struct({"f": kind}), {"f": value}),
    "map": lambda kind, value: (pa.map_(pa.string(), kind), [("k", value)]),
}


def list_rows(table):
    return sorted(map(repr, zip(*(column.to_pylist() for column in table.columns), strict=True)))


class NestedQueries(Case):
    def test_operators(self):
        rows = generate(300, 4)
        (self.folder / "parts").mkdir()
        for start in range(0, 300, 100):
            pq.write_table(rows.slice(start, 100), self.folder / f"parts/{start}.parquet", row_group_size=37)
        write_deltalake(self.folder / "lake", rows)
        for workers, source in [(1, "lake"), (3, "parts")]:
            with start_cluster(self.folder, workers, 1, "512MiB") as cluster:
                for sql in QUERIES:
                    with self.subTest(sql, workers=workers):
                        result = cluster.query(sql, f"--table=t={source}", f"--target-partitions={workers}")
                        self.assertEqual(
                            list_rows(result), list_rows(pa.table(duckdb.from_arrow(rows).query("t", sql)))
                        )

    def test_the_nesting_limit(self):
        sql = "SELECT b.* EXCLUDE (deeper) FROM t a JOIN t b ON a.id = b.id ORDER BY b.id"
        with start_cluster(self.folder, 2, 1, "512MiB") as cluster:
            for name, wrap in CONTAINERS.items():
                levels = [(pa.string(), "leaf")]
                for _ in range(13):
                    levels.append(wrap(*levels[-1]))
                deep, deeper = (pa.array([value, None], kind) for kind, value in levels[12:])
                pq.write_table(
                    pa.table({"id": [1, 2], "deep": deep, "deeper": deeper}), self.folder / f"{name}.parquet"
                )
                with self.subTest(name):
                    table = f"--table=t={name}.parquet"
                    self.assertEqual(
                        cluster.query(sql, table, "--target-partitions=2")["deep"].to_pylist(), deep.to_pylist()
                    )
                    self.assertIn("12 levels", cluster.run(f"sql 'SELECT deeper FROM t' {table}", code=2).stderr)
