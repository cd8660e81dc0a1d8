-- Defects of DataFusion's logical optimizer.
-- The format is described in ../case_file.rs, and the tables are in tables.sql.

-- case: filter_below_global_aggregate
-- A constant filter is pushed below an aggregate without GROUP BY, which still returns its row.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/optimizer.rs
-- actual: 1, NULL
-- correct: no rows
SELECT * FROM (SELECT 1 AS c, min(k) AS m FROM items) WHERE c = 3;

-- case: distinct_split_changes_type
-- Splitting an aggregate for DISTINCT changes the type of a decimal sum.
-- Upstream: apache/datafusion#17815
-- workaround: crates/sql-planner/src/optimizer.rs
-- actual: error: Invalid comparison operation
-- correct: 2
SELECT count(DISTINCT k) FROM (SELECT k, CAST(y AS DECIMAL(12, 3)) AS p FROM events) HAVING sum(p) <> max(p);

-- case: eager_boolean_case
-- A boolean CASE evaluates a branch for rows that its condition excludes.
-- Upstream: apache/datafusion#25143
-- workaround: crates/sql-planner/src/workarounds/simplifier_guards.rs
-- actual: error: Divide by zero
-- correct: false; true
SELECT CASE WHEN n > 0 THEN 10 / n > 1 ELSE false END FROM (VALUES (0), (1)) AS t (n);

-- case: xor_of_null
-- `x ^ x` is 0 for a null `x`.
-- Upstream: apache/datafusion#24246
-- workaround: crates/sql-planner/src/workarounds/simplifier_guards.rs
-- actual: 0
-- correct: NULL
SELECT n ^ n FROM (VALUES (CAST(NULL AS INT))) AS t (n);

-- case: intersected_in_lists
-- Two IN lists are combined as sets, which ignores nulls.
-- Upstream: apache/datafusion#24246
-- workaround: crates/sql-planner/src/workarounds/simplifier_guards.rs
-- actual: false
-- correct: NULL
SELECT n IN (1, 2, 3, 4) AND n IN (5, 6, 7, 8) FROM (VALUES (CAST(NULL AS BIGINT))) AS t (n);

-- case: array_has_as_in_list
-- `array_has` of a written-out list is null instead of false if an element is null.
-- Upstream: apache/datafusion#24246
-- workaround: crates/sql-functions/src/workarounds/array_has.rs
-- actual: NULL
-- correct: false
SELECT array_has([n, 1], 2) FROM (VALUES (CAST(NULL AS BIGINT))) AS t (n);

-- case: negative_zero_in_list
-- 0.0 in a long IN list does not match -0.0.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/workarounds/simplifier_guards.rs
-- actual: false
-- correct: true
SELECT x IN (0.0, 1.0, 2.0, 3.0, 4.0) FROM (VALUES (CAST('-0.0' AS DOUBLE))) AS t (x);

-- case: unwrapped_decimal_cast
-- A cast that drops decimal digits is removed from a comparison.
-- Upstream: apache/datafusion#22142
-- workaround: crates/sql-planner/src/workarounds/cast_unwrapping.rs
-- actual: false
-- correct: true
SELECT CAST(p AS BIGINT) = 20 FROM (VALUES (CAST(20.26 AS DECIMAL(6, 2)))) AS t (p);

-- case: unwrapped_try_cast
-- A TRY_CAST that can give null is removed from a comparison.
-- Upstream: apache/datafusion#22142
-- workaround: crates/sql-planner/src/workarounds/cast_unwrapping.rs
-- actual: true
-- correct: NULL
SELECT TRY_CAST(n AS TINYINT) > 5 FROM (VALUES (300)) AS t (n);

-- case: unwrapped_time_unit_cast
-- A timestamp literal is truncated to the unit of the column that it is compared with.
-- Upstream: apache/datafusion#22142
-- workaround: crates/sql-planner/src/workarounds/cast_unwrapping.rs
-- actual: true
-- correct: false
SELECT t >= TIMESTAMP '1970-01-01 00:00:20.0005' FROM (VALUES (to_timestamp_millis(20000))) AS v (t);

-- case: unwrapped_time_zone_cast
-- A cast that assigns a time zone is removed from a comparison.
-- Upstream: apache/datafusion#25095
-- workaround: crates/sql-planner/src/workarounds/cast_unwrapping.rs
-- actual: false
-- correct: true
SELECT (t AT TIME ZONE 'Europe/Berlin') = '2024-01-01T11:00:00Z'
FROM (VALUES (TIMESTAMP '2024-01-01 12:00:00')) AS v (t);

-- case: unique_key_after_unnest
-- A group key is still taken to be unique after `unnest`.
-- Upstream: apache/datafusion#24787
-- workaround: crates/sql-planner/src/workarounds/functional_dependencies.rs
-- actual: 2; 2; 3; 3
-- correct: 2; 3
SELECT DISTINCT k FROM (SELECT k, unnest([1, 2]) FROM (SELECT k FROM events GROUP BY k));

-- case: unique_key_after_group_by
-- A former unique key is taken to determine the other keys of a later GROUP BY.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/workarounds/functional_dependencies.rs
-- actual: 2; 2; 3
-- correct: 2; 3
SELECT DISTINCT k FROM (SELECT g.k, y FROM (SELECT k FROM items GROUP BY k) AS g JOIN events ON g.k = events.k
GROUP BY g.k, y);

-- case: common_partition_key_with_and_without_alias
-- Common subexpression elimination gives a shared window key an alias only in the calls that have none themselves, and a
-- debug assertion of the physical planner then takes the keys to differ. Builds without debug assertions are correct.
-- Upstream: the tracker was not searched
-- workaround: tests/python/test_windows.py
-- actual: error: all window expressions shall have the same sort keys
-- correct: 3, 1; 4, 1
SELECT sum(v + (1 + 1)) OVER (PARTITION BY v % 9 ORDER BY v), count(v) OVER (PARTITION BY v % 9 ORDER BY v)
FROM (VALUES (1), (2)) AS t (v);
