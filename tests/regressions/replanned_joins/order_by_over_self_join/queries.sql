-- Ballista swapped the sides of a hash join whose output order ORDER BY relied on, so the rows were out of order. The
-- fix is in crates/sql-distributed/src/workarounds/join_barrier.rs.
-- cluster: --workers 1 --threads 1 --memory 4GiB

-- name: minimized
-- ordered
SELECT l4.d_ash AS c0 FROM ash AS l4 JOIN ash AS p5 USING (k) ORDER BY c0;

-- name: original
-- ordered
WITH q3 AS (SELECT CASE WHEN (g2.b_yew >= TRUE) THEN floor(m1.x_ash) ELSE (m1.x_ash + m1.x_ash) END AS c0, nullif(upper(g2.s_yew), m1.s_ash) AS c1, least(CAST(g2.t_yew AS DATE), m1.d_ash) AS c2 FROM ash AS m1 FULL JOIN yew AS g2 ON (m1.k = g2.k) ORDER BY c2 DESC, c0 NULLS FIRST, c1 OFFSET 2) SELECT l4.d_ash AS c0 FROM ash AS l4 JOIN ash AS p5 USING (k) ORDER BY c0 OFFSET 5;
