"""The learner `torch` with Lightning checkpoints, and with frozen weights that stay in `pretrained`."""

import json
import shutil

import numpy as np
import pandas as pd
from deep_learning import run_script
from module_case import ModuleCase, create_rows


class FineTuning(ModuleCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        run_script("torch_fine_tuning.py", cls.folder)
        expected = json.loads((cls.folder / "expected.json").read_text())
        cls.expected = {name: np.array(values, np.float32) for name, values in expected.items()}

    def test_training_starts_from_a_lightning_checkpoint(self):
        self.fit(create_rows(), "torch_fine_tuning:Classifier", {"pretrained": "last.ckpt", "learning_rate": None})
        weights = self.read_weights()
        self.assertEqual(set(weights), {"layer.weight", "layer.bias"})
        for name, values in weights.items():
            np.testing.assert_array_equal(values, self.expected[name])

    def test_frozen_weights_are_stored_once_and_collate_fn_receives_the_folder(self):
        rows = create_rows()
        self.fit(rows, "torch_fine_tuning:Adapter", {"pretrained": "model", "collate_fn": "torch_fine_tuning:Collate"})
        weights = self.read_weights()
        self.assertEqual(set(weights), {"changed", "head.weight", "head.bias"})
        warning = self.sheaf("models export net@production --format safetensors --out again.safetensors").stderr
        self.assertIn(b"strict=False", warning)

        # The exported model is enough for scoring.
        self.sheaf("models export net@production --format sheaf --out net.sheaf")
        for folder in ("model", ".sheaf"):
            shutil.rmtree(self.folder / folder)
        self.sheaf("models import net.sheaf")
        self.sheaf("predict net@1 --allow-python --input rows.parquet --keep id --to scored --workers 1 --threads 1")
        x = 0.5 * rows.filter(like="x").to_numpy()
        hidden = x @ (self.expected["base.weight"] + weights["changed"]).T + self.expected["base.bias"]
        scores = np.exp(hidden @ weights["head.weight"].T + weights["head.bias"])
        found = pd.read_parquet(self.folder / "scored").sort_values("id").filter(like="probability_")
        np.testing.assert_allclose(found, scores / scores.sum(axis=1, keepdims=True), atol=1e-5)
