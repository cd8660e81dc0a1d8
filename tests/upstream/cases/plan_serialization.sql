-- Information that datafusion-proto loses when it serializes a physical plan.
-- The format is described in ../case_file.rs, and the tables are in tables.sql.

-- case: serialized_ignore_nulls
-- A window function loses IGNORE NULLS.
-- Upstream: no report found
-- workaround: crates/sql-functions/src/workarounds/window_ignore_nulls.rs
-- engine: proto
-- actual: 1; 3; NULL
-- correct: 1; 1; 3
SELECT last_value(nullif(k, 2)) IGNORE NULLS OVER (ORDER BY k) FROM items;

-- case: serialized_reversed_window
-- A window function that the optimizer reversed loses its direction.
-- Upstream: no report found
-- workaround: crates/sql-functions/src/workarounds/window_ignore_nulls.rs
-- engine: proto
-- actual: 1, 2, 2; 2, 3, 3; 3, NULL, NULL
-- correct: 1, NULL, 2; 2, 1, 3; 3, 2, NULL
SELECT k, lag(k) OVER (ORDER BY k) AS a, lag(k) OVER (ORDER BY k DESC) AS b FROM items;

-- case: serialized_window_filter
-- A window aggregate loses its FILTER.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/frontend/rules/windows.rs
-- engine: proto
-- actual: 3; 3; 3
-- correct: 1; 1; 1
SELECT count(*) FILTER (WHERE k > 2) OVER () FROM items;

-- case: serialized_range_frame
-- A RANGE frame whose offset was still a string is planned differently after serialization.
-- Only the decoded frame is known not to look ahead. Its maximum is then taken to be sorted, and the sort does nothing.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/frontend/rules/windows.rs
-- engine: proto
-- ordered
-- actual: NULL; 1; 2
-- correct: 1; 2; NULL
SELECT max(k) OVER (ORDER BY k RANGE BETWEEN 2 PRECEDING AND 1 PRECEDING) AS m FROM items ORDER BY m NULLS LAST;

-- case: serialized_empty_grouping_sets
-- Grouping sets that are all empty return no rows after serialization.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/workarounds/empty_grouping_sets.rs
-- engine: proto
-- actual: no rows
-- correct: 6; 6
SELECT sum(k) FROM items GROUP BY GROUPING SETS ((), ());

-- case: serialized_deep_plan
-- A deeply nested plan exceeds protobuf's recursion limit.
-- Upstream: apache/datafusion#18602
-- workaround: crates/sql-distributed/src/workarounds/deep_plans.rs
-- engine: proto
-- actual: error: recursion limit reached
-- correct: 1; 2; 3
SELECT k + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1
+ 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1 + 1 - 1
FROM items;
