-- DataFusion estimated a selectivity above 1 for a comparison with a timestamp cast to DATE, and failed an assertion.
-- The fix is in crates/sql-planner/src/optimizer.rs.
-- cluster: --workers 2 --threads 1 --memory 4GiB

-- name: minimized
SELECT n1.g AS c3 FROM fir AS n1 WHERE (n1.d_fir > CAST(n1.t_fir AS DATE));

-- name: original
-- ordered
SELECT CASE WHEN (n1.d_fir IS NOT NULL) THEN n1.x_fir ELSE n1.x_fir END AS c0, n1.p_fir AS c1, n1.t_fir AS c2, n1.g AS c3 FROM fir AS n1 WHERE (n1.d_fir > CAST(n1.t_fir AS DATE)) ORDER BY c1, c2, c3 DESC, c0 LIMIT 7 OFFSET 0;
