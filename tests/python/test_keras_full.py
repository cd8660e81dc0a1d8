"""The learner `keras`, compared with plain Keras and across cluster sizes."""

from deep_learning import run_script
from module_case import ModuleCase, create_rows


class Keras(ModuleCase):
    def test_handlers_match_plain_keras(self):
        run_script("check_keras_handlers.py")

    def test_batch_normalization_and_dropout_give_one_model_that_can_be_served(self):
        rows = create_rows(width=64)
        results = [self.fit(rows, "keras_networks:functional", {"epochs": 10}, workers) for workers in (1, 2, 3)]
        self.assertEqual(len({result["model"]["sha256"] for result in results}), 1)
        self.assertGreater(results[0]["metrics"]["train"]["accuracy"], 0.7)
        with self.served("net@production --allow-python") as url:
            self.assert_serves_the_batch_predictions(url, rows, "probability_1")
