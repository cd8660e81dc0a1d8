"""Every aggregate and window function keeps the worker's memory limit on four times as much data.

The functions come from `sheaf sql --functions`. Each runs with even keys and with 90% of the rows on one key. Windows
and aggregates of strings read few wide rows. Grouped aggregates of numbers would drop the padding, so they read many
narrow rows. The functions of a family share a query, which is cheaper and needs more memory than each alone.

Memory is the worker's anonymous resident set, since the kernel can drop the pages of the executable.

`SHEAF_FUNCTIONS=median,ntile` selects functions. Each case is one kind of query.
"""

import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM, Case
from standing_cluster import StandingCluster

LIMIT = 96 << 20
TEXT_BYTES = 1000
# A query can read a key, `x` and `y` of a narrow row.
ROWS = {"narrow": 4 * LIMIT // 24, "wide": 4 * LIMIT // TEXT_BYTES}
KEYS = 5000


def calls(names, arguments):
    return [f"{name}({arguments})" for name in names.split()]


RANKS = [*calls("row_number rank dense_rank percent_rank cume_dist", ""), "ntile(7)"]
OFFSETS = calls("lag lead", "text, 3")
POSITIONS = [*calls("first_value last_value", "text"), "nth_value(text, 3)"]
# These families are both grouped aggregates and window functions.
INCREMENTAL = [
    [
        *calls("count sum avg stddev stddev_pop var var_pop skewness kurtosis", "x"),
        *calls("bit_and bit_or bit_xor", "y"),
        *calls("bool_and bool_or count_if", "x > 0.5"),
    ],
    calls("corr covar_pop covar_samp regr_avgx regr_avgy regr_count", "x, y"),
    calls("regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy", "x, y"),
    [*calls("min max", "text"), "any_value(upper(text))", *calls("min_by max_by", "text, x")],
    calls("approx_distinct approx_count_distinct", "text"),
    ["count(DISTINCT text)", *calls("sum avg", "DISTINCT y")],
    ["mode(text)"],
    ["median(y)", *calls("percentile percentile_cont", "x, 0.9")],
    ["approx_median(y)", *calls("approx_percentile approx_percentile_cont percentile_approx", "x, 0.9")],
]
HYPOTHESIS_TESTS = [
    calls("corr_p spearman spearman_p", "x, y"),
    calls("kendall kendall_p", "x, y"),
    calls("chi_squared chi_squared_p mutual_information mutual_information_p", "x > 0.5, y % 7"),
    calls("chi_squared_fit chi_squared_fit_p", "y, x + 1"),
    calls("anova anova_p", "y % 7, x"),
    calls("ks ks_p", "y % 2, x"),
    [*calls("ks_normal ks_normal_p", "y / 1e7"), *calls("ks_uniform ks_uniform_p", "x")],
]
AGGREGATES = INCREMENTAL + HYPOTHESIS_TESTS
ONLY_GROUPED = [*calls("first_value last_value", "text ORDER BY x"), "nth_value(text, 3 ORDER BY x)", "grouping(k)"]
# Their result for the hot key is larger than the limit.
COLLECTORS = [
    "array_agg(text ORDER BY x)",
    *calls("collect_list collect_set", "text"),
    "string_agg(text, ',' ORDER BY x)",
]
# The engine rejects a sliding frame for the functions with these prefixes.
NOT_SLIDING = ("bit_and", "bit_or", "string_agg", "approx_distinct")


def get_name(call):
    return call.partition("(")[0]


def list_functions():
    functions = json.loads(subprocess.check_output([PROGRAM, "sql", "--functions", "-o", "json"]))
    return {function["name"] for function in functions if function["kind"] != "scalar"}


class FunctionMemory(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.selected = set(filter(None, os.environ.get("SHEAF_FUNCTIONS", "").split(","))) or list_functions()
        assert cls.selected <= list_functions(), f"SHEAF_FUNCTIONS has an unknown name: {cls.selected}"
        cls.cluster = cls.enterClassContext(StandingCluster(cls.folder))

    def create_table(self, table):
        path = self.folder / f"{table}.parquet"
        if not path.exists():
            rows = ROWS[table]
            random, number = np.random.default_rng(1), np.arange(rows)
            columns = {"even": number % KEYS, "hot": np.where(number % 10, 0, number // 10 % KEYS)}
            columns |= {"x": random.random(rows), "y": random.integers(rows, size=rows)}
            if table == "wide":
                columns["text"] = [str(y).ljust(TEXT_BYTES, "x") for y in columns["y"]]
            pq.write_table(pa.table(columns), path, row_group_size=rows // 100, use_dictionary=False)
        return path

    def run_within_limit(self, sql, table):
        """Uses a new worker, whose allocator holds nothing from other queries, and fails as soon as it is too large."""
        cluster, path = self.cluster, self.create_table(table)
        worker = cluster.start(f"worker --join {cluster.addresses[0]} --threads 2 --memory {LIMIT} --allow store")
        try:
            cluster.wait_until(lambda: cluster.describe_worker(worker), "the worker to join")
            command = [PROGRAM, "sql", sql, f"--table={table}={path}", "-o", "json", "--quiet"]
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
            with subprocess.Popen(command, env=cluster.environment, **pipes) as client, ThreadPoolExecutor(1) as reader:
                output = reader.submit(client.communicate, timeout=3600)
                try:
                    while wait([output], timeout=0.02).not_done:
                        kib = int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{worker.pid}/status").read_text())[1])
                        self.assertLessEqual(kib << 10, LIMIT, f"the worker exceeded its limit in {sql}")
                finally:
                    client.terminate()
                return client.returncode, *output.result()
        finally:
            cluster.kill(worker)

    def check(self, family, key, window):
        is_grouped, is_collector = window is None, family[0] in COLLECTORS
        table = "narrow" if is_grouped and not any("text" in call for call in family) else "wide"
        values = [call if is_grouped else f"{call.replace(' ORDER BY x', '')} OVER ({window})" for call in family]
        if is_collector:
            values = [f"{'length' if 'string_agg' in value else 'cardinality'}({value})" for value in values]
        if not is_grouped:
            values.append("text")

        # The outer query reads every value, so that the optimizer keeps them all.
        columns = ", ".join(f"{value} AS v{index}" for index, value in enumerate(values))
        maxima = ", ".join(f"max(v{index}) AS v{index}" for index in range(len(values)))
        rows = f"SELECT {columns} FROM (SELECT *, {key} AS k FROM {table}) t {'GROUP BY k' if is_grouped else ''}"
        code, output, errors = self.run_within_limit(f"SELECT count(*) AS n, {maxima} FROM ({rows}) r", table)

        if code and is_collector and key == "hot" and (is_grouped or "UNBOUNDED" in window):
            self.assertIn(get_name(family[0]), errors)
            self.assertIn("memory", errors)
            return
        self.assertEqual(code, 0, f"{rows}\n{errors}")
        result = json.loads(output)
        self.assertEqual(result.pop("n"), KEYS if is_grouped else ROWS[table])
        self.assertEqual(sum(value is not None for value in result.values()), len(values), rows)

    def check_all(self, families, window=None, keys=("even", "hot")):
        for family in families:
            if selected := [call for call in family if get_name(call) in self.selected]:
                for key in keys:
                    with self.subTest(functions=",".join(map(get_name, selected)), key=key):
                        self.check(selected, key, window)

    def test_every_function_has_a_case(self):
        families = [RANKS, OFFSETS, POSITIONS, ONLY_GROUPED, COLLECTORS, *AGGREGATES]
        self.assertEqual({get_name(call) for family in families for call in family}, list_functions())

    def test_grouped_aggregates(self):
        self.check_all([*INCREMENTAL, ONLY_GROUPED, *([call] for call in COLLECTORS)])

    def test_grouped_hypothesis_tests(self):
        self.check_all(HYPOTHESIS_TESTS)

    def test_whole_partitions(self):
        self.check_all(AGGREGATES, "PARTITION BY k")
        ordered = "PARTITION BY k ORDER BY x ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING"
        self.check_all([POSITIONS], ordered)
        self.check_all([[call] for call in COLLECTORS], ordered, keys=["hot"])

    def test_one_large_value_is_copied_to_every_row(self):
        texts = ["z" * 300_000, *["a"] * 2999]
        pq.write_table(pa.table({"id": range(3000), "text": texts}), self.folder / "outlier.parquet")
        for rows in [
            "SELECT first_value(text) OVER (ORDER BY id) AS v FROM outlier",
            "SELECT max(text) OVER (ORDER BY id) AS v FROM outlier",
            "SELECT max(text) OVER () AS v FROM outlier",
            # With measured sizes, the string is on the probe side.
            "SELECT b.text AS v FROM outlier a JOIN (SELECT max(text) AS text, min(id) AS id FROM outlier) b"
            " ON a.id % 1 = b.id",
            # The string is on the smaller side, from which the join builds its table.
            "SELECT b.text AS v FROM generate_series(1, 300000) a(n)"
            " JOIN (SELECT max(text) AS text, min(id) AS id FROM outlier) b ON CAST(n > 3000 AS BIGINT) = b.id",
            "SELECT b.text AS v FROM outlier a ASOF JOIN (SELECT * FROM outlier WHERE id = 0) b ON a.id >= b.id",
        ]:
            with self.subTest(rows):
                code, output, errors = self.run_within_limit(f"SELECT sum(length(v)) AS n FROM ({rows}) r", "outlier")
                self.assertEqual(code, 0, errors)
                self.assertEqual(json.loads(output), {"n": 3000 * 300_000})

    def test_running_frames(self):
        self.check_all([RANKS, OFFSETS, POSITIONS, *INCREMENTAL], "PARTITION BY k ORDER BY x")
        # A test reads each distinct frame again.
        self.check_all(HYPOTHESIS_TESTS, "PARTITION BY k ORDER BY y % 3")

    def test_sliding_frames(self):
        families = [POSITIONS, COLLECTORS, *AGGREGATES]
        supported = [[call for call in family if not call.startswith(NOT_SLIDING)] for family in families]
        self.check_all(supported, "PARTITION BY k ORDER BY x ROWS 3 PRECEDING")
