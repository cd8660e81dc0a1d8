"""Publishing, promoting, rolling back, exporting and monitoring a model from Python."""

from __future__ import annotations

import copy
import unittest
from pathlib import Path

import numpy as np
import onnxruntime
import pandas as pd
from package_case import Case
from scipy import stats

import sheaf
from sheaf.estimators import LinearRegression, LogisticRegression


def rents(seed: int, shift: float = 0.0) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    area = random.normal(60 + shift, 10, 200)
    return pd.DataFrame({"id": np.arange(200), "area": area, "rent": 12 * area + random.normal(0, 30, 200)})


class Lifecycle(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        job = sheaf.Job(
            name="rents",
            tables={"flats": rents(1)},
            columns={"target": "rent", "key": "id"},
            train={"algorithm": "linear_regression", "l2": 0},
            monitor={"drift": {"metric": "ks", "max": 0.3}},
            publish={},
        )
        cls.runs = [job.run({"train.l2": l2}) for l2 in (0, 1, 2)]

    def test_promote_and_roll_back(self) -> None:
        first, second, third = (run.model for run in self.runs)
        for model in (first, second, third):
            self.assertEqual(model.promote(reason="--reviewed").reference, model.reference)
        production = sheaf.model("rents@production")
        self.assertEqual(production.record["version"], 3)
        self.assertEqual(production.rollback(reason="too low").reference, "rents@2")
        self.assertEqual(production.record["version"], 2)
        self.assertEqual(first.rollback().reference, "rents@1")
        self.assertEqual([change["version"] for change in first.history()], [1, 2, 3, 2, 1])
        with self.assertRaisesRegex(sheaf.InvalidJob, "is not a valid alias"):
            first.promote("latest")

    def test_export_card_and_report(self) -> None:
        model, new = self.runs[0].model, rents(2)
        slope, intercept = np.polyfit(rents(1).area, rents(1).rent, 1)
        session = onnxruntime.InferenceSession(model.export("rents.onnx"))
        (table,) = session.get_inputs()
        rows = new[["area"]].to_numpy(np.float64 if "double" in table.type else np.float32)
        np.testing.assert_allclose(session.run(None, {table.name: rows})[0].ravel(), slope * new.area + intercept, 1e-5)
        imported = sheaf.import_model(model.export("rents.sheaf"), "copy")
        self.assertEqual(imported.record["sha256"], model.record["sha256"])
        for write, file in ((model.card, "card.html"), (self.runs[0].report, "report.html")):
            page = write(file)
            self.assertEqual(page, Path(file).read_text(encoding="utf-8"))
            self.assertIn("rents", page)
            self.assertLess(len(repr(page)), 80)

    def test_monitor(self) -> None:
        model, new = self.runs[0].model, rents(3)
        seen = model.monitor(new.drop(columns="rent"), labels=new[["id", "rent"]], report="drift.html")
        self.assertTrue(Path("drift.html").exists())
        errors = np.polyval(np.polyfit(rents(1).area, rents(1).rent, 1), new.area) - new.rent
        self.assertAlmostEqual(seen.metrics.test.rmse, np.sqrt(np.mean(errors**2)), places=4)
        shifted = rents(4, shift=15)
        with self.assertRaisesRegex(sheaf.CheckFailedError, "area") as caught:
            model.monitor(flats=shifted)
        distance = stats.ks_2samp(rents(1).area, shifted.area).statistic
        self.assertAlmostEqual(caught.exception.result.monitor.figures.area.ks, distance, places=6)
        self.assertEqual(len(model.observations()), 2)

    def test_a_reference_that_has_moved(self) -> None:
        def train(**sections) -> None:
            tables, train = {"flats": rents(1)[["area", "rent"]]}, {"algorithm": "linear_regression", "target": "rent"}
            sheaf.Job(name="moving", tables=tables, train=train, publish={}, **sections).run(quiet=True)

        train()
        latest, new = sheaf.model("moving@latest"), rents(6)
        train(prepare="SELECT ln(area) AS area, rent FROM flats")
        with self.assertRaisesRegex(ValueError, "was version 1 when it was read, but is version 2 now"):
            latest.promote()
        expected = np.polyval(np.polyfit(np.log(rents(1).area), rents(1).rent, 1), np.log(new.area))
        np.testing.assert_allclose(latest.predict(new)["prediction"], expected, rtol=1e-7)
        self.assertEqual(latest.promote().reference, "moving@2")

    def test_unpickled_models_are_not_mistaken_for_each_other(self) -> None:
        rows = rents(7)
        models = [copy.deepcopy(LinearRegression(l2=l2).fit(rows[["area"]], rows.rent)).model_ for l2 in (0, 5)]
        labelled = rows[["area"]].assign(target=rows.rent)
        with self.assertRaisesRegex(ValueError, "not in the same store"):
            sheaf.compare(models, labelled)
        metrics = sheaf.compare([model.publish("unpickled") for model in models], labelled).metrics
        errors = np.polyval(np.polyfit(rows.area, rows.rent, 1), rows.area) - rows.rent
        self.assertAlmostEqual(metrics["unpickled@1"]["rmse"], np.sqrt(np.mean(errors**2)), places=4)
        self.assertGreater(metrics["unpickled@2"]["rmse"], 2 * metrics["unpickled@1"]["rmse"])

    def test_a_published_estimator_predicts_its_labels(self) -> None:
        rows = rents(5)[["area"]]
        labels = np.where(rows.area > 60, "$ large", "small")
        estimator = LogisticRegression(l2=0.001).fit(rows, labels)
        with self.assertRaisesRegex(ValueError, "publish"):
            estimator.model_.promote()
        estimator.model_.publish("sizes", alias="candidate")
        published = sheaf.model("sizes@candidate").predict(rows)["prediction"]
        self.assertEqual(published.tolist(), estimator.predict(rows).tolist())
        self.assertGreater((published == labels).mean(), 0.95)


if __name__ == "__main__":
    unittest.main()
