"""Whole trainings through the handlers of one process, and the same trainings with Lightning's `Trainer`."""

import itertools
import json
import random

import numpy as np
import safetensors.torch
import torch
from handler_client import OPTIONS, SEED, HandlerClient
from sheaf_runner.protocol import load_object
from sheaf_runner.torch_hooks import defines, find_lightning

BATCHES = [range(32), range(32, 64)]
HELD_OUT = {"validation": [range(64, 70), range(70, 80)], "test": [range(80, 89), range(89, 96)]}


def seed_all(seed):
    torch.manual_seed(seed)
    np.random.seed(seed)
    random.seed(seed)


class SimulatedTraining(HandlerClient):
    """With `has_faults`, two replicas take turns, and one of them recovers from a snapshot in each epoch."""

    batch_size = 32

    def __init__(self, module, task="multiclass", epochs=3, has_faults=False, options=None, **settings):
        self.reference, self.epochs, self.epoch, self.steps, self.validation_loss = module, epochs, 0, 0, None
        self.options = OPTIONS | {"max_epochs": epochs} | (options or {})
        self.block_rows = self.options["block"] or 8
        self.restart()
        super().__init__(module, task, is_weighted=False, **settings)
        self.block_rows = self.layout["whole_block_rows"] or self.block_rows
        self.keys, self.logged = itertools.cycle([self.key, "second"][: 1 + has_faults]), {}
        for self.epoch in range(epochs):
            if self.epoch:
                self.append("epoch_start")
            for rows in BATCHES:
                self.train(rows)
                if has_faults and rows is BATCHES[0]:
                    self.take_snapshot()
                    self.keys = itertools.cycle([f"replacement {self.epoch}", self.key])
            if self.evaluate("validation")["should_stop"]:
                break
        self.epoch += 1
        self.key = next(self.keys)
        self.file = self.export()
        if "test" in self.layout["hooked_splits"]:
            self.evaluate("test")

    @property
    def position(self):
        counts = {"num_training_batches": len(BATCHES), "estimated_stepping_batches": len(BATCHES) * self.epochs}
        return counts | {
            "current_epoch": self.epoch,
            "global_step": self.steps,
            "validation_loss": self.validation_loss,
        }

    def append(self, kind, *chunks):
        self.updates.append([json.dumps({"kind": kind, "position": self.position}).encode(), *chunks])

    def train(self, rows):
        self.key = next(self.keys)
        self.step([rows[start:][: self.block_rows] for start in range(0, len(rows), self.block_rows)], self.steps)
        self.steps += 1

    def evaluate(self, split):
        total, records = np.zeros(2), b""
        for rows in HELD_OUT[split]:
            self.key = next(self.keys)
            reply = self.call("evaluate", [rows], split=split)
            total, records = total + reply.result, records + b"".join(reply.payloads)
        if split == "validation":
            self.validation_loss = total[0] / total[1] if total[1] else None
        reply = self.call("summarize", [], split=split, records=records)
        if split == "validation":
            self.append("epoch_end", *reply.payloads)
        self.logged |= reply.result["logged"]
        self.warnings += [warning for warning in reply.result["warnings"] if warning not in self.warnings]
        return reply.result

    def run_peer(self, load=None, **options):
        """Returns the peer, its logged values, and its distance from our weights relative to how far it moved.

        `load` builds a batch from row numbers and whether it is for training.
        """
        load = load or (lambda rows, _: (torch.tensor(self.features[rows]), torch.tensor(self.target[rows]).long()))
        seed_all(SEED)
        peer = load_object(self.reference)()
        package, initial = find_lightning(peer), {}

        class Loader:
            def __init__(self, batches):
                self.batches = batches

            def __len__(self):
                return len(self.batches)

            def __iter__(self):
                for rows in self.batches:
                    if not initial:
                        initial.update({name: tensor.detach().clone() for name, tensor in peer.named_parameters()})
                    seed_all(peer.global_step if self.batches is BATCHES else 0)
                    yield load(rows, self.batches is BATCHES)

        options |= dict.fromkeys(["enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False)
        options |= {"logger": package.loggers.logger.DummyLogger(), "num_sanity_val_steps": 0}
        trainer = package.Trainer(accelerator="cpu", max_epochs=self.epochs, **options)
        data = package.LightningDataModule()
        data.train_dataloader = lambda: Loader(BATCHES)
        if defines(peer, "validation_step"):
            data.val_dataloader = lambda: Loader(HELD_OUT["validation"])
        trainer.fit(peer, datamodule=data)
        logged = {name: float(value) for name, value in trainer.callback_metrics.items()}
        stored = safetensors.torch.load(self.file)
        distances = [
            torch.stack([(tensor - other[name]).norm() for name, tensor in peer.named_parameters()]).norm().item()
            for other in (stored, initial)
        ]
        if defines(peer, "test_step"):
            logged |= trainer.test(peer, Loader(HELD_OUT["test"]), verbose=False)[0]
        return peer, logged, distances[0] / distances[1]
