-- Ballista replanned an anti join below a window, and the window failed because its input was not sorted. The fix is in
-- crates/sql-distributed/src/workarounds/join_barrier.rs.
-- cluster: --workers 1 --threads 1 --memory 4GiB

-- name: minimized
SELECT sum(j6.c0) OVER (PARTITION BY j6.c0) AS c2 FROM (SELECT CAST(1 AS DECIMAL(12, 3)) AS c0 FROM yew AS w2) AS j6 WHERE (NOT EXISTS (SELECT 1 FROM bay AS k7 WHERE (k7.p_bay = j6.c0)));

-- name: original
-- ordered
SELECT (sum(j6.c0) OVER (PARTITION BY j6.c0) - sum(j6.c0) OVER (PARTITION BY j6.c0)) AS c0, 6 AS c1, sum(j6.c0) OVER (PARTITION BY j6.c0) AS c2 FROM (SELECT sum(m3.c0) AS c0 FROM (SELECT (w2.p_yew + c1.p_yew) AS c0, ((c1.p_yew - w2.p_yew) - w2.p_yew) AS c1 FROM yew AS c1 JOIN yew AS w2 ON (w2.t_yew = TIMESTAMP '2024-03-26 23:00:00')) AS m3 LEFT ANTI JOIN yew AS w4 ON (m3.c1 = w4.p_yew) JOIN fir AS s5 ON (m3.c0 IS DISTINCT FROM s5.p_fir) WHERE (s5.b_fir <> TRUE)) AS j6 WHERE (NOT EXISTS (SELECT 1 FROM bay AS k7 WHERE (k7.p_bay = j6.c0) AND (k7.p_bay IS DISTINCT FROM j6.c0))) AND (j6.c0 IS NOT NULL) ORDER BY c1 DESC, c2, c0 DESC LIMIT 11 OFFSET 0;

-- name: original for DuckDB
SELECT (sum(j6.c0) OVER (PARTITION BY j6.c0) - sum(j6.c0) OVER (PARTITION BY j6.c0)) AS c0, 6 AS c1, sum(j6.c0) OVER (PARTITION BY j6.c0) AS c2 FROM (SELECT sum(m3.c0) AS c0 FROM (SELECT (w2.p_yew + c1.p_yew) AS c0, ((c1.p_yew - w2.p_yew) - w2.p_yew) AS c1 FROM yew AS c1 JOIN yew AS w2 ON (w2.t_yew = TIMESTAMP '2024-03-26 23:00:00')) AS m3 ANTI JOIN yew AS w4 ON (m3.c1 = w4.p_yew) JOIN fir AS s5 ON (m3.c0 IS DISTINCT FROM s5.p_fir) WHERE (s5.b_fir <> TRUE)) AS j6 WHERE (NOT EXISTS (SELECT 1 FROM bay AS k7 WHERE (k7.p_bay = j6.c0) AND (k7.p_bay IS DISTINCT FROM j6.c0))) AND (j6.c0 IS NOT NULL) ORDER BY c1 DESC, c2, c0 DESC LIMIT 11 OFFSET 0;
