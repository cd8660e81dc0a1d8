"""Lambdas, JSON functions and Spark's aggregates in the default dialect, compared with DuckDB on two cluster shapes."""

import json
import random

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case
from query_cluster import start_cluster
from spark_harness import is_close

ROWS = 600
WIDE_FILTER = "FROM t WHERE k > 1 OR x > 0 OR js IS NULL ORDER BY length(js) > 30, id"
FRAME = "OVER (PARTITION BY k ORDER BY id ROWS 3 PRECEDING)"
# Each entry has the clauses after the SELECT list, and pairs of equivalent expressions for Sheaf and DuckDB.
QUERIES = [
    (
        "FROM t ORDER BY id",
        [
            ("transform(a, (v, i) -> v * i + k)", "list_transform(a, lambda v, i: v * (i - 1) + k)"),
            ("filter(a, k -> k > 2 OR k IS NULL)", "list_filter(a, lambda v: v > 2 OR v IS NULL)"),
            ("NOT exists(a, v -> v IS NULL)", "len(a) = list_count(a)"),
            ("transform(array(named_struct('f', k)), s -> s.f)", "[k]"),
            ("aggregate(a, id, (s, v) -> s + coalesce(v, 0))", "(id + coalesce(list_sum(a), len(a) * 0))::BIGINT"),
            ("get_json_object(js, '$.tags[1]')", "js ->> '$.tags[1]'"),
            ("from_json(js, 'n BIGINT')['n']", "(js ->> '$.n')::BIGINT"),
            ("rank() OVER (ORDER BY size(a) > 2)", "rank() OVER (ORDER BY len(a) > 2)"),
            ("lag(k) OVER (PARTITION BY size(a) > 2 ORDER BY id)", "lag(k) OVER (PARTITION BY len(a) > 2 ORDER BY id)"),
            (f"collect_list(-id) {FRAME}", f"list(-id) {FRAME}"),
            (f"max_by(id, -id) FILTER (WHERE x > 0) {FRAME}", f"min(id) FILTER (WHERE x > 0) {FRAME}"),
        ],
    ),
    (WIDE_FILTER, [("transform(a, V -> V + 1)", "list_transform(a, lambda v: v + 1)")]),
    (
        "FROM t GROUP BY k ORDER BY k",
        [
            ("count_if(x > 0)", "count(*) FILTER (WHERE x > 0)"),
            ("variance(x)", "var_samp(x)"),
            ("kurtosis(x)", "kurtosis_pop(x)"),
            ("percentile(x, 0.9)", "quantile_cont(x, 0.9)"),
            ("min_by(id, id % 3)", "first(id ORDER BY id % 3, id)"),
            ("max_by(id, to_timestamp_nanos(id))", "max(id)"),
            ("collect_set(id % 7)", "list_sort(list(DISTINCT id % 7))"),
            ("collect_list(id ORDER BY x DESC NULLS LAST)", "list(id ORDER BY x DESC NULLS LAST, id)"),
        ],
    ),
]


def make_row(generator, number):
    def maybe(value):
        return None if generator.random() < 0.15 else value

    document = {"n": maybe(-number), "tags": generator.choices(["", "é", 'a"b', "😀"], k=generator.randrange(4))}
    return {
        "id": number,
        "k": generator.randrange(4),
        "x": maybe(generator.uniform(-5, 5)),
        "a": maybe([maybe(generator.randrange(-9, 9)) for _ in range(generator.randrange(5))]),
        "js": maybe(json.dumps(document)),
    }


def write_query(clauses, pairs, side):
    return "SELECT " + ", ".join(f"{pair[side]} AS c{index}" for index, pair in enumerate(pairs)) + " " + clauses


class CollectionFunctions(Case):
    def test_results_match_duckdb_for_any_row_order_and_cluster(self):
        generator = random.Random(49)
        rows = [make_row(generator, number) for number in range(ROWS)]
        results = []
        for workers in (1, 2):
            folder = self.folder / str(workers)
            folder.mkdir()
            generator.shuffle(rows)
            for part in range(workers):
                pq.write_table(pa.Table.from_pylist(rows[part::workers]), folder / f"{part}.parquet")
            with start_cluster(folder, workers, workers, "512MiB") as cluster:
                tables = [cluster.query(write_query(*query, 0), "--table=t=*.parquet") for query in QUERIES]
            results.append([table.to_pydict() for table in tables])
        self.assertEqual(*results)
        with duckdb.connect() as peer:
            peer.register("t", pa.Table.from_pylist(rows))
            for (clauses, pairs), found in zip(QUERIES, results[0], strict=True):
                columns = zip(*peer.sql(write_query(clauses, pairs, 1)).fetchall(), strict=True)
                for pair, values, expected in zip(pairs, found.values(), columns, strict=True):
                    with self.subTest(pair[0]):
                        self.assertTrue(is_close(values, list(expected)), f"\n{values}\n{expected}")
