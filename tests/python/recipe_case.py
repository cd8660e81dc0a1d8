"""A base class that compares the training of Lightning modules with Lightning's `Trainer`."""

import json

from deep_learning import run_script
from module_case import ModuleCase, create_rows

TRAIN = {"learning_rate": None, "epochs": 3, "batch_size": 48, "seed": 5}


def create_sections(options):
    sections = {"split": {"by": "random", "validation": 0.2}, "evaluate": {"splits": "validation"}}
    return sections | ({"columns": {"key": "id", "ignore": "y"}} if "task" in options else {})


class RecipeCase(ModuleCase):
    def assert_follow_lightning(self, recipes, rows):
        for name, options in recipes.items():
            train = TRAIN | options | {"arguments": {"record": str(self.folder / f"{name}.log")}}
            (self.folder / f"{name}.json").write_text(json.dumps(train))
            sections = create_sections(options) | {"shard_rows": 1024 if "block" in options else 64}
            self.fit(create_rows(rows, width=64), f"torch_recipes:{name}", train, **sections)
            self.sheaf(f"models export net@production --format safetensors --out {name}.safetensors")
        run_script("replay_recipes.py", self.folder, *recipes)
