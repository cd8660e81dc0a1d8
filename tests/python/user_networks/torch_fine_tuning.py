"""Modules that start from `pretrained`, and the files that they load. As a script, it writes those to a folder."""

import argparse
import json
import sys
from pathlib import Path

import lightning
import torch
from safetensors.torch import load_file, save_file
from torch import nn


class Classifier(lightning.LightningModule):
    def __init__(self, options=None):
        super().__init__()
        self.save_hyperparameters()
        self.layer = nn.Linear(4, 3)

    def forward(self, x):
        return self.layer(x)

    def training_step(self, batch, batch_idx):
        return nn.functional.cross_entropy(self(batch[0]), batch[1])

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.5 if self.hparams.options else 1e-30)


class Adapter(nn.Module):
    """A frozen layer from the folder, its tied copy, a frozen layer of its own, and a trainable head."""

    def __init__(self, pretrained):
        super().__init__()
        self.base = nn.Linear(4, 32).requires_grad_(False)
        self.base.load_state_dict(load_file(f"{pretrained}/base/model.safetensors"))
        self.tied = self.base
        self.changed = nn.Parameter(self.base.weight.clone(), requires_grad=False)
        self.changed[0, 1] += 1
        self.head = nn.Linear(32, 3)

    def forward(self, x):
        return self.head(self.tied(x) + x @ self.changed.T)


class Collate:
    def __init__(self, pretrained):
        self.scale = json.loads(Path(pretrained, "scale.json").read_text())

    def __call__(self, samples):
        batch = torch.utils.data.default_collate(samples)
        return (batch[0] * self.scale, batch[1]) if isinstance(batch, list) else batch * self.scale


def write_files(folder):
    torch.manual_seed(1)
    (folder / "model/base").mkdir(parents=True, exist_ok=True)
    base = {name: tensor.bfloat16() for name, tensor in nn.Linear(4, 32).state_dict().items()}
    save_file(base, folder / "model/base/model.safetensors")
    (folder / "model/scale.json").write_text("0.5")

    # PyTorch's own safe loader rejects these hyperparameters.
    module = Classifier(argparse.Namespace(data=Path("rows"), sizes={1, 2}))
    trainer = lightning.Trainer(max_steps=2, logger=False, enable_checkpointing=False, accelerator="cpu")
    samples = torch.utils.data.TensorDataset(torch.randn(16, 4), torch.arange(16) % 3)
    trainer.fit(module, torch.utils.data.DataLoader(samples, batch_size=8))
    trainer.save_checkpoint(folder / "last.ckpt")
    expected = {name: tensor.tolist() for name, tensor in module.state_dict().items()}
    expected |= {f"base.{name}": tensor.tolist() for name, tensor in base.items()}
    (folder / "expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    write_files(Path(sys.argv[1]))
