"""Lightning modules with their own optimizers follow Lightning's `Trainer`, and give one model through faults."""

import json
import shutil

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


class Recipes(RecipeCase):
    def test_recipes_follow_lightning_on_the_same_batches(self):
        self.assert_follow_lightning(RECIPES, rows=250)

    def test_all_parameters_of_distilbert_are_trained(self):
        self.assert_follow_lightning({"FullDistilBert": {"epochs": 1, "batch_size": 16, "block": 16}}, rows=32)

    def test_a_built_in_setting_is_not_ignored(self):
        with self.assertRaisesRegex(AssertionError, "defines `configure_optimizers`, so this parameter has no effect"):
            self.fit(create_rows(width=64), "torch_recipes:MeanTeacher", {"learning_rate": 0.1})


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
