-- The planner omitted the shuffle below a window because a LIMIT left few rows. Ballista then repartitioned within the
-- stage, and each task returned all rows. The fix is in crates/sql-distributed/src/workarounds/reset_properties_after_shuffle.rs.
-- cluster: --workers 2 --threads 1 --memory 4GiB

-- name: minimized
WITH l2 AS (SELECT x1.id_ash AS c0, x1.t_ash AS c1 FROM ash AS x1 ORDER BY c0 DESC, c1 LIMIT 9) SELECT min(n4.c1) OVER (PARTITION BY z5.c0 ORDER BY n4.c1) AS c0 FROM (SELECT q3.c1 AS c1 FROM l2 AS q3) AS n4 LEFT JOIN l2 AS z5 ON (n4.c1 = z5.c1);

-- name: original
WITH l2 AS (SELECT x1.id_ash AS c0, x1.t_ash AS c1 FROM ash AS x1 ORDER BY c0 DESC, c1 LIMIT 9) SELECT date_trunc('month', (min((n4.c1 + INTERVAL '1' DAY)) OVER (PARTITION BY z5.c0 ORDER BY n4.c1) + INTERVAL '1' DAY)) AS c0, upper('ab') AS c1, coalesce(CAST(extract(month FROM n4.c0) AS BIGINT), (z5.c0 / 3)) AS c2, substr('%', 1, 1) AS c3 FROM (SELECT max(DATE '2024-03-23') OVER ( ORDER BY q3.c0, q3.c1 ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING) AS c0, q3.c1 AS c1, max(DATE '2024-03-23') OVER ( ORDER BY q3.c0, q3.c1 ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING) AS c2 FROM l2 AS q3) AS n4 LEFT JOIN l2 AS z5 ON (n4.c1 = z5.c1);
