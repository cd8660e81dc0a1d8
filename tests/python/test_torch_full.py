"""The learner `torch`, compared with plain PyTorch and combined with the other features of a job."""

import io
import shutil
import subprocess
import sys

import numpy as np
import pandas as pd
from deep_learning import SOURCES, run_script
from module_case import ModuleCase, create_rows
from PIL import Image
from sklearn.metrics import log_loss

PERCEPTRON = "torch_networks:Perceptron"
SPLIT = {"by": "random", "validation": 0.2, "test": 0.2}


class Torch(ModuleCase):
    def test_handlers_match_plain_pytorch(self):
        run_script("check_torch_handlers.py")

    def test_training_follows_plain_pytorch_on_the_same_batches(self):
        # The last shard is shorter than the others.
        rows = create_rows().assign(w=lambda rows: 0.5 + rows.id % 3)
        for method in ("SGD", "Adam", "AdamW"):
            arguments = {"log": str(self.folder / f"{method}.log")}
            train = {"optimizer": method.lower(), "weight_decay": 0.1, "arguments": arguments}
            result = self.fit(
                rows,
                "torch_networks:Recording",
                train,
                columns={"target": "y", "key": "id", "weight": "w"},
                evaluate={"metrics": ["log_loss"]},
            )
            self.sheaf(f"models export net@production --format safetensors --out {method}.safetensors")
            probabilities = self.predict(f"{method}-scored").filter(like="probability")
            run_script("replay_training.py", self.folder, method)
            expected = log_loss(rows.y, probabilities, sample_weight=rows.w)
            self.assertAlmostEqual(result["metrics"]["train"]["log_loss"], expected)

    def test_local_steps_learn_and_do_not_depend_on_the_workers(self):
        train = {"local_steps": 2, "replicas": 3, "epochs": 12}
        one, two = (self.fit(create_rows(), PERCEPTRON, train, workers, split=SPLIT) for workers in (1, 2))
        self.assertEqual(one["model"]["sha256"], two["model"]["sha256"])
        self.assertGreater(one["metrics"]["test"]["accuracy"], 0.85)

    def test_early_stopping_keeps_the_best_epoch(self):
        noise = create_rows(width=30).assign(y=lambda rows: rows.id % 3)
        stopped = self.fit(noise, PERCEPTRON, {"epochs": 50, "early_stopping": {"rounds": 2}}, split=SPLIT)
        self.assertLess(stopped["training"]["iterations"], 20)
        shorter = self.fit(noise, PERCEPTRON, {"epochs": stopped["training"]["iterations"]}, split=SPLIT)
        self.assertEqual(stopped["metrics"], shorter["metrics"])
        for name in ("loss", "validation_loss"):
            self.assertEqual(len(shorter["training"][name]), stopped["training"]["iterations"])
            self.assertEqual(stopped["training"][name][:-2], shorter["training"][name])

    def test_arguments_are_tuned_with_cross_validation_and_a_target_transform(self):
        rows = create_rows().assign(y=lambda rows: 1 + rows.x00.abs() + rows.x01.abs())
        result = self.fit(
            rows,
            PERCEPTRON,
            {"task": "regression", "epochs": 25, "learning_rate": 0.03},
            columns={"target": "y", "key": "id", "target_transform": "log"},
            split={"by": "random", "folds": 2, "test": 0.2},
            tune={"search": "grid", "metric": "rmse", "space": {"train.arguments.width": [1, 32]}},
        )
        self.assertEqual(result["tune"]["best"], 2)
        self.assertLess(np.mean((self.predict().prediction.to_numpy() - rows.y) ** 2), rows.y.var() / 2)

    def test_a_calibrated_model_is_explained_and_served(self):
        rows = create_rows().assign(y=lambda rows: (rows.x00 + np.sin(rows.id) > 0).astype(int))
        evaluate = {"metrics": ["auc"], "calibrate": "platt", "explain": True, "confidence": 0.9}
        result = self.fit(rows, PERCEPTRON, {"task": "binary", "epochs": 8}, split=SPLIT, evaluate=evaluate)
        curve = result["explanation"]["dependence"][0]
        self.assertEqual(curve["feature"], "x00")
        self.assertGreater(curve["means"][0][-1], curve["means"][0][0] + 0.5)
        self.assertIn("x00", (self.folder / "report.html").read_text())
        with self.served("net@production --allow-python") as url:
            failure = self.post(url, rows[:1].assign(x00=12345.0))
            self.assertFalse(failure.ok)
            self.assertIn("the sensor is broken", failure.text)
            self.assert_serves_the_batch_predictions(url, rows, "probability")

    def test_training_evaluation_and_scoring_show_the_traceback(self):
        rows = create_rows().assign(part=["train", "validation", "test"] * 200)
        self.fit(rows, PERCEPTRON, split={"by": "column", "column": "part"})
        for row, command in enumerate(
            [*["run net.yaml"] * 3, "predict net@production --input rows.parquet --to failed"]
        ):
            rows.assign(x00=rows.x00.mask(rows.id == row, 12345)).to_parquet(self.folder / "rows.parquet", index=False)
            error = self.sheaf(f"{command} --workers 1 --threads 1", codes=range(1, 100)).stderr.decode()
            self.assertRegex(error, r"(?s)torch_networks.py\", line \d+.*ValueError: the sensor is broken")

    def test_frozen_pretrained_weights_are_kept(self):
        trained = self.fit(create_rows(), PERCEPTRON, {"epochs": 10})["metrics"]["train"]["accuracy"]
        self.sheaf("models export net@production --format safetensors --out start.safetensors")
        train = {"pretrained": "start.safetensors", "freeze": "body", "learning_rate": 1e-12, "seed": 6}
        self.assertEqual(self.fit(create_rows(), PERCEPTRON, train)["metrics"]["train"]["accuracy"], trained)

    def test_images_texts_and_categories_reach_the_module(self):
        def encode(is_bright):
            Image.new("L", (4, 4), 255 * int(is_bright)).save(file := io.BytesIO(), "PNG")
            return file.getvalue()

        bits = np.random.default_rng(1).integers(2, size=(3, 300))
        rows = pd.DataFrame({"id": range(300), "image": list(map(encode, bits[0])), "y": [1.0, 2.0, -1.0] @ bits})
        rows = rows.assign(note=np.where(bits[1], "café", None), kind=np.where(bits[2], "a", "b"))
        train = {"task": "regression", "text_columns": "note", "binary_columns": "image", "epochs": 40}
        self.fit(rows, "torch_networks:Multimodal", train | {"learning_rate": 0.1}, split=SPLIT)
        np.testing.assert_allclose(self.predict().prediction, rows.y, atol=0.2)

    def test_local_steps_reject_more_than_40_million_parameters(self):
        with self.assertRaisesRegex(AssertionError, "but the limit is 40000000"):
            self.fit(create_rows(128, width=996), PERCEPTRON, {"local_steps": 2, "arguments": {"width": 40_000}})

    def test_the_fine_tuning_example_meets_its_limit(self):
        for name in ("reviews", "fine-tuning"):
            shutil.copytree(SOURCES.parents[2] / "examples" / name, self.folder / name)
        subprocess.run([sys.executable, self.folder / "reviews/make_data.py"], check=True)
        self.sheaf("run fine-tuning/job.yaml --allow-root reviews --workers 2 --threads 1")
