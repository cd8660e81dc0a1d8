"""Runs the MLlib examples that ship in the pyspark package, and gives their tables to Sheaf.

An example runs unchanged. A test reads its inputs, estimators and results from the script's variables.
"""

import contextlib
import io
import itertools
import json
import os
import random
import runpy
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow as pa
import pyspark
from program import Case, stream
from pyspark.ml.linalg import Vector
from pyspark.sql import SparkSession

SPARK_HOME = Path(pyspark.__file__).parent
EXAMPLES = SPARK_HOME / "examples/src/main/python/ml"
SETTINGS = {
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    "spark.log.level": "ERROR",
    "spark.sql.shuffle.partitions": "1",
    # Optimizing compilers take longer than the examples do.
    "spark.sql.codegen.wholeStage": "false",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
}
JOB_NUMBERS = itertools.count()


def collect(frame):
    """Returns a Spark data frame as a pandas one, with vectors as arrays."""
    rows = [[value.toArray() if isinstance(value, Vector) else value for value in row] for row in frame.collect()]
    return pd.DataFrame(rows, columns=frame.columns)


def collect_matrix(frame, column):
    return np.stack(collect(frame.select(column))[column])


def expand(frame, column="features"):
    """Collects a data frame, and replaces a vector column with the columns x000, x001 and so on."""
    rows = collect(frame)
    return pd.DataFrame(np.stack(rows.pop(column))).rename(columns="x{:03}".format).join(rows)


def assert_close(found, expected, tolerance=1e-6):
    """Asserts equal shapes, and bounds the absolute difference."""
    found, expected = np.asarray(found, float), np.asarray(expected, float)
    np.testing.assert_allclose(found, expected, rtol=0, atol=tolerance, strict=True)


class SparkExampleCase(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1"))
        # An estimator's default seed is the hash of its name, which differs between Python processes.
        cls.enterClassContext(mock.patch("pyspark.ml.param.shared.hash", return_value=0, create=True))
        # The examples read `data/mllib` in the JVM's working directory, and the JVM outlives a session.
        with contextlib.chdir(SPARK_HOME):
            builder = SparkSession.builder.master("local[1]").config(map=SETTINGS)
            builder = builder.config("spark.sql.warehouse.dir", str(cls.folder / "warehouse"))
            cls.spark = cls.enterClassContext(builder.getOrCreate())

    def run_example(self):
        """Runs the example that the current test is named after, and returns its variables."""
        script = EXAMPLES / f"{self.id().rpartition('.test_')[2]}.py"
        # `randomSplit` draws its default seed from this generator.
        random.seed(0)
        with (
            mock.patch.object(SparkSession, "stop"),
            mock.patch.object(type(self.spark.range(0)), "show"),
            mock.patch.object(sys, "argv", [str(script)]),
            contextlib.redirect_stdout(io.StringIO()),
        ):
            return SimpleNamespace(**runpy.run_path(str(script), run_name="__main__"))

    def read_lines(self, line):
        return pd.DataFrame(map(json.loads, self.sheaf(f"{line} -o json").stdout.splitlines()))

    def run_job(self, tables, **sections):
        name = f"job{next(JOB_NUMBERS)}"
        for table, rows in tables.items():
            rows.to_parquet(self.folder / f"{name}-{table}.parquet", index=False)
        self.write(name, tables={table: f"{name}-{table}.parquet" for table in tables}, **sections)
        return self.ask(f"run {name}.yaml --workers 1 --threads 1")

    def query(self, sql, **tables):
        output = f"out{next(JOB_NUMBERS)}"
        self.run_job(tables, prepare=sql, write={"prepared": output})
        return pd.read_parquet(self.folder / output)

    def transform(self, rows, *steps, columns=None, **sections):
        """Returns the output of feature steps, in the order of the input rows."""
        output, rows = f"out{next(JOB_NUMBERS)}", rows.assign(id=range(len(rows)))
        columns = {"key": "id"} | (columns or {})
        self.run_job({"t": rows}, columns=columns, features=steps, write={"features": output}, **sections)
        return pd.read_parquet(self.folder / output).set_index("id").sort_index()

    def fit(self, rows, algorithm, train, test=None, **sections):
        """Trains and publishes a model. The column `label` is the target."""
        if "label" in rows:
            sections = {"columns": {"target": "label"}} | sections
        if test is not None:
            rows = pd.concat([rows.assign(part="train"), test.assign(part="test")])
            sections["split"] = {"column": "part"}
        return self.run_job({"t": rows}, train={"algorithm": algorithm} | train, publish={}, **sections)

    def predict(self, result, rows, options=""):
        scored = self.sheaf(f"predict {result['name']}@latest --input - --to - {options}", given=stream(rows))
        return pa.ipc.open_stream(scored.stdout).read_pandas()

    def show(self, result):
        return self.ask(f"models show {result['name']}@latest")

    def read_table(self, result, table):
        return self.read_lines(f"models table {result['name']}@latest {table}")
