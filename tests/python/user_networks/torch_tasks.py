"""Modules of the task `custom`, and large ones. They have Lightning's methods without its slow import."""

from typing import ClassVar

import torch
from torch import nn
from torch.nn import functional

TAGS = ["even", "odd"]


class Tagger(nn.Module):
    """Tags each token, and predicts a price from the first feature. It also returns two of its inputs."""

    output_columns: ClassVar = {
        "tagged": "list(utf8)",
        "estimate": "float32",
        "same_user": "int64",
        "same_words": "list(utf8)",
    }

    def __init__(self):
        super().__init__()
        self.table, self.head = nn.Embedding(10, 2), nn.Linear(1, 1)

    def forward(self, batch):
        assert "tags" not in batch and "price" not in batch
        return [self.table(tokens) for tokens in batch["tokens"]], self.head(batch["features"])[:, 0]

    def loss(self, output, batch):
        pairs = zip(output[0], batch["tags"], strict=True)
        tagging = [functional.cross_entropy(logits, tags, reduction="sum") for logits, tags in pairs]
        return torch.stack(tagging) + (output[1] - batch["price"]) ** 2

    def compute_metrics(self, output, batch):
        is_right = torch.cat(output[0]).argmax(1) == torch.cat(batch["tags"])
        return {"tag_accuracy": (is_right.sum(), len(is_right)), "price_error": (output[1] - batch["price"]).abs()}

    def predict_step(self, batch):
        logits, estimate = self(batch)
        tagged = [[TAGS[index] for index in row.argmax(1)] for row in logits]
        return {"tagged": tagged, "estimate": estimate, "same_user": batch["user"], "same_words": batch["words"]}


class Autoencoder(nn.Module):
    def __init__(self, width=2):
        super().__init__()
        self.encoder, self.decoder = nn.Linear(4, width), nn.Linear(width, 4)

    def forward(self, x):
        return self.encoder(x)

    def training_step(self, x):
        self.log("absolute_error", functional.l1_loss(self.decoder(self(x)), x))
        return functional.mse_loss(self.decoder(self(x)), x)


class Recommender(nn.Module):
    def __init__(self, users):
        super().__init__()
        self.users, self.items = nn.Embedding(users, 16, sparse=True), nn.Embedding(1000, 16, sparse=True)

    def forward(self, batch):
        return (self.users(batch["user"]) * self.items(batch["item"])).sum(1)

    def configure_optimizers(self):
        return torch.optim.SparseAdam(self.parameters(), 0.05)


class Wide(nn.Module):
    """Has a million parameters in each hidden layer, and a sparse table."""

    def __init__(self, schema, layers, table_rows=2):
        super().__init__()
        self.table = nn.Embedding(table_rows, 1000, sparse=True)
        self.hidden = nn.ModuleList(nn.Linear(1000, 1000) for _ in range(layers))
        self.head = nn.Linear(1000, schema.outputs)

    def forward(self, batch):
        values = self.table((batch["features"][:, 0].sigmoid() * self.table.num_embeddings).long())
        for layer in self.hidden:
            values = values + layer(values).tanh() / len(self.hidden)
        return self.head(values)
