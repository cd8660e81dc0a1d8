-- Defects of DataFusion's physical optimizer and operators.
-- The format is described in ../case_file.rs, and the tables are in tables.sql.

-- case: constant_after_integer_division
-- A filter on an integer quotient makes the dividend a constant, so a sort is dropped.
-- Upstream: apache/datafusion#25232; fixed by apache/datafusion#25234
-- workaround: crates/sql-planner/src/optimizer.rs
-- ordered
-- actual: 6; 5
-- correct: 5; 6
SELECT v FROM (VALUES (6), (5)) AS t (v) WHERE v / 5 = 1 ORDER BY v;

-- case: constant_after_lossy_cast
-- A filter on a lossy cast makes its input a constant, so a sort is dropped.
-- Upstream: apache/datafusion#25523; fixed by apache/datafusion#25531
-- workaround: crates/sql-planner/src/optimizer.rs
-- ordered
-- actual: 1.7; 1.2
-- correct: 1.2; 1.7
SELECT v FROM (VALUES (1.7), (1.2)) AS t (v) WHERE CAST(v AS BIGINT) = 1 ORDER BY v;

-- case: selectivity_of_date_cast
-- The selectivity of a comparison with a timestamp cast to DATE exceeds 1 and fails an assertion.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/optimizer.rs
-- tables: optimizer/selectivity_of_date_cast
-- actual: error: Selectivity is out of limit
-- correct: 3
SELECT count(*) FROM fir WHERE d_fir > CAST(t_fir AS DATE);

-- case: constant_after_outer_join
-- A constant of the null-padded side of an outer join is still taken to be constant.
-- Upstream: no report found
-- workaround: crates/sql-operators/src/workarounds/reset_equivalence_properties.rs
-- ordered
-- actual: 9; 9; NULL
-- correct: NULL; 9; 9
SELECT c FROM (SELECT 9 AS c, 1 AS j) RIGHT JOIN items ON j < k ORDER BY c NULLS FIRST;

-- case: constant_after_grouping_sets
-- A constant group key is still taken to be constant in grouping sets that omit it.
-- Upstream: no report found
-- workaround: crates/sql-operators/src/workarounds/reset_equivalence_properties.rs
-- ordered
-- actual: NULL; 1
-- correct: 1; NULL
SELECT c FROM (SELECT 1 AS c FROM items) GROUP BY ROLLUP (c) ORDER BY c NULLS LAST;

-- case: constant_in_each_union_branch
-- A top-k sort above UNION ALL ignores a column that is constant in each branch.
-- The partitions share a threshold on `b` alone, so the branch that runs first removes the other's rows. Both branches
-- are in memory, so that they always run in the same order.
-- Upstream: no report found
-- workaround: crates/sql-operators/src/workarounds/reset_equivalence_properties.rs
-- ordered
-- actual: 9, 1
-- correct: 4, 3
SELECT max(b) OVER () AS a, b FROM (VALUES (3), (4)) AS t (b) UNION ALL SELECT 9 AS a, b FROM (VALUES (1), (2)) AS t (b)
ORDER BY a, b LIMIT 1;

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

-- case: sort_below_offset
-- A sort is pushed below an OFFSET without LIMIT, which then skips other rows.
-- Upstream: no report found; related: apache/datafusion#25408
-- workaround: crates/sql-operators/src/workarounds/distribution_requirements.rs
-- ordered
-- actual: 2; 3
-- correct: 1; 2
SELECT k FROM (SELECT k FROM items ORDER BY k DESC OFFSET 1) ORDER BY k;

-- case: sort_removed_below_offset
-- The sort below an OFFSET is removed if no operator above it requires the order.
-- Ballista runs the same rule again when it replans a stage.
-- Upstream: no report found; related: apache/datafusion#23744
-- workaround: crates/sql-operators/src/workarounds/distribution_requirements.rs and require_single_partition.rs
-- actual: 3
-- correct: 1
SELECT sum(k) FROM (SELECT k FROM items ORDER BY x DESC OFFSET 2);

-- case: projection_through_sort_merge_join
-- Projection pushdown leaves a sort-merge join's filter with stale column indices.
-- Upstream: apache/datafusion#24414; fixed by apache/datafusion#24415
-- workaround: crates/sql-operators/src/workarounds/pushdown_guards.rs
-- set: datafusion.optimizer.prefer_hash_join = false
-- set: datafusion.execution.target_partitions = 2
-- actual: no rows
-- correct: 1, 1
SELECT l.j, r.k FROM (VALUES (9, 1, 0)) AS l (a, j, c) JOIN (VALUES (5, 1)) AS r (b, k) ON j = k AND a > b;

-- case: filter_on_duplicate_column_names
-- Filter pushdown resolves columns by name, and confuses two columns of the same name.
-- Upstream: apache/datafusion#25296; fixed by apache/datafusion#25259
-- workaround: crates/sql-operators/src/workarounds/pushdown_guards.rs
-- set: datafusion.execution.target_partitions = 2
-- actual: no rows
-- correct: 5, 6
SELECT a.y, b.y FROM events AS a RIGHT JOIN events AS b ON a.k = b.k
WHERE b.k <> 0 AND b.y > CASE WHEN b.y = -1 THEN b.y ELSE a.y END;

-- case: sort_merge_filter_without_columns
-- A sort-merge join takes a filter that reads no column to be true.
-- Upstream: no report found
-- workaround: crates/sql-distributed/src/planning/joins.rs
-- set: datafusion.optimizer.prefer_hash_join = false
-- set: datafusion.execution.target_partitions = 2
-- actual: 4
-- correct: 6
SELECT count(*) FROM items FULL JOIN events ON items.k = events.k AND x < NULL;

-- case: sort_merge_filter_on_non_nullable_column
-- A sort-merge outer join fails if its filter reads a non-nullable column.
-- Upstream: no report found; related: apache/datafusion#21197
-- workaround: crates/sql-distributed/src/planning/joins.rs
-- set: datafusion.optimizer.prefer_hash_join = false
-- set: datafusion.execution.target_partitions = 2
-- actual: error: declared as non-nullable
-- correct: 1; 2; 3
SELECT k FROM (SELECT 2 AS c) RIGHT JOIN items ON c = k AND c IS DISTINCT FROM x;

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

-- case: comparison_in_window_key
-- No sort satisfies a window whose key compares an expression of unknown range.
-- Upstream: not searched
-- workaround: crates/sql-planner/src/workarounds/sort_key_ranges.rs
-- actual: error: does not satisfy
-- correct: 3; 3; 3
SELECT count(*) OVER (PARTITION BY x % 7 > 0) FROM items;
