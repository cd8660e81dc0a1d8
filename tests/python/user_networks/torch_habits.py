"""Lightning modules with the habits of public code. They take rows with 64 features and three classes."""

import collections
import copy
import itertools

import lightning
import numpy as np
import torch
import torchmetrics
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler

CALLS = itertools.count()


class Classifier(lightning.LightningModule):
    def __init__(self, rate=0.4):
        super().__init__()
        self.save_hyperparameters()
        self.net = nn.Sequential(nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, 3))
        self.extend()

    def extend(self):
        pass

    def forward(self, x):
        return self.net(x)

    def compute_loss(self, x, y):
        return functional.cross_entropy(self(x), y)

    def training_step(self, batch, batch_idx):
        return self.compute_loss(*batch)

    def configure_optimizers(self):
        self.hparams.rate /= 4
        return torch.optim.SGD(self.parameters(), self.hparams.rate, momentum=0.5)


class Ramp(nn.Module):
    calls = 0

    def forward(self, x):
        self.calls += self.training
        return x * (1 if self.calls < 3 else 2)


class Decaying(torch.optim.SGD):
    """Has state outside its `state_dict`."""

    steps = 0

    def step(self, closure=None):
        self.steps += 1
        self.param_groups[0]["weight_decay"] = 0.05 * self.steps
        return super().step(closure)


class Schedules(Classifier):
    """Its state does not depend on the rows, so its batches can be split."""

    def setup(self, stage):
        self.net.extend([Ramp(), nn.utils.spectral_norm(nn.Linear(3, 3))])
        self.teacher = copy.deepcopy(self.net[0]).requires_grad_(False)

    def on_train_epoch_start(self):
        self.temperature = 1 + self.current_epoch / self.trainer.max_epochs
        self.net[2].requires_grad_(self.current_epoch != 1)

    def forward(self, x):
        return self.net(x) / self.temperature

    def training_step(self, batch, batch_idx):
        if self.training:
            self.teacher.weight.data = self.teacher.weight.lerp(self.net[0].weight.data, 0.3)
        self.log("rate", self.optimizers().param_groups[0]["lr"] + self.global_rank)
        self.logger.experiment.add_text("model", type(self.trainer.model).__name__)
        return self.compute_loss(*batch) + functional.mse_loss(self.net[0](batch[0]), self.teacher(batch[0]))

    def configure_optimizers(self):
        optimizer = Decaying(self.net.parameters(), 0.1, momentum=0.9)
        self.warmup = lr_scheduler.LambdaLR(optimizer, lambda step: min(1, (1 + step) / 4))
        return optimizer

    def on_before_optimizer_step(self, optimizer):
        self.log("norm", self.net[0].weight.grad.norm())

    def configure_gradient_clipping(self, optimizer, gradient_clip_val=None, gradient_clip_algorithm=None):
        self.clip_gradients(optimizer, 0.05, "value")

    def on_train_batch_end(self, outputs, batch, batch_idx):
        self.log("returned", outputs["loss"])
        self.warmup.step()

    def on_train_end(self):
        self.net[0].weight.data.lerp_(self.teacher.weight, 0.5)


class Utilities(Classifier):
    """It masks a weight in each forward pass, and uses the parts of PyTorch that keep state of their own."""

    def extend(self):
        self.average = torch.optim.swa_utils.AveragedModel(self.net)
        self.recurrent, self.quantize = nn.LSTM(8, 8, batch_first=True), torch.ao.quantization.FakeQuantize()
        self.head = nn.Sequential(nn.utils.weight_norm(nn.Linear(3, 3)), torch.jit.script(nn.Linear(3, 3)))

    def forward(self, x):
        self.net[0].weight.data *= torch.arange(64) % 2
        self.hidden = self.recurrent((self.quantize(x) if self.training else x).view(-1, 8, 8))[0]
        self.posterior = torch.distributions.Normal(self.net(self.hidden.flatten(1)), 1)
        return self.head(self.posterior.mean)

    def on_before_zero_grad(self, optimizer):
        self.average.update_parameters(self.net)

    def configure_optimizers(self):
        optimizer = torch.optim.NAdam(self.parameters(), 0.01)
        parts = [lr_scheduler.LinearLR(optimizer), lr_scheduler.CosineAnnealingLR(optimizer, self.trainer.max_epochs)]
        return [optimizer], [{"scheduler": lr_scheduler.SequentialLR(optimizer, parts, [2]), "interval": "step"}]


class Meter:
    total = 0.0


