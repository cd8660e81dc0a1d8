-- A sort-merge FULL JOIN of a table with itself ignored a filter that simplifies to null, and lost unmatched rows. The
-- fix is in crates/sql-distributed/src/planning/joins.rs.
-- cluster: --workers 1 --threads 2 --memory 64MiB

-- name: minimized
SELECT e2.x_elm AS c0 FROM elm AS e1 FULL JOIN elm AS e2 ON (e1.g = e2.s_elm) AND (e2.x_elm <> CAST(NULL AS DOUBLE));

-- name: original
-- ordered
SELECT e2.x_elm AS c0 FROM elm AS e1 FULL JOIN elm AS e2 ON (e1.g = e2.s_elm) AND (e2.x_elm <> floor(CAST(NULL AS DOUBLE))) ORDER BY c0 DESC NULLS LAST;
