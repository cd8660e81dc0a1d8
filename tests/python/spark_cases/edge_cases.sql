-- NaN and negative zero.
each: {x - x > 0|x * 0 = double('NaN')|-x < 0|x % 2 > 5|x <=> 0|x IN (0, 1)|x IN (0, 1, 2, 3, double('NaN'))|x BETWEEN 0 AND 1|nullif(x, 0)}
each: {array(x) = array(0D)|x = y}
each: string({-x|-y|x + 0|x * 0|x * 1|0 - y|y % 1|x / 1|-0.0D|-0.0|f / 3|f % 2F|-f})
last(if(id = 2, 1, NULL), true) OVER (ORDER BY y * 0)
each: agg: {max(x - x)|min(x - x)|count(DISTINCT y * 0)|count(DISTINCT array(y * 0))|sum(x)|avg(x)|stddev(x)|corr(x, y)|max(-x)}
each: SELECT {y * 0|x - x|array(y * 0)|struct(y * 0 AS z)} AS g, count(*) AS c FROM t GROUP BY 1
each: SELECT DISTINCT {y * 0|array(y * 0)} AS g FROM t
each: SELECT array(x) AS g FROM t {UNION|INTERSECT|EXCEPT} SELECT array(0D)
SELECT a.id, b.id AS other FROM t a JOIN t b ON a.x = -b.x
SELECT id FROM t WHERE x IN (SELECT y FROM t)
ordered: SELECT id FROM t ORDER BY y * 0, id
-- Untyped nulls.
each: {NULL = NULL|NULL <=> NULL|NULL IN (NULL)|i IN (NULL)|NOT NULL|NULL AND b|NULL LIKE 'a'|s LIKE NULL|-NULL|~NULL|NULL / 0|NULL DIV 1}
each: {NULL & 1|m * NULL|m / NULL|d + NULL|a = NULL|st <=> NULL|a[NULL]|mp[NULL]|NULL BETWEEN 1 AND 2|if(NULL, 1, 2)}
each: typeof({coalesce(NULL, NULL)|nullif(NULL, 1)|d - NULL IS NULL|if(b, NULL, NULL)|array(NULL)|lag(NULL) OVER (ORDER BY id)})
each: agg: {count(NULL)|count(DISTINCT NULL)|sum(NULL)|avg(NULL)|max(NULL) IS NULL|stddev(NULL)|bool_or(NULL)|count(NULL, 1)}
SELECT NULL AS z, id FROM t
SELECT NULL AS z UNION ALL SELECT NULL UNION ALL SELECT 1
SELECT count(*) AS c FROM t GROUP BY NULL
-- Simplifications that must respect nulls and types.
each: {i * 0|i % 1|i - i|i & 0|i ^ i|i = i|b OR NOT b|b AND NOT b|b = true|s LIKE '%'|s LIKE ''|s NOT LIKE '%%'|s LIKE '_%_'|s LIKE '%3_'}
each: {k IN (1, 2) AND k IN (3, 4)|k NOT IN (1, NULL)|i > 6.5|i = 7.0|i < 3000000000|f = 1.5|f > 2.675D|m = 1.0050001|l = 4294967297F}
each: {d = TIMESTAMP '2024-01-31 01:00:00'|d >= '2024-01-31 01:00:00'|ts > '2024-01-31'|b = 'yes'|bin = 'Spark'|b > false}
each: {(k, n) < (2, 0)|a IN (array(1, NULL, 1), array())|d IN ('2024-01-31', ts)|m IN (15, '0')|num BETWEEN 1 AND '2'}
CASE NULL WHEN NULL THEN 1 ELSE 2 END
each: {if(id > 0, 1, 1 / 0)|coalesce(id, int('x'))|CASE WHEN n = 0 THEN 0 WHEN i / n > 1 THEN i / n END|nvl(id, i DIV n)}
each: {if(size(a) > 1, a[1], 0)|if(abs(i) < 100, i * i * i, 0)|size(a) > 1 AND a[1] > 0}
SELECT id FROM t WHERE id <> 3 AND i / n > 1
SELECT id, id = 3 OR i / n > 1 AS c FROM t
SELECT id FROM (SELECT id, i / n AS r FROM t WHERE n <> 0) WHERE r > 1
SELECT sum(i / n) FILTER (WHERE n <> 0) AS c FROM t
SELECT id, explode(array(i / n)) FROM t WHERE n <> 0
-- Numeric types.
each: {1Y + 1Y|1Y + 1S|1Y / 2Y|5Y % 2Y|5Y DIV 2Y|m + 1Y|m * 10L|m * -100|m + (1 + 1)|m * int(2)|m % -2|l * 1.0|f + 1.0|f + 1L|coalesce(f, 1)}
each: {coalesce(m, 1)|if(b, 1, 1.5)|-2147483648 % -1|- -1|-(2147483648)|1.|00.10|1E+2|2 - -1|2 -1|i DIV -2|num DIV 2|num & 1|1.0 / 3|0.0 * m}
each: {100 / 3.0|m + 0}
each: CAST(m AS DECIMAL(38,18)) {+|*|/|%|=|<} {CAST(7 AS DECIMAL(38,0))|CAST(0.7 AS DECIMAL(38,37))|15}
each: {coalesce(CAST(m AS DECIMAL(38,18)), CAST(1 AS DECIMAL(38,0)))|coalesce(2.5, CAST(1 AS DECIMAL(38,0)))|CAST(1 AS DECIMAL(38,0)) = 1.4}
CAST(m AS DECIMAL(38,0)) IN (0.4, 1.4)
each: error: {127Y + 1Y|-(-2147483648)|-9223372036854775808L DIV -1|CAST(9e37 AS DECIMAL(38,0)) * 2|m / 0|1.5D DIV 1|m & 1}
each: agg: {sum|avg}({CAST(m AS DECIMAL(38,18))|CAST(m AS DECIMAL(38,0))|CAST(m AS DECIMAL(20,2))|DISTINCT m|DISTINCT f|tinyint(n)|l|1|1.5})
each: error: agg: sum({9223372036854775807L|CAST(2e37 AS DECIMAL(38,0))})
each: agg: {try_sum(9223372036854775807L)|max(b)|min(bin)|max(s)|max(ntz)|max(words)|bit_xor(DISTINCT k)|bit_and(tinyint(n))}
each: agg: {stddev(DISTINCT k)|count(t.k, 1)|int(max(d - e))|regr_avgx(i, m)|sum(n + 1)|sum(double(n))|sum(n)|max(n)|max(bigint(n))}
each: agg: {sum((n + 1) * 2)|sum(n + 1 * 2)}
each: agg: {stddev|var_pop}(n) FILTER (WHERE id {= 1|< 0})
each: agg: {corr|covar_samp|covar_pop|regr_slope|regr_r2|regr_sxx|regr_count|regr_intercept}(n, i) FILTER (WHERE id {= 1|< 0})
each: agg: {regr_r2|regr_slope|regr_intercept}({n, 1|1, n})
SELECT corr(n, 1) AS c FROM t
-- Nested values.
each: {if(b, a, array(1))|coalesce(mp, map('q', 1))|if(b, st, NULL).x|coalesce(st, named_struct('X', 1L, 'y', 'z'))|nullif(a, array(-5))}
each: {if(b, a, array())|if(b, words, NULL)|if(b, mp, NULL)['a']|struct(st).st.y|(st, a)|struct(ID, st.X)}
each: {lag(a, 1, array(9))|lead(st)|lag(mp)|first(st, true)|max(a)|min(st)|last(words)} OVER (ORDER BY id)
SELECT a, mp, st FROM t UNION ALL SELECT array(1), map('a', 1), named_struct('x', 1, 'y', 'b')
SELECT st.x, count(*) AS c FROM t GROUP BY st
SELECT st.x, count(*) AS c FROM t GROUP BY ST.X HAVING st.x > 0
SELECT l.id, r.id AS other FROM t l JOIN t r USING (st)
ordered: SELECT a, st FROM t ORDER BY st DESC, a LIMIT 6
SELECT id FROM t WHERE st IN (SELECT st FROM t WHERE id < 4)
each: SELECT * FROM VALUES {struct(1, 'a')|named_struct('p', 1, 'q', 2)|(array(1), map(1, 2)), (array(), NULL)|1, 2L|(1 AS p, 2 AS q)}
SELECT * FROM VALUES (DATE '2024-01-01'), (TIMESTAMP '2024-01-01 01:00:00')
SELECT k, transform(collect_set(k), k -> k + max(i)) AS c FROM t GROUP BY k
SELECT transform(a, x -> x + 1) AS g, count(*) AS c FROM t GROUP BY 1
SELECT transform(a, x -> x + 1) AS g, transform(a, y -> size(g) + y) AS h FROM t
-- Dates and intervals.
each: {d + INTERVAL 24 HOURS|d + INTERVAL '1 day'|d + INTERVAL 1 WEEK|d + INTERVAL 1 DAY 0 HOURS|d - (d - e)|d + -INTERVAL 1 DAY}
each: {d + (INTERVAL 1 DAY + INTERVAL 2 DAYS)|d + INTERVAL 3 DAYS / 2|ts + INTERVAL -'1' YEAR|ts + INTERVAL 1.5 SECONDS}
each: {ts + INTERVAL '10:30' MINUTE TO SECOND|d + make_interval(0, 1, 0, n)|d - e > INTERVAL 36 HOURS|string(d - e)|string(ts - ts2)|ts - ntz}
each: {ts - ts2|d + INTERVAL 1 MONTH * -0.5D|INTERVAL 1 YEAR = INTERVAL 12 MONTHS|extract(DAY FROM ts - ts2)|coalesce(d, ts)|coalesce(d, ntz)}
each: {coalesce(d, '2020-01-01')|TIMESTAMP '2024-01-01'|TIMESTAMP_NTZ '2024-01-01 01:02'}
rejected special time: DATE 'epoch'
SELECT id, d - e AS c FROM t
error: SELECT id, d + '1' AS c FROM t
error: SELECT id, ts - '1 day' AS c FROM t
error: SELECT id, ts + 1 AS c FROM t
error: SELECT id, '2024-01-31' + INTERVAL 1 MONTH AS c FROM t
error: SELECT id, (ts - ts2) / INTERVAL 1 HOUR AS c FROM t
error: SELECT id, d - e > 3 AS c FROM t
error: SELECT id, ts + INTERVAL '1 month 1 day' AS c FROM t
-- Windows.
each: {sum(i)|count(*)|avg(m)|max(s)} OVER (ORDER BY {k DESC RANGE BETWEEN 1 PRECEDING AND 1 FOLLOWING|k RANGE BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING|id ROWS BETWEEN 3 PRECEDING AND 2 PRECEDING})
each: count(*) OVER (ORDER BY {d RANGE 30 PRECEDING|d RANGE INTERVAL 1 MONTH PRECEDING|d RANGE INTERVAL 29 DAYS PRECEDING})
each: count(*) OVER (ORDER BY {ts RANGE INTERVAL 700 HOURS PRECEDING|m RANGE 0.88 PRECEDING|x RANGE 1 PRECEDING})
each: count(*) OVER (ORDER BY {bigint(ts) RANGE 86400 * 30 PRECEDING|1|1L|s|a|k, b})
each: {lag(k, 0)|lag(k, 1, -1)|lead(k, 1, '5')|lead(k, 1, 1.5)|lag(b, 2, true) IGNORE NULLS|lag(1)|lag(1, 1, 0)} OVER (ORDER BY id)
each: {lead(k, 100)|nth_value(b, 4) IGNORE NULLS|ntile(20)|sum(1)|sum(n)|sum(double(n))|lag(n)|lag(bigint(n))|stddev(n)} OVER (ORDER BY id)
bool_or(b) OVER (ORDER BY id)
each: {first|last}(k{|, true}) OVER (ORDER BY k RANGE BETWEEN {CURRENT ROW|UNBOUNDED PRECEDING} AND {CURRENT ROW|UNBOUNDED FOLLOWING})
SELECT k, sum(sum(i)) OVER (ORDER BY k) AS c, rank() OVER (ORDER BY count(*)) AS r FROM t GROUP BY k HAVING count(*) > 1
SELECT k, max(i) AS i, rank() OVER (ORDER BY k) AS r FROM t GROUP BY k HAVING i > 10
SELECT id, row_number() OVER (PARTITION BY k ORDER BY ts DESC) AS r FROM t QUALIFY r = 1
rejected both a column and an alias: SELECT id, row_number() OVER (PARTITION BY k ORDER BY id) AS n FROM t QUALIFY n = 1
SELECT id FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY ts DESC) AS r FROM t) WHERE r = 1
error: SELECT id, lag(i) OVER (ORDER BY id) AS z, sum(z) OVER (ORDER BY id) AS c FROM t
SELECT DISTINCT k, count(*) OVER (PARTITION BY k) AS c FROM t
-- Names that are both columns and aliases.
each: SELECT -k AS k, count(*) AS c FROM t GROUP BY {k|1|-k} HAVING k < 0
each: SELECT k, -sum(i) AS i FROM t GROUP BY k HAVING {sum(i) > 0|i > 0|max(i) > 10 AND i > 0}
SELECT k, max(n) AS i FROM t GROUP BY k HAVING max(i) > 10
ordered: SELECT k, -sum(i) AS i FROM t GROUP BY k ORDER BY i
each: ordered: SELECT id, -n AS n FROM t ORDER BY {n|n + 1|n + id, id|-n|1 + 1, 2|2L, id|(2)}
ordered: SELECT n AS id, id AS n FROM t ORDER BY t.id DESC
ordered: SELECT -k AS k FROM t GROUP BY k ORDER BY k
ordered: SELECT -n AS n, n AS z FROM t ORDER BY z
SELECT k % 2 AS k, count(*) AS c FROM t GROUP BY k
SELECT k + n + 1 AS z, count(*) AS c FROM t GROUP BY k + n
SELECT k, k AS j, sum(i) AS z, z + 1 AS w FROM t GROUP BY j, k
SELECT id, (SELECT max(z) FROM (SELECT 1 AS n, n + 1 AS z)) AS c FROM t
SELECT current_date FROM (SELECT 1 AS current_date)
SELECT `a.b`, `c"d`, `É` FROM (SELECT 1 AS `a.b`, 2 AS `c"d`, 3 AS `é`) `x.y`
SELECT st.x FROM t st
SELECT date, timestamp, values, end, left, order, interval FROM VALUES (1, 2, 3, 4, 5, 6, 7) v(date, timestamp, values, end, left, order, interval)
SELECT ST.X, t.st.y, (st).x, st['y'], array(st)[0].x, mp.a, CAST(st.x AS LONG) + 1, CAST(i + 1 AS LONG), I + 1, 1.0, -1, NULL IS NULL, b IS TRUE FROM t
SELECT nvl(k, 1), coalesce(k, 1), upper(s), year(d), to_date(ts), substr(s, 1, 2), i DIV 2, k IN (1, 2), k BETWEEN 1 AND 2, trim(s), abs(i), size(a), ln(y), pow(y, 2), date_add(d, 1) FROM t
-- Grouping.
each: SELECT {1|'a'|1 + 1} AS g, count(*) AS c FROM t WHERE id < 0 GROUP BY {ALL|g}
SELECT count(*) AS c FROM t WHERE id < 0 GROUP BY ALL
SELECT k, count(*) AS c FROM t WHERE id < 0 GROUP BY ROLLUP (k)
SELECT count(*) AS c FROM t WHERE id < 0 GROUP BY GROUPING SETS (())
each: SELECT 1 AS c FROM t HAVING {true|count(*) > 1}
SELECT typeof(max(i)) AS c FROM t
each: SELECT k, b, grouping_id() AS g, sum(k) AS c FROM t GROUP BY {b, ROLLUP (k)|ROLLUP (k), b|GROUPING SETS ((b), (k, b), (b))}
each: SELECT k, b, grouping_id() AS g, sum(k) AS c FROM t GROUP BY {k, b GROUPING SETS ((b), (k))|CUBE (2, 1)|ROLLUP ((k, b))|ROLLUP (k, k, b)}
SELECT k + 1 AS j, coalesce(k, 9) AS z, count(*) AS c FROM t GROUP BY ROLLUP (k, k + 1)
SELECT 'a' AS g, k, count(*) AS c FROM t GROUP BY ROLLUP (g, k)
SELECT k, count(DISTINCT b) AS c FROM t GROUP BY ROLLUP (k) HAVING k IS NULL
ordered: SELECT k, count(*) AS c FROM t GROUP BY k WITH ROLLUP ORDER BY grouping(k) DESC, k
error: SELECT k, b, count(*) AS c FROM t GROUP BY (k, b)
SELECT k, bigint(k) AS z, count(*) AS c FROM t GROUP BY 1, 2
SELECT k, k + count(*) AS c FROM t GROUP BY ALL
-- The order of subqueries.
rejected order of a subquery: SELECT id FROM (SELECT * FROM t ORDER BY n DESC) LIMIT 3
ordered: WITH w AS (SELECT id, n FROM t ORDER BY n DESC LIMIT 5) SELECT * FROM w
rejected order of a subquery: WITH w AS (SELECT id FROM t ORDER BY n DESC) SELECT * FROM w LIMIT 2
ordered: SELECT k FROM u UNION SELECT n FROM t ORDER BY 1 DESC LIMIT 3
SELECT * FROM ((SELECT id FROM t ORDER BY n LIMIT 2) UNION ALL (SELECT v FROM u ORDER BY v DESC LIMIT 1))
SELECT id FROM t ORDER BY id LIMIT 0
SELECT id FROM t DISTRIBUTE BY k SORT BY n
-- Joins and subqueries.
each: SELECT k, t.k AS l, u.k AS r, id FROM t {LEFT|RIGHT|FULL} JOIN u USING (k)
each: SELECT {a.*|b.*} FROM (SELECT id, k FROM t) a {RIGHT|FULL|INNER} JOIN (SELECT v, k FROM u) b USING (k)
SELECT * FROM u FULL JOIN (SELECT 2L AS k, 1 AS p) USING (k) FULL JOIN (SELECT 9.5 AS k, 2 AS q) USING (k)
SELECT count(*) AS c FROM t, u a RIGHT JOIN u b ON a.k = b.k
SELECT count(*) AS c FROM t LEFT JOIN (u a JOIN u b ON a.k = b.k) ON t.k = a.k
SELECT id, v FROM t JOIN u ON t.k <=> u.k AND t.num < u.v
SELECT id, z FROM t LEFT JOIN LATERAL (SELECT v AS z FROM u WHERE u.k = t.k)
SELECT id, c FROM t, LATERAL (SELECT count(*) AS c FROM u WHERE u.k = t.k)
each: SELECT id FROM t WHERE {k NOT IN (SELECT k FROM u)|k NOT IN (SELECT k FROM u WHERE v > i)|(k, n * 10) IN (SELECT k, v FROM u)}
each: SELECT id FROM t WHERE {(k, n * 10) NOT IN (SELECT k, v FROM u)|l IN (SELECT k - 2 FROM u WHERE u.k = t.k)}
each: SELECT id FROM t WHERE {NOT EXISTS (SELECT * FROM u WHERE u.k = t.k)|i > (SELECT avg(i) FROM t z WHERE z.k = t.k)}
each: SELECT id, {k IN (SELECT k FROM u)|k NOT IN (SELECT k FROM u)|k IN (SELECT k FROM u WHERE false)} AS c FROM t
each: SELECT id, {(SELECT count(*) + 1 FROM u WHERE u.k = t.k)|(SELECT avg(v * 1.0) FROM u WHERE u.k < t.k)} AS c FROM t
error: SELECT id, (SELECT v FROM u WHERE u.k = st.x + 3) AS c FROM t
error: SELECT id, (SELECT v FROM u) AS c FROM t
SELECT id FROM t WHERE (k IN (SELECT k FROM u)) IS NULL
SELECT k FROM t GROUP BY k HAVING max(i) > (SELECT min(v) FROM u WHERE v > 0)
WITH w AS (SELECT 1 AS z) SELECT * FROM (WITH w AS (SELECT z + 1 AS z FROM w) SELECT * FROM w) UNION ALL SELECT * FROM w
SELECT k FROM t UNION ALL SELECT k FROM u INTERSECT SELECT 1 EXCEPT ALL SELECT 2
SELECT '01' AS z UNION SELECT '1' UNION ALL SELECT 1
SELECT k, v FROM u UNION ALL SELECT k, k FROM u UNION ALL SELECT v, k FROM u
WITH RECURSIVE r AS (SELECT 1 AS n, 'a' AS s, array(1) AS a UNION ALL SELECT n + 1, s || n, concat(a, array(n)) FROM r WHERE n < 3) SELECT * FROM r
each: {FROM u SELECT k WHERE v > 0|TABLE u|SELECT * FROM range(5, 0, -2)|SELECT k FROM u TABLESAMPLE (100 PERCENT) REPEATABLE (1)}
-- Generators, PIVOT and UNPIVOT.
each: SELECT id, {posexplode_outer(a)|explode_outer(mp)|inline_outer(if(b, array(st), NULL))|explode(a) AS z, explode(words) AS w} FROM t
each: SELECT id, {explode(array(a, NULL))|explode(a) AS z, z + 1 AS w|explode(array(st))} FROM t
each: SELECT * FROM {explode(array(1, NULL))|posexplode(map('a', 1))|stack(2, 1, 2, 3)|json_tuple('[]', 'a')}
SELECT * FROM u, LATERAL explode(array(k, v)) g(z)
SELECT explode(array(1, 2)) AS z, count(*) AS c FROM t
SELECT count(*) AS c, explode(array(1, 2)) AS z FROM t
SELECT DISTINCT explode(a) AS z FROM t
ordered: SELECT explode(a) AS z FROM t ORDER BY id DESC, z LIMIT 5
rejected beside a window: SELECT id, explode(a) AS z FROM t QUALIFY row_number() OVER (ORDER BY id) = 1
SELECT z, count(*) AS c FROM t JOIN u USING (k) LATERAL VIEW OUTER explode(a) g AS z WHERE z IS NULL OR z > 1 GROUP BY z
SELECT j, json_tuple(j, 'a', 'b.c', 'a') FROM VALUES ('{"a":1,"a":2}'), ('{"a":1.50,"b.c":[1, 2e3]}'), ('{"a":1,'), ('{"a":"null"}'), ('{"a":1,"a":null}'), ('{"a":"x\\ny"} z'), ('{"A":true}') v(j)
SELECT id, window(ntz, '1 week') FROM t
SELECT window(d, '2 days').start AS z, count(*) AS c FROM t GROUP BY window(d, '2 days')
each: SELECT * FROM u PIVOT ({max(name)|count(*)|sum(v) + 1|count(v) AS c, max(name) AS z|collect_list(v)} FOR k IN (1, '2', 9))
each: SELECT * FROM u PIVOT ({coalesce(sum(v), 0)|avg(v)} FOR k IN (1, '2', 9))
SELECT * FROM u PIVOT (sum(v) FOR (k, name) IN ((1, 'a'), (4, NULL)))
SELECT * FROM u PIVOT (count(*) AS c, max(name) AS z FOR k IN (1, 9))
SELECT * FROM u PIVOT (max(coalesce(name, 'none')) FOR k IN (1, 4))
SELECT * FROM (SELECT k, array(y * 0) AS g FROM t) PIVOT (count(*) FOR k IN (1, 2))
SELECT * FROM u UNPIVOT INCLUDE NULLS (z FOR c IN (K, v))
SELECT * FROM (SELECT id, k, n, s, p FROM t) UNPIVOT ((z, w) FOR c IN ((k, s), (n, p) AS second))
-- Text.
SELECT '\\' AS a, '\\\'' AS b, '\'\'' AS c, '$now' AS d, 'a -> b' AS e, '--' AS f, '\0' AS g /* a /* b */ c */
-- Statistics of NaN, infinity and constants.
each: agg: {covar_pop|regr_slope|regr_intercept|regr_r2|regr_sxx|regr_syy|regr_sxy}({x, y|y, x|x, 1|1, x|1, 1})
each: agg: corr({y, x|1, 1})
agg: corr(x, y) FILTER (WHERE id = 4)
agg: corr(x, y) FILTER (WHERE id <> 4)
agg: regr_r2(x, y) FILTER (WHERE id = 4)
agg: regr_r2(x, y) FILTER (WHERE id <> 4)
agg: regr_slope(y, x) FILTER (WHERE id <> 4)
agg: var_samp(x) FILTER (WHERE id = 4)
agg: var_samp(x) FILTER (WHERE id <> 4)
agg: var_pop(x) FILTER (WHERE id = 4)
agg: var_pop(x) FILTER (WHERE id <> 4)
agg: avg(x) FILTER (WHERE id = 4)
agg: avg(x) FILTER (WHERE id <> 4)
each: agg: {avg(DISTINCT if(id = 1, 1, y * 0))|min(st)|min(array(k, n))|max(struct(k, n))|min_by(id, st)|max_by(id, struct(k, n))}
-- IN with a subquery is never null.
each: SELECT id, {int(k IN (SELECT k FROM u))|NOT (b AND k IN (SELECT k FROM u))|NOT (k NOT IN (SELECT k FROM u))} AS c FROM t
each: SELECT id, {b OR k NOT IN (SELECT k FROM u)|(k IN (SELECT k FROM u)) = false|(k IN (SELECT k FROM u)) <> true} AS c FROM t
each: SELECT id, {(k IN (SELECT k FROM u)) IS FALSE|if(k NOT IN (SELECT k FROM u WHERE v = 10), 1, 0)} AS c FROM t
each: SELECT id, {(k, n * 10) IN (SELECT k, v FROM u)|n IN (SELECT k FROM u WHERE u.k = t.k)} AS c FROM t
SELECT id, EXISTS (SELECT 1 FROM u WHERE u.k = t.k) AS c FROM t
each: SELECT id FROM t WHERE {NOT (b AND k IN (SELECT k FROM u))|b OR k NOT IN (SELECT k FROM u)|struct(k, n * 10) IN (SELECT k, v FROM u)}
SELECT id FROM t WHERE coalesce(k IN (SELECT k FROM u), true)
error: SELECT id FROM t WHERE (k, n * 10) IN (SELECT (k, v) FROM u)
-- Conditions that protect later ones.
SELECT id, b AND z > 0 AS c, NOT b OR int(z) > 0 OR i / n > 1 AS w FROM (SELECT *, if(b, '1', s) AS z FROM t WHERE b IS NOT NULL)
SELECT id FROM t WHERE length(s) > 0 AND exists(a, z -> z > n) AND size(a) > 1 AND a[1] > 0
each: SELECT id, v FROM t {INNER|LEFT|FULL} JOIN u ON t.k = u.k AND n <> 0 AND v / n > 1
SELECT k FROM t GROUP BY k HAVING sum(i) <> 0 AND 1 / sum(i) > 0
-- With code generation, Spark divides by zero despite FILTER if one of these is avg.
SELECT k, if(sum(i) = 0, 0, 1 / sum(i)) AS c, min(l / n) FILTER (WHERE n <> 0) AS z, max(i / n) FILTER (WHERE n <> 0) AS w FROM t GROUP BY k
-- Keys with floats.
SELECT *, grouping(g) AS w, count(g) AS c FROM (SELECT array(y * 0) AS g FROM t) GROUP BY ROLLUP (g)
each: SELECT y * 0 AS g FROM t {UNION|INTERSECT ALL|EXCEPT|EXCEPT ALL} SELECT x FROM t
SELECT y * 0 AS g, b, s IS NULL AS z, count(*) AS c FROM t GROUP BY ALL
SELECT y * 0 AS g, st.x, count(*) AS c FROM t GROUP BY g, st
SELECT y * 0 AS g, count(*) AS c FROM t GROUP BY ROLLUP (g)
ordered: SELECT DISTINCT f FROM t ORDER BY f DESC LIMIT 3
ordered: SELECT k, avg(y) AS z FROM t GROUP BY k ORDER BY z
SELECT id FROM t WHERE x > 0 AND y < 2 AND f BETWEEN -4 AND 3
-- Other forms.
each: SELECT count(*) AS c FROM t WHERE id < 0 GROUP BY {GROUPING SETS ((), ())|k GROUPING SETS (())|CUBE (k, b)}
SELECT k FROM t GROUP BY ROLLUP (k)
SELECT j, k, json_tuple(j, k, '', '*') FROM VALUES ('{"a":1,"":2,"*":3}', 'a'), ('{"a":1}', NULL) v(j, k)
ordered: SELECT id, d - e AS c FROM t ORDER BY c, id
each: SELECT id, count(*) OVER (ORDER BY {m RANGE 0.8795 PRECEDING|ts DESC RANGE INTERVAL 1 MONTH PRECEDING}) AS c FROM t
each: SELECT id, count(*) OVER (ORDER BY {f RANGE 1.25 PRECEDING|n NULLS LAST RANGE BETWEEN 2 PRECEDING AND 1 PRECEDING|d - e}) AS c FROM t
each: SELECT id, {ts - ts2 = INTERVAL 1 DAY|d + abs(d - e)|d + if(b, INTERVAL 1 DAY, INTERVAL 1 HOUR)} AS c FROM t
each: SELECT id, {d + coalesce(d - e, INTERVAL 1 DAY)|d + make_dt_interval(n)|ts + -(ts - ts2)|string(d + INTERVAL '1' YEAR / 5)} AS c FROM t
each: SELECT id, {try_add(d, n)|try_divide(INTERVAL 1 DAY, n)|1 IN ('1', 1.5)|coalesce(num, 1, 1.5)|coalesce(1, num, 1.5)} AS c FROM t
each: SELECT id, {coalesce(1.5, 1, num)|coalesce(f, 1Y)|f * 2S|greatest(m, 1)|array(1, 1.5)|CASE WHEN b THEN 1 ELSE m END} AS c FROM t
each: SELECT id, {m DIV 1000L|-l % 7|1e0 * m|pmod(m, 2)|s < 'a'|CAST(s AS CHAR(2))|i NOT BETWEEN n AND NULL} AS c FROM t
rejected special time: SELECT id, DATE 'today' = current_date AS c FROM t
rejected special time: SELECT id, date('today') = current_date AS c FROM t
rejected special time: SELECT id, try_cast('epoch' AS DATE) AS c FROM t
error: SELECT id, num IS TRUE AS c FROM t
SELECT 1 AS z UNION ALL SELECT '2' UNION ALL SELECT 2.5
error: SELECT '1.5' AS z UNION ALL SELECT 1 UNION ALL SELECT 2.5
SELECT 1.5F AS z UNION ALL SELECT 1 UNION ALL SELECT 2.5
SELECT k, v FROM u JOIN (SELECT '1' AS K) USING (k)
SELECT * FROM (SELECT K FROM u) JOIN (SELECT 1 AS k) USING (k)
SELECT * FROM u NATURAL JOIN (SELECT 1 AS K, 2 AS z)
SELECT * FROM u NATURAL JOIN (SELECT 2 AS z)
SELECT * FROM u SEMI JOIN (SELECT 10 AS v) USING (v)
SELECT count(*) AS c FROM u a, u b JOIN (SELECT 1 AS z) ON a.k = z
SELECT count(DISTINCT *) AS c, max(hash(*)) AS z FROM u
SELECT * FROM (SELECT k + 1, max(v) FROM u GROUP BY 1) WHERE `max(v)` > 0
SELECT sum(v) AS z FROM u GROUP BY k HAVING k > 1 ORDER BY k
SELECT v AS k, count(*) AS c FROM u GROUP BY v HAVING k > 10
SELECT 1 AS i, i + 1 AS z FROM t
SELECT id FROM t WHERE EXISTS (SELECT 1 FROM u GROUP BY k HAVING max(v) > i)
error: SELECT -k AS k FROM t GROUP BY -k HAVING EXISTS (SELECT 1 FROM range(3) WHERE -id = k)
error: SELECT id, (SELECT max(t.i) FROM u) AS c FROM t
SELECT id, (SELECT count(*) FROM u WHERE u.k = t.k GROUP BY u.k) AS c FROM t
SELECT id, (SELECT size(collect_list(v)) FROM u WHERE u.k = t.k) AS c, (SELECT count_if(v > 10) FROM u WHERE u.k = t.k) AS z FROM t
SELECT id, (SELECT count(*) FROM t z WHERE z.y = t.x) AS c FROM t
SELECT id FROM t WHERE EXISTS (SELECT 1 FROM u WHERE v > y AND u.k = t.k)
SELECT id, (SELECT max(v) FROM u WHERE u.k = st.x) AS c FROM t
rejected lateral generator: SELECT id, z FROM t LEFT JOIN LATERAL explode(words) g(z)
SELECT id, c0 FROM t LATERAL VIEW json_tuple(js, 'a') g WHERE c0 IS NULL
SELECT k, explode(collect_set(b)) AS z, count(*) AS c FROM t GROUP BY k HAVING c > 1
SELECT k, explode(if(k = 1, array(1, NULL), NULL)) AS z FROM t GROUP BY k
rejected GROUP BY a generator: SELECT explode(words) AS z, count(*) AS c FROM t GROUP BY ALL
SELECT window(ts, '1 day') AS w, count(*) AS c FROM t GROUP BY w
SELECT * FROM (SELECT k, v FROM u WHERE false) PIVOT (count(v) FOR k IN (1))
SELECT * FROM (SELECT m, i FROM t) PIVOT (sum(i) FOR m IN (15, -2.50))
SELECT * FROM u PIVOT (sum(k) FOR k IN (1, 2))
SELECT * FROM (SELECT st, k, b FROM t) PIVOT (sum(st.x) FOR k IN (1, 2))
SELECT st['y'], mp['a'], st['x'] + 1, CAST(st.x AS LONG), CAST(mp['b'] AS LONG), try_cast(num AS INT), (i, n) FROM t
