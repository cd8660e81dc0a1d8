-- Spark draws other numbers, so these cases compare properties.
SELECT rand(), random(2), randn(NULL), uuid(), monotonically_increasing_id(), * FROM u WHERE v > 99
SELECT count(DISTINCT r) AS r, count(DISTINCT z) AS z, count(DISTINCT g) AS g, count(DISTINCT o) AS o, round(avg(r), 1) AS mean,
  round(stddev(z), 1) AS spread, every(r >= 0 AND r < 1 AND same AND other) AS ok,
  every(g RLIKE '^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$') AS is_uuid
  FROM (SELECT rand(1) AS r, randn(-1) AS z, uuid() AS g, monotonically_increasing_id() AS o, rand(3) = rand(3) AS same,
  rand() <> rand() AS other FROM (SELECT id % 2 FROM range(5000)))
SELECT id FROM t WHERE rand(1) < 0.5 UNION ALL SELECT id FROM t WHERE rand(1) >= 0.5
SELECT round(count(*), -3) AS c FROM (SELECT * FROM range(8000) WHERE rand(1) < 0.5) WHERE rand(1) < 0.5
SELECT round(avg(r), 1) AS mean FROM (SELECT rand(1) AS r FROM range(8000) WHERE rand(1) < 0.5)
SELECT count(DISTINCT id) AS c FROM (SELECT * FROM t ORDER BY rand(1) LIMIT 3)
SELECT k FROM (SELECT k, row_number() OVER (PARTITION BY k ORDER BY rand()) AS o FROM t FULL JOIN u USING (k)) WHERE o = 1
SELECT count(DISTINCT g) AS c FROM (SELECT uuid() AS g UNION ALL SELECT uuid())
SELECT id, monotonically_increasing_id() FROM t
error: rand(i)
each: rejected in this place: SELECT {rand(), count(*)|rand(), explode(a)|transform(a, x -> rand())|(SELECT rand())} FROM t
rejected in this place: WITH RECURSIVE r(n) AS (SELECT 0D UNION ALL SELECT n + rand() FROM r WHERE n < 4) SELECT * FROM r
-- With values of a fixed width, Spark keeps the order of t, which is that of id.
SELECT k, first(y), first(id), last(x), last(b, true), last(d) IGNORE NULLS, first(i / n) FILTER (WHERE n < 0) AS q FROM t GROUP BY k
SELECT count(*) AS c FROM (SELECT last(s) AS s, last(st) AS st, last_value(mp) AS mp, last(i) AS i FROM t GROUP BY k) g
  JOIN t ON g.s <=> t.s AND g.st <=> t.st AND string(g.mp) <=> string(t.mp) AND g.i <=> t.i
SELECT first(1), last(NULL) FROM t
SELECT first(i) FROM t WHERE id < 0
SELECT * FROM u PIVOT (first(v) FOR name IN ('a', 'b'))
each: rejected does not keep the order: SELECT {first(i)|monotonically_increasing_id()}
  FROM {(SELECT i FROM t ORDER BY n)|VALUES (2), (1) AS v(i)}
