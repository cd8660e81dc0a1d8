-- The output of spark_query_generator.generate_queries(seed=0, count=10).
SELECT ID, CASE 2Y WHEN 1 THEN st.y WHEN 2.0 THEN CAST(1.50 AS STRING) END AS c1, ts AS c2, (hour(from_utc_timestamp(ts, zone)) & (N & coalesce(N, num))) AS c3, C3 / 2 AS c4 FROM T WHERE (datediff(TIMESTAMP '2024-03-10 02:30:00 America/New_York', TIMESTAMP '2024-03-10 02:30:00 America/New_York') DIV nullif((-2 - length(s)), 0)) IN (1, 2, datediff((ts2 - n * INTERVAL 5 HOURS), (TIMESTAMP '2024-03-10 02:30:00 America/New_York' + INTERVAL 1 MONTH)))
ordered: SELECT id, 1.50 AS c FROM t ORDER BY C DESC NULLS FIRST, CAST(try_divide(m, -0.125) AS STRING) , 1 LIMIT 20
SELECT date_format(TIMESTAMP '2024-03-10 02:30:00 America/New_York', 'yyyy-MM-dd HH') AS g, count(d) AS c1, count(P) FILTER (WHERE ("aaaa" || s) != P) AS c2 FROM t GROUP BY G
SELECT k, b, avg(hour(TIMESTAMP '2024-03-10 02:30:00 America/New_York')) AS c FROM t GROUP BY k, b WITH ROLLUP HAVING c IS NOT NULL
SELECT id, max(substr(date_format(DATE '2024-02-29', 'yyyy-MM-dd HH'), n, 3)) OVER w AS c, rank() OVER w AS r FROM t WINDOW w AS (PARTITION BY b ORDER BY n NULLS LAST)
SELECT id, CAST(m AS STRING) AS c FROM t FULL JOIN u ON u.K = coalesce((mp['a'] DIV nullif(st.X, 0)), num) AND (d > ts)
SELECT (m + 1.50) AS c FROM t INTERSECT SELECT (coalesce((t.k - `i`), num) - datediff(d, (TIMESTAMP '2024-03-10 02:30:00 America/New_York' + INTERVAL 1 MONTH))) FROM t WHERE s LIKE '%a%'
SELECT id, pos, col + coalesce(t.k + CAST(NULL AS INT), num) AS c FROM t LATERAL VIEW OUTER posexplode(a) g WHERE "aaaa" != date_format(ts, 'yyyy-MM-dd HH')
SELECT id FROM t WHERE (coalesce(N, num) % 7 * n) IN (SELECT k FROM u WHERE v > 0)
SELECT * FROM (SELECT b, k, try_divide(m, -2) AS v FROM t) PIVOT (sum(v) AS s, count(v) AS c FOR k IN (1, 2, 9))
