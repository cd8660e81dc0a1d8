-- Defects of DataFusion's functions, casts and window frames, and of the Arrow kernels below them.
-- The format is described in ../case_file.rs, and the tables are in tables.sql.

-- case: null_struct_field
-- A field of a null struct keeps its value.
-- Upstream: apache/datafusion#25120; fixed by apache/datafusion#25122
-- workaround: crates/sql-planner/src/workarounds/null_struct_fields.rs
-- actual: 10; 20; 30
-- correct: 10; NULL; NULL
SELECT (CASE WHEN k < 2 THEN s END)['a'] FROM (SELECT DISTINCT k, {'a': x} AS s FROM items);

-- case: struct_field_in_join_key
-- A join key that is computed from a struct field cannot be planned.
-- Upstream: no report found; related: apache/datafusion#22895
-- workaround: crates/sql-planner/src/workarounds/null_struct_fields.rs
-- actual: error: No field named
-- correct: 1, 2
WITH t AS (SELECT DISTINCT k, {'a': x} AS s FROM items) SELECT l.k, r.k FROM t AS l
JOIN t AS r ON l.s['a'] * 2 = r.s['a'];

-- case: percentile_precision
-- `percentile_cont` truncates the interpolation weight to six decimal places.
-- Upstream: apache/datafusion#25266
-- workaround: crates/sql-functions/src/aggregates/percentile_cont.rs
-- actual: 72.599956
-- correct: 72.6
SELECT round(percentile_cont(v, 0.95), 6) FROM (VALUES (11.0), (33.0), (77.0)) AS t (v);

-- case: to_timestamp_zone
-- `to_timestamp` with a format declares the session time zone but returns values without one.
-- Upstream: no report found
-- workaround: crates/sql-functions/src/workarounds/to_timestamp.rs
-- set: datafusion.execution.time_zone = UTC
-- actual: error: Timestamp(ns, "UTC")
-- correct: 2024-03-01T07:30:00Z; 2024-03-02T07:30:00Z
SELECT to_timestamp(s, '%d.%m.%Y %H:%M') FROM (VALUES ('01.03.2024 07:30'), ('02.03.2024 07:30')) AS t (s);

-- case: number_to_timestamp
-- A cast to TIMESTAMP reads BIGINT as seconds but other numbers as nanoseconds.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/frontend/rules/timestamps.rs
-- actual: false
-- correct: true
SELECT CAST(n AS TIMESTAMP) = CAST(CAST(n AS INT) AS TIMESTAMP) FROM (VALUES (60)) AS t (n);

-- case: distant_date_comparison
-- Comparing a date after 2262 with a timestamp overflows.
-- Upstream: no report found; related: apache/datafusion#8336
-- workaround: crates/sql-planner/src/frontend/rules/timestamps.rs
-- actual: error: exceeds the representable i64 range
-- correct: true
SELECT d > t FROM (VALUES (DATE '9999-12-31', TIMESTAMP '2024-01-01 00:00:00')) AS v (d, t);

-- case: interval_comparison
-- Arrow compares intervals field by field instead of by length.
-- Upstream: no report found; related: apache/datafusion#8468
-- workaround: crates/sql-planner/src/frontend/rules/intervals.rs
-- actual: false
-- correct: true
SELECT INTERVAL '30 hours' > INTERVAL '1 day';

-- case: grouped_max_with_nan
-- Grouped `min` and `max` keep or drop NaN depending on the order of the rows.
-- Upstream: apache/datafusion#24432
-- workaround: crates/sql-functions/src/aggregates/min_max_total_order.rs
-- actual: 1, 1.0; 2, NaN
-- correct: 1, NaN; 2, NaN
SELECT g, max(CAST(v AS DOUBLE)) FROM (VALUES (1, 'NaN'), (1, '1'), (2, '1'), (2, 'NaN')) AS t (g, v) GROUP BY g;

-- case: range_offset_over_dates
-- A bare number in a RANGE frame over dates counts months.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/frontend/rules/windows.rs
-- actual: 1; 2
-- correct: 1; 1
SELECT count(*) OVER (ORDER BY d RANGE 7 PRECEDING) FROM (VALUES (DATE '2024-01-01'), (DATE '2024-03-01')) AS t (d);

-- case: range_frame_without_arithmetic
-- RANGE frames without offsets fail for sort keys that have no arithmetic.
-- Upstream: apache/datafusion#24327; fixed by apache/datafusion#24357
-- workaround: crates/sql-planner/src/frontend/rules/windows.rs
-- actual: error: Cannot run range queries
-- correct: 1; 2
SELECT count(*) OVER (ORDER BY CAST(s AS BYTEA)) FROM (VALUES ('a'), ('b')) AS t (s);

-- case: sliding_bool_and
-- `bool_and` and `bool_or` do not support sliding frames.
-- Upstream: no report found
-- workaround: crates/sql-planner/src/frontend/rules/windows.rs
-- actual: error: retract_batch
-- correct: false; false; true
SELECT bool_and(k > 1) OVER (ORDER BY k ROWS 1 PRECEDING) FROM items;

-- case: sliding_distinct_average
-- `avg(DISTINCT x)` does not support sliding frames.
-- Upstream: no report found
-- workaround: crates/sql-functions/src/aggregates/exact/sliding_distinct.rs
-- actual: error: retract_batch
-- correct: 2.0; 2.0; 2.5
SELECT avg(DISTINCT k) OVER (ORDER BY y ROWS 1 PRECEDING) FROM events;

-- case: repeated_aggregate_sort_key
-- An aggregate panics if its ORDER BY repeats an expression.
-- Upstream: apache/datafusion#25398
-- workaround: crates/sql-planner/src/frontend/rules/aggregates.rs
-- set: datafusion.execution.target_partitions = 2
-- actual: error: panicked
-- correct: 1, 1; 2, 3; 3, 2
SELECT g, first_value(id ORDER BY id, id) FROM parts GROUP BY g;
