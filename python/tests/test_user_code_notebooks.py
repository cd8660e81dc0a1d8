"""Functions and classes that are passed to `sheaf.Job` directly."""

import functools
import math
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import numpy as np
import pandas as pd
import yaml
from order_data import orders
from package_case import Case

import sheaf
from sheaf._program import call_json

RATE = 2

CELLS = [
    "import functools, xml.sax.saxutils, sheaf\nimport numpy as np\nfrom math import floor as down",
    "@functools.cache\ndef escape(text): return xml.sax.saxutils.escape(text)",
    "class Base:\n    def __call__(self, x): return 'old'",
    "class Base:\n    def __call__(self, x): return escape(f'<{down(np.sqrt(x))}')",
    "%time pass\nclass Label(Base):\n    def __call__(self, x: float) -> str: return super().__call__(x)",
    "sheaf.Job(tables={'rows': 'rows.csv'}, functions={'label': Label}).save('job.yaml')",
]


def root(value: int) -> float | None:
    return math.sqrt(value)


class Scale:
    def __init__(self, factor):
        self.factor = factor

    def __call__(self, values: np.ndarray):
        return values * self.factor


def read_word(index: int, pretrained: str) -> str:
    return Path(pretrained, "words.list").read_text().split()[index]


def count_items(rows: pd.DataFrame):
    return {"total": rows["items"].sum()}


class Source(unittest.TestCase):
    def test_a_class_from_notebook_cells_runs_in_another_interpreter(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        script = (
            f"import os, IPython, sheaf; os.chdir({str(folder)!r})\n"
            "shell = IPython.InteractiveShell.instance(ipython_dir='.')\n"
            f"for cell in {CELLS!r}: shell.run_cell(cell).raise_error()"
        )
        subprocess.run([sys.executable, "-c", script], check=True, stdout=subprocess.DEVNULL)
        job = yaml.safe_load((folder / "job.yaml").read_text())
        self.assertEqual(job["functions"]["label"]["returns"], "utf8")
        module, name = job["functions"]["label"]["call"].split(":")
        command = [sys.executable, "-c", f"import {module}; print({module}.{name}()(17))"]
        self.assertEqual(subprocess.check_output(command, cwd=folder / job["python"]["code"]), b"&lt;4\n")

    def test_objects_that_cannot_be_shipped_are_rejected(self):
        offset = 1

        def convert(x):
            return [value * RATE + offset for value in x]

        rejected = [lambda x: x, Scale(2), Scale(2).__call__, functools.partial(root), functools.cache(root)]
        for value, message in [(convert, "captures `RATE`, `offset`"), *((one, "source") for one in rejected)]:
            with self.subTest(value), self.assertRaisesRegex(sheaf.InvalidJob, message):
                sheaf.Job(functions={"f": {"call": value, "returns": "int64"}}).to_yaml()
        with self.assertRaisesRegex(sheaf.InvalidJob, "returns is unknown"):
            sheaf.Job(functions={"f": Scale}).to_yaml()


class Jobs(Case):
    def test_the_pretrained_folder_of_a_function_is_relative_to_the_working_directory(self):
        Path("vocabulary").mkdir()
        Path("vocabulary/words.list").write_text("zero one")
        sheaf.Job(
            tables={"rows": pd.DataFrame({"k": [1]})},
            functions={"word": {"call": read_word, "pretrained": "vocabulary"}},
            prepare="SELECT word(k) AS word FROM rows",
            write={"prepared": str(Path("words").absolute())},
        ).run(quiet=True)
        self.assertEqual(pd.read_parquet("words").word.tolist(), ["one"])

    def test_functions_and_classes_equal_the_same_sql(self):
        rows = orders().dropna()
        shared = {
            "tables": {"orders": rows},
            "columns": {"target": "amount", "key": "order_id"},
            "train": {"algorithm": "linear_regression"},
            "publish": {"model": "amounts"},
        }
        step = {"call": Scale, "arguments": {"factor": 2}, "columns": "r", "returns": {"s": "float64"}}
        job = sheaf.Job(
            functions={"root": root},
            prepare="SELECT order_id, amount, root(items) AS r FROM orders",
            features=[{"python": step}, {"keep": "s"}],
            **shared,
        )
        model = job.run(quiet=True).model
        reference = sheaf.Job(prepare="SELECT order_id, amount, 2 * sqrt(items::double) AS s FROM orders", **shared)
        expected = reference.run(quiet=True).model.predict(rows)
        pd.testing.assert_frame_equal(model.predict(rows), expected)
        saved = call_json(["run", str(job.save("saved.yaml")), "--workers=1"])
        self.assertEqual(saved["model"]["sha256"], model.record["sha256"])

        imported = sheaf.import_model(model.export("model.sheaf"), "imported")
        self.assertRaisesRegex(sheaf.SheafError, "allow.python", imported.predict, rows)
        pd.testing.assert_frame_equal(sheaf.model(imported.reference, allow_python=True).predict(rows), expected)

    def test_a_function_can_be_a_coroutine(self):
        async def shout(word: str) -> str:
            return word.upper()

        tables = {"words": pd.DataFrame({"word": ["a", "b"]})}
        job = sheaf.Job(tables=tables, functions={"shout": shout}, prepare="SELECT shout(word) AS loud FROM words")
        self.assertCountEqual(job.prepared().to_pylist(), [{"loud": "A"}, {"loud": "B"}])

    def test_a_table_can_be_a_function(self):
        returns = {"country": "utf8", "total": "int64"}
        totals = {"python": count_items, "from": "orders", "by": "country", "order": "order_id", "returns": returns}
        job = sheaf.Job(
            tables={"orders": orders(), "totals": totals},
            prepare="SELECT * FROM totals",
            columns={"target": "total", "key": "country"},
            train={"algorithm": "linear_regression"},
        )
        found = {row["country"]: row["total"] for row in job.prepared().to_pylist()}
        self.assertEqual(found, orders().groupby("country")["items"].sum().to_dict())
