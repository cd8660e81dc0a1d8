"""Small Lightning modules, compared with Lightning's `Trainer`. The interpreter of this test has PyTorch."""

import os
import sys
from unittest import mock

from deep_learning import run_script
from module_case import create_job, create_rows
from recipe_case import RecipeCase

WITHOUT_CUDA = """\
import json
loads = json.loads
def replace_device(*arguments, **options):
    value = loads(*arguments, **options)
    return value | {"device": "cpu"} if isinstance(value, dict) and "handler" in value else value
json.loads = replace_device
"""


class Lightning(RecipeCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(mock.patch.dict(os.environ, SHEAF_DEEP_PYTHON=sys.executable))
        super().setUpClass()

    def test_one_and_two_workers_give_the_weights_of_the_trainer(self):
        self.assert_follow_lightning({"Convolutional": {}}, rows=250)
        expected = self.ask("models show net@production")["sha256"]
        found = self.ask("run net.yaml --workers 2 --threads 1 --store other")
        self.assertEqual(found["model"]["sha256"], expected)

    def test_habits_of_public_modules(self):
        run_script("check_lightning_habits.py")

    def test_whole_blocks_cross_shards_and_the_best_epoch_is_tested_in_full_tier(self):
        rows = create_rows(300, 64).assign(x00=range(300), part=(["train"] * 4 + ["validation", "test"]) * 50)
        train = {"learning_rate": None, "block": None, "batch_size": 48, "epochs": 9, "drop_last": True}
        train["early_stopping"] = {"rounds": 2, "monitor": "score", "mode": "max"}
        sections = {"split": {"column": "part"}, "shard_rows": 32}
        one, two = (self.fit(rows, "torch_habits:Neighbors", train, workers, **sections) for workers in (1, 2))
        self.assertEqual((one["model"]["sha256"], one["training"]), (two["model"]["sha256"], two["training"]))
        logged = one["training"]["logged"]
        self.assertGreater(logged.pop("met"), 64)
        self.assertEqual(logged, {"score": 0, "blocks": 3 * (200 // 48), "smallest": 48, "tested": 50})

    def test_a_model_from_a_gpu_is_scored_and_served_without_one_in_full_tier(self):
        # This stands in for a GPU: the subprocess that has one assigned computes on the CPU all the same.
        (self.folder / "src/sitecustomize.py").write_text(WITHOUT_CUDA)
        (rows := create_rows(128)).to_parquet(self.folder / "rows.parquet", index=False)
        self.write("net", **create_job("torch_networks:Perceptron", python={"code": "src", "device": "cuda"}))
        with mock.patch.dict(os.environ, PYTHONPATH=str(self.folder / "src"), SHEAF_PYTHON_VARIABLES="PYTHONPATH"):
            accuracy = self.ask("run net.yaml --workers 1 --threads 1 --gpus 0")["metrics"]["train"]["accuracy"]
        self.assertEqual((self.predict().prediction.astype(int).to_numpy() == rows.y).mean(), accuracy)
        with self.served("net@production --allow-python") as url:
            self.assert_serves_the_batch_predictions(url, rows, "probability_0")
