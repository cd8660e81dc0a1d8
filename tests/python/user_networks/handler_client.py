"""Calls the network handlers in this process, with the requests that a worker sends."""

import hashlib
import json
import uuid
from types import SimpleNamespace

import numpy as np
from sheaf_runner import network_cache, network_handlers
from sheaf_runner.protocol import Request

SEED = 5
ROWS = 96
POSITION = {"current_epoch": 0, "global_step": 0, "num_training_batches": 3, "estimated_stepping_batches": 6}
OPTIONS = {"max_epochs": None, "max_steps": None, "block": None, "drop_last": False, "monitor": None}
SGD = {"method": "sgd", "learning_rate": 0.1, "momentum": 0, "weight_decay": 0, "max_grad_norm": None}


class HandlerClient:
    """Has random rows with 64 numeric features. With `raw` columns, there is also a categorical feature."""

    options, batch_size, block_rows = OPTIONS, 48, 48

    def __init__(
        self,
        module,
        task="multiclass",
        raw=None,
        freeze=(),
        bundles=(),
        device="cpu",
        labels=None,
        is_weighted=True,
        definition=None,
        **arguments,
    ):
        random = np.random.default_rng(1)
        self.raw, self.bundles, self.device = raw or {}, list(bundles), device
        self.features = random.standard_normal((ROWS, 64), np.float32)
        self.target = random.integers(2 if task == "binary" else 3, size=ROWS).astype(np.float32)
        self.weight = random.uniform(0.5, 2, ROWS).astype(np.float32) if is_weighted else np.ones(ROWS, np.float32)
        labels = labels or {}
        categories = {"kind": labels.get("kind", ["a", "b"])} if raw or labels else {}
        coded = {name: [] for name in self.raw} | categories
        self.codes = np.full((ROWS, len(coded)), 2**32 - 1, np.uint32)
        self.codes[::2, -1:] = 1
        names = [f"x{index}" for index in range(64)]
        self.schema = SimpleNamespace(features=names, categories=categories, outputs=3 if task == "multiclass" else 1)
        features = [{"name": name, "kind": {"slots": {"names": values}}} for name, values in coded.items()]
        features += [{"name": name, "kind": {"numeric": {}}} for name in names]
        definition = {
            "framework": "keras" if module.startswith("keras") else "torch",
            "module": module,
            "arguments": arguments,
            "freeze": freeze,
            "raw_columns": [{"name": name, "is_text": isinstance(rows[0], str)} for name, rows in self.raw.items()],
            "task": task,
            "seed": SEED,
            "files": list(map(str, bundles)),
            **(definition or {}),
        }
        schema = {"features": features, "classes": labels.get("classes", ["a", "b", "c"])}
        self.description = json.dumps({"definition": definition, "schema": schema}).encode()
        self.key, self.updates, self.snapshot_step, self.snapshot = uuid.uuid4().hex, [], 0, {}
        self.fingerprint, self.layout = None, {}
        self.layout, self.warnings = self.call("initialize", [range(32)]).result
        self.fingerprint = self.layout["fingerprint"]

    @property
    def position(self):
        step = len(self.updates)
        return POSITION | {"current_epoch": step // 3, "global_step": step, "validation_loss": 1.0}

    def answer(self, file, message, *payloads):
        [(kind, index)] = message.items()
        if kind == "describe_row":
            return []
        if kind == "write_snapshot":
            self.snapshot[index] = bytes(payloads[0])
            return []
        if kind == "read_updates":
            return list(map(memoryview, self.updates[index]))
        return [memoryview(self.snapshot[index] if kind == "read_snapshot" else file[1001 * index :][:1001])]

    def call(self, handler, blocks, seed=0, file=None, split="validation", records=None):
        rows = [row for block in blocks for row in block]
        labels = np.stack([self.target, self.weight], 1)[[] if handler == "predict" else rows]
        payloads = [self.description, self.features[rows].tobytes(), self.codes[rows].tobytes(), labels.tobytes()]
        for column in self.raw.values():
            values = [column[row].encode() if isinstance(column[row], str) else column[row] for row in rows]
            lengths = np.array([2**32 - 1 if value is None else len(value) for value in values], np.uint32)
            payloads += [lengths.tobytes(), b"".join(filter(None, values))]
        request = Request(
            {
                "blocks": [[len(block), seed] for block in blocks],
                "block_rows": 48 if file else self.block_rows,
                "batch_size": self.batch_size,
                "options": self.options,
                "conventions": self.layout.get("conventions"),
                "split": split,
                "first_block": 0,
                "fingerprint": self.fingerprint,
                "position": self.position,
                "gradient": self.layout.get("gradient"),
                "key": hashlib.sha256(file).hexdigest() if file else self.key,
                "log": [self.snapshot_step, len(self.updates)],
                "output_columns": self.layout.get("output_columns"),
            },
            list(map(memoryview, payloads if records is None else [self.description, records])),
            self.bundles,
            device=self.device,
            call_host=lambda *message: self.answer(file, *message),
        )
        reply = getattr(network_handlers, handler)(request)
        json.dumps(reply.result, allow_nan=False)
        return reply

    def step(self, blocks, seed=0, **settings):
        """Logs a step, by default of gradient descent with a learning rate of 0.1, and returns the mean loss."""
        reply = self.call("compute_gradients", blocks, seed)
        loss, weight = reply.result
        settings = (
            SGD
            | settings
            | {"kind": "step", "position": self.position, "weight": weight, "rows": sum(map(len, blocks))}
        )
        self.updates.append([json.dumps(settings).encode(), *map(bytes, reply.payloads)])
        return loss / (weight or 1)

    def take_snapshot(self):
        self.call("write_snapshot", [])
        self.snapshot_step = len(self.updates)

    def export(self):
        return b"".join(self.call("export", []).payloads)

    def predict(self, blocks):
        outputs = self.call("predict", blocks, file=self.export()).payloads
        return np.concatenate(outputs).reshape(-1, self.schema.outputs)

    def restart(self):
        network_cache.replicas.clear()

    def assert_reproducible(self):
        """Gradients must depend on the seed but not on earlier calls, and predictions not on the other rows."""
        self.step([range(32)])

        def compute(seed):
            return b"".join(self.call("compute_gradients", [range(20), range(20, 50)], seed).payloads)

        first, file = compute(1), self.export()
        self.call("evaluate", [range(7)])
        assert compute(2) != first == compute(1)
        self.restart()
        assert (compute(1), self.export()) == (first, file)
        np.testing.assert_array_equal(self.predict([range(48), range(48, 55)]), self.predict([[i] for i in range(55)]))

    def assert_recovers(self, **settings):
        """A replica must reach the same bits from the start, from a snapshot, and after the log was cut back."""
        files = [self.export()]
        for step in range(5):
            if step == 2:
                last = self.updates.pop()
                assert self.export() == files[1]
                self.updates.append(last)
                self.take_snapshot()
            self.step([range(9 * step, 9 * step + 20), range(70, 80)], step, **settings)
            files.append(self.export())
        self.restart()
        assert self.export() == files[5] != files[4]
        self.updates.pop()
        assert self.export() == files[4]
