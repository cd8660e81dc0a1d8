"""Calls the network handlers in this process, with the requests that a worker sends."""

import hashlib
import json
from types import SimpleNamespace

import numpy as np
from sheaf_runner import network_handlers
from sheaf_runner.protocol import Request

SEED = 5
ROWS = 96
POSITION = {"current_epoch": 0, "global_step": 0, "num_training_batches": 3, "estimated_stepping_batches": 6}


class HandlerClient:
    """Has random rows with 64 numeric features. With `raw` columns, there is also a categorical feature."""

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
        }
        schema = {"features": features, "classes": labels.get("classes", ["a", "b", "c"])}
        self.description = json.dumps({"definition": definition, "schema": schema}).encode()
        self.fingerprint, self.values = None, []
        reply = self.call("initialize", [range(32)])
        self.fingerprint, self.warnings = reply.result[0]["fingerprint"], reply.result[1]
        self.values = [values.copy() for values in reply.payloads]

    def call(self, handler, blocks, seed=0, shared=None):
        rows = [row for block in blocks for row in block]
        labels = np.stack([self.target, self.weight], 1)[[] if handler == "predict" else rows]
        payloads = [self.description, self.features[rows].tobytes(), self.codes[rows].tobytes(), labels.tobytes()]
        for column in self.raw.values():
            values = [column[row].encode() if isinstance(column[row], str) else column[row] for row in rows]
            lengths = np.array([2**32 - 1 if value is None else len(value) for value in values], np.uint32)
            payloads += [lengths.tobytes(), b"".join(filter(None, values))]
        shared = shared or b"".join(self.values)
        request = Request(
            {
                "blocks": [[len(block), seed] for block in blocks],
                "block_rows": 48,
                "fingerprint": self.fingerprint,
                "position": POSITION,
            },
            list(map(memoryview, payloads)),
            memoryview(shared),
            hashlib.sha256(shared).hexdigest(),
            self.bundles,
            device=self.device,
        )
        reply = getattr(network_handlers, handler)(request)
        json.dumps(reply.result, allow_nan=False)
        return reply

    def step(self, blocks, seed=0):
        """Takes a step of gradient descent with a learning rate of 0.1, and returns the mean loss."""
        reply = self.call("compute_gradients", blocks, seed)
        loss, weight = reply.result
        for values, gradient in zip(self.values[:-1], reply.payloads[:-1], strict=True):
            if len(gradient):
                values -= 0.1 * gradient / weight
        self.values[-1] += reply.payloads[-1] / sum(map(len, blocks))
        return loss / weight

    def export(self):
        return self.call("export", []).payloads[0]

    def predict(self, blocks):
        outputs = self.call("predict", blocks, shared=self.export()).payloads
        return np.concatenate(outputs).reshape(-1, self.schema.outputs)

    def restart(self):
        network_handlers._networks.clear()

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
