"""DuckDB and deltalake read a Delta table whose log Sheaf has expired."""

import subprocess
from pathlib import Path

import duckdb
import duckdb_extension_delta
from delta_history import list_log_versions
from deltalake import DeltaTable
from program import PROGRAM, Case


class ExpiredLog(Case):
    def test_other_readers_get_the_latest_rows(self):
        retention = "delta.logRetentionDuration = '0 hours', delta.deletedFileRetentionDuration = '0 hours'"
        path = self.folder / "table"
        statements = [f"CREATE TABLE t (id BIGINT) USING delta LOCATION '{path}' TBLPROPERTIES ({retention})"]
        statements += [f"INSERT INTO t VALUES ({number}), ({number + 100})" for number in range(22)]
        statements += ["DELETE FROM t WHERE id % 100 < 5", "VACUUM t", "INSERT INTO t VALUES (-1)"]
        done = subprocess.run([PROGRAM, "sql", ";".join(statements)], cwd=self.folder, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(list_log_versions(path)[0], 20)

        expected = [-1, *range(5, 22), *range(105, 122)]
        self.assertEqual(sorted(DeltaTable(path).to_pyarrow_table()["id"].to_pylist()), expected)
        (extension,) = Path(duckdb_extension_delta.__file__).parent.rglob("delta.duckdb_extension")
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as connection:
            connection.load_extension(str(extension))
            rows = connection.execute("SELECT id FROM delta_scan(?) ORDER BY id", [str(path)]).fetchall()
        self.assertEqual([number for (number,) in rows], expected)
