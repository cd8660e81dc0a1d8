"""Lightning modules with their own optimizers follow Lightning's `Trainer`, and give one model through faults."""

import json
import os
import shutil
from unittest import mock

from deep_learning import SOURCES, find_interpreter
from module_case import create_job, create_rows
from recipe_case import TRAIN, RecipeCase, create_sections
from standing_cluster import FaultCase, write_gate

RECIPES = {
    "Convolutional": {},
    "Autoencoder": {"task": "custom"},
    "LanguageModel": {"task": "custom", "gradient_clip_val": 0.05},
    "DistilBert": {"gradient_clip_val": 1},
    # Batch normalization sees one block, so the peer has the same statistics only if a batch is one block.
    "ResNet": {"block": 48},
    "MeanTeacher": {},
}
GATED = """\
import fault_gate
import torch_recipes


def create(name):
    module = getattr(torch_recipes, name)()
    module.net.register_forward_pre_hook(lambda *_: fault_gate.wait())
    return module
"""
WITHOUT_CUDA = """\
import json
loads = json.loads
def replace_device(*arguments, **options):
    value = loads(*arguments, **options)
    return value | {"device": "cpu"} if isinstance(value, dict) and "handler" in value else value
json.loads = replace_device
"""


class Recipes(RecipeCase):
    def test_recipes_follow_lightning_on_the_same_batches(self):
        self.assert_follow_lightning(RECIPES, rows=250)

    def test_all_parameters_of_distilbert_are_trained(self):
        self.assert_follow_lightning({"FullDistilBert": {"epochs": 1, "batch_size": 16, "block": 16}}, rows=32)

    def test_a_built_in_setting_is_not_ignored(self):
        with self.assertRaisesRegex(AssertionError, "defines `configure_optimizers`, so this parameter has no effect"):
            self.fit(create_rows(width=64), "torch_recipes:MeanTeacher", {"learning_rate": 0.1})

    def test_whole_blocks_cross_shards_and_the_best_epoch_is_tested(self):
        rows = create_rows(300, 64).assign(x00=range(300), part=(["train"] * 4 + ["validation", "test"]) * 50)
        train = {"learning_rate": None, "block": None, "batch_size": 48, "epochs": 9, "drop_last": True}
        train["early_stopping"] = {"rounds": 2, "monitor": "score", "mode": "max"}
        sections = {"split": {"column": "part"}, "shard_rows": 32}
        one, two = (self.fit(rows, "torch_habits:Neighbors", train, workers, **sections) for workers in (1, 2))
        self.assertEqual((one["model"]["sha256"], one["training"]), (two["model"]["sha256"], two["training"]))
        logged = one["training"]["logged"]
        self.assertGreater(logged.pop("met"), 64)
        self.assertEqual(logged, {"score": 0, "blocks": 3 * (200 // 48), "smallest": 48, "tested": 50})

    def test_a_model_from_a_gpu_is_scored_and_served_without_one(self):
        # This stands in for a GPU: the subprocess that has one assigned computes on the CPU all the same.
        (self.folder / "src/sitecustomize.py").write_text(WITHOUT_CUDA)
        (rows := create_rows(128)).to_parquet(self.folder / "rows.parquet", index=False)
        self.write("net", **create_job("torch_networks:Perceptron", python={"code": "src", "device": "cuda"}))
        with mock.patch.dict(os.environ, PYTHONPATH=str(self.folder / "src"), SHEAF_PYTHON_VARIABLES="PYTHONPATH"):
            accuracy = self.ask("run net.yaml --workers 1 --threads 1 --gpus 0")["metrics"]["train"]["accuracy"]
        self.assertEqual((self.predict().prediction.astype(int).to_numpy() == rows.y).mean(), accuracy)
        with self.served("net@production --allow-python") as url:
            self.assert_serves_the_batch_predictions(url, rows, "probability_0")


class RecipeFaults(FaultCase):
    def setUp(self):
        super().setUp()
        code = shutil.copytree(SOURCES, self.directory / "src")
        (code / "torch_gated.py").write_text(GATED)
        write_gate(code, after_calls=20)
        create_rows(400, width=64).to_parquet(self.directory / "rows.parquet", index=False)

    def check(self, name, *scenarios):
        train = TRAIN | RECIPES[name] | {"block": 16, "arguments": {"name": name}}
        job = create_job("torch_gated:create", train, **create_sections(train))
        (self.directory / "job.yaml").write_text(json.dumps({"version": 1, "name": "net", **job}))
        scenarios = ("one_worker", "three_workers", "killed_worker", *scenarios)
        self.assert_same_model_through_faults(self.directory / "job.yaml", find_interpreter(), scenarios)

    def test_a_moving_average_survives_a_failover(self):
        self.check("MeanTeacher", "coordinator_failover")

    def test_the_other_recipes(self):
        for name in sorted(RECIPES.keys() - {"MeanTeacher"}):
            with self.subTest(name):
                self.check(name)
