-- A sort-merge FULL JOIN ignored a filter that simplifies to null, and matched rows by their keys alone. The fix is in
-- crates/sql-distributed/src/planning/joins.rs.
-- cluster: --workers 1 --threads 1 --memory 64MiB

-- name: minimized
SELECT 1 AS c0 FROM elm AS w1 FULL JOIN ash AS f3 ON (w1.k = f3.k) AND (w1.t_elm <= CAST(NULL AS TIMESTAMP));

-- name: original
-- ordered
SELECT nullif(min(w1.id_elm) OVER ( ORDER BY w1.id_elm, w1.id_elm NULLS FIRST, f2.id_bay, f3.id_ash ROWS BETWEEN 2 PRECEDING AND CURRENT ROW), CAST(extract(month FROM w1.d_elm) AS BIGINT)) AS c0, nullif(CAST(extract(month FROM f3.d_ash) AS BIGINT), CAST(row_number() OVER ( ORDER BY w1.id_elm, f2.id_bay, f3.id_ash) AS BIGINT)) AS c1 FROM elm AS w1 LEFT JOIN bay AS f2 ON (w1.k = f2.k) FULL JOIN ash AS f3 ON (w1.k = f3.k) AND (w1.t_elm <= CAST(NULL AS TIMESTAMP)) ORDER BY c1 DESC, c0 DESC NULLS LAST LIMIT 5 OFFSET 0;
