"""Property test: Sheaf and DuckDB read back exactly the awkward strings that each of Sheaf's writers wrote.

Quotes are detected for each file, and one clear value can hide a fault. CSV therefore gets many small files.
"""

import os
import random
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case
from pyspark_case import SessionCase

SEED = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
PIECES = [
    *'""""\\\\,,\n\n\r\t ;|\'#a5é😀\ufeff',
    "\r\n",
    '\\"',
    ', "',
    "NA",
    "null",
    "\\N",
    "007",
    "1.250",
    "=1",
    "[1]",
]
COLUMNS = {"first": "VARCHAR", "id": "BIGINT", "x": "DOUBLE", "last": "VARCHAR"}
KEEP_SPACES = {"ignoreLeadingWhiteSpace": False, "ignoreTrailingWhiteSpace": False}


def make_rows(count):
    rng = random.Random(SEED)

    def text():
        return rng.choice([None, "plain", *["".join(rng.choices(PIECES, k=rng.randrange(5)))] * 4])

    def number():
        return rng.choice([1.125, -3.0, 1e21, 1e-7, rng.random()])

    return [{"first": text(), "id": 2**60 + row, "x": number(), "last": text()} for row in range(count)]


def as_csv(rows):
    """An empty CSV field is null, whether quoted or not."""
    return [{name: None if value == "" else value for name, value in row.items()} for row in rows]


def csv_source(files, escape='"', delimiter=","):
    dialect = f"header=true, delim='{delimiter}', quote='\"', escape='{escape}', new_line='\\n'"
    return f"read_csv('{files}', auto_detect=false, {dialect}, columns={COLUMNS})"


class RoundTripCase(Case):
    def read(self, path):
        done = self.sheaf(f"data head {path} -n 10000 -o arrow")
        return pa.ipc.open_stream(done.stdout).read_all()

    def check(self, path, duckdb_source, rows):
        with self.subTest(path=path, reader="Sheaf"):
            self.assert_rows(self.read(path), rows)
        with self.subTest(path=path, reader="DuckDB"):
            self.assert_rows(pa.table(duckdb.sql(f"FROM {duckdb_source}")), rows)

    def assert_rows(self, table, rows):
        for found, expected in zip(table.select(list(rows[0])).sort_by("id").to_pylist(), rows, strict=True):
            self.assertEqual(found, expected)


class CommandsAndJobs(RoundTripCase):
    rows = make_rows(200)

    def setUp(self):
        pq.write_table(pa.Table.from_pylist(self.rows), self.folder / "rows.parquet")

    def export(self, form):
        path = self.folder / f"result.{form}"
        self.sheaf(
            f"sql --table t=rows.parquet --workers 1 -o {form} --to {path}", given=b"SELECT * FROM t ORDER BY id"
        )
        return path

    def test_query_results(self):
        for form in ("parquet", "json"):
            path = self.export(form)
            self.check(path, f"'{path}'", self.rows)
        path = self.export("arrow")
        duckdb.register("stream", pa.ipc.open_stream(path.read_bytes()).read_all())
        self.check(path, "stream", self.rows)

    def test_csv_results_whole_and_in_parts(self):
        path = self.export("csv")
        self.check(path, csv_source(path), as_csv(self.rows))

        # A line ends a record if it leaves no quote open.
        records = [b""]
        for line in path.read_bytes().split(b"\n")[:-1]:
            records[-1] += line + b"\n"
            if records[-1].count(b'"') % 2 == 0:
                records.append(b"")
        parts = self.folder / "parts"
        parts.mkdir()
        for start in range(1, len(self.rows), 2):
            (parts / f"{start}.csv").write_bytes(b"".join([records[0], *records[start : start + 2]]))
        self.check(parts, csv_source(parts / "*"), as_csv(self.rows))

    def test_job_outputs_and_predictions(self):
        for form in ("parquet", "delta"):
            self.write(
                form,
                tables={"t": "rows.parquet"},
                prepare="SELECT *, id % 7 AS z, id % 5 AS y FROM t",
                columns={"target": "y", "key": "id", "ignore": ["first", "last", "x"]},
                train={"algorithm": "linear_regression"},
                publish={"model": form},
                write={"prepared": f"{form}_rows/", "format": form},
                predict={"to": f"{form}_job/", "keep": ["first", "x", "last"], "format": form},
            )
            self.sheaf(f"run {form}.yaml --workers 1")
            self.sheaf(f"predict {form}@1 --table t=rows.parquet --keep first,x,last --format {form} --to {form}_new")
            for output in ("rows", "job", "new"):
                path = self.folder / f"{form}_{output}"
                self.check(path, f"'{path}/**/*.parquet'", self.rows)

    def test_partition_values(self):
        rows = as_csv(self.rows[:24])
        for form in ("parquet", "delta"):
            path = self.folder / f"{form}_parts"
            query = f"SELECT first, id FROM t WHERE id <= {rows[-1]['id']}"
            write = {"prepared": f"{path}/", "format": form, "partition_by": ["first"]}
            self.write("parts", tables={"t": "rows.parquet"}, prepare=query, write=write)
            self.sheaf("run parts.yaml --workers 1")
            self.assert_rows(self.read(path), [{"first": row["first"], "id": row["id"]} for row in rows])


class PySparkWriters(SessionCase, RoundTripCase):
    rows = make_rows(60)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.folder = Path.cwd()

    def setUp(self):
        super().setUp()
        parts = [row | {"part": index // 2} for index, row in enumerate(self.rows)]
        self.frame = self.spark.createDataFrame(pa.Table.from_pylist(parts))

    def test_csv(self):
        for name, options in [
            ("default", {}),
            ("standard", {"escape": '"'}),
            ("quoted", {"sep": ";", "quoteAll": True, "compression": "gzip"}),
        ]:
            self.frame.write.partitionBy("part").csv(name, header=True, **KEEP_SPACES, **options)
            dialect = {"escape": options.get("escape", "\\"), "sep": options.get("sep", ",")}
            self.check(name, csv_source(f"{name}/*/*.csv*", *dialect.values()), as_csv(self.rows))
        schema = self.frame.schema
        self.assert_rows(
            self.spark.read.csv("default", schema, header=True, multiLine=True).toArrow(), as_csv(self.rows)
        )

    def test_typed_formats(self):
        for form, extension in [("json", "json"), ("parquet", "parquet"), ("delta", "parquet")]:
            self.frame.write.format(form).save(form)
            self.check(form, f"'{form}/**/*.{extension}'", self.rows)
            self.assert_rows(self.spark.read.format(form).load(form).toArrow(), self.rows)

    def test_lines(self):
        lines = ["start", *(row["first"] for row in self.rows if not set(row["first"] or "\n") & set("\r\n"))]
        self.spark.createDataFrame(pa.table({"value": lines})).write.text("lines")
        self.assertEqual([row.value for row in self.spark.read.text("lines").collect()], lines)
        content = duckdb.sql("SELECT content FROM read_text('lines/*.txt')").fetchall()
        self.assertEqual(content, [("\n".join(lines) + "\n",)])
