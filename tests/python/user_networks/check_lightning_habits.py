"""Compares many Lightning modules with the `Trainer` in one process, because the imports take longer than they do."""

import collections
import dataclasses
import gc
import io
import itertools
import logging
import time
import unittest
from unittest import mock

import numpy as np
import safetensors.torch
import torch
import torch_habits
import torchmetrics
from PIL import Image
from sheaf_runner import network_cache
from sheaf_runner.protocol import UserError
from sheaf_runner.torch_scoring import select_scores
from sheaf_runner.torch_tensors import fetch_together
from simulated_training import HELD_OUT, SimulatedTraining
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler
from torch.utils.checkpoint import checkpoint
from torchvision import ops, transforms

ROWS = range(48)


def define(**members):
    torch_habits.Variant = type("Variant", (torch_habits.Classifier,), members)
    return "torch_habits:Variant"


def predict(training):
    return torch.tensor(training.call("predict", [ROWS], file=training.file).payloads[0]).view(len(ROWS), -1)


class Habits(unittest.TestCase):
    def follow(self, reference, load=None, precision=None, tolerance=1e-5, **settings):
        training = SimulatedTraining(reference, **settings)
        peer, logged, error = training.run_peer(load, precision=precision)
        self.assertLess(error, tolerance)
        torch.testing.assert_close(training.logged, logged, rtol=1e-4, atol=1e-6)
        return training, peer.eval()

    def assert_warns(self, training, pattern):
        self.assertRegex("\n".join(training.warnings), pattern)

    def test_state_is_carried_through_faults_and_into_the_model(self):
        for name, block_rows in {"Schedules": 8, "Utilities": 32, "Memory": 32, "Metrics": 8}.items():
            with self.subTest(name):
                training, peer = self.follow(f"torch_habits:{name}")
                self.assertEqual(training.block_rows, block_rows, training.warnings)
                torch.testing.assert_close(safetensors.torch.load(training.file), peer.state_dict())
                torch.testing.assert_close(predict(training), peer(torch.tensor(training.features[ROWS])))
                recovered = SimulatedTraining(f"torch_habits:{name}", has_faults=True)
                self.assertEqual((recovered.file, recovered.logged), (training.file, training.logged))
        self.assert_warns(training, "^Sheaf does not call `train_dataloader`.*$")

    def test_layers_that_start_in_evaluation_mode_stay_in_it_with_a_warning(self):
        training, _ = self.follow(define(extend=lambda self: self.net.eval()))
        self.assert_warns(training, "layers start in evaluation mode")
        self.assertNotIn("evaluation mode", str(SimulatedTraining(define()).warnings))

    def test_a_module_without_forward_skips_a_batch_and_stops_itself(self):
        training, peer = self.follow("torch_habits:Skipping")
        self.assertEqual(training.steps, 4)
        torch.testing.assert_close(predict(training), peer.net(torch.tensor(training.features[ROWS]) / 2))
        self.assert_warns(training, "the layer `net`")

    def test_batches_whose_rows_affect_each_other_stay_whole(self):
        entropy = functional.cross_entropy
        for name, loss in {
            "summed": lambda self, x, y: entropy(self(x), y, reduction="sum") / 32,
            "weighted": lambda self, x, y: entropy(self(x), y, torch.tensor([1.0, 2, 3])),
            "ignored": lambda self, x, y: entropy(self(x), y, ignore_index=0),
            "masked": lambda self, x, y: entropy(self(x)[y > 0], y[y > 0]),
            "contrastive": lambda self, x, y: entropy(self(x) @ self(x + 1).T, torch.arange(len(x))),
            "normalized": lambda self, x, y: entropy(functional.batch_norm(self(x), None, None, training=True), y),
        }.items():
            with self.subTest(name):
                self.assert_warns(self.follow(define(compute_loss=loss), epochs=1)[0], "as one block")
                split = SimulatedTraining(define(compute_loss=loss), epochs=1, options={"block": 16})
                self.assert_warns(split, "to keep batches whole, set `block: 32`")

    def test_noise_does_not_keep_a_batch_whole_and_a_later_term_is_noticed(self):
        def extend(self):
            self.attention = nn.TransformerEncoderLayer(8, 2, 8, batch_first=True)

        def compute_loss(self, x, y):
            logits = self(self.attention(x.view(-1, 8, 8)).flatten(1) + torch.randn_like(x))
            return functional.cross_entropy(logits, y) + (logits.sum() if self.current_epoch else 0)

        training = SimulatedTraining(define(extend=extend, compute_loss=compute_loss), epochs=2)
        self.assert_warns(training, "^`training_step` changes `x`.*\nbatches were split, but in later steps.*$")
        warming_up = define(compute_loss=lambda self, x, y: self(x).mean() + self.global_step * self(x).sum())
        self.assert_warns(SimulatedTraining(warming_up, epochs=1), "in later steps")

    def test_checkpointed_and_randomly_skipped_layers_are_split_and_keep_their_dropout(self):
        def extend(self):
            self.attention = nn.TransformerEncoderLayer(8, 2, 8, batch_first=True)

        for name, apply in {
            "checkpoint": lambda self, x: checkpoint(self.attention, x, use_reentrant=False),
            "reentrant": lambda self, x: checkpoint(self.attention, x.requires_grad_(), use_reentrant=True),
            "attention": lambda self, x: checkpoint(self.attention.self_attn, x, x, x, use_reentrant=False)[0],
            "depth": lambda self, x: x + ops.stochastic_depth(self.attention(x), 0.2, "row", self.training),
        }.items():

            def compute_loss(self, x, y, apply=apply):
                assert self.attention.self_attn.dropout == 0.1
                return functional.cross_entropy(self(apply(self, x.view(-1, 8, 8).clone()).flatten(1)), y)

            with self.subTest(name):
                training = SimulatedTraining(define(extend=extend, compute_loss=compute_loss), epochs=1)
                self.assertEqual(training.block_rows, 8, training.warnings)

    def test_a_trial_that_fails_or_stays_random_keeps_the_batch_whole(self):
        def needs_noise(self, x, y):
            assert torch.rand(9).std() > 0
            return functional.cross_entropy(self(x), y)

        def adds_integers(self, x, y):
            return functional.cross_entropy(self(x + torch.randint_like(x, 3)), y)

        for loss, reason in [(needs_noise, "a trial without random numbers fails"), (adds_integers, "draws random")]:
            self.assert_warns(SimulatedTraining(define(compute_loss=loss), epochs=1), f"as one block.*{reason}")

    def test_a_penalty_is_not_silently_taken_for_the_validation_loss(self):
        for name, options, is_guess in [
            ("kl_loss", {}, True),
            ("kl_loss", {"monitor": "kl_loss"}, False),
            ("valid/loss", {}, False),
        ]:
            logs = define(validation_step=lambda self, batch, *, name=name: self.log(name, 1.0))
            warnings = SimulatedTraining(logs, epochs=1, options=options).warnings
            self.assertEqual(f"the validation loss is `{name}`" in "".join(warnings), is_guess, warnings)
        returns = define(validation_step=lambda self, batch: {"kl_loss": torch.tensor(1.0)})
        self.assert_warns(SimulatedTraining(returns, epochs=1), "the validation loss is `kl_loss`")

    def test_probabilities_are_not_taken_for_logits(self):
        def compute_loss(self, x, y):
            return functional.binary_cross_entropy(self(x)[:, 0], (y > 0).float())

        for task, activate in [
            ("binary", lambda logits: logits.sigmoid()[:, :1]),
            ("binary", lambda logits: 1 / (1 + logits[:, :1].exp())),
            ("multiclass", lambda logits: logits.softmax(1)),
        ]:
            reference = define(forward=lambda self, x, last=activate: last(self.net(x)), compute_loss=compute_loss)
            training, peer = self.follow(reference, task=task, epochs=1)
            found = predict(training).sigmoid() if task == "binary" else predict(training).softmax(1)
            torch.testing.assert_close(found, peer(torch.tensor(training.features[ROWS])))

    def test_a_returned_score_is_not_the_validation_loss(self):
        training, peer = self.follow(define(validation_step=lambda *_: torch.tensor(9.0)), epochs=1)
        x, y = torch.tensor(training.features[64:80]), torch.tensor(training.target[64:80]).long()
        self.assertAlmostEqual(training.validation_loss, peer.compute_loss(x, y).item(), 5)
        with self.assertRaisesRegex(UserError, "monitors `acc`.*accuracy"):
            SimulatedTraining("torch_habits:Metrics", options={"monitor": "acc"})

    def test_images_are_decoded_augmented_and_collated(self):
        images = [*map(Image.fromarray, np.random.default_rng(1).integers(256, size=(96, 12, 10, 3), dtype=np.uint8))]
        files = [io.BytesIO() for _ in images]
        for image, file in zip(images, files, strict=True):
            image.save(file, "PNG")
        last = [transforms.Grayscale(), transforms.ToTensor()]
        augment = transforms.Compose([transforms.RandomResizedCrop(8), transforms.ColorJitter(0.5), *last])
        crop = transforms.Compose([transforms.CenterCrop(8), *last])
        torch_habits.augment, torch_habits.crop = lambda row: augment(row["image"]), lambda row: crop(row["image"])
        reference = define(
            training_step=lambda self, batch: self.compute_loss(batch["pixels"].flatten(1), batch["labels"])
        )
        loader = {"transform": "torch_habits:augment", "collate_fn": "torch_habits:collate_by_name"}
        settings = {"raw": {"image": [file.getvalue() for file in files]}, "options": {"block": 32}, "epochs": 1}
        with self.assertRaisesRegex(UserError, "eval_transform"):
            SimulatedTraining(reference, definition={"loader": loader}, **settings)

        def load(rows, _):
            return torch_habits.collate_by_name([(augment(images[row]), int(training.target[row])) for row in rows])

        loader["eval_transform"] = "torch_habits:crop"
        training = SimulatedTraining(reference, definition={"loader": loader}, **settings)
        peer, _, error = training.run_peer(load)
        self.assertLess(error, 1e-5)
        torch.testing.assert_close(predict(training), peer(torch.stack([crop(images[row]).flatten() for row in ROWS])))

    def test_features_get_their_shape(self):
        reference = define(forward=lambda self, x: self.net(x[:, 0].mT.flatten(1)))
        training = SimulatedTraining(reference, epochs=1, definition={"loader": {"input_shape": [1, 4, 16]}})
        x, y = torch.tensor(training.features).view(-1, 1, 4, 16), torch.tensor(training.target).long()
        self.assertLess(training.run_peer(lambda rows, _: (x[rows], y[rows]))[2], 1e-5)
        with self.assertRaisesRegex(UserError, "needs 9 numbers, but a row of `features` has 64"):
            SimulatedTraining(reference, definition={"loader": {"input_shape": [3, 3]}})

    def test_a_custom_task_needs_no_predict_step(self):
        def training_step(self, views):
            return self.net(torch.cat(views)).view(2, 32, 3).diff(dim=0).square().mean()

        torch_habits.make_views = lambda x: (x, x.flip(0))
        members = {"training_step": training_step, "validation_step": lambda _: None}
        settings = {"task": "custom", "epochs": 1, "definition": {"loader": {"transform": "torch_habits:make_views"}}}
        training = SimulatedTraining(define(**members), **settings)
        self.assert_warns(training, "(?s)`forward` for the first tensor.*validation loss is unknown")
        self.assertEqual(training.layout["output_columns"], [("prediction", "list(float32)")])
        training = SimulatedTraining(define(**members, forward=lambda self, source, target: None), **settings)
        with self.assertRaisesRegex(UserError, "exported but not scored"):
            predict(training)

    def test_a_loss_that_needs_gradients_trains_without_being_evaluated(self):
        def compute_loss(self, x, y):
            [slopes] = torch.autograd.grad(self(x.requires_grad_()).sum(), x, create_graph=True)
            return slopes.square().sum(1).mean()

        self.assert_warns(self.follow(define(compute_loss=compute_loss), epochs=1)[0], "its loss is not evaluated")

    def test_gradient_hooks_see_the_mean_and_a_backward_pass_in_the_step_is_discarded(self):
        def extend(self):
            self.net[0].weight.register_hook(lambda gradient: gradient.clamp(-0.02, 0.02))

        def compute_loss(self, x, y):
            if self.trainer.state.stage == "train":
                functional.cross_entropy(self(x.requires_grad_()), y).backward()
                x = x.detach() + 0.1 * x.grad.sign()
            return functional.cross_entropy(self(x), y)

        self.follow(define(extend=extend, compute_loss=compute_loss), epochs=1)

    def test_a_sum_can_start_without_an_entry(self):
        reference = define(
            extend=lambda self: setattr(self, "counts", collections.Counter()),
            validation_step=lambda self, batch: self.counts.update([self.trainer.state.stage.value]),
            on_validation_epoch_end=lambda self: self.log("batches", self.counts["validate"]),
        )
        self.follow(reference, epochs=2)

    def test_an_assignment_of_zeros_is_not_a_sum(self):
        def validation_step(self, batch):
            self.latest = torch.zeros(len(batch[1]))
            self.short_blocks = self.short_blocks + torch.tensor(len(batch[1]) < 8)

        def on_validation_epoch_end(self):
            self.log_dict({"rows": len(self.latest), "short_blocks": self.short_blocks})

        members = {"validation_step": validation_step, "on_validation_epoch_end": on_validation_epoch_end}
        self.follow(define(**members, extend=lambda self: setattr(self, "short_blocks", 0)), epochs=2)

    def test_a_step_can_need_many_rows_and_take_them_from_a_dict(self):
        def step(self, batch):
            self.log("val_loss", loss := self.net(batch["rows"]).topk(9, dim=0).values.square().mean())
            return loss

        torch_habits.collate_rows = lambda rows: {"rows": torch.stack(rows)}
        reference = define(training_step=step, validation_step=step, forward=lambda self, x: self.net(x).tanh())
        loader = {"collate_fn": "torch_habits:collate_rows"}
        with mock.patch.dict(HELD_OUT, validation=[range(64, 80)]):
            training = SimulatedTraining(reference, task="custom", epochs=1, definition={"loader": loader})
        self.assert_warns(training, "`forward` for the first tensor")

    def test_one_sigmoid_per_class_gives_probabilities(self):
        def compute_loss(self, x, y):
            return functional.binary_cross_entropy(self(x), functional.one_hot(y, 3).float())

        reference = define(forward=lambda self, x: self.net(x).sigmoid(), compute_loss=compute_loss)
        training, peer = self.follow(reference, epochs=1)
        torch.testing.assert_close(predict(training).exp(), peer(torch.tensor(training.features[ROWS])))

    def test_inputs_that_only_the_training_step_scales_are_noticed(self):
        reference = define(compute_loss=lambda self, x, y: functional.cross_entropy(self(x / 255), y))
        self.assert_warns(SimulatedTraining(reference, epochs=1), "`training_step` changes `x`")

    def test_a_timer_in_a_hook_leaves_the_model_unchanged(self):
        timed = define(on_train_epoch_start=lambda self: setattr(self, "start", time.time()))
        self.assertEqual(SimulatedTraining(timed, has_faults=True).file, SimulatedTraining(define()).file)

    def test_outputs_that_are_never_cleared_are_named(self):
        def keep(count):
            return define(outputs=[], on_train_epoch_end=lambda self: self.outputs.append(torch.zeros(count)))

        self.assert_warns(SimulatedTraining(keep(100_000)), "`outputs` adds over 1 MiB")
        with self.assertRaisesRegex(UserError, "`outputs` has grown to 68 MiB"):
            SimulatedTraining(keep(17 << 20))

    def test_hidden_state_is_rejected(self):
        slotted = dataclasses.make_dataclass("Slotted", ["count"], namespace={"__module__": __name__}, slots=True)
        config = dataclasses.make_dataclass("DictConfig", ["beta"])
        config.__module__ = "omegaconf.dictconfig"
        for value, change in [
            (config(1), lambda value: setattr(value, "beta", 2)),
            (itertools.count(), next),
            (itertools.cycle([1, 2]), next),
            ((0.9**step for step in range(99)), next),
            (slotted(0), lambda value: setattr(value, "count", 1)),
        ]:
            reference = define(
                extend=lambda self, value=value: setattr(self, "hidden", value),
                on_train_epoch_end=lambda self, change=change: change(self.hidden),
            )
            with self.subTest(value), self.assertRaisesRegex(UserError, "`hidden` changes during training"):
                SimulatedTraining(reference)

    def test_late_hooks_and_unregistered_parameters_are_rejected(self):
        with self.assertRaisesRegex(UserError, "the hooks of net changed"):
            SimulatedTraining(define(on_train_epoch_end=lambda self: self.net.register_forward_hook(lambda *_: None)))
        reference = define(
            extend=lambda self: setattr(self, "scales", [nn.Parameter(torch.ones(3))]),
            forward=lambda self, x: self.net(x) * self.scales[0],
            configure_optimizers=lambda self: torch.optim.SGD([*self.parameters(), *self.scales], 0.1),
        )
        with self.assertRaisesRegex(UserError, "not a parameter of the module"):
            SimulatedTraining(reference)

    def test_changes_of_the_trainer_are_rejected(self):
        for name, value in {"gradient_clip_val": 0.1, "accumulate_grad_batches": 2, "optimizers": []}.items():
            with self.subTest(name), self.assertRaisesRegex(UserError, f"`trainer.{name}`"):
                SimulatedTraining(define(on_fit_start=lambda self, new=(name, value): setattr(self.trainer, *new)))

    def test_a_random_mask_keeps_a_batch_whole(self):
        def compute_loss(self, x, y):
            mask = torch.rand(len(x)) < 0.3
            return functional.cross_entropy(self(x), y, reduction="none")[mask].sum() / mask.sum().clamp(min=1)

        self.assert_warns(self.follow(define(compute_loss=compute_loss), epochs=1)[0], "random mask")

    def test_a_schedule_can_count_the_batches_of_the_loader(self):
        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters())
            steps = len(self.trainer.datamodule.train_dataloader()) * self.trainer.max_epochs
            return [optimizer], [{"scheduler": lr_scheduler.OneCycleLR(optimizer, 0.5, steps), "interval": "step"}]

        def on_train_end(self):
            self.net[0].weight.data /= len(self.trainer.train_dataloader)

        members = {"configure_optimizers": configure_optimizers, "on_train_end": on_train_end}
        self.follow(define(**members, setup=lambda self, stage: self.trainer.datamodule))
        for read in [
            lambda trainer: trainer.datamodule.class_weights,
            lambda trainer: getattr(trainer.datamodule, "class_weights", None),
            lambda trainer: next(iter(trainer.datamodule.train_dataloader())),
            lambda trainer: trainer.train_dataloader.dataset,
        ]:
            with self.assertRaisesRegex(UserError, "the job's tables provide the rows"):
                SimulatedTraining(define(on_fit_start=lambda self, read=read: read(self.trainer)))

    def test_unknown_keys_of_the_optimizer_are_ignored_with_a_warning(self):
        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), 0.1)
            schedule = {"scheduler": lr_scheduler.StepLR(optimizer, 1), "verbose": True}
            return {"optimizer": optimizer, "lr_scheduler": schedule, "interval": "step"}

        self.assert_warns(self.follow(define(configure_optimizers=configure_optimizers))[0], "interval, verbose")

    def test_forward_can_return_its_loss_before_the_logits(self):
        def forward(self, x, y=None):
            return 0 if y is None else functional.cross_entropy(self.net(x), y), self.net(x)

        training, peer = self.follow(define(forward=forward, compute_loss=lambda self, x, y: self(x, y)[0]), epochs=1)
        torch.testing.assert_close(predict(training), peer.net(torch.tensor(training.features[ROWS])))

    def test_a_loss_that_broadcasts_its_targets_is_named(self):
        def define_loss(loss):
            return define(forward=lambda self, x: self.net(x)[:, :1], compute_loss=loss)

        for block in (None, 32):
            settings = {"task": "regression", "epochs": 1, "options": {"block": block}}
            reference = define_loss(lambda self, x, y: (y - self(x)).square().mean())
            self.assert_warns(SimulatedTraining(reference, **settings), "every prediction with every target")
            reference = define_loss(lambda self, x, y: (self(x) - self(x)[:, 0] - (y[:, None] - y)).square().mean())
            self.assertNotIn("every target", str(SimulatedTraining(reference, **settings).warnings))

    def test_a_module_that_squeezes_its_outputs_survives_single_rows(self):
        for loss, whole_rows in [(functional.mse_loss, None), (functional.binary_cross_entropy_with_logits, 8)]:
            reference = define(
                forward=lambda self, x: self.net(x)[:, :1].squeeze(),
                compute_loss=lambda self, x, y, loss=loss: loss(self(x), y.float()),
            )
            training, peer = self.follow(reference, task="binary", epochs=1)
            self.assertEqual(training.layout["whole_block_rows"], whole_rows)
            x, y = torch.tensor(training.features[:1]), torch.tensor(training.target[:1])
            training.restart()
            total, weight = training.call("evaluate", [range(1)]).result
            torch.testing.assert_close((total, weight), (loss(peer(x), y[0]).item(), 1.0), rtol=1e-5, atol=0)
            if not whole_rows:
                training.call("compute_gradients", [range(1)])
            network = network_cache.replicas[training.key].network
            torch.testing.assert_close(select_scores(network, peer(x), 1), peer(x).view(1, 1))

    def test_a_single_validation_row_without_a_finite_loss_is_repeated(self):
        reference = define(validation_step=lambda self, batch: self.log("val_loss", self(batch[0]).var(0).sum()))
        with mock.patch.dict(HELD_OUT, validation=[range(64, 65), range(65, 80)]):
            self.assert_warns(SimulatedTraining(reference, epochs=1), "counts twice")

    def test_a_stored_model_is_in_its_last_epoch(self):
        reference = define(
            on_validation_epoch_start=lambda self: setattr(self, "scale", [1, 2][self.current_epoch]),
            forward=lambda self, x: self.net(x) * (1 if self.training else self.scale),
            validation_step=lambda self, batch: self.log("val_loss", self.compute_loss(*batch)),
        )
        training, peer = self.follow(reference, epochs=2)
        torch.testing.assert_close(predict(training), peer(torch.tensor(training.features[ROWS])))

    def test_a_block_without_a_value_is_left_out_of_a_metric(self):
        def validation_step(self, x):
            self.log_dict({"val_loss": self(x).square().mean(), "positive": x[:, 0][x[:, 0] > 0].mean()})

        reference = define(training_step=lambda self, x: self(x).square().mean(), validation_step=validation_step)
        training = SimulatedTraining(reference, task="custom", epochs=1)
        first = training.features[:, 0]
        blocks = [np.flatnonzero(first < 0)[:3], np.flatnonzero(first > 0)[:3]]
        total, weight = training.call("sum_metrics", blocks, file=training.file).result["positive"]
        self.assertAlmostEqual(total / weight, first[blocks[1]].mean(), 5)

    def test_a_step_can_reset_a_metric(self):
        def compute_loss(self, x, y):
            if self.global_step % 2 == 0:
                self.total.reset()
            self.total.update(y.sum())
            return functional.cross_entropy(self(x), y)

        reference = define(
            extend=lambda self: setattr(self, "total", torchmetrics.SumMetric()),
            compute_loss=compute_loss,
            validation_step=lambda self, batch: self.log("val_loss", 1),
            on_train_epoch_end=lambda self: self.log("total", self.total.compute()),
        )
        self.follow(reference)

    def test_mixed_precision(self):
        settings = {"definition": {"uses_bfloat16": True}, "options": {"block": 32}, "epochs": 1}
        training, _ = self.follow("torch_habits:Classifier", precision="bf16-mixed", **settings)
        self.assertGreater(training.run_peer()[2], 1e-4)

    def test_one_transfer_returns_each_tensor(self):
        arrays = fetch_together([torch.arange(4.0).view(2, 2).T, torch.tensor(7.0), torch.zeros(0)])
        self.assertEqual([array.tolist() for array in arrays], [[0, 2, 1, 3], [7], []])

    def test_the_hooks_of_a_plain_module_run(self):
        class Plain(nn.Linear):
            def forward(self, batch):
                return super().forward(batch["features"])

            def on_train_epoch_end(self):
                self.bias.data.fill_(7)

        torch_habits.plain = lambda: Plain(64, 3)
        self.assertEqual(safetensors.torch.load(SimulatedTraining("torch_habits:plain").file)["bias"].tolist(), [7] * 3)

    def test_a_counter_in_a_class_is_named(self):
        def count(self):
            type(self).calls += 1

        training = SimulatedTraining(define(calls=0, on_train_batch_start=count), epochs=1)
        self.assert_warns(training, "changes Variant.calls,")
        training = SimulatedTraining(define(calls=0, on_train_epoch_end=count), epochs=1)
        self.assert_warns(training, "changes Variant.calls,")

    def test_state_that_cannot_be_carried_is_named(self):
        def assign(name, create):
            return lambda self: setattr(self, name, create())

        for members, message in [
            (
                {
                    "on_train_batch_end": assign("calls", lambda: next(torch_habits.CALLS)),
                    "validation_step": lambda _: None,
                },
                "differ in calls",
            ),
            ({"on_train_batch_start": assign("start", time.perf_counter)}, "`start` gets different values"),
            ({"on_train_epoch_end": assign("rest", lambda: iter([]))}, "`rest` gets a list_iterator"),
            (
                {
                    "extend": assign("random", np.random.default_rng),
                    "on_train_batch_start": lambda self: self.random.random(),
                },
                "the generator `random`",
            ),
        ]:
            with self.subTest(message), self.assertRaisesRegex(UserError, message):
                SimulatedTraining(define(**members), has_faults=True)


if __name__ == "__main__":
    logging.getLogger("lightning.pytorch").setLevel(logging.ERROR)
    # Each new replica collects garbage, which need not visit the libraries.
    gc.freeze()
    unittest.main(warnings="ignore")
