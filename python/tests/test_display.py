"""Results display as tables in IPython, and convert to pandas and polars."""

from __future__ import annotations

import importlib
import pickle
from xml.etree import ElementTree

import pandas as pd
import polars
import pyarrow as pa
from IPython.core.interactiveshell import InteractiveShell
from order_data import orders
from package_case import Case
from traitlets.config import Config

import sheaf


class Display(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.shell = InteractiveShell.instance(
            ipython_dir=str(cls.folder), config=Config(HistoryManager={"enabled": False})
        )
        cls.addClassCleanup(InteractiveShell.clear_instance)
        importlib.reload(sheaf)
        cls.search = sheaf.Job(
            tables={"orders": orders().drop(columns="order_id").rename(columns={"amount": "price <b>"})},
            split={"test": 0.2, "validation": 0.2},
            train={"algorithm": "gradient_boosting", "task": "binary", "trees": 3, "target": "returned"},
            tune={"space": {"train.max_leaves": [2, 4]}},
        ).run(quiet=True)

    def display(self, value: object) -> list[list[str]]:
        """Returns the cells of the HTML that a notebook shows."""
        markup = self.shell.display_formatter.format(value)[0]["text/html"]
        return [[cell.text for cell in row] for row in ElementTree.fromstring(f"<div>{markup}</div>").iter("tr")]

    def test_metrics(self) -> None:
        plain = self.search.result["metrics"]
        for metrics in (self.search.metrics, self.search.model.metrics):
            self.assertEqual(pickle.loads(pickle.dumps(metrics)), plain)
            self.assertEqual(metrics.test.auc, plain["test"]["auc"])
            found = metrics.to_pandas().set_index("metric")
            pd.testing.assert_frame_equal(found, pd.DataFrame(plain), check_like=True, check_names=False)
            self.assertEqual(metrics.to_polars().columns, self.display(metrics)[0])

    def test_importances_start_with_the_column_that_determines_the_target(self) -> None:
        model = self.search.model
        self.assertEqual(model.importances, model.record["importances"])
        self.assertEqual(model.importances.to_polars()["feature"][0], "price <b>")
        self.assertTrue(model.importances.to_pandas()["gain"].is_monotonic_decreasing)
        self.assertEqual(self.display(model), self.display(model.metrics) + self.display(model.importances))
        self.assertTrue(model.coefficients.to_pandas().empty)

    def test_the_leaderboard(self) -> None:
        self.assertEqual(self.search.model.leaderboard, self.search.leaderboard)
        self.assertEqual([row[0] for row in self.display(self.search.leaderboard)], ["rank", "1", "2"])
        self.assertEqual(sorted(polars.from_arrow(self.search.leaderboard)["train.max_leaves"]), [2, 4])

    def test_values_stay_text(self) -> None:
        found = sheaf.sql("SELECT * FROM t", t={"<i>": "<script>&", "x": 1 / 3, "n": None, "tags": [1, 2]})
        self.assertIs(type(found), pa.Table)
        self.assertEqual(self.display(found), [["<i>", "x", "n", "tags"], ["<script>&", "0.333333", "null", "[1, 2]"]])
        distant = pa.table({"day": pa.array([2_932_897], pa.date32())})
        self.assertEqual(self.display(distant)[1], ["10000-01-01"])

    def test_a_large_table_is_cut(self) -> None:
        cells = self.display(pa.table({f"c{at}": ["x" * 500] * 100 for at in range(50)}))
        self.assertEqual((len(cells), len(cells[0]), len(cells[1][0])), (41, 40, 101))
