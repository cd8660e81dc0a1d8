-- Ballista replanned a join below a window that is partitioned by a constant column, and the window failed because its
-- input was not sorted. The fix is in crates/sql-distributed/src/workarounds/reset_properties_after_shuffle.rs.
-- cluster: --workers 1 --threads 1 --memory 4GiB

-- name: minimized
WITH x3 AS (SELECT '' AS c0, 'a' AS c1, d1.t_fir AS c2 FROM fir AS d1) SELECT CAST(ntile(3) OVER (PARTITION BY y7.c0 ORDER BY c6.c0 NULLS FIRST, c6.c1 NULLS FIRST, c6.c2 DESC NULLS LAST, y7.c0, y7.c1 DESC NULLS LAST, y7.c2, r8.c0 NULLS FIRST, r8.c1, r8.c2) AS BIGINT) AS c0 FROM x3 AS c6 JOIN x3 AS y7 ON (c6.c1 = y7.c0) LEFT JOIN x3 AS r8 ON (c6.c0 = r8.c1);

-- name: original
-- ordered
WITH x3 AS (SELECT '' AS c0, least(d1.s_fir, substr(d1.g, 1, 1)) AS c1, coalesce((SELECT TIMESTAMP '2024-03-01 00:00:00' WHERE FALSE), d1.t_fir) AS c2 FROM fir AS d1) (SELECT 0 AS c0, 'a' AS c1, min((CAST('9.625' AS DECIMAL(12, 3)) + CAST('10.375' AS DECIMAL(12, 3)))) AS c2 FROM x3 AS c4 FULL JOIN x3 AS d5 ON (c4.c0 > d5.c1) GROUP BY d5.c1, upper(c4.c0) HAVING (max((c4.c0 || c4.c1)) = greatest(max((c4.c0 || c4.c1)), d5.c1)) UNION SELECT CAST(ntile(3) OVER (PARTITION BY y7.c0 ORDER BY c6.c0 NULLS FIRST, c6.c1 NULLS FIRST, c6.c2 DESC NULLS LAST, y7.c0, y7.c1 DESC NULLS LAST, y7.c2, r8.c0 NULLS FIRST, r8.c1, r8.c2) AS BIGINT) AS c0, c6.c1 AS c1, CAST('0.500' AS DECIMAL(12, 3)) AS c2 FROM x3 AS c6 JOIN x3 AS y7 ON (c6.c1 = y7.c0) LEFT JOIN x3 AS r8 ON (c6.c0 = r8.c1) AND (c6.c2 <= r8.c2) WHERE (c6.c0 <> '') OR (r8.c1 <= 'a')) INTERSECT SELECT count(*) AS c0, substr(substr(string_agg(s9.c0, ',' ORDER BY s9.c0), 1, 1), 1, 1) AS c1, (min(CAST('2.125' AS DECIMAL(12, 3))) - min(CAST('2.125' AS DECIMAL(12, 3)))) AS c2 FROM x3 AS s9 WHERE (s9.c2 > TIMESTAMP '2024-03-09 12:00:00') GROUP BY s9.c1 ORDER BY c1 DESC, c2 DESC, c0 NULLS FIRST LIMIT 8 OFFSET 2;
