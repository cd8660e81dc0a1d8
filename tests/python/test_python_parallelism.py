"""Python code over a short list runs on all workers."""

import pyarrow as pa
import pyarrow.parquet as pq
from python_sql_case import PythonSqlCase

# A call returns only when both workers have made one.
CODE = """
import os
import time

import pyarrow as pa


def meet(row: int, *, folder):
    open(f"{folder}/{os.getppid()}", "w").close()
    while len(os.listdir(folder)) < 2:
        time.sleep(0.01)
    return row


def meet_in_batches(rows: pa.Table, *, folder):
    return meet(rows, folder=folder)
"""


class ShortList(PythonSqlCase):
    def test_functions_and_tables_use_all_workers(self):
        (self.folder / "src/meeting.py").write_text(CODE)
        pq.write_table(pa.table({"id": range(40)}), self.folder / "t.parquet")
        arguments = {name: {"folder": str(self.folder / name)} for name in ("function", "table")}
        for name in arguments:
            (self.folder / name).mkdir()
        function = {"call": "meeting:meet", "returns": "int64", "arguments": arguments["function"]}
        table = {
            "python": "meeting:meet_in_batches",
            "from": "v",
            "returns": {"id": "int64"},
            "arguments": arguments["table"],
        }
        rows = self.prepare(
            "--workers 2 --threads 1",
            functions={"meet": function},
            tables={"t": "t.parquet", "v": {"sql": "SELECT meet(id) AS id FROM t"}, "met": table},
            prepare="SELECT id FROM met",
        )
        self.assertEqual(sorted(rows["id"]), list(range(40)))
