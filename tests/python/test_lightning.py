"""Small Lightning modules, compared with Lightning's `Trainer`. The interpreter of this test has PyTorch."""

import os
import sys
from unittest import mock

from deep_learning import run_script
from recipe_case import RecipeCase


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

    def test_habits_of_public_modules_in_full_tier(self):
        run_script("check_lightning_habits.py")
