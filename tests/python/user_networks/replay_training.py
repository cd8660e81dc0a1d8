"""Trains with plain PyTorch on the batches that `Recording` saw, and compares the result with Sheaf's.

The arguments are the folder of the test and the name of the optimizer.
"""

import itertools
import json
import sys
from pathlib import Path
from types import SimpleNamespace

# A conda build of PyTorch needs its own libstdc++, which must be loaded before PyArrow loads the system's.
import torch

# isort: split
import pyarrow.parquet as pq
import safetensors.torch
from torch_networks import Irregular

folder, method = Path(sys.argv[1]), sys.argv[2]
rows = pq.read_table(folder / "rows.parquet").to_pydict()
names = [name for name in rows if name.startswith("x")]
row_of = {features: row for row, features in enumerate(zip(*(rows[name] for name in names), strict=True))}
features, target, weight = torch.tensor(list(row_of)), torch.tensor(rows["y"]), torch.tensor(rows["w"])

# The first five blocks are those of the checks of splitting and determinism.
blocks = map(json.loads, (folder / f"{method}.log").read_text().splitlines()[5:])
steps = itertools.groupby(blocks, key=lambda block: block[0])
batches = [[row_of[tuple(row)] for _, block in step for row in block] for _, step in steps]
assert sorted(itertools.chain(*batches)) == sorted([*row_of.values()] * 2), "two epochs must use each row twice"
assert len(batches) > 10, len(batches)

torch.manual_seed(5)
peer = Irregular(SimpleNamespace(features=names, outputs=3))
peer.table.sparse = False
groups = [{"params": [tensor], "weight_decay": 0.1 * (tensor.ndim > 1)} for tensor in peer.parameters()]
optimizer = getattr(torch.optim, method)(groups, lr=0.01, **({"momentum": 0.9} if method == "SGD" else {}))
for batch in batches:
    optimizer.zero_grad()
    losses = torch.nn.functional.cross_entropy(peer({"features": features[batch]}), target[batch], reduction="none")
    (losses @ weight[batch] / weight[batch].sum()).backward()
    optimizer.step()

stored = safetensors.torch.load_file(folder / f"{method}.safetensors")
torch.testing.assert_close(stored, peer.state_dict(), rtol=0, atol=1e-4)
peer.load_state_dict(stored)
scored = pq.read_table(folder / f"{method}-scored").sort_by("id").to_pydict()
probabilities = torch.tensor([scored[f"probability_{label}"] for label in range(3)]).T
torch.testing.assert_close(probabilities, peer({"features": features}).softmax(1))
