"""Compares the handlers with plain Keras. It runs with the interpreter of `deep_learning.py`."""

import tempfile
import unittest
from pathlib import Path

import keras
import keras_networks
import numpy as np
import safetensors.numpy
from handler_client import HandlerClient
from sheaf_runner.protocol import UserError


def read_weights(client):
    return [values for _, values in sorted(safetensors.numpy.load(client.export()).items())]


class KerasHandlers(unittest.TestCase):
    def assert_follows(self, name, task, loss, blocks, **arguments):
        client = HandlerClient(f"keras_networks:{name}", task, **arguments)
        # Keras divides by the number of rows, not by their weight.
        client.weight /= client.weight[:32].mean()
        inputs = client.features[:32] if name == "sequential" else {"features": client.features[:32]}
        peer = getattr(keras_networks, name)(client.schema, **arguments)
        peer(inputs)
        peer.set_weights(read_weights(client))
        peer.compile(keras.optimizers.SGD(0.1), loss)
        for _ in range(5):
            peer.reset_metrics()
            expected = peer.train_on_batch(inputs, client.target[:32], client.weight[:32])
            self.assertAlmostEqual(client.step(blocks), expected, 4)
        for found, expected in zip(read_weights(client), peer.get_weights(), strict=True):
            np.testing.assert_allclose(found, expected, atol=1e-5)
        link = keras.activations.get(arguments.get("activation"))
        np.testing.assert_allclose(link(client.predict(blocks)), peer(inputs), atol=1e-4)

    def test_every_task_with_a_regularizer_and_a_final_activation(self):
        blocks = [range(25), range(25, 32)]
        self.assert_follows("sequential", "regression", "mse", blocks)
        self.assert_follows("sequential", "binary", "binary_crossentropy", blocks, activation="sigmoid")
        self.assert_follows("sequential", "multiclass", "sparse_categorical_crossentropy", blocks, activation="softmax")

    def test_batch_normalization(self):
        loss = keras.losses.SparseCategoricalCrossentropy(from_logits=True)
        self.assert_follows("functional", "multiclass", loss, [range(32)], dropout=0)

    def test_dropout_is_reproducible(self):
        HandlerClient("keras_networks:functional").assert_reproducible()
        HandlerClient("keras_networks:functional").assert_recovers(method="adam")

    def test_a_subclass_with_text_a_category_and_its_own_loss(self):
        client = HandlerClient("keras_networks:Subclassed", "regression", raw={"note": ["été", None] * 16})
        table, kernel, bias = read_weights(client)
        expected = (np.array([[5], [0]] * 16) * kernel + bias + table[[1, 2] * 16])[:, 0]
        np.testing.assert_allclose(client.predict([range(32)])[:, 0], expected, atol=1e-5)
        loss = np.average(np.abs(expected - client.target[:32]), weights=client.weight[:32])
        self.assertAlmostEqual(client.step([range(32)]), loss, 4)

    def test_pretrained_and_frozen_layers(self):
        source = HandlerClient("keras_networks:sequential")
        source.step([range(32)])
        peer = keras_networks.sequential(source.schema)
        peer(source.features)
        peer.set_weights(read_weights(source))
        for name, save in [
            ("model.weights.h5", peer.save_weights),
            ("model.keras", peer.save),
            ("model.safetensors", lambda path: path.write_bytes(source.export())),
        ]:
            folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
            save(folder / name)
            client = HandlerClient("keras_networks:sequential", bundles=[folder], freeze=["body"])
            client.step([range(32)])
            self.assertEqual([size for size, _ in client.layout["parameters"]], [72, 3])
            np.testing.assert_array_equal(read_weights(client)[0], peer.get_weights()[0])

    def test_mistakes_are_rejected_before_training(self):
        for options, message in [
            ({"extra_outputs": 1}, "the network returned the shape"),
            ({"raw": {"note": ["a"] * 32}}, "would ignore `kind`"),
            ({"freeze": ["bod"]}, "matches nothing"),
        ]:
            with self.assertRaisesRegex(UserError, message):
                HandlerClient("keras_networks:sequential", **options)


if __name__ == "__main__":
    unittest.main()
