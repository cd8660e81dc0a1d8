"""Random queries on tables that are large enough for the rewrites of stages and for spilling agree with DuckDB.

The plans show which rewrites a query reached, and the queries together must reach each one. `SHEAF_SEED` selects other
tables and queries.
"""

import os
import random
import re
from collections import Counter

import numpy as np
import pyarrow as pa
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, total

SEED = int(os.environ.get("SHEAF_SEED", "1"))
CLUSTERS = [f"{THREE_WORKERS} --memory 64MiB", f"{ONE_WORKER} --memory 64MiB", THREE_WORKERS, ONE_WORKER]
QUERIES_PER_TEMPLATE = 8
# `[a|b]` is a random choice, and the innermost is made first.
JOIN = """events e [|LEFT|RIGHT|FULL] JOIN {} u
    ON [e.hot = u.k|e.hot IS NOT DISTINCT FROM u.k|e.hot = u.k AND e.f <> u.f|e.hot = u.k AND e.f = u.f]"""
TOTALS = "count(*) AS n, sum(e.id) AS ids, count(e.f) AS fs, max(e.tag) AS tag, sum(u.id + u.rare + u.hot) AS total"
ORDER = "[f|tag|hot|rare] [ASC|DESC] NULLS [FIRST|LAST]"
FILTER = "[|FILTER (WHERE [rare > 0|id % 2 = 2])]"
TEMPLATES = [
    f"SELECT {TOTALS} FROM {JOIN.format('users')} [|GROUP BY u.tag|GROUP BY e.f]",
    f"SELECT {TOTALS} FROM {JOIN.format('(SELECT * FROM users WHERE rare > 0 [|AND id % 2 = [0|2]])')}",
    f"SELECT id, tag FROM events ORDER BY {ORDER}, [id|-id]",
    f"SELECT id, [rank() OVER (ORDER BY {ORDER})|row_number() OVER (ORDER BY {ORDER}, id)] AS r FROM events",
    f"SELECT count(DISTINCT [f|k]) AS a, count(DISTINCT [tag|hot]) AS b, sum(id) {FILTER} AS c FROM events",
    f"""SELECT count(DISTINCT repeat(tag, 20) || k) AS a, count(DISTINCT f) {FILTER} AS b, median(k) {FILTER} AS c
        FROM events GROUP BY [hot|tag|f]""",
    f"""SELECT id, repeat(tag, 20) AS padding, sum(k) {FILTER} OVER ([|PARTITION BY hot]) AS a,
        [percent_rank|cume_dist]() OVER (PARTITION BY [hot|f] ORDER BY {ORDER}) AS b FROM events""",
    f"""SELECT id, f FROM events
        QUALIFY [row_number|rank]() OVER (PARTITION BY [hot|f|k, tag] ORDER BY {ORDER}, id) [= 1|<= 3]""",
]


def expand(template, rng):
    while "[" in template:
        template = re.sub(r"\[([^][]*)\]", lambda choice: rng.choice(choice[1].split("|")), template)
    return template


def draw_table(rows, rng):
    def with_nulls(values):
        return pa.array(values, mask=rng.random(rows) < 0.02)

    ids = np.arange(rows)
    return {
        "id": ids,
        "k": pa.array(rng.permutation(rows), mask=ids == 50),
        "hot": with_nulls(np.where(rng.random(rows) < 0.6, 7, rng.integers(-100, rows, rows))),
        "rare": np.where(ids % 50 == 0, ids, 0),
        "f": with_nulls(rng.choice([np.nan, np.inf, -np.inf, 0.0, -1.5, 2.5], rows)),
        "tag": with_nulls(rng.choice(["", "é", "a long tag of one kind", "a long tag of its kind"], rows)),
    }


def find_rewrites(sql, stages, cluster):
    plans = "".join(stage["plan"] for stage in stages)
    join_tasks = [stage["tasks"] for stage in stages if "HashJoinExec: mode=Partitioned" in stage["plan"]]
    partitions = max(map(int, re.findall(r"Hash\(\[.*\], (\d+)\)", plans)), default=3)
    is_parallel = "workers 3" in cluster and all(stage["tasks"] > 1 for stage in stages)
    return {
        "Bloom filter": "Bloom filter" in plans,
        "split key": max(join_tasks, default=0) > partitions,
        "range sort": "events ORDER BY" in sql and is_parallel,
        "range ranks": "OVER (ORDER BY" in sql and is_parallel,
        "global distinct": plans.count("Partitioned, gby=[") > 1,
        "top rows": "TopRows" in plans,
        "spill": total(stages, "spilled_bytes") > 0,
        "exchange in memory": "LocalExchangeExec" in plans,
    }


class RandomStages(QueryCase):
    def test_every_rewrite_agrees_with_duckdb(self):
        rng, choices, reached = np.random.default_rng(SEED), random.Random(SEED), Counter()
        # DuckDB prunes NaN by statistics that leave it out.
        statistics = ["id", "k", "hot", "rare", "tag"]
        self.create_table("events", draw_table(130_000, rng), write_statistics=statistics)
        self.create_table("users", draw_table(100_000, rng), write_statistics=statistics)
        for template in TEMPLATES:
            for number in range(QUERIES_PER_TEMPLATE):
                sql = expand(template, choices)
                cluster = CLUSTERS[number % len(CLUSTERS)] + (" --target-partitions 13" if number > 5 else "")
                with self.subTest(sql, cluster=cluster):
                    self.assert_matches_duckdb(sql, cluster, is_ordered="events ORDER BY" in sql)
                    reached.update(find_rewrites(sql, self.analyze(sql, cluster), cluster))
        self.assertTrue(all(reached.values()), reached)
