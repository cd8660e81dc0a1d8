"""Tests the steps `python`, `embed_text` and `embed_image`, with tiny ONNX models whose results NumPy can compute."""

import base64
import io
import json
import os
import sys
import urllib.request
from unittest import mock

import numpy as np
import onnx
import onnx.parser
import pandas as pd
from PIL import Image
from program import Case

WORDS = ["[UNK]", "good", "bad", "very", "not"]
WEIGHTS = np.random.default_rng(0).normal(size=(5, 3)).astype(np.float32)
TEXT_GRAPH = """
text (int64[N, T] input_ids) => (float[N, T, 3] last_hidden_state) { last_hidden_state = Gather(weights, input_ids) }
"""
# The features of this classifier are the pixels of a 2 by 2 image.
IMAGE_GRAPH = """
image (float[N, 3, 2, 2] pixels) => (float[N, 5] logits) {
    flat = Flatten(pixels)
    logits = Gemm<transB = 1>(flat, weights)
}
"""
CODE = """
import numpy as np

def expand(x: np.ndarray, log):
    with open(log, "a") as file:
        print(len(x), file=file)
    return np.stack([x * x, abs(x)], axis=1), x > 1
"""
LOGISTIC = {"algorithm": "logistic_regression", "l2": 0.01}


def write_model(path, graph, weights):
    model = onnx.parser.parse_model('<ir_version: 8, opset_import: ["" : 17]>' + graph)
    model.graph.initializer.append(onnx.numpy_helper.from_array(weights, "weights"))
    path.parent.mkdir(parents=True)
    onnx.save(model, path, save_as_external_data=True, location="weights.bin", size_threshold=0)


def write_text_model(folder):
    write_model(folder / "onnx" / "model.onnx", TEXT_GRAPH, WEIGHTS)
    vocabulary = {"type": "WordLevel", "vocab": {word: WORDS.index(word) for word in WORDS}, "unk_token": "[UNK]"}
    files = {
        "tokenizer.json": {"version": "1.0", "pre_tokenizer": {"type": "Whitespace"}, "model": vocabulary},
        "modules.json": [{"type": "models.Pooling", "path": "1_Pooling"}, {"type": "models.Normalize"}],
        "1_Pooling/config.json": {"pooling_mode_max_tokens": True, "pooling_mode_mean_tokens": False},
        "sentence_bert_config.json": {"max_seq_length": 4, "do_lower_case": True},
    }
    (folder / "1_Pooling").mkdir()
    for name, content in files.items():
        (folder / name).write_text(json.dumps(content))


def encode_png(pixels, orientation=1):
    exif, file = Image.Exif(), io.BytesIO()
    exif[0x0112] = orientation
    Image.fromarray(pixels).save(file, "PNG", exif=exif)
    return file.getvalue()


class StepCase(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=sys.executable))

    def write_job(self, name, table, step, key="id", **sections):
        output = {"features": f"{name}/"}
        self.write(name, tables={"rows": table}, columns={"key": key}, features=[step], write=output, **sections)

    def compute_features(self, name, table, step, key="id", **sections):
        self.write_job(name, table, step, key, **sections)
        self.sheaf(f"run {name}.yaml --workers 1")
        return pd.read_parquet(self.folder / name).set_index(key).sort_index()

    def assert_fails(self, line, message):
        done = self.sheaf(line, codes=range(1, 70))
        self.assertIn(message, " ".join((done.stdout + done.stderr).decode().split()))

    def assert_served_like_predicted(self, name, table, key, records):
        self.sheaf(f"predict {name}@latest --table rows={table} --to {name}-scored/ --allow-python")
        scored = pd.read_parquet(self.folder / f"{name}-scored").sort_values(key)
        with self.served(f"{name}@latest --allow-python") as url:
            body = json.dumps({"dataframe_records": records}).encode()
            request = urllib.request.Request(f"{url}/invocations", body, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request) as response:
                served = [row["probability"] for row in json.load(response)["predictions"]]
        self.assertEqual(served, list(scored.probability[: len(records)]))


class PythonStep(StepCase):
    def setUp(self):
        (self.folder / "src").mkdir(exist_ok=True)
        (self.folder / "src" / "steps.py").write_text(CODE)
        x = np.random.default_rng(0).normal(size=600)
        self.rows = pd.DataFrame({"id": range(600), "x": x, "y": (abs(x) > 0.7).astype(int)})
        self.rows.to_parquet(self.folder / "rows.parquet")
        self.log = self.folder / f"{self.id()}.log"

    def create_step(self, vector="vector(2)"):
        returns, arguments = {"v": vector, "large": "bool"}, {"log": str(self.log)}
        return {"python": {"call": "steps:expand", "columns": "x", "returns": returns, "arguments": arguments}}

    def test_outputs_have_the_declared_order_and_types(self):
        found = self.compute_features("typed", "rows.parquet", self.create_step(), python={"code": "src/"})
        x = self.rows.x
        np.testing.assert_array_equal(found[["x", "v_1", "v_2", "large"]], np.stack([x, x * x, abs(x), x > 1], axis=1))

    def test_a_wrong_length_is_an_error_and_planning_runs_no_code_in_full_tier(self):
        self.write_job("long", "rows.parquet", self.create_step("vector(3)"), python={"code": "src/"})
        self.sheaf("plan long.yaml")
        self.assertFalse(self.log.exists())
        self.assert_fails("run long.yaml --workers 1", "has 2 elements; expected 3")

    def test_each_row_is_computed_once_across_folds_and_trials_in_full_tier(self):
        self.train(
            "once",
            self.rows,
            python={"code": "src/"},
            columns={"target": "y", "key": "id"},
            split={"by": "random", "test": 0.2},
            features=[self.create_step(), {"quantile_transform": "v_1"}, {"standardize": "v_*"}],
            train={"algorithm": "logistic_regression"},
            tune={"trials": 2, "folds": 3, "space": {"train.l2": [0.01, 0.1]}},
        )
        # The smaller calls are the probe for dependence on the batch.
        self.assertEqual([rows for rows in map(int, self.log.read_text().split()) if rows > 64], [600])
        self.assert_served_like_predicted("once", "once.parquet", "id", self.rows[["id", "x"]][:3].to_dict("records"))


