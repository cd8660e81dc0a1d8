"""PyTorch modules give one model hash on one to three workers and through faults."""

import json
import shutil

from deep_learning import SOURCES, find_interpreter
from module_case import create_job, create_rows
from standing_cluster import FaultCase, write_gate

GATED = """\
import fault_gate
import torch_networks


def create(schema, name):
    module = getattr(torch_networks, name)(schema)
    module.register_forward_pre_hook(lambda *_: fault_gate.wait())
    return module
"""


class TorchFaults(FaultCase):
    def check(self, name, **train):
        code = shutil.copytree(SOURCES, self.directory / "src")
        (code / "torch_gated.py").write_text(GATED)
        # An epoch has about 40 blocks, so the fault comes after several optimizer steps.
        write_gate(code, after_calls=50)
        create_rows(width=64).to_parquet(self.directory / "rows.parquet", index=False)
        job = create_job("torch_gated:create", {"epochs": 8, "arguments": {"name": name}, **train})
        (self.directory / "job.yaml").write_text(json.dumps({"version": 1, "name": "net", **job}))
        self.assert_same_model_through_faults(self.directory / "job.yaml", find_interpreter())

    def test_perceptron(self):
        self.check("Perceptron")

    def test_convolutional_network_with_batch_normalization_and_dropout(self):
        self.check("Convolutional")

    def test_transformer(self):
        self.check("Transformer")

    def test_local_steps(self):
        self.check("Convolutional", local_steps=2, replicas=6)
