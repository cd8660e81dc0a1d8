"""Edge cases of the SQL operators on two cluster shapes, against DuckDB, and scoring with each operator."""

import os
from collections import Counter
from unittest.mock import patch

from test_sql_operators import OperatorCase, ScoringCase

# A query is one string, or a pair of Sheaf's spelling and DuckDB's.
UNNEST = [
    "SELECT id, v, i FROM a LEFT JOIN unnest(xs) WITH ORDINALITY AS u(v, i) ON true",
    "SELECT id, v FROM a LEFT JOIN unnest(xs) AS u(v) ON true WHERE v IS NULL",
    "SELECT count(*) FROM a LEFT JOIN unnest(xs) AS u(v) ON true",
    "SELECT id, v, w FROM a, unnest(xs) AS u(v), unnest(xs) AS t(w) WHERE v < w",
    (
        "SELECT id, v, w FROM a, unnest(xs, [k, n]) AS u(v, w)",
        "SELECT id, unnest(xs), unnest([k, n]) FROM a",
    ),
    (
        "SELECT id, v, i FROM a, unnest(xs) AS v WITH OFFSET AS i",
        "SELECT id, v, i - 1 FROM a, unnest(xs) WITH ORDINALITY AS u(v, i)",
    ),
    "SELECT id, w FROM a, unnest([xs, [k]]) AS u(v), unnest(v) AS t(w)",
    "SELECT id, s.p FROM a, unnest([{p: k}, NULL, {p: n}]) AS u(s)",
    "SELECT id, s.p FROM a LEFT JOIN unnest(CASE WHEN k > 1 THEN [{p: 1}] END) AS u(s) ON true",
    "SELECT id, i IS NULL FROM a LEFT JOIN range(k) AS r(i) ON true",
    "SELECT a.id, v FROM a, b, unnest(b.xs) AS u(v) WHERE a.id = b.id",
    "SELECT b.id, v FROM a CROSS JOIN unnest(xs) AS u(v) RIGHT JOIN b ON b.id = v",
    "SELECT id, v FROM a, unnest(xs) AS u(v) ORDER BY id DESC, v LIMIT 5",
    "SELECT k, v, count(*) FROM (SELECT k, array_agg(n ORDER BY id) AS ns FROM a GROUP BY k), unnest(ns) AS u(v) "
    "GROUP BY k, v",
    "SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b, unnest(b.xs) AS u(v) WHERE v = a.k)",
    "SELECT * FROM unnest([5, NULL]) WITH ORDINALITY AS u(v, i)",
    "SELECT id, v, i FROM a LEFT JOIN unnest(CASE WHEN n > 1 THEN [k, n, NULL] ELSE range(k % 4) END) WITH ORDINALITY"
    " AS e(v, i) ON true",
]
SERIES = [
    "SELECT count(*), sum(i) FROM range(4097) AS r(i)",
    "SELECT count(*), sum(i) FROM range(4096) AS r(i)",
    "SELECT i FROM range(100000) AS r(i) ORDER BY i DESC LIMIT 3",
    "SELECT i FROM range(100000) AS r(i) WHERE i = 70000",
    "SELECT count(*) FROM range(5000) AS r(i) JOIN range(6000) AS s(j) ON i = j",
    "SELECT * FROM range(5, 1)",
    "SELECT * FROM range(NULL)",
    "SELECT * FROM generate_series(9223372036854775805, 9223372036854775807)",
    "SELECT CAST(d AS DATE) FROM generate_series(DATE '2024-01-31', DATE '2024-05-01', INTERVAL '1 month') AS r(d)",
    "SELECT count(*) FROM range(TIMESTAMP '2024-01-01', TIMESTAMP '2024-01-03', INTERVAL '1 hour')",
    "SELECT g, count(*), max(i) FROM range(-3, 19000, 2 + 1) AS r(i) LEFT JOIN a ON i = k GROUP BY g",
    "SELECT count(*) FROM range(5000)",
]
RESHAPING = [
    "SELECT * FROM (SELECT k, g, n FROM a) PIVOT (count(DISTINCT n) FOR g IN ('p', 'é'))",
    "SELECT * FROM (SELECT k, g, n FROM a) PIVOT (count(DISTINCT n) FOR g IN ('p'))",
    "SELECT * FROM (SELECT k, g, x FROM a) PIVOT (avg(x) AS m, median(x + 1) AS d FOR k IN (0, 1))",
    "SELECT * FROM (SELECT k, g, n FROM a) PIVOT (sum(n) FOR (k, g) IN ((1, 'p'), (2, 'é')))",
    (
        "SELECT * FROM (SELECT k, g, n FROM a) PIVOT (sum(n) FOR g IN ('p', 'z') DEFAULT ON NULL (0))",
        "SELECT k, coalesce(sum(n) FILTER (g = 'p'), 0), 0 FROM a GROUP BY k",
    ),
    "SELECT t.id, t.p FROM a PIVOT (sum(n) FOR g IN ('p')) AS t JOIN b ON b.id = t.id",
    "SELECT * FROM (SELECT g, n FROM a WHERE id < 0) PIVOT (count(n) FOR g IN ('p'))",
    "SELECT * FROM (SELECT k, g, id FROM a) PIVOT (string_agg(CAST(id AS VARCHAR), ',' ORDER BY id) FOR g IN ('p'))",
    "SELECT id, c, v, w FROM (SELECT id, k, n, g, g || 'x' AS h FROM a) UNPIVOT INCLUDE NULLS ((v, w) FOR c IN ((k, "
    "g), (n, h)))",
    "SELECT id, c, v + 1 FROM a UNPIVOT (v FOR c IN (k, x))",
    "SELECT * FROM (SELECT k, n FROM a) UNPIVOT (v FOR c IN (k, n)) WHERE c = 'n'",
    "SELECT * FROM (SELECT id, k, n FROM a) UNPIVOT (v FOR c IN (k, n)) PIVOT (max(v) FOR c IN ('k', 'n'))",
    "SELECT DISTINCT g FROM (SELECT g, min(k) AS l, max(k) AS h FROM a GROUP BY g) UNPIVOT (v FOR c IN (l, h))",
]
ASOF = [
    "SELECT a.id, b.x + 1 FROM a ASOF LEFT JOIN b ON a.x > b.x",
    "SELECT a.id, b.id FROM a ASOF JOIN b ON a.x = b.x AND a.id >= b.id",
    "SELECT a.id, b.g FROM a ASOF LEFT JOIN b ON a.k = b.k AND a.g < b.g",
    (
        "SELECT a.id, b.id FROM a ASOF LEFT JOIN b ON a.k IS NOT DISTINCT FROM b.k AND a.id > b.id",
        "SELECT id, (SELECT max(id) FROM b WHERE a.k IS NOT DISTINCT FROM b.k AND a.id > b.id) FROM a",
    ),
    (
        "SELECT a.id, b.id FROM a ASOF JOIN b MATCH_CONDITION (a.id > b.id) ON a.k = b.k",
        "SELECT a.id, b.id FROM a ASOF LEFT JOIN b ON a.id > b.id AND a.k = b.k",
    ),
    "SELECT a.id, b.id, c.id FROM a ASOF JOIN b ON a.k = b.k AND a.id > b.id ASOF LEFT JOIN a AS c ON c.g = b.g AND "
    "c.id > b.id",
    "SELECT * FROM (SELECT id, k FROM a) AS l ASOF LEFT JOIN (SELECT id, k, g FROM b) AS r USING (k, id)",
    "SELECT a.id, b.id FROM a ASOF JOIN b ON a.k = b.k AND a.id - 3 >= b.id * 2 WHERE b.g = 'p' AND a.k = 1",
    "SELECT a.id FROM a ASOF LEFT JOIN b ON a.k = b.k AND a.id < b.id WHERE b.id IS NULL",
    "SELECT count(*) FROM a ASOF JOIN b ON a.k = b.k AND a.n >= b.n",
    "SELECT a.id, r.id FROM a ASOF LEFT JOIN (SELECT * FROM b WHERE false) AS r ON a.id >= r.id",
    "SELECT a.id, r.id FROM a ASOF JOIN (SELECT * FROM b ORDER BY n, id LIMIT 7) AS r ON a.id >= r.id",
    "SELECT a.id, a.xs[1], b.xs[1] FROM a ASOF JOIN b ON a.g = b.g AND a.id > b.id",
    "SELECT l.id, l.s.p, b.id FROM (SELECT id, {p: k, q: [g]} AS s FROM a) AS l ASOF JOIN b ON l.s.p = b.k AND l.id >"
    " b.id",
    "SELECT a.id, b.id FROM a ASOF JOIN b ON TIMESTAMP '2024-01-01' + a.id * INTERVAL '7 hours' >= DATE '2024-01-01' "
    "+ CAST(b.id AS INT)",
    "SELECT a.id, r.c FROM a ASOF JOIN (SELECT n, count(*) AS c FROM b GROUP BY n) AS r ON a.k > r.n",
    "SELECT l.t, b.id FROM (SELECT 3 AS t UNION ALL SELECT 4.5e0) AS l ASOF JOIN b ON l.t <= b.id",
    "SELECT a.id, r.t FROM a ASOF LEFT JOIN (SELECT 1 AS k, 20 AS t) AS r ON a.k = r.k AND a.id >= r.t",
    "SELECT a.id, b.id FROM a ASOF JOIN b ON CAST(a.id AS DECIMAL(9, 2)) > CAST(b.id AS DECIMAL(5, 1))",
    "SELECT id FROM a WHERE id IN (SELECT b.id FROM a AS l ASOF JOIN b ON l.k = b.k AND l.id > b.id)",
    "SELECT l.i, r.i FROM (VALUES (1, 'NaN'::DOUBLE), (2, -('NaN'::DOUBLE)), (3, 'inf'::DOUBLE)) AS l(i, t) ASOF JOIN"
    " (VALUES (1, 'NaN'::DOUBLE), (2, 5e0)) AS r(i, t) ON l.t >= r.t",
]
MULTISETS = [
    "SELECT x + 1 FROM (SELECT x FROM a EXCEPT ALL SELECT x FROM b)",
    "SELECT xs[1], xs IS NULL FROM (SELECT xs FROM a EXCEPT ALL SELECT xs FROM b)",
    "SELECT s.p FROM (SELECT {p: k} AS s FROM a INTERSECT ALL SELECT {p: k} FROM b)",
    "SELECT count(*) FROM (SELECT k, n FROM a INTERSECT ALL SELECT k, x FROM b)",
    "SELECT 1 FROM a EXCEPT ALL SELECT 1 FROM b",
    "SELECT NULL FROM a INTERSECT ALL SELECT NULL FROM b",
    "SELECT k FROM a EXCEPT ALL SELECT k FROM b ORDER BY k DESC NULLS LAST LIMIT 6",
    "SELECT k FROM a EXCEPT ALL SELECT k FROM b INTERSECT ALL SELECT n FROM b",
    "SELECT * FROM (SELECT k, g FROM a EXCEPT ALL SELECT k, g FROM b) WHERE k = 1",
    "SELECT k FROM a EXCEPT ALL SELECT k FROM b WHERE false",
    "SELECT * FROM (WITH c AS (SELECT k FROM a) SELECT k FROM c EXCEPT ALL (SELECT k FROM c ORDER BY k LIMIT 9))",
    "SELECT id FROM a WHERE n IN (SELECT k FROM b EXCEPT ALL SELECT n FROM a)",
    "SELECT k, n > 1 FROM a EXCEPT ALL VALUES (1, true), (1, true), (NULL, false)",
]
RECURSION = [
    "WITH RECURSIVE r(i, p, q) AS (SELECT 0, 0, 1 UNION ALL SELECT i + 1, q, p + q FROM r WHERE i < 20) SELECT p FROM"
    " r WHERE i > 17",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 5) SELECT s.i, t.i FROM r AS s JOIN r "
    "AS t ON s.i = t.i + 1",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION SELECT nullif(i + 1, 4) FROM r) SELECT i, i IS NULL FROM r",
    "WITH RECURSIVE r(k, d) AS (SELECT k, 0 FROM a GROUP BY k UNION ALL SELECT k, d + 1 FROM r WHERE d < 2) SELECT "
    "DISTINCT k FROM r",
    "WITH RECURSIVE r(k, d) AS (SELECT k, 0 FROM a UNION SELECT b.k, d + 1 FROM r LEFT JOIN b ON b.id = r.k WHERE d <"
    " 3) SELECT k FROM r",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < (SELECT max(n) FROM b)) SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM r WHERE i IN (SELECT k FROM b)) SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT -5 UNION ALL SELECT i + 1 FROM r WHERE i NOT IN (SELECT id FROM b)) SELECT * FROM"
    " r",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 3) SELECT id FROM a WHERE k IN (SELECT "
    "i FROM r)",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 3) SELECT id, (SELECT max(i) FROM r) "
    "FROM a",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 3), s(j) AS (SELECT i FROM r UNION "
    "SELECT j + i FROM s, r WHERE j < 9) SELECT * FROM s",
    "WITH RECURSIVE r(k, c, d) AS (SELECT k, id, 0 FROM a UNION ALL SELECT b.n, count(*), max(d) + 1 FROM r JOIN b "
    "USING (k) WHERE d < 3 GROUP BY b.n) SELECT * FROM r",
    "WITH RECURSIVE r(k, path) AS (SELECT id, [id] FROM a WHERE id = 1 UNION SELECT b.n, array_append(path, b.n) FROM"
    " r JOIN b USING (k) WHERE NOT array_has(path, b.n)) SELECT k, array_to_string(path, '>') FROM r",
    "WITH RECURSIVE r(d) AS (SELECT DATE '2024-02-27' UNION ALL SELECT d + 1 FROM r WHERE d < DATE '2024-03-02') "
    "SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT id FROM a WHERE false UNION ALL SELECT i + 1 FROM r) SELECT count(*) FROM r",
    "WITH RECURSIVE r(i) AS (SELECT k FROM a UNION SELECT i FROM r WHERE false) SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL (SELECT id FROM a, r WHERE id > i * 2 ORDER BY id LIMIT 1)) SELECT * "
    "FROM r",
    "WITH RECURSIVE r(i, d) AS (SELECT id, 0 FROM b UNION ALL SELECT rank() OVER (ORDER BY i % 7), d + 1 FROM r WHERE"
    " d < 2) SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION SELECT s.i + t.i FROM r AS s, r AS t WHERE s.i < 9) SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT v FROM r, unnest([2 * i, 2 * i + 1]) AS u(v) WHERE i < 9) "
    "SELECT * FROM r",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r, b WHERE i < 3) SELECT count(*) FROM r",
    (
        "WITH RECURSIVE r(i) AS (SELECT 0 UNION ALL SELECT b.id FROM r ASOF JOIN b ON r.i + 5 < b.id) SELECT * FROM r",
        "SELECT * FROM range(0, 40, 6)",
    ),
    "WITH RECURSIVE r AS (SELECT id, k FROM a WHERE id = 9 UNION SELECT a.id, a.k FROM a JOIN r ON a.id = r.k) SELECT"
    " r.id FROM r",
    "WITH RECURSIVE b(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM b WHERE id < 3) SELECT * FROM b",
    "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r) SELECT * FROM r LIMIT 3",
    f"WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i{' + i' * 51} FROM r WHERE i < 99) SELECT * FROM r",
]
SAMPLES = [
    (
        "SELECT count(*) FROM a TABLESAMPLE (100 PERCENT)",
        "SELECT count(*) FROM a",
    ),
    (
        "SELECT count(*) FROM a TABLESAMPLE BERNOULLI (0)",
        "SELECT 0",
    ),
    "SELECT count(*), count(DISTINCT id) FROM a TABLESAMPLE (0 ROWS)",
    "SELECT count(t.id) FROM a AS t TABLESAMPLE (500 ROWS)",
    (
        "WITH s AS (SELECT * FROM a TABLESAMPLE (9 ROWS)) SELECT count(*) FROM s JOIN s AS t USING (id)",
        "SELECT 9",
    ),
    "SELECT count(*) FROM range(9000) TABLESAMPLE (5 ROWS)",
    "SELECT count(*) FROM (SELECT NULL AS z, INTERVAL '1 day' AS i, {p: k} AS s, TIME '10:00:00' AS t FROM a) "
    "TABLESAMPLE (5 ROWS)",
]
SUBQUERIES = [
    "SELECT id, (SELECT sum(b.n) FROM b WHERE b.id BETWEEN a.id - 3 AND a.id), (SELECT count(*) FROM b WHERE b.g <> "
    "a.g) FROM a",
    "SELECT id, (SELECT count(*) FROM a AS e WHERE e.k = a.k AND e.id < a.id) FROM a",
    "SELECT k, (SELECT count(*) FROM b WHERE b.n > a.k) FROM a GROUP BY k",
    "SELECT id, (SELECT count(*) + 1 FROM b WHERE b.n > a.k HAVING count(*) < 9) FROM a",
    "SELECT id, (SELECT count(*) FROM b WHERE a.k > 1) FROM a",
    "SELECT id, (SELECT max(b.id) FROM b WHERE b.k = a.k AND a.n > 1) FROM a",
    "SELECT id, (SELECT b.n FROM b WHERE b.id > a.id AND b.id < a.id + 2) FROM a",
    (
        "SELECT id FROM a WHERE (k, n) IN (SELECT k, max(n) FROM a GROUP BY k)",
        "SELECT id FROM a QUALIFY n = max(n) OVER (PARTITION BY k) AND k IS NOT NULL",
    ),
    (
        "SELECT id FROM a WHERE id = 1 OR (k, n) IN (SELECT k, n FROM b WHERE b.g = a.g)",
        "SELECT id FROM a WHERE id = 1 OR EXISTS (FROM b WHERE b.g = a.g AND b.k = a.k AND b.n = a.n)",
    ),
    (
        "SELECT id FROM a WHERE (k, n, g, x) NOT IN (SELECT k, n, g, x FROM b)",
        "SELECT id FROM a WHERE NOT EXISTS (FROM b WHERE (a.k = b.k AND a.n = b.n AND a.g = b.g AND a.x = b.x) IS NOT"
        " FALSE)",
    ),
]
SPELLINGS = [
    "SELECT k, g, count(*) AS c, c + 1 AS d FROM a WHERE k IS NOT NULL AND g IS NOT NULL AND (k, g) IN (SELECT k, g "
    "FROM b) GROUP BY ROLLUP (1, 2)",
    (
        "SELECT g, count(DISTINCT k, n), count(DISTINCT n, k), sum(id) FROM a GROUP BY g",
        "SELECT g, count(DISTINCT k * 9 + n), count(DISTINCT k * 9 + n), sum(id) FROM a GROUP BY g",
    ),
    "SELECT n + 1 AS m, sum(m) OVER (ORDER BY id) AS s, s - m AS d FROM a",
    "SELECT n + 1 AS m, m * 2 AS d FROM a GROUP BY ALL",
    "SELECT k % 2 AS p, count(*) FROM a GROUP BY CUBE (1)",
    (
        "SELECT id FROM a WHERE g RLIKE '^.$'",
        "SELECT id FROM a WHERE regexp_matches(g, '^.$')",
    ),
    "SELECT id, CAST(DATE '2024-01-01' + n * INTERVAL 1 DAY AS DATE) FROM a",
    "SELECT id, hour(DATE '2024-01-01' + n * INTERVAL 1 HOUR) FROM a",
]
SIMPLIFICATIONS = [
    "SELECT id FROM a WHERE CASE WHEN n = 0 THEN false ELSE 12 % n = 0 END",
    "SELECT id FROM a WHERE CASE WHEN n = 0 THEN 'a' WHEN 12 % n = 0 THEN 'b' ELSE 'c' END = 'b'",
    "SELECT id, if(n > 0, 12 % n = 0, false) FROM a",
    "SELECT id, coalesce(nullif(n = 0, false), 12 % n = 0) FROM a",
    "SELECT id, CASE WHEN NULL THEN 1 % n = 0 ELSE false END FROM a",
    "SELECT CASE WHEN n > 0 THEN 12 % n = 0 ELSE false END, n & 1, count(*) FROM a GROUP BY 1, 2",
    "SELECT id, n & 0, n | (n & k), n & (n | k) FROM a",
    (
        "SELECT id, (n ^ k) ^ n FROM a",
        "SELECT id, xor(xor(n, k), n) FROM a",
    ),
    "SELECT a.id, b.id FROM a JOIN b ON a.id & 7 = b.id | 4",
    "SELECT id, n NOT IN (0, 1, 7, 8) OR n NOT IN (2, 3, 5, 6) FROM a",
    "SELECT id, n IN (0, 1, 7, 8) AND true AND n IN (2, 3, 5, 6) FROM a",
    "SELECT id, n IN (0, 1, 7, 8) AND (1 = 0 OR n IN (2, 3, 5, 6)) FROM a",
    "SELECT id, n IN (0, 1, 7, k) AND n IN (2, 3, 5, 6) FROM a",
    "SELECT id, n = ANY ([0, 1, 7, 8]) AND n IN (2, 3, 5, 6) FROM a",
    "SELECT id, array_has([0, 1, 7, 8], n) AND array_has([2, 3, 5, 6], n) FROM a",
    "SELECT id, x NOT IN (0, 5, 6, 7, 8), CAST(x AS REAL) IN (-0.0, 5, 6, 7, 8) FROM a",
    "SELECT id, x IN (k, 5, 6, 7, 8) FROM a",
    "SELECT id, x = 0 OR x = 5 OR x = 6 OR x = 7 OR x = 8 FROM a",
    "SELECT id, array_has([k, 1], n), array_contains([1, NULL], n), n = ANY ([1, NULL]) FROM a",
    "SELECT id, array_has([x, 1], 0.0) FROM a",
]
# The FROM clause of a model's query, and the feature `f` of the new rows.
SOURCES = [
    ("(SELECT *, x AS f FROM rows) TABLESAMPLE (30 ROWS) REPEATABLE (3)", [5, 3, 8]),
    ("rows, unnest([x + 1]) WITH ORDINALITY AS u(f, i) WHERE w > 0", [6, 4, 9]),
    ("(SELECT *, 'f' AS c FROM rows) PIVOT (sum(x) FOR c IN ('f'))", [5, 3, 8]),
    ("rows UNPIVOT (f FOR c IN (x)) WHERE w > 0", [5, 3, 8]),
    (
        "rows JOIN (WITH RECURSIVE r(x, f) AS (SELECT 0 AS x, 0 UNION ALL SELECT x + 1, f + x FROM r WHERE x < 11) "
        "SELECT * FROM r) AS s USING (x) WHERE w > 0",
        [10, 3, 28],
    ),
    ("(SELECT *, (SELECT count(*) FROM rows AS e WHERE e.x < l.x) AS f FROM rows AS l)", [1, 0, 2]),
    ("(SELECT l.id, l.w, coalesce(r.x, 0) AS f FROM rows AS l ASOF LEFT JOIN rows AS r ON l.id > r.id)", [0, 5, 3]),
    ("rows JOIN (SELECT id, x AS f FROM rows EXCEPT ALL SELECT 9, 9 AS f) AS s USING (id)", [5, 3, 8]),
]


