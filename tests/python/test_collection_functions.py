"""Lambdas, JSON functions and Spark's aggregates in the default dialect, compared with DuckDB on two cluster shapes."""

import itertools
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

# For each higher-order function, a number that it computes from the list `a` or the map `m`, and DuckDB's equivalent.
# `x`, `y` and `z` are the names of variables, and `t` is a term within the lambda. It occurs once, because the
# optimizer does not inline a column that is read twice.
HIGHER_ORDER = [
    ("array_max(transform({a}, {x} -> {x} * 2 + {t}))", "list_max([{x} * 2 + {t} for {x} in {a}])"),
    ("size(filter({a}, {x} -> ({x} + {t}) % 3 > 0))", "len(list_filter({a}, lambda {x}: ({x} + {t}) % 3 > 0))"),
    ("exists({a}, {x} -> ({x} + {t}) % 3 = 0)", "list_bool_or([({x} + {t}) % 3 = 0 for {x} in {a}])"),
    ("forall({a}, {x} -> ({x} + {t}) % 4 > 0)", "list_bool_and([({x} + {t}) % 4 > 0 for {x} in {a}])"),
    ("aggregate({a}, k, ({y}, {x}) -> {y} + {x} * {t})", "k + list_sum([{x} * {t} for {x} in {a}])"),
    ("reduce({a}, k, ({y}, {x}) -> {y} + {x}, {x} -> {x} + {t})", "[{x} + {t} for {x} in [k + list_sum({a})]][1]"),
    ("array_max(zip_with({a}, {a}, ({x}, {y}) -> {x} * {y} + {t}))", "list_max([{x} * {x} + {t} for {x} in {a}])"),
    (
        "element_at(array_sort({a}, ({y}, {z}) -> CAST(({y} - {z}) * ({u} % 2 * 2 - 1) AS INT)), 1)",
        "CASE WHEN {u} % 2 = 1 THEN list_min({a}) ELSE list_max({a}) END",
    ),
    (
        "size(map_keys(map_filter(m, ({y}, {x}) -> ({x} + {t}) % 3 > 0)))",
        "len(list_filter(map_values(m), lambda {x}: ({x} + {t}) % 3 > 0))",
    ),
    (
        "array_max(map_keys(transform_keys(m, ({x}, {y}) -> {x} + 100 * {t})))",
        "list_max([{x} + 100 * {t} for {x} in map_keys(m)])",
    ),
    (
        "array_max(map_values(transform_values(m, ({y}, {x}) -> {x} + {t})))",
        "list_max([{x} + {t} for {x} in map_values(m)])",
    ),
    (
        "array_max(map_values(map_zip_with(m, m, ({z}, {x}, {y}) -> {x} * {y} + {t})))",
        "list_max([{x} * {x} + {t} for {x} in map_values(m)])",
    ),
]
ONLY_IN_DEFAULT_DIALECT = [
    ("array_max(array_transform({a}, {x} -> [{x}, 1][1] + {t}))", "list_max([{x} + {t} for {x} in {a}])"),
    ("array_length(array_filter({a}, {x} -> {x} > {t} % 9))", "len(list_filter({a}, lambda {x}: {x} > {t} % 9))"),
    ("any_match({a}, {x} -> {x} < {t} % 9)", "list_bool_or([{x} < {t} % 9 for {x} in {a}])"),
    (
        "array_first({a}, {x} -> {x} > {t} % 5 OR {x} = array_max({a}))",
        "list_filter({a}, lambda {x}: {x} > {t} % 5 OR {x} = list_max({a}))[1]",
    ),
]


def write_call(function, side, values, names, term):
    """`u` is the term for a comparator, which has no single element that the term could read."""
    x, y, z = names
    text = function[side].format(a=values, x=x, y=y, z=z, t=term(x), u=term("k"))
    return f"CAST({text} AS BIGINT)"


