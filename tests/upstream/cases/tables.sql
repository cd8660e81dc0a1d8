-- The tables that the cases share. The runner replaces {dir} by a temporary directory with one subdirectory per table.

COPY (SELECT * FROM (VALUES (1, 10), (2, 20), (3, 30)) AS v (k, x)) TO '{dir}/items/0.parquet';

COPY (SELECT * FROM (VALUES (2, 5), (2, 6), (3, 7)) AS v (k, y)) TO '{dir}/events/0.parquet';

-- Two files, which are two partitions.
COPY (SELECT * FROM (VALUES (1, 1), (3, 2), (5, 3)) AS v (id, g)) TO '{dir}/parts/0.parquet';
COPY (SELECT * FROM (VALUES (2, 3), (4, 2), (6, 1)) AS v (id, g)) TO '{dir}/parts/1.parquet';

COPY (SELECT CAST(x AS DOUBLE) AS x FROM (VALUES ('1'), ('NaN'), ('2')) AS v (x)) TO '{dir}/floats/0.parquet';

COPY (SELECT * FROM (VALUES (1, CAST(1 AS DOUBLE)), (2, 3)) AS v (id, x)) TO '{dir}/float_parts/0.parquet';
COPY (SELECT id, CAST(x AS DOUBLE) AS x FROM (VALUES (3, '2'), (4, 'NaN')) AS v (id, x))
TO '{dir}/float_parts/1.parquet';
