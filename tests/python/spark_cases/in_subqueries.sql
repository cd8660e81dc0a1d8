-- Spark may or may not simplify these to NOT IN, which changes their result for null keys.
each: rejected IN subquery: SELECT id FROM (SELECT id, b, k IN (SELECT k FROM u) AS c FROM t)
  WHERE {NOT c|c = false|c <> true|NOT (b AND c)|c IN (false)|c NOT IN (true)|0 = int(c)|NOT struct(c).c|nullifzero(int(c)) IS NULL}
rejected IN subquery: SELECT id FROM (SELECT id, k IN (SELECT k FROM u) AS c FROM t) JOIN (SELECT false AS f) ON c = f
rejected IN subquery: SELECT id FROM t WHERE int(k IN (SELECT k FROM u)) = 0
rejected IN subquery: WITH v(d) AS (SELECT true UNION ALL SELECT k IN (SELECT k FROM u) FROM t)
  SELECT count_if(NOT d) FROM (SELECT * FROM v)
-- These have one meaning.
each: SELECT id FROM (SELECT id, b, k IN (SELECT k FROM u) AS c FROM t)
  WHERE {c AND NOT b|c IS FALSE|c IS NOT TRUE|int(c) = 1|if(c, 1, 0) = 0|true = c|NOT coalesce(c, false)}
SELECT id FROM (SELECT id, (k IN (SELECT k FROM u)) IS TRUE AS c FROM t) WHERE NOT c
