"""The modules that Sheaf and DistributedDataParallel both train, and the latter's processes. See `torch_training.py`.

    python ddp.py TRAIN RANK   trains on the arrays in the current directory, and saves the weights
    python ddp.py TRAIN        prints the loss of the saved weights

TRAIN is the `train` section of Sheaf's job, as JSON. Every module takes 256 features and has 10 classes.
"""

import json
import sys
from pathlib import Path

import numpy as np
import torch
from torch import nn


class Net(nn.Module):
    def __init__(self, kind):
        super().__init__()
        if kind == "mlp":
            layers = [nn.Linear(256, 512), nn.ReLU(), nn.Linear(512, 256), nn.ReLU(), nn.Linear(256, 10)]
        elif kind == "cnn":
            layers = [nn.Unflatten(1, (1, 16, 16))]
            for inputs, outputs in [(1, 32), (32, 64)]:
                layers += [
                    nn.Conv2d(inputs, outputs, 3, padding=1),
                    nn.BatchNorm2d(outputs),
                    nn.ReLU(),
                    nn.MaxPool2d(2),
                ]
            layers += [nn.Flatten(), nn.Dropout(0.2), nn.Linear(1024, 10)]
        else:
            encoders = [nn.TransformerEncoderLayer(128, 4, 512, batch_first=True) for _ in range(3)]
            layers = [nn.Unflatten(1, (16, 16)), nn.Linear(16, 128), *encoders, nn.Flatten(), nn.Linear(2048, 10)]
        self.layers = nn.Sequential(*layers)

    def forward(self, batch):
        return self.layers(batch["features"])


def load_rows():
    return [torch.from_numpy(np.load(f"{name}.npy")) for name in ("features", "target")]


def train_rank(train, rank):
    ranks = train["batch_size"] // train["block"]
    rendezvous = Path(f"rendezvous-{train['epochs']}").resolve().as_uri()
    torch.distributed.init_process_group("gloo", init_method=rendezvous, rank=rank, world_size=ranks)
    torch.manual_seed(rank)
    features, target = (tensor.chunk(ranks)[rank] for tensor in load_rows())
    module = nn.parallel.DistributedDataParallel(Net(**train["arguments"]))
    optimizer = torch.optim.Adam(module.parameters())
    for _ in range(train["epochs"]):
        for rows in torch.randperm(len(target)).split(train["block"]):
            optimizer.zero_grad()
            nn.functional.cross_entropy(module({"features": features[rows]}), target[rows]).backward()
            optimizer.step()
    if rank == 0:
        torch.save(module.module.state_dict(), "weights.pt")
    torch.distributed.destroy_process_group()


@torch.no_grad()
def compute_loss(train):
    features, target = load_rows()
    module = Net(**train["arguments"]).eval()
    module.load_state_dict(torch.load("weights.pt"))
    logits = torch.cat([module({"features": block}) for block in features.split(train["block"])])
    return nn.functional.cross_entropy(logits, target).item()


if __name__ == "__main__":
    if len(sys.argv) > 2:
        train_rank(json.loads(sys.argv[1]), int(sys.argv[2]))
    else:
        print(compute_loss(json.loads(sys.argv[1])))
