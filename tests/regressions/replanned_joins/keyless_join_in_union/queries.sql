-- Ballista swapped the sides of a join without keys in a branch of UNION ALL. Every task of the union then ran that
-- branch, which repeated its rows. The fix is in crates/sql-distributed/src/workarounds/stage_replanning.rs.
-- cluster: --workers 2 --threads 1 --memory 4GiB

-- name: minimized
SELECT DATE '2024-03-01' AS c1 FROM yew AS h1 GROUP BY h1.p_yew UNION ALL SELECT DATE '2024-03-01' AS c1 FROM ash AS f3 RIGHT JOIN bay AS t5 ON TRUE;

-- name: original
WITH y6 AS (SELECT CAST(extract(month FROM CAST(TIMESTAMP '2024-02-15 07:00:00' AS DATE)) AS BIGINT) AS c0, CAST(TIMESTAMP '2024-03-27 07:00:00' AS DATE) AS c1 FROM yew AS h1 WHERE (h1.x_yew IS NOT NULL) AND (h1.t_yew >= TIMESTAMP '2024-02-04 04:00:00') GROUP BY h1.p_yew UNION ALL SELECT length(t5.g) AS c0, CAST(coalesce(t5.t_bay, t5.t_bay) AS DATE) AS c1 FROM (SELECT CAST(4 AS VARCHAR) AS c0 FROM yew AS z2 RIGHT JOIN ash AS f3 ON (z2.k = f3.k) GROUP BY f3.d_ash) AS g4 RIGHT JOIN bay AS t5 ON (g4.c0 = t5.s_bay) OR (g4.c0 = t5.g) OR (g4.c0 > t5.s_bay)) SELECT (nullif(avg(coalesce(5, s8.k)) OVER (), avg(coalesce(5, s8.k)) OVER ()) + coalesce(avg(coalesce(5, s8.k)) OVER (), avg(coalesce(5, s8.k)) OVER ())) AS c0, date_trunc('month', CAST(s8.d_oak AS TIMESTAMP)) AS c1 FROM y6 AS o7 CROSS JOIN oak AS s8 WHERE (o7.c0 IS NOT NULL);
