"""Common training recipes as Lightning modules. They take rows with 64 features and three classes."""

import copy
import json

import lightning
import torch
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler

WORDS = 12


def tokenize(x):
    return (x[:, :9].sigmoid() * WORDS).long()


class Recipe(lightning.LightningModule):
    """Appends the step and the rows of each block to the file `record`, if there is one."""

    def __init__(self, record=None):
        super().__init__()
        self.record = record
        self.net = self.build()

    def build(self):
        return nn.Sequential(nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, 3))

    def forward(self, x):
        return self.net(x)

    def compute_loss(self, x, y):
        return functional.cross_entropy(self(x), y)

    def write(self, step, x, y):
        if self.record:
            with open(self.record, "a") as file:
                print(json.dumps([step, x.tolist(), y.tolist()]), file=file)

    def training_step(self, batch, batch_idx):
        self.write(self.global_step, *batch)
        loss = self.compute_loss(*batch)
        self.log("train_loss", loss, prog_bar=True)
        return loss

    def validation_step(self, batch, batch_idx):
        # Before the first step, Sheaf tries this method on training rows.
        self.write("validation" if self.global_step else "trial", *batch)
        self.log("val_loss", self.compute_loss(*batch))


class Convolutional(Recipe):
    def build(self):
        layers = [nn.Conv2d(1, 4, 3), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(36, 3)]
        return nn.Sequential(nn.Unflatten(1, (1, 8, 8)), *layers)

    def configure_optimizers(self):
        optimizer = torch.optim.Adadelta(self.parameters())
        return [optimizer], [lr_scheduler.StepLR(optimizer, 1, 0.7)]


class Unsupervised(Recipe):
    """Its batches have no target."""

    def training_step(self, batch, batch_idx):
        return super().training_step((batch, torch.zeros(len(batch))), batch_idx)

    def validation_step(self, batch, batch_idx):
        super().validation_step((batch, torch.zeros(len(batch))), batch_idx)


class Autoencoder(Unsupervised):
    def build(self):
        self.decoder = nn.Linear(3, 64)
        return super().build()

    def compute_loss(self, x, y):
        return functional.mse_loss(self.decoder(self(x)), x)

    def configure_optimizers(self):
        # With the default `eps`, the first step magnifies the rounding error of a gradient that is nearly zero.
        optimizer = torch.optim.RMSprop(self.parameters(), 0.003, eps=1e-5, momentum=0.5)
        plateau = lr_scheduler.ReduceLROnPlateau(optimizer, patience=0, threshold=0.5)
        return {"optimizer": optimizer, "lr_scheduler": plateau, "monitor": "val_loss"}


class LanguageModel(Unsupervised):
    def build(self):
        self.embedding, self.head = nn.Embedding(WORDS, 8), nn.Linear(8, WORDS)
        self.head.weight = self.embedding.weight
        return nn.LSTM(8, 8, batch_first=True)

    def predict_words(self, tokens):
        return self.head(self.net(self.embedding(tokens))[0])

    def forward(self, x):
        return self.predict_words(tokenize(x))[:, -1]

    def compute_loss(self, x, y):
        tokens = tokenize(x)
        return functional.cross_entropy(self.predict_words(tokens[:, :-1]).transpose(1, 2), tokens[:, 1:])

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 5)
        return [optimizer], [lr_scheduler.MultiStepLR(optimizer, [2])]


class DistilBert(Recipe):
    def build(self):
        return self.build_with(vocab_size=WORDS, dim=16, hidden_dim=32, n_layers=2, n_heads=2)

    def build_with(self, **size):
        import transformers

        return transformers.DistilBertForSequenceClassification(
            transformers.DistilBertConfig(num_labels=3, **size)
        ).eval()

    def forward(self, x):
        return self.net(tokenize(x)).logits

    def configure_optimizers(self):
        import transformers

        groups = [
            {"params": [tensor for tensor in self.parameters() if tensor.ndim > 1], "weight_decay": 0.1},
            {"params": [tensor for tensor in self.parameters() if tensor.ndim == 1], "weight_decay": 0},
        ]
        optimizer = torch.optim.AdamW(groups, 1e-3, (0.9, 0.98), 1e-6)
        schedule = transformers.get_linear_schedule_with_warmup(optimizer, 1, self.trainer.estimated_stepping_batches)
        return [optimizer], [{"scheduler": schedule, "interval": "step"}]


class FullDistilBert(DistilBert):
    """It has the 67 million parameters of the published model, with random values."""

    def build(self):
        return self.build_with()


class Residual(nn.Sequential):
    def forward(self, x):
        return functional.gelu(x + super().forward(x))


class ResNet(Recipe):
    """It uses GELU, because a rounding error at the kink of a ReLU changes the gradient by far more than rounding."""

    def build(self):
        def convolve(inputs):
            return nn.Conv2d(inputs, 4, 3, padding=1, bias=False), nn.BatchNorm2d(4)

        blocks = [Residual(*convolve(4), nn.GELU(), *convolve(4)) for _ in range(2)]
        head = [nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(4, 3)]
        return nn.Sequential(nn.Unflatten(1, (1, 8, 8)), *convolve(1), *blocks, *head)

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.1, momentum=0.9, weight_decay=5e-4, nesterov=True)
        cycle = lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=self.trainer.estimated_stepping_batches)
        return {"optimizer": optimizer, "lr_scheduler": {"scheduler": cycle, "interval": "step"}}


class MeanTeacher(Recipe):
    def build(self):
        student = super().build()
        self.teacher = copy.deepcopy(student).requires_grad_(False)
        return student

    def compute_loss(self, x, y):
        return super().compute_loss(x, y) + functional.mse_loss(self(x), self.teacher(x))

    def on_train_batch_end(self, outputs, batch, batch_idx):
        for average, tensor in zip(self.teacher.parameters(), self.net.parameters(), strict=True):
            average.data.lerp_(tensor.data, 1 / (1 + self.global_step))

    def configure_optimizers(self):
        return torch.optim.Adam(self.net.parameters(), 0.01)
