-- Defects of DataFusion's physical optimizer and operators.
-- The format is described in ../case_file.rs, and the tables are in tables.sql.

-- case: order_after_union
-- The order of sorted UNION ALL branches with equal columns is not recognized, and planning fails.
-- Upstream: no report found; related: apache/datafusion#16171
-- workaround: crates/sql-operators/src/workarounds/reset_equivalence_properties.rs
-- ordered
-- actual: error: SanityCheckPlan
-- correct: 1, 1, 10; 2, 2, 20; 2, 2, 6; 2, 2, 5; 3, 3, 30; 3, 3, 7
SELECT k AS a, k AS b, x AS c FROM items UNION ALL SELECT DISTINCT k AS a, k AS b, y AS c FROM events
ORDER BY a, b NULLS FIRST, c DESC;

-- case: order_of_window_aggregate
-- A running aggregate is taken to be sorted whatever its nulls, frame and partitions.
-- Upstream: no report found
-- workaround: crates/sql-operators/src/workarounds/reset_equivalence_properties.rs
-- ordered
-- actual: NULL; 2; 3
-- correct: 2; 3; NULL
SELECT max(nullif(k, 1)) OVER (ORDER BY k) AS m FROM items ORDER BY m NULLS LAST;

-- case: negative_zero_dropped_by_top_k
-- A top-k sort puts -0.0 before 0.0, but its filter takes them as equal.
-- Upstream: no report found; related: apache/datafusion#22490
-- workaround: crates/sql-operators/src/workarounds/top_float_keys.rs
-- actual: 0
-- correct: 20000
SELECT value FROM range(40000) ORDER BY round(CASE WHEN value < 20000 THEN 0.2 ELSE -0.2 END), value LIMIT 1;

-- case: nan_pruned_by_statistics
-- Parquet statistics omit NaN, so pruning drops rows that match.
-- Upstream: apache/datafusion#15812
-- workaround: crates/sql-operators/src/scan.rs
-- actual: no rows
-- correct: NaN
SELECT x FROM floats WHERE x > 5;

-- case: nan_pruned_by_dynamic_filter
-- The dynamic filter of a top-k sort prunes files whose largest value is NaN.
-- Upstream: no report found; related: apache/datafusion#15812
-- workaround: crates/sql-planner/src/session.rs
-- actual: 3.0
-- correct: NaN
SELECT x FROM float_parts ORDER BY x DESC NULLS LAST LIMIT 1;
