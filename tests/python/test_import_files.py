"""`sheaf models import`: ONNX files compared with onnxruntime, served matrices, and damaged files."""

import json
import struct
import urllib.request
from pathlib import Path

import numpy as np
import onnxruntime
import pyarrow as pa
import skl2onnx
import xgboost
from onnx import TensorProto, helper
from program import Case, stream
from sklearn.compose import make_column_transformer
from sklearn.ensemble import GradientBoostingRegressor, RandomForestRegressor
from sklearn.impute import SimpleImputer
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MinMaxScaler, StandardScaler
from sklearn.tree import DecisionTreeRegressor

RANDOM = np.random.default_rng(5)
MATRIX = (RANDOM.normal(size=(200, 3)) * [1, 30, 0.01] + [0, 500, -7]).astype(np.float32)
TARGET = (MATRIX - MATRIX.mean(axis=0)) / MATRIX.std(axis=0) @ [1.0, 2.0, -3.0]
WITH_GAPS = np.where(RANDOM.random(MATRIX.shape) < 0.15, np.nan, MATRIX)


class OnnxFiles(Case):
    def convert(self, name, pipeline, rows):
        content = skl2onnx.to_onnx(pipeline.fit(rows, TARGET), rows[:1]).SerializeToString()
        (self.folder / f"{name}.onnx").write_bytes(content)
        return content

    def test_scalers_before_trees_take_the_branches_of_onnxruntime(self):
        tree = DecisionTreeRegressor(random_state=0)
        pipelines = {
            "standard": (make_pipeline(StandardScaler(), tree), MATRIX),
            "range": (make_pipeline(MinMaxScaler(), GradientBoostingRegressor(n_estimators=5)), MATRIX),
            "imputed": (make_pipeline(StandardScaler(), SimpleImputer(), MinMaxScaler(), tree), WITH_GAPS),
            "gaps": (RandomForestRegressor(5, random_state=0), WITH_GAPS),
        }
        for name, (pipeline, rows) in pipelines.items():
            with self.subTest(name):
                session = onnxruntime.InferenceSession(self.convert(name, pipeline, rows))
                self.sheaf(f"models import {name}.onnx --columns a,b,c")
                # Thresholds lie midway between two training values.
                middle = (rows[RANDOM.integers(200, size=4000)] + rows[RANDOM.integers(200, size=4000)]) / 2
                rows = np.vstack([rows, middle, np.nextafter(middle, np.inf), np.nextafter(middle, -np.inf)])
                table = pa.table(list(rows.T.copy()), names=list("abc"))
                scored = self.sheaf(f"predict {name}@latest --input - --to -", given=stream(table)).stdout
                found = pa.ipc.open_stream(scored).read_all()["prediction"]
                np.testing.assert_allclose(found, session.run(None, {"X": rows})[0].ravel(), atol=1e-5)

    def test_a_served_matrix_has_the_columns_of_the_graph_in_their_order(self):
        columns = make_column_transformer((StandardScaler(), [2]), ("passthrough", [0]))
        pipeline = make_pipeline(columns, Ridge())
        self.convert("reordered", pipeline, MATRIX)
        self.sheaf("models import reordered.onnx --columns b,unused,a")
        with self.served("reordered@latest") as url:
            body = json.dumps({"inputs": MATRIX.tolist()}).encode()
            request = urllib.request.Request(f"{url}/invocations", body, {"Content-Type": "application/json"})
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as answer:
                np.testing.assert_allclose(json.load(answer)["predictions"], pipeline.predict(MATRIX), atol=1e-3)


class LargeCategoryCodes(Case):
    def test_predictions_equal_those_of_xgboost(self):
        file = Path(__file__).parents[2] / "tests/fuzz/model_import/category_code_of_a_million"
        (self.folder / "codes.json").write_bytes(file.read_bytes())
        self.sheaf("models import codes.json --columns x,code")
        codes = [*range(8), 999_999, 1_000_000, 1_000_001, np.nan]
        rows = np.array([(x, code) for x in np.linspace(-3, 3, 13) for code in codes])
        table = pa.table(list(rows.T.copy()), names=["x", "code"])
        scored = self.sheaf("predict codes@latest --input - --to -", given=stream(table)).stdout
        matrix = xgboost.DMatrix(rows, feature_types=["float", "c"], enable_categorical=True)
        expected = xgboost.Booster(model_file=self.folder / "codes.json").predict(matrix)
        np.testing.assert_array_equal(pa.ipc.open_stream(scored).read_all()["prediction"], expected)


