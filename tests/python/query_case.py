"""Compares queries with DuckDB, and counts their work. `NAME.parquet` in a case's folder is table `NAME`."""

import json
import os
import subprocess

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM, Case

ONE_WORKER = "--workers 1 --threads 2"
THREE_WORKERS = "--workers 3 --threads 1"


def total(stages, metric):
    return sum(stage[metric] for stage in stages)


def list_operators(stages):
    """Returns the names of the operators that ran, with repetitions."""
    return [line.split()[0].rstrip(":") for stage in stages for line in stage["plan"].splitlines()]


class QueryCase(Case):
    @classmethod
    def create_table(cls, name, columns, **options):
        pq.write_table(pa.table(columns), cls.folder / f"{name}.parquet", **{"row_group_size": 10_000, **options})

    def run_sql(self, sql, options):
        tables = [f"--table={path.stem}={path.name}" for path in self.folder.glob("*.parquet") if path.stem in sql]
        command = [PROGRAM, "sql", sql, *tables, *options.split()]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, timeout=self.timeout, check=False)
        self.assertEqual(done.returncode, 0, f"{sql}\n{done.stderr.decode()}")
        return done.stdout

    def query(self, sql, options=ONE_WORKER):
        return pa.ipc.open_stream(self.run_sql(sql, f"{options} -o arrow")).read_all()

    def analyze(self, sql, options=ONE_WORKER):
        """Returns the rows of `EXPLAIN ANALYZE`, one per stage."""
        return [json.loads(line) for line in self.run_sql(f"EXPLAIN ANALYZE {sql}", f"{options} -o json").splitlines()]

    def query_duckdb(self, sql):
        with duckdb.connect() as peer:
            for path in self.folder.glob("*.parquet"):
                peer.read_parquet(os.fspath(path / "**/*.parquet" if path.is_dir() else path)).create_view(path.stem)
            return pa.table(peer.sql(sql))

    def assert_matches_duckdb(self, sql, options=ONE_WORKER, duckdb_sql=None, is_ordered=False):
        """Compares the values by column position. Sorting is by all columns, so inexact floats should come last."""
        found = self.query(sql, options)
        expected = self.query_duckdb(duckdb_sql or sql).rename_columns(found.column_names).cast(found.schema)
        if not is_ordered:
            keys = [(field.name, "ascending") for field in found.schema if not pa.types.is_nested(field.type)]
            found, expected = found.sort_by(keys), expected.sort_by(keys)

        self.assertEqual(found.num_rows, expected.num_rows, sql)
        for name in found.column_names:
            self.assertTrue(found[name].is_null().equals(expected[name].is_null()), f"nulls of {name} in {sql}")
        frames = [table.to_pandas(integer_object_nulls=True) for table in (found, expected)]
        pd.testing.assert_frame_equal(*frames, rtol=1e-9, atol=1e-9, obj=sql.replace("{", "{{").replace("}", "}}"))
