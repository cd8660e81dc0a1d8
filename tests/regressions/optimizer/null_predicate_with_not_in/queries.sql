-- A predicate that is always null was lost when it was combined with NOT IN over a subquery, so the query returned rows
-- that it should have filtered out. The fix is in crates/sql-planner/src/optimizer.rs.
-- cluster: --workers 2 --threads 1 --memory 4GiB

-- name: minimized
SELECT 1 AS c0 FROM oak AS i1 LEFT JOIN fir AS f2 ON TRUE WHERE (i1.g > CAST(NULL AS VARCHAR)) AND (f2.p_fir NOT IN (SELECT z3.p_fir AS c0 FROM fir AS z3));

-- name: original
-- ordered
SELECT least((f2.id_fir + f2.k), nullif(i1.id_oak, f2.id_fir)) AS c0, coalesce(i1.k, f2.k) AS c1, (i1.g || CASE WHEN f2.b_fir THEN f2.s_fir ELSE f2.g END) AS c2, greatest(floor(i1.x_oak), i1.x_oak) AS c3 FROM oak AS i1 LEFT JOIN fir AS f2 ON (i1.k = f2.k) WHERE (i1.g > CAST(NULL AS VARCHAR)) AND (f2.p_fir NOT IN (SELECT (abs(z3.p_fir) - least(CAST('2.500' AS DECIMAL(12, 3)), z3.p_fir)) AS c0 FROM fir AS z3)) ORDER BY c3 DESC, c0, c1, c2 DESC LIMIT 3;