def write_pairs(pairs, placement, side):
    """Returns a query with a column for each pair, in which the first lambda reads the result of the second."""
    # DuckDB's variables differ from each other and from the column `x`.
    outer_names = "pqr" if side else "xyz"
    inner_names = "uvw" if side or placement == "nested" else "xyz"
    inner_items, outer_items = [], []
    for index, (outer, inner) in enumerate(pairs):

        def write_inner(variable, inner=inner):
            return write_call(inner, side, "a", inner_names, lambda _: variable if placement == "nested" else "k")

        inner_items.append(f"{write_inner('k')} AS v{index}")
        term = write_inner if placement in ("nested", "shadowed") else lambda _, index=index: f"v{index}"
        outer_items.append(write_call(outer, side, "b", outer_names, term))

    source = f"SELECT id, k, x, b, m, {', '.join(inner_items)} FROM t"
    columns = ", ".join(f"{item} AS c{index}" for index, item in enumerate(outer_items))
    total = " + ".join(outer_items)
    return {
        "nested": f"SELECT id, {columns} FROM t",
        "shadowed": f"SELECT id, {columns} FROM t",
        "subquery": f"SELECT id, {columns} FROM ({source}) AS s",
        "cte": f"WITH s AS ({source}), u AS (SELECT * FROM s) SELECT id, {columns} FROM u",
        "filter": f"SELECT id FROM ({source}) AS s WHERE ({total}) % 2 = 0",
        "window": f"SELECT id, rank() OVER (ORDER BY {total}) FROM ({source}) AS s",
        "aggregate": f"SELECT k, sum({total}) FROM ({source}) AS s GROUP BY k",
    }[placement]


class LambdaPairs(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        generator = random.Random(7)
        lists = [[generator.sample(range(12), generator.randint(1, 4)) for _ in range(16)] for _ in range(3)]
        entries = [[(key, generator.randrange(12)) for key in keys] for keys in lists[2]]
        numbers = {name: [generator.randrange(5) for _ in range(16)] for name in "kx"}
        maps = pa.array(entries, pa.map_(pa.int64(), pa.int64()))
        rows = pa.table({"id": range(16), **numbers, "a": lists[0], "b": lists[1], "m": maps})
        pq.write_table(rows, cls.folder / "t.parquet")
        cls.peer = cls.enterClassContext(duckdb.connect())
        cls.peer.register("t", rows)
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 1, 1, "512MiB"))

    def compare(self, sql, peer_sql, dialect):
        if dialect == "default":
            sql = sql.replace("element_at(array_sort(", "spark_element_at(spark_array_sort(")
        found = self.cluster.query(sql, "--table=t=t.parquet", f"--dialect={dialect}")
        rows = zip(*(column.to_pylist() for column in found.columns), strict=True)
        self.assertEqual(sorted(rows), sorted(self.peer.sql(peer_sql).fetchall()))

    def compare_pairs(self, placements, size, count=None):
        """Runs all pairs, or the first `count` in a random order, in queries of `size` pairs."""
        generator = random.Random(8)
        for dialect, placement in itertools.product(["default", "spark"], placements):
            functions = HIGHER_ORDER + ONLY_IN_DEFAULT_DIALECT * (dialect == "default")
            pairs = generator.sample(list(itertools.product(functions, functions)), len(functions) ** 2)[:count]
            for start in range(0, len(pairs), size):
                sql, peer_sql = (write_pairs(pairs[start : start + size], placement, side) for side in (0, 1))
                with self.subTest(dialect=dialect, placement=placement, start=start):
                    self.compare(sql, peer_sql, dialect)

    def test_some_pairs_across_a_subquery_and_nested(self):
        self.compare_pairs(["subquery", "nested"], size=24, count=24)

    def test_every_pair_across_a_subquery_and_nested_in_full_tier(self):
        self.compare_pairs(["subquery", "nested"], size=48)

    def test_some_pairs_in_other_places(self):
        self.compare_pairs(["cte", "shadowed", "filter", "window", "aggregate"], size=6, count=6)

    def test_every_pair_in_other_places_in_full_tier(self):
        self.compare_pairs(["cte", "shadowed", "filter", "window", "aggregate"], size=8)

    def test_a_lambda_in_a_join_condition_reads_both_sides(self):
        join = "SELECT l.id, r.id FROM t AS l JOIN t AS r ON "
        for dialect in ["default", "spark"]:
            peer_sql = join + "list_max(l.a) + l.k > r.id"
            self.compare(join + "exists(l.a, v -> v + l.k > r.id)", peer_sql, dialect)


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
