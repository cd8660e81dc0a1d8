-- A sort over a UNION ALL of joins returned wrong rows after Ballista replanned a broadcast join. The fix is in
-- crates/sql-distributed/src/stages/mod.rs. The query is not minimized: the planner now handles it correctly even without that fix.
-- cluster: --workers 2 --threads 1 --memory 4GiB

-- name: original
-- ordered
SELECT g5.d_yew AS c0, CAST(extract(day FROM (g5.t_yew + INTERVAL '1' DAY)) AS BIGINT) AS c1 FROM (SELECT min(CAST(j1.t_ash AS DATE)) AS c0 FROM ash AS j1 LEFT SEMI JOIN fir AS q2 ON (j1.x_ash = q2.x_fir) AND (j1.k = q2.k) GROUP BY GROUPING SETS (()) HAVING (min(CAST(j1.t_ash AS DATE)) IS NOT DISTINCT FROM DATE '2024-03-07')) AS y3 LEFT JOIN bay AS t4 ON (y3.c0 = t4.d_bay) AND (t4.k >= 0) NATURAL RIGHT JOIN yew AS g5 UNION ALL SELECT min(r8.d_bay) OVER ( ORDER BY w6.id_ash DESC, r7.id_yew, r8.id_bay DESC ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW) AS c0, w6.id_ash AS c1 FROM ash AS w6 LEFT JOIN yew AS r7 USING (k) JOIN bay AS r8 ON (r7.s_yew = r8.g) OR (r7.b_yew < TRUE) WHERE (w6.t_ash IS NOT NULL) AND (r7.t_yew < TIMESTAMP '2024-03-09 12:00:00') ORDER BY c0 DESC, c1 DESC NULLS LAST OFFSET 3;

-- name: original for DuckDB
SELECT g5.d_yew AS c0, CAST(extract(day FROM (g5.t_yew + INTERVAL '1' DAY)) AS BIGINT) AS c1 FROM (SELECT min(CAST(j1.t_ash AS DATE)) AS c0 FROM ash AS j1 SEMI JOIN fir AS q2 ON (j1.x_ash = q2.x_fir) AND (j1.k = q2.k) GROUP BY GROUPING SETS (()) HAVING (min(CAST(j1.t_ash AS DATE)) IS NOT DISTINCT FROM DATE '2024-03-07')) AS y3 LEFT JOIN bay AS t4 ON (y3.c0 = t4.d_bay) AND (t4.k >= 0) NATURAL RIGHT JOIN yew AS g5 UNION ALL SELECT min(r8.d_bay) OVER ( ORDER BY w6.id_ash DESC, r7.id_yew, r8.id_bay DESC ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW) AS c0, w6.id_ash AS c1 FROM ash AS w6 LEFT JOIN yew AS r7 USING (k) JOIN bay AS r8 ON (r7.s_yew = r8.g) OR (r7.b_yew < TRUE) WHERE (w6.t_ash IS NOT NULL) AND (r7.t_yew < TIMESTAMP '2024-03-09 12:00:00') ORDER BY c0 DESC, c1 DESC NULLS LAST OFFSET 3;
