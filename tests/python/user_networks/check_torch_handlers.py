"""Compares the handlers with plain PyTorch. It runs with the interpreter of `deep_learning.py`."""

import io
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import numpy as np
import pyarrow as pa
import safetensors.torch
import torch
import torch_networks
import torch_recipes
from handler_client import SEED, HandlerClient
from PIL import Image
from sheaf_runner.arrow_io import read_table, write_table
from sheaf_runner.functions import map_groups
from sheaf_runner.protocol import Request, UserError
from torch.nn import functional

LOSSES = {
    "multiclass": lambda output, y: functional.cross_entropy(output, y.long(), reduction="none"),
    "binary": lambda output, y: functional.binary_cross_entropy_with_logits(output[:, 0], y, reduction="none"),
    "regression": lambda output, y: (output[:, 0] - y) ** 2,
}


def create(name, task="multiclass", **options):
    client = HandlerClient(f"torch_networks:{name}", task, **options)
    torch.manual_seed(SEED)
    return client, getattr(torch_networks, name)(client.schema)


def inputs(client, rows):
    return {"features": torch.tensor(client.features[rows])}


class TorchHandlers(unittest.TestCase):
    def assert_follows(self, client, peer, blocks, task="multiclass"):
        rows = [row for block in blocks for row in block]
        target, weight = torch.tensor(client.target[rows]), torch.tensor(client.weight[rows])
        optimizer = torch.optim.SGD(peer.parameters(), 0.1)

        def compute_loss():
            return LOSSES[task](peer(inputs(client, rows)), target) @ weight / weight.sum()

        for seed in range(5):
            torch.manual_seed(seed)
            optimizer.zero_grad()
            loss = compute_loss()
            loss.backward()
            optimizer.step()
            self.assertAlmostEqual(client.step(blocks, seed), loss.item(), 4)
        torch.testing.assert_close(safetensors.torch.load(client.export()), peer.state_dict())
        peer.eval()
        self.assertAlmostEqual(np.divide(*client.call("evaluate", blocks).result), compute_loss().item(), 4)
        np.testing.assert_allclose(client.predict(blocks), peer(inputs(client, rows)).detach().numpy(), atol=2e-5)

    def test_unequal_blocks_sum_to_the_gradient_of_the_batch(self):
        for task in LOSSES:
            self.assert_follows(*create("Perceptron", task), [range(32), range(32, 39), [39]], task)

    def test_batch_normalization_dropout_and_attention(self):
        for name in ("Convolutional", "Transformer"):
            client, peer = create(name)
            self.assert_follows(client, peer, [range(32)])
            client.assert_reproducible()
            client.step([[0]])

    def test_a_replica_recovers_from_the_log(self):
        for name in ("Convolutional", "Irregular"):
            create(name)[0].assert_recovers(method="adam_w", weight_decay=0.1, max_grad_norm=0.5)
        for name in ("Convolutional", "ResNet", "MeanTeacher"):
            HandlerClient(f"torch_recipes:{name}", is_weighted=False).assert_recovers(max_grad_norm=0.5)

    def test_chunked_and_sparse_gradients_with_clipping(self):
        for method, own, is_sparse in [
            ("SGD", None, True),
            ("Adam", None, False),
            ("AdamW", None, True),
            ("SGD", "SGD", True),
            ("Adagrad", "Adagrad", True),
            ("Adam", "Adam", False),
        ]:
            client = HandlerClient("torch_networks:Tables", is_weighted=False, is_sparse=is_sparse, optimizer=own)
            self.assertGreater(len(client.layout["gradient"]["chunk_ends"]), 2)
            torch.manual_seed(SEED)
            peer = torch_networks.Tables(client.schema, is_sparse=False, optimizer=method)
            optimizer = peer.configure_optimizers()
            settings = {"method": method.lower().replace("mw", "m_w"), "learning_rate": 0.001, "momentum": 0.5}
            for rows in (range(40), range(30, 70), range(20, 96)):
                optimizer.zero_grad()
                functional.cross_entropy(
                    peer(inputs(client, rows)), torch.tensor(client.target[rows]).long()
                ).backward()
                torch.nn.utils.clip_grad_norm_(peer.parameters(), 0.5)
                optimizer.step()
                client.step([rows[:1], rows[1:25], rows[25:]], max_grad_norm=0.5, **settings)
            self.assertLess(sum(map(len, client.updates[-1])), peer.table.weight.nbytes / 2)
            torch.testing.assert_close(safetensors.torch.load(client.export()), peer.state_dict(), rtol=0, atol=1e-4)

    def test_outputs_and_metrics_of_a_custom_task_are_checked(self):
        def define(output, columns=None, **members):
            members = {"output_columns": columns, "loss": lambda self, output, batch: output[:, 0] ** 2} | members
            members["predict_step"] = lambda self, batch: output(self(batch))
            torch_networks.Variant = type("Variant", (torch_networks.Perceptron,), members)
            return HandlerClient("torch_networks:Variant", "custom")

        client = define(lambda y: {"a": y[:, 0] > 0, "b": y[:, None], "c": y.argmax(1)})
        client.features[1, 0] = np.nan
        table = read_table(client.call("predict", [range(2)], file=client.export()).payloads[0])
        self.assertEqual(table.schema.types, [pa.bool_(), pa.list_(pa.list_(pa.float32())), pa.int64()])
        self.assertEqual([column.null_count for column in table.columns], [1, 1, 1])
        for output, columns, message in [
            (lambda y: ["a"] * len(y), None, "declare its type"),
            (lambda y: y, {"a": "tensor"}, "has the type 'tensor'"),
            (lambda y: y, {"a": "float32"}, "needs one float32"),
            (lambda y: y[:, 0], {"a": "int64"}, "has float32 values"),
            (lambda y: y[1:, 0], {"a": "float32"}, "47 values for 48 rows"),
            (lambda y: {"b": y}, {"a": "float32"}, "the key `a`"),
            (lambda y: y / 0, None, "NaN or infinity"),
            (lambda y: y - y.mean(), None, "other rows"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(UserError, message):
                define(output, columns)
        with self.assertRaisesRegex(UserError, "metric `size` must have one value per row"):
            define(lambda y: y, compute_metrics=lambda self, output, batch: {"size": output.mean()})
        with self.assertRaisesRegex(UserError, "no default loss"):
            create("Perceptron", "custom")

    def test_habits_that_break_reproducibility_are_rejected(self):
        for habit, message in {
            "teacher": "changed the parameters teacher",
            "renormalization": "changed the parameters head.weight",
            "sampling": "depends on chance",
            "time_first": "batch_first",
            "lightning": "training_step",
            "criterion": "another name",
        }.items():
            with self.subTest(habit), self.assertRaisesRegex(UserError, message):
                client = HandlerClient("torch_networks:Careless", habit=habit)
                client.step([range(32)])
                client.step([range(32)])

    def test_lightning_code_that_would_be_ignored_or_differ_between_workers_is_rejected(self):
        def create_two(self):
            return [torch.optim.SGD(layer.parameters()) for layer in self.net[::2]]

        def broadcast(self, x, y):
            return functional.mse_loss(self(x)[:, :1], y.float())

        for index, (members, message) in enumerate(
            [
                ({"training_epoch_end": print}, "on_train_epoch_end"),
                ({"automatic_optimization": False}, "automatic_optimization"),
                ({"configure_optimizers": create_two}, "one optimizer"),
                ({"configure_optimizers": lambda self: self.trainer.datamodule.rate}, "trainer.datamodule.rate"),
                ({"training_step": lambda self, batch: self(batch[0])}, "must return the mean loss"),
                ({"compute_loss": broadcast}, "Using a target size"),
            ]
        ):
            setattr(torch_recipes, f"Variant{index}", type("Variant", (torch_recipes.Recipe,), members))
            with self.subTest(message), self.assertRaisesRegex((UserError, UserWarning), message):
                HandlerClient(f"torch_recipes:Variant{index}", is_weighted=False)
        with self.assertRaisesRegex(UserError, "weights cannot apply"):
            HandlerClient("torch_recipes:Recipe")

    def test_continued_training_matches_categories_by_value(self):
        old = HandlerClient("torch_networks:Lookup", labels={"kind": ["east", "north"]})
        old.step([range(32)])
        # Even rows have the second category, and odd rows an unknown one.
        north, unknown = old.predict([range(2)])
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "model.safetensors").write_bytes(old.export())
            for kinds, has_north in ((["airport", "north"], True), (["north", "south", "west"], False)):
                new = HandlerClient("torch_networks:Lookup", labels={"kind": kinds}, bundles=[Path(folder)])
                second, missing = new.predict([range(2)])
                self.assertEqual(((second == north).all(), (missing == unknown).all()), (has_north, True))
            new = HandlerClient("torch_networks:Lookup", labels={"kind": ["airport", "east"]}, bundles=[Path(folder)])
            east = safetensors.torch.load(old.export())["table.weight"][0]
            np.testing.assert_array_equal(new.predict([[0]])[0], east)
            with self.assertRaisesRegex(UserError, "other classes"):
                HandlerClient("torch_networks:Lookup", labels={"classes": [*"abd"]}, bundles=[Path(folder)])

    def test_a_group_function_gets_a_seed_for_pytorch(self):
        payloads = [memoryview(write_table(pa.table(columns))) for columns in ({"x": [1]}, {"y": [0.5]})]
        request = Request({"call": "torch_networks:draw", "by": ["x"], "offsets": [0, 1]}, payloads)
        first, second = (bytes(map_groups(request).payloads[0]) for _ in range(2))
        self.assertEqual(first, second)

    def test_buffers_are_averaged_over_blocks(self):
        client, peer = create("Convolutional")
        client.step([range(30), range(30, 40)])
        peer(inputs(client, range(40)))
        stored = safetensors.torch.load(client.export())
        torch.testing.assert_close(stored["body.1.running_mean"], peer.body[1].running_mean)
        self.assertEqual(stored["body.1.num_batches_tracked"], 1)

    def test_frozen_tied_unused_and_sparse_parameters(self):
        client, peer = create("Irregular", freeze=["body", "h*.bias"])
        peer.body.requires_grad_(False)
        peer.head.bias.requires_grad_(False)
        self.assert_follows(client, peer, [range(32), range(32, 50)])
        sizes = [len(gradient) for gradient in client.call("compute_dense_gradients", [range(9)]).payloads[:-1]]
        self.assertEqual(sizes, [72, 576, 24, 24, 0, 0, 48])

    def test_custom_losses(self):
        client, peer = create("Perceptron", "regression")
        errors = np.abs(peer(inputs(client, range(96)))[:, 0].detach().numpy() - client.target)
        for form, weights in [("rows", client.weight), ("pair", client.target > 0)]:
            custom = HandlerClient("torch_networks:CustomLoss", "regression", form=form)
            self.assertAlmostEqual(custom.step([range(9), range(9, 96)]), np.average(errors, weights=weights), 5)

    def test_pretrained_weights_with_a_new_head(self):
        state = {name: tensor + 1 for name, tensor in create("Perceptron")[1].state_dict().items()}
        for name, save in [("model.safetensors", safetensors.torch.save_file), ("model.pt", torch.save)]:
            folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
            save(state, folder / name)
            client, _ = create("Perceptron", "binary", bundles=[folder], freeze=["body"])
            client.step([range(32)])
            self.assertTrue(safetensors.torch.load(client.export())["body.0.weight"].equal(state["body.0.weight"]))
            self.assertIn("head.weight, head.bias", client.warnings[0])
            with self.assertRaisesRegex(UserError, "no tensor of `pretrained`"):
                create("Convolutional", bundles=[folder])

    def test_texts_images_and_categories(self):
        Image.new("L", (4, 4), 99).save(image := io.BytesIO(), "PNG")
        raw = {"note": ["été", None, "", "é"] * 8, "image": [image.getvalue()] * 32}
        client, peer = create("Multimodal", raw=raw)
        expected = peer(raw | {"categories": torch.tensor([[1], [2]] * 16)})
        np.testing.assert_allclose(client.predict([range(32)]), expected.detach().numpy(), atol=1e-6)

    def test_only_a_row_with_a_missing_feature_has_no_prediction(self):
        client, _ = create("Perceptron", "binary")
        client.features[1, 3] = np.nan
        self.assertEqual(np.isnan(client.predict([range(3), [1]])).ravel().tolist(), [False, True, False, True])
        with self.assertRaisesRegex(UserError, "feature `x3` is missing"):
            client.call("evaluate", [range(3)])
        file = client.export()
        with self.assertRaisesRegex(UserError, "returned NaN"):
            client.call("predict", [[0]], file=file[:-4] + np.float32("nan").tobytes())
        client.step([[0]], learning_rate=float("nan"))
        with self.assertRaisesRegex(UserError, "training diverged"):
            client.export()

    def test_mistakes_are_rejected_before_training(self):
        for name, options, message in [
            ("Faulty", {"fault": "shape"}, r"returned the shape \[3, 32\]"),
            ("Faulty", {"fault": "random"}, "different gradients"),
            ("CustomLoss", {"form": "mean"}, "not a mean"),
            ("Perceptron", {"freeze": ["bod"]}, "matches nothing"),
            ("Perceptron", {"freeze": ["*"]}, "no trainable parameters"),
            *[("Perceptron", {"device": "cuda", "width": 2}, "finds no GPU")] * (not torch.cuda.is_available()),
        ]:
            with self.assertRaisesRegex(UserError, message):
                HandlerClient(f"torch_networks:{name}", **options)

    def test_an_unseeded_constructor_is_detected(self):
        client = HandlerClient("torch_networks:Faulty", fault="constructor")
        client.restart()
        with self.assertRaisesRegex(UserError, "different initial weights"):
            client.step([range(9)])

    def test_the_probe_detects_another_instruction_set(self):
        script = "import check_torch_handlers as c; print(c.create('Perceptron')[0].fingerprint[0])"
        environment = os.environ | {"ATEN_CPU_CAPABILITY": "default"}
        command = [sys.executable, "-Bc", script]
        other = subprocess.check_output(command, cwd=Path(__file__).parent, env=environment, text=True).strip()
        client, _ = create("Perceptron")
        self.assertNotEqual(other.split()[-1], client.fingerprint[0].split()[-1])
        client.fingerprint = [other, client.fingerprint[1]]
        with self.assertRaisesRegex(UserError, "same packages and instruction set"):
            client.step([range(9)])


if __name__ == "__main__":
    unittest.main()
