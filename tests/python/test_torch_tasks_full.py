"""The task `custom`. The expected outputs and metrics are computed with NumPy from the exported weights."""

import numpy as np
import pandas as pd
from module_case import ModuleCase, create_rows

TAGGER = {
    "task": "custom",
    "integer_columns": ["user", "tokens", "tags"],
    "text_columns": "words",
    "target_columns": ["tags", "price"],
    "learning_rate": 0.1,
}


def create_sentences(count=200):
    random = np.random.default_rng(1)
    tokens = [random.integers(10, size=row % 5).tolist() for row in range(count)]
    rows = pd.DataFrame({"id": range(count), "x": random.normal(5, 2, count), "tokens": tokens})
    return rows.assign(
        user=2**62 + rows.id,
        words=[[], [""], ["é", None, "a\x1fb"], None] * (count // 4),
        tags=[[token % 2 for token in row] for row in tokens],
        price=3 * rows.x,
    )


def to_lists(column):
    return [None if values is None else list(values) for values in column]


class CustomTasks(ModuleCase):
    def test_several_targets_and_ragged_lists_from_training_to_serving(self):
        rows = create_sentences()
        unlabeled = rows.drop(columns=["tags", "price"])
        unlabeled.to_parquet(self.folder / "new.parquet", index=False)
        sections = {
            "columns": {"key": "id"},
            "prepare": 'SELECT id, x, "user", tokens, words, tags, price FROM rows',
            "features": [{"standardize": "*"}],
            "predict": {"tables": {"rows": "new.parquet"}, "to": "tagged"},
        }
        result = self.fit(rows, "torch_tasks:Tagger", TAGGER, workers=2, **sections)

        weights = self.read_weights()
        best = [weights["table.weight"][tokens].argmax(1) for tokens in rows.tokens]
        estimate = (rows.x - rows.x.mean()) / rows.x.std(ddof=0) * weights["head.weight"].item() + weights["head.bias"][
            0
        ]
        metrics = result["metrics"]["train"]
        self.assertAlmostEqual(metrics["tag_accuracy"], np.mean(np.concatenate(best) == np.concatenate(rows.tags)))
        self.assertAlmostEqual(metrics["price_error"], (estimate - rows.price).abs().mean(), 4)

        scored = pd.read_parquet(self.folder / "tagged").sort_values("id")
        self.assertEqual(list(scored), ["id", "tagged", "estimate", "same_user", "same_words"])
        self.assertEqual(to_lists(scored.tagged), [[["even", "odd"][tag] for tag in row] for row in best])
        np.testing.assert_allclose(scored.estimate, estimate, atol=1e-5)
        self.assertEqual((list(scored.same_user), to_lists(scored.same_words)), (list(rows.user), list(rows.words)))

        with self.served("net@production --allow-python") as url:
            reply = self.post(url, unlabeled[:9])
            self.assertEqual(reply.status_code, 200, reply.text)
            served = pd.DataFrame(reply.json()["predictions"])
            self.assertEqual(list(served.tagged), to_lists(scored.tagged[:9]))
            self.assertEqual(list(served.estimate), list(scored.estimate[:9]))
            self.assertEqual(list(served.same_user), list(rows.user[:9]))
            [incomplete] = self.post(url, unlabeled[:1].assign(tokens=[[1, None]])).json()["predictions"]
            self.assertIsNone(incomplete["tagged"])
            self.assertIn("not an integer below 2^53", self.post(url, unlabeled[:1].assign(tokens=[[2**60]])).text)

        self.write("again", model="net@production", tables={"rows": "rows.parquet"})
        for name, value in self.ask("run again.yaml --workers 1 --threads 1")["metrics"]["test"].items():
            self.assertAlmostEqual(value / metrics[name], 1, 5)

    def test_an_autoencoder_without_a_target_is_tuned_and_returns_embeddings(self):
        rows = create_rows(300).drop(columns="y").assign(part=["train", "validation", "test"] * 100)
        result = self.fit(
            rows,
            "torch_tasks:Autoencoder",
            {"task": "custom", "epochs": 20, "learning_rate": 0.05, "early_stopping": {"rounds": 2}},
            columns={"key": "id"},
            split={"by": "column", "column": "part"},
            tune={"search": "grid", "metric": "loss", "space": {"train.arguments.width": [1, 3]}},
            evaluate={"limits": {"test.loss": {"max": 0.6}}},
        )
        weights, features = self.read_weights(), rows.filter(like="x").to_numpy()
        codes = features @ weights["encoder.weight"].T + weights["encoder.bias"]
        self.assertEqual(codes.shape, (300, 3))
        np.testing.assert_allclose(np.stack(self.predict().prediction), codes, atol=1e-5)
        errors = (codes @ weights["decoder.weight"].T + weights["decoder.bias"] - features)[rows.part == "test"]
        self.assertAlmostEqual(result["metrics"]["test"]["loss"], np.mean(errors**2), 5)
        self.assertAlmostEqual(result["metrics"]["test"]["absolute_error"], np.mean(np.abs(errors)), 5)
