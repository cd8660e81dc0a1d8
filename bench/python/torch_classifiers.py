"""The Lightning modules of `torch_accuracy.py`, with their transforms. Sheaf and Lightning run the same code."""

import zlib

import lightning
import torch
from torch import nn

WORD_BUCKETS = 2**14


class Classifier(lightning.LightningModule):
    def training_step(self, batch, batch_idx):
        x, y = batch
        return nn.functional.cross_entropy(self(x), y)

    def test_step(self, batch, batch_idx):
        x, y = batch
        self.log("test_accuracy", (self(x).argmax(1) == y).float().mean(), batch_size=len(y))

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), lr=0.01)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, step_size=1, gamma=0.7)]


class ImageClassifier(Classifier):
    def __init__(self):
        super().__init__()
        layers = []
        for inputs, outputs in [(1, 16), (16, 32)]:
            layers += [nn.Conv2d(inputs, outputs, 3, padding=1), nn.BatchNorm2d(outputs), nn.ReLU(), nn.MaxPool2d(2)]
        self.layers = nn.Sequential(*layers, nn.Flatten(), nn.Dropout(0.2), nn.Linear(128, 10))

    def forward(self, images):
        return self.layers(images)


class TextClassifier(Classifier):
    def __init__(self):
        super().__init__()
        self.words = nn.EmbeddingBag(WORD_BUCKETS + 1, 16, padding_idx=0)
        nn.init.normal_(self.words.weight, std=0.1)
        self.head = nn.Sequential(nn.Dropout(0.2), nn.Linear(16, 2))

    def forward(self, tokens):
        return self.head(self.words(tokens))


def scale(image):
    return image / 16


def augment(image):
    return scale(image) + 0.1 * torch.randn_like(image)


def tokenize(samples):
    texts, labels = zip(*samples, strict=True)
    tokens = [torch.tensor([1 + zlib.crc32(word.encode()) % WORD_BUCKETS for word in text.split()]) for text in texts]
    return nn.utils.rnn.pad_sequence(tokens, batch_first=True), torch.tensor(labels)
