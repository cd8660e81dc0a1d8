-- NaNs that a file stores with and without a sign.
SELECT id, x = y AS a, x <=> y AS b, x <> y AS c, x > 5 AS d, x IN (y, 7) AS e, x IN (3, 4, 5, double('NaN')) AS f,
  nullif(x, y) AS g, CASE x WHEN y THEN 1 END AS h, x = 'NaN' AS i, greatest(x, 5) AS j, array_contains(array(y), x) AS k FROM nans
SELECT x, x + 1 AS a, count(*) AS n, sum(x) AS s, rank() OVER (ORDER BY x) AS r FROM nans GROUP BY x HAVING x >= 0
SELECT x, grouping(x) AS g, count(*) AS n FROM nans GROUP BY ROLLUP (x)
SELECT x, x * 2 AS z, count(*) AS n FROM nans GROUP BY x, x * 2
ordered: SELECT DISTINCT x FROM nans ORDER BY x
ordered: SELECT DISTINCT x FROM nans ORDER BY nans.x DESC
SELECT min(x) AS a, max(x) AS b, count(DISTINCT x) AS c FROM nans
SELECT a.id, b.id AS other FROM nans a JOIN nans b USING (x)
SELECT id FROM nans WHERE x IN (SELECT y FROM nans WHERE id = 0)
SELECT id, (SELECT count(*) FROM nans b WHERE b.x = a.x) AS n FROM nans a
SELECT x FROM nans EXCEPT SELECT y FROM nans WHERE id = 0
-- Non-finite values in a single row, beside a constant column, and with both signs.
SELECT g, corr(y, x) AS c, regr_slope(y, x) AS s, regr_intercept(y, x) AS i, regr_r2(y, x) AS r FROM VALUES
  (1, '1', 'NaN'), (2, 'NaN', '1'), (3, 'inf', 'inf'), (4, '1', '1'), (4, '1', 'NaN'), (5, '1', '2'), (5, '-inf', '2'),
  (6, '1', 'inf'), (6, '2', '-inf'), (7, 'NaN', '1'), (7, '2', '3'), (8, '1', '4'), (8, '3', '0') AS v(g, y, x) GROUP BY g
