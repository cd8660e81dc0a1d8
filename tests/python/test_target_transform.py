"""`columns.target_transform` compared with scikit-learn's `TransformedTargetRegressor`."""

import numpy as np
import onnxruntime
import pandas as pd
from scoring_matrix import ScoringCase
from sklearn.compose import TransformedTargetRegressor
from sklearn.linear_model import LinearRegression
from sklearn.metrics import mean_absolute_error, root_mean_squared_error

RANDOM = np.random.default_rng(11)
X = ["a", "b"]
ROWS = pd.DataFrame({"id": range(240), "a": RANDOM.random(240), "b": RANDOM.normal(size=240)})
ROWS["y"] = np.exp(2 + 3 * ROWS["a"] + 0.3 * ROWS["b"] + RANDOM.normal(0, 0.2, 240))
ROWS["part"] = np.resize(["train", "train", "validation", "test"], 240)
TRANSFORMS = {
    "log": (np.log, np.exp),
    "log1p": (np.log1p, np.expm1),
    "sqrt": (np.sqrt, lambda root: np.maximum(root, 0) ** 2),
}
LINEAR = {"algorithm": "linear_regression"}
SECTIONS = {"split": {"by": "column", "column": "part"}, "evaluate": {"metrics": ["rmse", "mae"]}}


def roles(transform):
    return {"target": "y", "target_transform": transform, "key": "id"}


def reference(transform):
    forward, inverse = TRANSFORMS[transform]
    regressor = TransformedTargetRegressor(LinearRegression(), func=forward, inverse_func=inverse)
    train = ROWS.query("part == 'train'")
    return regressor.fit(train[X], train["y"])


class TargetTransform(ScoringCase):
    def test_predictions_metrics_and_exports_are_in_the_original_unit(self):
        test = ROWS.query("part == 'test'")
        # The last row is far enough out that the model of the square root predicts a negative number.
        new = pd.concat([ROWS[["id", *X]], pd.DataFrame({"id": [240], "a": [-5.0], "b": [0.0]})])
        new.to_parquet(self.folder / "new.parquet", index=False)
        for name in TRANSFORMS:
            with self.subTest(name):
                metrics = self.train(name, ROWS, columns=roles(name), train=LINEAR, **SECTIONS)["metrics"]["test"]
                tested, expected = reference(name).predict(test[X]), reference(name).predict(new[X])
                self.assertAlmostEqual(metrics["rmse"], root_mean_squared_error(test["y"], tested), places=5)
                self.assertAlmostEqual(metrics["mae"], mean_absolute_error(test["y"], tested), places=5)
                np.testing.assert_allclose(self.predict(name, "new.parquet"), expected, rtol=1e-7)
                self.sheaf(f"models export {name} --out {name}.onnx")
                session = onnxruntime.InferenceSession(self.folder / f"{name}.onnx")
                np.testing.assert_allclose(session.run(None, {"features": new[X].to_numpy()})[0][:, 0], expected, 1e-7)

        self.sheaf("models export log --format sheaf --out log.sheaf")
        self.sheaf("models import log.sheaf --name copy")
        with self.served("copy") as url:
            served = self.invoke(url, "copy", json=new[X].to_dict("records"))
        np.testing.assert_allclose(served, reference("log").predict(new[X]), rtol=1e-7)
        watched = self.ask("monitor log --table rows=log.parquet --workers 1", codes=(0, 8))["metrics"]["test"]
        self.assertAlmostEqual(watched["mae"], mean_absolute_error(ROWS["y"], reference("log").predict(ROWS[X])), 5)

    def test_trials_are_measured_in_the_original_unit(self):
        tune = {"metric": "mae", "search": "grid", "space": {"train.l2": [0.0, 100.0]}, "refit": False}
        result = self.train("tuned", ROWS, columns=roles("log"), train=LINEAR, tune=tune, **SECTIONS)
        validation = ROWS.query("part == 'validation'")
        expected = mean_absolute_error(validation["y"], reference("log").predict(validation[X]))
        self.assertAlmostEqual(result["tune"]["trials"][0]["metrics"]["mae"]["mean"], expected, places=5)

    def test_staged_predictions_end_with_the_prediction(self):
        train = {"algorithm": "gradient_boosting", "objective": "squared_error", "trees": 4}
        self.train("trees", ROWS.drop(columns="part"), columns=roles("log"), train=train)
        self.sheaf("predict trees --table rows=trees.parquet --staged --to staged")
        scored = pd.read_parquet(self.folder / "staged")
        np.testing.assert_allclose([stages[-1] for stages in scored["staged_prediction"]], scored["prediction"], 1e-12)

    def test_unsuitable_targets_are_rejected(self):
        ROWS.drop(columns="part").assign(y=ROWS["id"] % 2).to_parquet(self.folder / "zeros.parquet")
        for algorithm, message in [
            ("linear_regression", b"has the value 0, but `target_transform: log` needs values that are greater than 0"),
            ("logistic_regression", b"`log` needs a regression, but the task is binary"),
        ]:
            self.write("zeros", tables={"rows": "zeros.parquet"}, columns=roles("log"), train={"algorithm": algorithm})
            self.assertIn(message, self.sheaf("run zeros.yaml --workers 1", codes=(1, 2)).stderr)