class TextEmbeddings(StepCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        write_text_model(cls.folder / "encoder")
        texts = ["Very good", "not bad not bad good", "what", "", None]
        pd.DataFrame({"id": range(5), "text": texts}).to_parquet(cls.folder / "texts.parquet")

    def create_step(self, **arguments):
        return {"embed_text": {"columns": "text", "model": "encoder/", **arguments}}

    def test_settings_come_from_the_model_unless_the_step_has_them_in_full_tier(self):
        empty_and_null = [[0] * 3, [np.nan] * 3]
        found = self.compute_features("configured", "texts.parquet", self.create_step())
        maxima = [WEIGHTS[ids].max(axis=0) for ids in ([3, 1], [4, 2], [0])]
        self.assertEqual(list(found), ["text_1", "text_2", "text_3"])
        np.testing.assert_allclose(found, [row / np.linalg.norm(row) for row in maxima] + empty_and_null, atol=1e-6)
        step = self.create_step(pooling="mean", normalize=False, max_tokens=8)
        means = [WEIGHTS[ids].mean(axis=0) for ids in ([3, 1], [4, 2, 4, 2, 1], [0])]
        found = self.compute_features("overridden", "texts.parquet", step)
        np.testing.assert_allclose(found, means + empty_and_null, atol=1e-6)

    def test_planning_checks_the_model_without_python(self):
        (self.folder / "cut.onnx").write_bytes((self.folder / "encoder/onnx/model.onnx").read_bytes()[:60])
        self.enterContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=str(self.folder / "no-python")))
        self.write_job("planned", "texts.parquet", self.create_step())
        self.sheaf("plan planned.yaml")
        for arguments, message in [
            ({"model": "cut.onnx"}, "is not a valid ONNX model"),
            ({"dimensions": 4}, "has 3 dimensions, not 4"),
            ({"output": "pooled"}, "has no tensor `pooled`"),
        ]:
            self.write_job("planned", "texts.parquet", self.create_step(**arguments))
            self.assert_fails("plan planned.yaml", message)

    def test_a_trained_model_does_not_need_the_folder(self):
        write_text_model(self.folder / "temporary")
        texts = [" ".join(words) for words in np.random.default_rng(0).choice(WORDS[1:], (200, 3))]
        rows = pd.DataFrame({"id": range(200), "text": texts, "y": ["good" in text for text in texts]})
        steps = [self.create_step(model="temporary/")]
        self.train("mood", rows, columns={"target": "y", "key": "id"}, features=steps, train=LOGISTIC)
        (self.folder / "temporary").rename(self.folder / "moved")
        self.assert_served_like_predicted("mood", "mood.parquet", "id", rows[["id", "text"]][:3].to_dict("records"))


class ImageEmbeddings(StepCase):
    def setUp(self):
        super().setUp()
        write_model(self.folder / "models" / "tiny.onnx", IMAGE_GRAPH, np.ones((5, 12), np.float32))
        self.pixels = pixels = np.random.default_rng(0).integers(0, 256, (70, 2, 4, 3), np.uint8)
        self.files = [encode_png(np.rot90(pixels[0]), orientation=6), *map(encode_png, pixels[1:]), b"not an image"]
        (self.folder / "photos").mkdir(exist_ok=True)
        for number, content in enumerate(self.files):
            (self.folder / "photos" / f"{number:02}.png").write_bytes(content)
        self.table = {"path": "photos/", "format": "files"}
        self.arguments = {"columns": "bytes", "model": "models/tiny.onnx", "crop_fraction": 1}

    def test_images_are_rotated_cropped_and_normalized(self):
        step = {"embed_image": {**self.arguments, "unreadable": "missing"}}
        found = self.compute_features("lenient", self.table, step, key="path").filter(like="bytes_").to_numpy()
        expected = (self.pixels[:, :, 1:3] / 255 - [0.485, 0.456, 0.406]) / [0.229, 0.224, 0.225]
        np.testing.assert_allclose(found[:70], expected.transpose(0, 3, 1, 2).reshape(70, 12), atol=1e-5)
        self.assertTrue(np.isnan(found[70]).all())

    def test_a_corrupt_image_is_named_and_images_are_served_in_full_tier(self):
        self.write(
            "strict",
            tables={"rows": self.table},
            prepare="SELECT path, bytes, path LIKE '%1.png' AS y FROM rows",
            columns={"target": "y", "key": "path"},
            features=[{"embed_image": self.arguments}],
            train=LOGISTIC,
            publish={"alias": "production"},
        )
        self.assert_fails("run strict.yaml --workers 1", "70.png")
        (self.folder / "photos" / "70.png").unlink()
        self.sheaf("run strict.yaml --workers 1")
        records = [{"path": "new.png", "bytes": base64.b64encode(content).decode()} for content in self.files[:2]]
        self.assert_served_like_predicted("strict", "photos/", "path", records)
