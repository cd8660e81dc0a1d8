"""Trains recipes with Lightning's `Trainer` on the batches that they recorded, and compares the weights with Sheaf's.

The arguments are the folder of the test and the names of the recipes.
"""

import collections
import json
import sys
from pathlib import Path

import lightning
import safetensors.torch
import torch
import torch_recipes


class RecordedEpochs:
    def __init__(self, batches, epochs):
        self.batches, self.steps = batches, len(batches) // epochs

    def __len__(self):
        return self.steps

    def __iter__(self):
        for _ in range(self.steps):
            yield self.batches.pop(0)


folder = Path(sys.argv[1])
for name in sys.argv[2:]:
    train = json.loads((folder / f"{name}.json").read_text())
    rows = collections.defaultdict(dict)
    blocks = list(map(json.loads, (folder / f"{name}.log").read_text().splitlines()))
    # The trials before the training end with a call of `validation_step`.
    start = max(index for index, block in enumerate(blocks) if block[0] == "trial") + 1
    for step, x, y in blocks[start:]:
        rows[step].update(zip(map(tuple, x), y, strict=True))
    batches = {step: (torch.tensor(list(found)), torch.tensor(list(found.values()))) for step, found in rows.items()}
    assert len(batches[0][1]) == train["batch_size"]
    if train.get("task") == "custom":
        batches = {step: x for step, (x, _) in batches.items()}
    validation = torch.utils.data.DataLoader([batches.pop("validation")], batch_size=None)

    torch.manual_seed(train["seed"])
    peer = getattr(torch_recipes, name)()
    quiet = dict.fromkeys(["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False)
    clip = train.get("gradient_clip_val")
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=train["epochs"], gradient_clip_val=clip, **quiet)
    trainer.fit(peer, RecordedEpochs(list(batches.values()), train["epochs"]), validation)
    assert trainer.global_step == len(batches)
    stored = safetensors.torch.load_file(folder / f"{name}.safetensors")
    print(name, max((stored[key] - tensor).abs().max().item() for key, tensor in peer.state_dict().items()))
    torch.testing.assert_close(stored, peer.state_dict(), rtol=0, atol=1e-5)
