"""The registry of preprocessing workloads. Their polars programs are in `polars.py`."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

TESTS = Path(__file__).resolve().parents[3] / "tests"
FEATURES = ["amount", "qty", "price", "recent"]


@dataclass(frozen=True)
class Workload:
    title: str
    sql: str
    # A `query` runs with `sheaf sql --to`. It and a `job` write Parquet, and the other two give a few numbers.
    kind: Literal["query", "job", "train", "profile"] = "query"
    # An engine's own SQL, or None if the engine is left out.
    variants: dict[str, str | None] = field(default_factory=dict)
    # This must be the last column.
    partition_by: str | None = None
    # The section that replaces the SQL in Sheaf's job.
    point_in_time: dict[str, Any] | None = None


def read_tpch(number: int) -> Workload:
    sql = (TESTS / f"tests/tpch/q{number:02}.sql").read_text()
    variants: dict[str, str | None] = {} if number in (1, 9, 18) else {"polars": None}
    return Workload(f"TPC-H {number}", sql[sql.index("\n", sql.rindex("--")) :], variants=variants)


JOIN = "SELECT id, ts, user_id, amount, category, price FROM events JOIN items USING (item_id)"
QUANTILES = """
    SELECT user_id, median(amount) AS p50, percentile_cont(0.9) WITHIN GROUP (ORDER BY amount) AS p90,
        count(DISTINCT item_id) AS products, count(DISTINCT country) AS countries
    FROM events GROUP BY user_id"""
JSON = """
    SELECT id, get_json_object(payload, '$.page') AS page, CAST(get_json_object(payload, '$.ms') AS BIGINT) AS ms,
        get_json_object(payload, '$.client.os') AS os
    FROM logs"""
DUCKDB_JSON = """
    SELECT id, v[1] AS page, v[2]::BIGINT AS ms, v[3] AS os
    FROM (SELECT id, json_extract_string(payload, ['$.page', '$.ms', '$.client.os']) AS v FROM logs)"""
SPARK_JSON = """
    SELECT id, v.page, v.ms, v.client.os
    FROM (SELECT id, from_json(payload, 'page STRING, ms BIGINT, client STRUCT<os: STRING>') AS v FROM logs)"""
LATEST = """
    SELECT id, ts, user_id, item_id, hot_id, qty, amount, label, device, country
    FROM (SELECT *, row_number() OVER (PARTITION BY user_id ORDER BY ts DESC) AS n FROM events) ranked WHERE n = 1"""
ASOF = "SELECT id, amount, balance FROM events e ASOF LEFT JOIN balances b ON e.user_id = b.user_id AND e.ts >= b.since"
ASOF_BY_WINDOW = """
    SELECT id, amount, balance FROM (
        SELECT id, amount,
            last_value(balance) IGNORE NULLS OVER (PARTITION BY user_id ORDER BY ts, id NULLS FIRST) AS balance
        FROM (SELECT user_id, ts, id, amount, NULL AS balance FROM events
            UNION ALL SELECT user_id, since, NULL AS id, NULL AS amount, balance FROM balances) timeline
    ) filled WHERE id IS NOT NULL"""
BY_USER = "PARTITION BY user_id ORDER BY ts"
RECENT = f"avg(amount) OVER ({BY_USER} ROWS BETWEEN 9 PRECEDING AND CURRENT ROW) AS recent"
ROLLING = f"""
    SELECT id, {RECENT}, lag(amount) OVER ({BY_USER}) AS previous,
        sum(qty) OVER ({BY_USER} RANGE BETWEEN INTERVAL '7' DAY PRECEDING AND CURRENT ROW) AS weekly
    FROM events"""
POINT_IN_TIME = """
    SELECT s.user_id, as_of, count(ts) FILTER (WHERE ts >= as_of - INTERVAL '7' DAY) AS count_7d,
        count(ts) AS count_30d, sum(amount) FILTER (WHERE ts >= as_of - INTERVAL '7' DAY) AS sum_7d,
        sum(amount) AS sum_30d
    FROM snapshots s LEFT JOIN events e ON e.user_id = s.user_id AND ts < as_of AND ts >= as_of - INTERVAL '30' DAY
    GROUP BY s.user_id, as_of"""
TRAIN = f"""
    SELECT amount, qty, price, {RECENT}, label, CASE WHEN id % 10 = 0 THEN 'test' ELSE 'train' END AS part
    FROM events JOIN items USING (item_id)"""
STRINGS = """
    SELECT id, lower(trim(email)) AS address, split_part(url, '/', 4) AS section, length(url) AS letters, {} AS product
    FROM logs"""

DEFAULT = {
    "recent": Workload("Last three days of ninety", "SELECT * FROM events WHERE ts >= TIMESTAMP '2026-03-29 00:00:00'"),
    "quantiles": Workload("Quantiles and distinct counts per user", QUANTILES),
    "json": Workload(
        "Three JSON fields", JSON, "job", {"duckdb": DUCKDB_JSON, "spark": SPARK_JSON, "datafusion": None}
    ),
    "many-groups": Workload(
        "1.8 million groups",
        "SELECT item_id, count(*) AS n, sum(qty) AS units, sum(amount) AS total, avg(amount) AS mean, "
        "stddev(amount) AS deviation FROM events GROUP BY item_id",
    ),
    "few-groups": Workload(
        "200 groups",
        "SELECT country, device, count(*) AS n, sum(amount) AS total, avg(amount) AS mean, "
        "stddev(amount) AS deviation FROM events GROUP BY country, device",
    ),
    "join": Workload("Join with two million rows", JOIN),
    "join-job": Workload("The same join as a job", JOIN, "job"),
    "skewed-join": Workload(
        "Join with 60% of the rows on one key",
        "SELECT category, count(*) AS n, sum(qty * price) AS revenue "
        "FROM events JOIN items ON hot_id = items.item_id GROUP BY category",
    ),
    "latest": Workload("Latest row per key", LATEST),
    "asof": Workload("ASOF join", ASOF, variants={"datafusion": ASOF_BY_WINDOW, "spark": ASOF_BY_WINDOW}),
    "partition": Workload("CSV to 40 partitions", "SELECT * FROM raw_events", "job", partition_by="country"),
    "rolling": Workload("Rolling features", ROLLING),
    "point-in-time": Workload(
        "Point-in-time features",
        POINT_IN_TIME,
        "job",
        point_in_time={
            "rows": "snapshots",
            "by": "user_id",
            "windows": ["7d", "30d"],
            "events": {"count": True, "sum": "amount"},
        },
    ),
    "train": Workload("Window, join and logistic regression", TRAIN, "train"),
    "strings": Workload(
        "Strings and a regex",
        STRINGS.format("regexp_extract(url, '/item/([0-9]+)', 1)"),
        "job",
        {"datafusion": STRINGS.format("regexp_match(url, '/item/([0-9]+)')[1]")},
    ),
    "profile": Workload("Data profile", "SELECT * FROM events", "profile"),
    **{f"tpch-{number}": read_tpch(number) for number in (1, 9, 18)},
}
TPCH = {f"tpch-{number}": read_tpch(number) for number in range(1, 23)}
# These queries are not in the repository. Spark divides integers and sorts nulls differently, so its answers differ.
TPCDS = {
    f"tpcds-{number}": Workload(f"TPC-DS {number}", "", variants={"polars": None, "spark": None})
    for number in range(1, 100)
}
WORKLOADS = DEFAULT | TPCH | TPCDS
