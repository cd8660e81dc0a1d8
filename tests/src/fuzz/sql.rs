//! Fuzz target: SQL text, through the size limits, the rewrites of the syntax tree and the logical optimizer. Nothing
//! is executed.

use sheaf_data_shards::query::QueryRequest;
use sheaf_data_shards::query::planned_query::AdhocQueryPlan;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::predicate;
use sheaf_sql_planner::session::create_session;
use sheaf_table_spec::TableSpec;

use super::{FuzzTarget, InputParser, ScratchStore, copy_seeds};

pub(super) const TARGET: FuzzTarget = FuzzTarget { name: "sql", seeds: || copy_seeds(SEEDS), tokens: TOKENS, open };

const ROWS: &[u8] = br#"{"id": 1, "x": 0.5, "g": "a", "day": "2026-01-31", "v": [1, 2]}"#;

const SEEDS: &[&[u8]] = &[
    b"SELECT id + 1 AS n, -x * 2, g || 'b', CASE WHEN x > 0 THEN 1 ELSE 0 END FROM t WHERE id IN (1, 2) AND NOT g LIKE 'a%'",
    b"SELECT CAST(x AS DECIMAL(10, 2)), id::text, day + INTERVAL '1' DAY, extract(year FROM day) FROM t",
    b"SELECT g, count(*), sum(x) FILTER (WHERE id > 0) FROM t GROUP BY ROLLUP (g) HAVING count(*) > 1 ORDER BY 2 DESC LIMIT 3",
    b"WITH u AS (SELECT id, x FROM t) SELECT * EXCLUDE (v) FROM t LEFT JOIN u USING (id)",
    b"SELECT lag(x, 1) OVER w, avg(x) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND CURRENT ROW) FROM t WINDOW w AS (ORDER BY day)",
    b"SELECT id, x FROM t UNION ALL SELECT 1, 2 EXCEPT SELECT * FROM (VALUES (1, 2)) AS c (a, b)",
    b"SELECT id FROM t WHERE EXISTS (SELECT 1 FROM t AS u WHERE u.id = t.id) AND x > (SELECT avg(x) FROM t)",
    b"SELECT DISTINCT ON (g) g, round(x, 1), substr(g, 1, 2) FROM t ORDER BY g, id NULLS FIRST",
    b"SELECT v[1], t.v[1][2], CAST(v AS ARRAY<STRUCT<a INT, b INT[]>>) FROM t",
    b"FROM t |> WHERE x > 0 |> SELECT id, x",
    br"SET dialect = spark; SELECT `ID` / 1.5BD AS h, h + v[0], 'a\u00e9' RLIKE r'\d', transform(v, e -> (e, 1L)) FROM T ORDER BY ALL",
    b"SET dialect = spark; SELECT p, max(date(day) + INTERVAL '1 2' DAY TO HOUR) FROM t LATERAL VIEW posexplode(v) w AS p, e GROUP BY CUBE (1)",
    b"SET dialect = spark; WITH u AS (SELECT * EXCEPT (v) FROM t) SELECT lag(a) OVER (ORDER BY id) FROM u PIVOT (sum(x) FOR g IN ('a'))",
    b"x BETWEEN 1 AND 2 OR g IS NOT NULL -- a condition",
];

const TOKENS: &[&str] = &[
    "(",
    ")",
    "[1]",
    "[]",
    ".a",
    ", ",
    "'",
    "\"",
    "*",
    "$a",
    "/*",
    "--",
    ";",
    "::int",
    " + 1",
    " - ",
    " NOT ",
    " IS NULL",
    " NOTNULL ",
    " NULL ",
    " INTERVAL ",
    " ARRAY ",
    "ARRAY<",
    "STRUCT<a INT, b ",
    "MAP(",
    " EXPLAIN ",
    " SELECT ",
    " UNION SELECT 1, 2 ",
    " JOIN t USING (id) ",
    ", (SELECT 1) ",
    " CROSS APPLY t ",
    " PIVOT (sum(x) FOR g IN ('a')) ",
    " MEMBER OF (v) ",
    " OVER () ",
    " DISTINCT ",
    " ORDER BY 1 ",
    " GROUP BY ALL ",
    " LIMIT 1 ",
    " |> SELECT id, x ",
    " AT TIME ZONE 'UTC' ",
    " CASE ",
    " AS ",
    " day ",
];

fn open() -> InputParser {
    let scratch = ScratchStore::new();
    let tables = vec![TableSpec::from_path("t", scratch.write("t.json", ROWS))];
    let session = create_session(&scratch.stores, 0);
    Box::new(move |input| {
        let sql = String::from_utf8_lossy(input).into_owned();
        let as_condition = predicate::check(&sql, "filter");
        let request = QueryRequest { sql, tables: tables.clone(), ..QueryRequest::default() };
        let as_query =
            scratch.block_on(AdhocQueryPlan::plan(&session, &ExecutionContext::new(scratch.stores.clone()), &request, "sql"));
        as_condition.or(as_query.map(drop)).map_err(|error| error.to_string())
    })
}