class EdgeCases(OperatorCase):
    def check_all(self, cluster):
        for query in (
            UNNEST
            + SERIES
            + RESHAPING
            + ASOF
            + MULTISETS
            + RECURSION
            + SAMPLES
            + SUBQUERIES
            + SPELLINGS
            + SIMPLIFICATIONS
        ):
            ours, theirs = (query, query) if isinstance(query, str) else query
            with self.subTest(ours):
                self.assertEqual(self.query(ours, cluster), Counter(self.duck.sql(theirs).fetchall()))

    def test_one_worker(self):
        self.check_all("--workers 1")

    @patch.dict(os.environ, SHEAF_LOW_MEMORY_QUERIES="on")
    def test_three_workers_with_sort_merge_joins(self):
        self.check_all("--workers 3 --threads 2 --memory 64MiB")


class Scoring(ScoringCase):
    def test_each_operator_scores_rows_without_a_label(self):
        for number, (source, features) in enumerate(SOURCES):
            with self.subTest(source):
                self.check_scoring(f"model{number}", f"SELECT id, f, w * f AS y FROM {source}", features)

    def test_a_sample_below_a_window_is_not_removed(self):
        self.train_query(
            "stays", "SELECT id, count(*) OVER (ORDER BY x) AS f, w * x AS y FROM rows TABLESAMPLE (30 ROWS)"
        )
        (self.folder / "new.csv").write_text("id,x\n1,5\n")
        failed = self.sheaf("predict stays --table rows=new.csv --to scores", codes=(2,))
        self.assertIn("`w`", failed.stderr.decode())
