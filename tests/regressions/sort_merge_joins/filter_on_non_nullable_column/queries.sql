-- A sort-merge outer join evaluates its filter on unmatched rows too, and failed because a column of the filter was
-- declared non-nullable. The fix is in crates/sql-distributed/src/planning/joins.rs.
-- cluster: --workers 1 --threads 2 --memory 64MiB

-- name: minimized
SELECT q4.k AS c2 FROM (SELECT 4 AS c0) AS j3 RIGHT JOIN fir AS q4 ON (j3.c0 = q4.id_fir) AND (j3.c0 IS DISTINCT FROM q4.id_fir);

-- name: original
-- ordered
SELECT (CAST(NULL AS DECIMAL(12, 3)) + (q1.p_oak + sum(q1.p_oak) OVER ( ORDER BY q1.b_oak DESC GROUPS BETWEEN 1 PRECEDING AND 2 FOLLOWING))) AS c0, coalesce(CAST(extract(day FROM q1.t_oak) AS BIGINT), CAST(row_number() OVER ( ORDER BY q1.id_oak DESC) AS BIGINT)) AS c1, CAST(dense_rank() OVER ( ORDER BY q1.x_oak) AS BIGINT) AS c2 FROM oak AS q1 WHERE (q1.id_oak <= 10) UNION SELECT (lag(abs(q4.p_fir), 2 IGNORE NULLS) OVER (PARTITION BY q4.g ORDER BY j3.c0 DESC, q4.id_fir DESC NULLS LAST) - (CAST('-2.250' AS DECIMAL(12, 3)) - lag(abs(q4.p_fir), 2 IGNORE NULLS) OVER (PARTITION BY q4.g ORDER BY j3.c0 DESC, q4.id_fir DESC NULLS LAST))) AS c0, abs(CAST(q4.b_fir AS BIGINT)) AS c1, q4.k AS c2 FROM ((SELECT 4 AS c0 UNION SELECT 0 AS c0) INTERSECT SELECT sum(abs(e2.k)) AS c0 FROM oak AS e2 WHERE (e2.g IS NOT NULL) OR (e2.n_oak IS NOT NULL) GROUP BY e2.t_oak) AS j3 RIGHT JOIN fir AS q4 ON (j3.c0 = q4.n_fir) AND (j3.c0 = q4.id_fir) AND (j3.c0 IS DISTINCT FROM q4.id_fir) ORDER BY c0, c1 DESC NULLS LAST, c2 NULLS FIRST OFFSET 1;
