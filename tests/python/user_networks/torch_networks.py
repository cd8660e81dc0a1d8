"""PyTorch modules for the tests. The convolutional network and the transformer take 64 features."""

import io
import json
import os

import numpy as np
import torch
from torch import nn


class Perceptron(nn.Module):
    def __init__(self, schema, width=24):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(len(schema.features), width), nn.Tanh())
        self.head = nn.Linear(width, schema.outputs)

    def forward(self, batch):
        if (batch["features"] == 12345).any():
            raise ValueError("the sensor is broken")
        return self.head(self.body(batch["features"]))


class Convolutional(nn.Module):
    def __init__(self, schema):
        super().__init__()
        self.body = nn.Sequential(nn.Conv2d(1, 8, 3), nn.BatchNorm2d(8), nn.ReLU(), nn.Flatten(), nn.Dropout(0.2))
        self.head = nn.Sequential(nn.BatchNorm1d(288), nn.Linear(288, schema.outputs))

    def forward(self, batch):
        return self.head(self.body(batch["features"].view(-1, 1, 8, 8)))


class Transformer(nn.Module):
    def __init__(self, schema):
        super().__init__()
        self.embed, self.head = nn.Linear(8, 16), nn.Linear(128, schema.outputs)
        self.encoder = nn.TransformerEncoderLayer(16, 2, 32, dropout=0.1, batch_first=True)
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(8))

    def forward(self, batch):
        return self.head(self.encoder(self.embed(batch["features"].view(-1, 8, 8)), self.mask).flatten(1))


class Irregular(Perceptron):
    """Has tied, unused and sparse parameters, and buffers that float32 cannot hold."""

    def __init__(self, schema):
        super().__init__(schema)
        self.first, self.second, self.unused = nn.Linear(24, 24), nn.Linear(24, 24), nn.Linear(3, 3)
        self.second.weight = self.first.weight
        self.table = nn.Embedding(2, 24, sparse=True)
        self.register_buffer("large", torch.tensor([2**60 + 1]))
        self.register_buffer("flags", torch.tensor([True, False, True]))

    def forward(self, batch):
        hidden = self.body(batch["features"]) + self.table((batch["features"][:, 0] > 0).long())
        return self.head(self.second(self.first(hidden).tanh()))


class Tables(Perceptron):
    """Its dense layer and the used rows of its table each span several chunks of a gradient."""

    def __init__(self, schema, is_sparse, optimizer):
        super().__init__(schema, width=1500)
        self.table = nn.Embedding(1000, 1500, sparse=is_sparse)
        if optimizer:
            options = {"weight_decay": 0} | ({"momentum": 0.5} if optimizer == "SGD" else {"eps": 1e-8})
            self.configure_optimizers = lambda: getattr(torch.optim, optimizer)(self.parameters(), 0.001, **options)

    def forward(self, batch):
        rows = self.table((batch["features"][:, :2].sigmoid() * 1000).long())
        return self.head(self.body(batch["features"]) + rows.sum(1))


class Recording(Irregular):
    """Appends each training block to a file, with weights that identify its step."""

    def __init__(self, schema, log):
        super().__init__(schema)
        self.log = log

    def forward(self, batch):
        if self.training:
            with open(self.log, "a") as file:
                print(json.dumps([self.head.bias.tolist(), batch["features"].tolist()]), file=file)
        return super().forward(batch)


class CustomLoss(Perceptron):
    def __init__(self, schema, form):
        super().__init__(schema)
        self.form = form

    def loss(self, output, batch):
        losses = (output[:, 0] - batch["target"]).abs()
        selected = losses[batch["target"] > 0]
        return {"rows": losses, "pair": (selected.sum(), len(selected)), "mean": losses.mean()}[self.form]


class Faulty(Perceptron):
    def __init__(self, schema, fault):
        super().__init__(schema)
        self.fault = fault
        if fault == "constructor":
            nn.init.constant_(self.head.bias, int.from_bytes(os.urandom(3), "little"))

    def forward(self, batch):
        output = super().forward(batch)
        if self.fault == "shape":
            return output.T
        return output * np.random.default_rng().random() if self.fault == "random" else output


class Multimodal(nn.Module):
    """Reads an image, a text and a category."""

    def __init__(self, schema):
        super().__init__()
        self.kind = nn.Embedding(len(schema.categories["kind"]) + 1, schema.outputs)
        self.head = nn.Linear(2, schema.outputs)

    def forward(self, batch):
        from PIL import Image

        brightness = [float(np.mean(Image.open(io.BytesIO(data)))) / 255 for data in batch["image"]]
        accents = [-1 if text is None else text.count("é") for text in batch["note"]]
        return self.head(torch.tensor([brightness, accents]).T) + self.kind(batch["categories"][:, 0])


class Careless(Perceptron):
    """Has one of the habits that would make results depend on the cluster or the batch."""

    def __init__(self, schema, habit):
        super().__init__(schema)
        self.habit, self.teacher = habit, nn.Parameter(self.head.bias.detach().clone(), requires_grad=False)
        self.lstm = nn.LSTM(3, 3)
        if habit == "lightning":
            self.validation_step = print
        if habit == "criterion":
            self.loss = nn.CrossEntropyLoss()

    def forward(self, batch):
        output = super().forward(batch)
        if self.habit == "teacher" and self.training:
            self.teacher.data.lerp_(self.head.bias.data, 0.01)
        if self.habit == "renormalization":
            self.head.weight.data.clamp_(-0.1, 0.1)
        if self.habit == "sampling":
            output = output + torch.randn_like(output)
        return self.lstm(output[:, None])[0][:, 0] if self.habit == "time_first" else output


class Lookup(nn.Module):
    def __init__(self, schema):
        super().__init__()
        self.table = nn.Embedding(len(schema.categories["kind"]) + 1, schema.outputs)

    def forward(self, batch):
        return self.table(batch["categories"][:, 0])


def draw(rows):
    return {"y": torch.rand(1).item()}
