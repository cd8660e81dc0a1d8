-- Ballista replanned a self join below a window, and the window failed because its input was not sorted. The fix is in
-- crates/sql-distributed/src/workarounds/join_barrier.rs.
-- cluster: --workers 1 --threads 1 --memory 4GiB

-- name: minimized
SELECT count(*) OVER (PARTITION BY o2.p_elm) AS c1 FROM elm AS c1 JOIN elm AS o2 USING (k);

-- name: original
-- ordered
WITH j4 AS (SELECT o2.k AS c0, (count(*) OVER (PARTITION BY o2.p_elm) - min(CAST(extract(day FROM f3.t_yew) AS BIGINT)) OVER (PARTITION BY f3.n_yew)) AS c1 FROM elm AS c1 JOIN elm AS o2 USING (k) JOIN yew AS f3 ON (c1.k = f3.k) AND (o2.id_elm IS DISTINCT FROM f3.id_yew)) SELECT greatest(count((j5.c1 - j5.c1)) FILTER (WHERE (j5.c1 = CAST(TRUE AS BIGINT))), count((j5.c1 - j5.c1)) FILTER (WHERE (j5.c1 = CAST(TRUE AS BIGINT)))) AS c0, nullif(CAST(extract(day FROM TIMESTAMP '2024-03-21 02:00:00') AS BIGINT), coalesce(count(DISTINCT j5.c0) FILTER (WHERE (j5.c1 <= nullif(j5.c1, j5.c1))), count((j5.c1 - j5.c1)) FILTER (WHERE (j5.c1 = CAST(TRUE AS BIGINT))))) AS c1, bool_or((j5.c0 > 8)) AS c2, bool_or((j5.c0 > 8)) AS c3 FROM j4 AS j5 GROUP BY GROUPING SETS (()) ORDER BY c2 DESC NULLS LAST, c3, c0, c1 DESC LIMIT 6 OFFSET 3;