def make_graph(nodes, width=1):
    matrix = helper.make_tensor_value_info("t0", TensorProto.FLOAT, [None, width])
    output = helper.make_tensor_value_info(nodes[-1].output[0], TensorProto.FLOAT, [None, 1])
    return helper.make_model(helper.make_graph(nodes, "graph", [matrix], [output])).SerializeToString()


def make_lightgbm(**changes):
    head = {"num_tree_per_iteration": 1, "max_feature_idx": 0, "objective": "regression", "feature_names": "x"}
    tree = {"Tree": 0, "split_feature": 0, "threshold": 0.5, "decision_type": 2, "left_child": -1, "right_child": -2}
    lines = "".join(f"{key}={value}\n" for key, value in (head | tree | {"leaf_value": "3 4"} | changes).items())
    return f"tree\n{lines}end of trees\n".encode()


class DamagedFiles(Case):
    def assert_rejected(self, files):
        for message, content in files:
            with self.subTest(message):
                (self.folder / "damaged").write_bytes(content)
                self.assertRegex(self.sheaf("models import damaged", codes=(2,)).stderr.decode(), message)
        self.assertEqual(self.ask("models list"), [])

    def test_xgboost(self):
        booster = xgboost.train({"nthread": 1, "max_depth": 1}, xgboost.DMatrix(MATRIX, TARGET), 1)

        def change(tree=(), objective="reg:squarederror", **parameters):
            content = json.loads(booster.save_raw("json"))
            content["learner"]["objective"]["name"] = objective
            content["learner"]["learner_model_param"].update(parameters)
            content["learner"]["gradient_booster"]["model"]["trees"][0].update(tree)
            return json.dumps(content).encode()

        huge_set = {"categories_nodes": [0], "categories_segments": [2**64 - 1], "categories_sizes": [2]}
        self.assert_rejected(
            [
                ("9000000000000 features", change(num_feature="9000000000000")),
                ("9000000000000 outputs", change(objective="multi:softprob", num_class="9000000000000")),
                ("base score is not finite", change(objective="binary:logistic", base_score="0")),
                ("two parents", change({"left_children": [0, -1, -1]})),
                ("not finite", change({"split_conditions": [0.5, np.nan, 1.0]})),
                ("category sets", change(huge_set)),
                ("without content", b"{i\x01a[$Z#L" + struct.pack(">q", 2**62)),
                ("length is not an integer", b"{i\x01a" + b"S" * 1_000_000),
            ]
        )

    def test_lightgbm(self):
        self.assert_rejected(
            [
                ("9000000000000 outputs", make_lightgbm(num_tree_per_iteration=9 * 10**12)),
                ("feature names does not match `max_feature_idx`", make_lightgbm(max_feature_idx=2**64 - 1)),
                ("category sets", make_lightgbm(decision_type=1, threshold=1e30)),
                ("not finite", make_lightgbm(leaf_value="inf 4")),
                ("not finite", make_lightgbm(threshold="nan")),
                ("no leaf", make_lightgbm(left_child=-(2**63))),
            ]
        )

    def test_onnx(self):
        doubling = [helper.make_node("Concat", [f"t{at}"] * 2, [f"t{at + 1}"], axis=1) for at in range(60)]
        trees = helper.make_node("TreeEnsembleRegressor", ["t0"], ["y"], n_targets=2**60)
        no_columns = [
            helper.make_node("Concat", [], ["t1"]),
            helper.make_node("LinearRegressor", ["t1"], ["y"], coefficients=[1.0]),
        ]
        self.assert_rejected(
            [
                ("times the size of its file", make_graph(doubling)),
                (f"{2**60} outputs", make_graph([trees])),
                (f"{2**40} features", make_graph([trees], width=2**40)),
                ("gives it 0 columns", make_graph(no_columns)),
            ]
        )
