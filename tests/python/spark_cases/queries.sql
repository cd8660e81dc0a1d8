-- Column names, aliases and ordering.
SELECT ID, i + 1, -n, CAST(l AS STRING), st.x, st.x + 1, mp['a'], 'a', k <> 1, b AND b AND b, round(y), sqrt(4), if(b, 1, 2), s || p FROM T
SELECT count(*), SUM(t.i), count(DISTINCT k), max(CAST(i AS LONG)) FROM t
SELECT /*+ BROADCAST(t) */ i + 1 AS j, j * 2 AS i, i AS `a b` FROM t
SELECT * EXCEPT (K, st.x) FROM (SELECT id, k, st FROM t)
ordered: SELECT -n AS n FROM t ORDER BY k DESC, t.n LIMIT 6 OFFSET 1
ordered: SELECT DISTINCT k, b FROM t ORDER BY ALL
ordered: SELECT k, sum(i) AS i FROM t GROUP BY 1 HAVING i >= 0 ORDER BY max(n)
SELECT k + 1 AS j, 1L AS one, count(*) AS c FROM t GROUP BY ALL
SELECT k, b, grouping(b) AS g, grouping_id() AS gid, count(*) AS c FROM t GROUP BY k, b WITH CUBE
SELECT id, sum(i) OVER w AS total FROM t WINDOW w AS (PARTITION BY k ORDER BY id)
-- Joins, subqueries and set operations.
each: SELECT * FROM (SELECT id, k FROM t) a {FULL|ANTI} JOIN u USING (K)
SELECT u.*, id FROM t NATURAL LEFT JOIN u
SELECT id, (SELECT max(v) FROM u WHERE u.k = T.k) AS top FROM t WHERE num IN (SELECT k FROM u) OR EXISTS (SELECT 1 FROM u WHERE v = n)
WITH U(z) AS (SELECT k FROM u) SELECT Z FROM u UNION ALL SELECT m FROM t MINUS SELECT 1
WITH RECURSIVE r(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM r WHERE n < 4) SELECT * FROM r, range(2)
SELECT * FROM VALUES (1, NULL), (2.5, 'a')
-- Generators, PIVOT and UNPIVOT.
SELECT id, g.*, w FROM t LATERAL VIEW OUTER posexplode(mp) g LATERAL VIEW explode(words) AS w
each: SELECT id, {explode_outer(a)|inline(array(st))|stack(2, i, s, n)|json_tuple(js, 'a', 'b') AS (p, q)} FROM t
SELECT k, explode(sequence(min(n), max(n))) FROM t GROUP BY k
SELECT window.start, window.end, count(*) AS c FROM t GROUP BY window(ts, '1 day', '10 hours', '5 minutes')
SELECT * FROM (SELECT b, k, i FROM t) PIVOT (count(i) AS c, sum(i) FOR k IN (1 AS one, 3, NULL))
SELECT * FROM (SELECT id, k, l FROM t) UNPIVOT (v FOR name IN (k, l AS big))
-- One sample of each larger rewrite; edge_cases has more.
each: {rank() OVER (ORDER BY x - x)|rank() OVER (ORDER BY y * 0)|count(*) OVER (PARTITION BY y * 0)|count(*) OVER (PARTITION BY array(y * 0))}
rejected in quotes: SELECT 'a${absent}b' AS c, '$\{x}' AS z
SELECT count_if(k IN (SELECT k FROM u)) AS c, avg(int(k IN (SELECT k FROM u))) AS z FROM t
SELECT id FROM (SELECT id, b, if(b, num, s) AS z FROM t) WHERE b AND int(z) > 0 AND z < 5
each: {n <> 0 AND i / n > 1 AND b AND 1 / n < 1|b OR n = 0 OR i / n > 10 OR k = 1|n = 0 OR (b AND i / n > 4)}
SELECT g.z, size(array(g)) AS w, count(*) AS c FROM (SELECT struct(y * 0 AS z) AS g FROM t) GROUP BY g HAVING g.z = 0
-- Rejections.
error: SELECT k FROM t, u
rejected hash_random: SELECT randstr(3)
rejected min_by: SELECT last(i) FROM (SELECT i FROM t ORDER BY n)
rejected strpos: SELECT strpos(s, 'a') FROM t
rejected COLLATE: SELECT s COLLATE UTF8_LCASE FROM t
rejected order of a subquery: SELECT collect_list(i) FROM (SELECT i FROM t ORDER BY n)