class Memory(Classifier):
    """Its loss reads what earlier batches have left in all kinds of places."""

    def extend(self):
        self.previous, self.history, self.counts = None, collections.deque(maxlen=2), np.ones(3)
        self.register_buffer("center", torch.zeros(3), persistent=False)
        self.register_buffer("queue", torch.zeros(40, 3))
        self.observer = torch.ao.quantization.PerChannelMinMaxObserver(1)
        self.register_buffer("lowest", torch.tensor(float("inf")))

    def on_train_epoch_start(self):
        self.meters = {"loss": Meter()}

    def forward(self, x):
        return self.net(x) - self.center

    def compute_loss(self, x, y):
        logits = self.observer(self(x))
        loss = functional.cross_entropy(logits + torch.tensor(self.counts).log() + self.queue.mean(0), y)
        if self.current_epoch:
            loss = loss + (logits - self.previous).square().mean() / (sum(self.history) + self.meters["loss"].total)
        self.previous, self.lowest = logits.detach().mean(0), self.lowest.minimum(x.min())
        self.queue = torch.cat([logits.detach(), self.queue])[:40]
        self.center.lerp_(self.previous, 0.5)
        self.history.append(loss.item())
        self.meters["loss"].total += loss.item()
        self.counts += np.bincount(y, minlength=3)
        return loss


class Metrics(Classifier):
    def extend(self):
        kinds = {"accuracy": torchmetrics.Accuracy, "f1": torchmetrics.F1Score, "auc": torchmetrics.AUROC}
        self.scores = torchmetrics.MetricCollection(
            {name: kind("multiclass", num_classes=3) for name, kind in kinds.items()}
        )
        self.seen, self.tested = self.scores["accuracy"].clone(), self.scores.clone("test_")
        self.mean_loss, self.best = torchmetrics.MeanMetric(), torchmetrics.MaxMetric()
        self.correlation = torchmetrics.PearsonCorrCoef()
        self.outputs = collections.defaultdict(list)

    def training_step(self, batch, batch_idx):
        self.seen(self(batch[0]), batch[1])
        self.log("seen", self.seen, on_step=False, on_epoch=True)
        self.log("train_loss", loss := self.compute_loss(*batch), on_epoch=True)
        return {"loss": loss}

    def on_validation_epoch_start(self):
        self.right, self.rows, self.labels = 0, 0, []

    def validation_step(self, batch, batch_idx):
        logits, y = self(batch[0]), batch[1]
        self.scores.update(logits, y)
        self.mean_loss.update(self.compute_loss(*batch), len(y))
        self.correlation.update(logits[:, 0], y.float())
        self.log_dict(self.scores)
        self.log_dict({"val_loss": self.mean_loss, "correlation": self.correlation})
        self.log("largest", logits.max(), reduce_fx="max")
        self.right += (logits.argmax(1) == y).sum()
        self.rows += len(y)
        self.labels.append(y)
        self.outputs["logits"].append(logits)

    def on_validation_epoch_end(self):
        self.best(self.right / self.rows)
        self.log("best", self.best.compute())
        self.log("entropy", functional.cross_entropy(torch.cat(self.outputs.pop("logits")), torch.cat(self.labels)))

    def on_train_epoch_end(self):
        self.log("gap", self.trainer.callback_metrics["seen"] - self.trainer.callback_metrics["accuracy"])

    def test_step(self, batch, batch_idx):
        self.tested.update(self(batch[0]), batch[1])
        self.log_dict(self.tested)

    def train_dataloader(self):
        raise NotImplementedError

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), 0.01)
        plateau = lr_scheduler.ReduceLROnPlateau(optimizer, "max", patience=0, threshold=0.9)
        return {"optimizer": optimizer, "lr_scheduler": plateau, "monitor": "auc"}


class Skipping(Classifier):
    """It has no `forward`."""

    forward = lightning.LightningModule.forward

    def training_step(self, batch, batch_idx):
        return None if self.global_step == 1 else functional.cross_entropy(self.net(batch[0] / 2), batch[1])

    def optimizer_step(self, epoch, batch_idx, optimizer, optimizer_closure):
        optimizer.step(closure=optimizer_closure)
        optimizer.param_groups[0]["lr"] *= 0.9

    def on_train_epoch_end(self):
        self.trainer.should_stop = self.current_epoch == 1


class Neighbors(Classifier):
    """It checks the blocks of a real job, whose first feature is the row's number."""

    def extend(self):
        self.blocks = []

    def training_step(self, batch, batch_idx):
        self.blocks.append(batch[0][:, 0].tolist())
        return self.compute_loss(*batch)

    def validation_step(self, batch, batch_idx):
        self.log("score", -abs(self.current_epoch - 2.0))

    def test_step(self, batch, batch_idx):
        met = collections.defaultdict(set)
        for block in self.blocks:
            for row in block:
                met[row].update(block)
        sizes = {"blocks": len(self.blocks), "smallest": min(len(set(block)) for block in self.blocks)}
        self.log_dict(sizes | {"met": np.mean([*map(len, met.values())])})
        self.log("tested", len(batch[1]), reduce_fx="sum")


def collate_by_name(samples):
    inputs, targets = zip(*samples, strict=True)
    return {"labels": torch.tensor(targets), "pixels": torch.stack(inputs)}
