-- A sorted join over a UNION lost its rows when Ballista converted the broadcast join to a shuffle join. The fix is in
-- crates/sql-distributed/src/stages/mod.rs.
-- cluster: --workers 2 --threads 1 --memory 4GiB

-- name: minimized
-- ordered
SELECT -2 AS c2, 1 AS c3 FROM (SELECT 1 AS c0, sum(1) AS c1 FROM yew AS o1 LEFT JOIN oak AS k3 ON TRUE UNION SELECT 9 AS c0, 7 AS c1) AS p4 JOIN ash AS x5 ON (p4.c0 = x5.n_ash) ORDER BY c3, c0, c1 DESC, c2 NULLS FIRST;

-- name: original
-- ordered
SELECT abs((x5.p_ash - x5.p_ash)) AS c0, (SELECT count(j6.g) FROM bay AS j6) AS c1, -2 AS c2, abs((x5.k / 3)) AS c3 FROM (SELECT sum(CAST(extract(month FROM k3.d_oak) AS BIGINT)) AS c0, sum(CAST(extract(month FROM k3.d_oak) AS BIGINT)) AS c1, max(CAST(r2.t_oak AS DATE)) AS c2 FROM yew AS o1 JOIN oak AS r2 ON (o1.k = r2.k) AND (o1.k IS DISTINCT FROM r2.n_oak) LEFT JOIN oak AS k3 ON (o1.x_yew <> k3.x_oak) UNION SELECT 9 AS c0, 7 AS c1, DATE '2024-02-18' AS c2) AS p4 JOIN ash AS x5 ON (p4.c0 = x5.n_ash) WHERE (p4.c1 IS NOT NULL) OR (p4.c0 IS NULL) ORDER BY c3, c0, c1 DESC, c2 NULLS FIRST;
