"""The adapter for Keras 3 models on TensorFlow. Its methods are documented in `NetworkAdapter`."""

# ruff: noqa: D102
from __future__ import annotations

import math
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import keras
import numpy as np
import tensorflow as tf

from .network_adapter import INVALID_LOSS, NetworkAdapter, concatenate
from .network_batches import Batch
from .network_safetensors import StoredTensor, read_file
from .protocol import UserError


class KerasAdapter(NetworkAdapter):
    """One instance of a `keras.Model`."""

    def __init__(self, description: dict[str, Any], pretrained: Path | None, device: str) -> None:
        super().__init__(description, pretrained)
        self.processor = _configure(device)
        self.seed_states: list[Any] = []
        self.model = self.construct()
        if not isinstance(self.model, keras.Model):
            raise UserError(f"`module` must create a keras.Model, not a {type(self.model).__name__}")
        inputs = {
            "features": tf.TensorSpec([None, len(self.schema.features)], tf.float32),
            "categories": tf.TensorSpec([None, len(self.schema.categories)], tf.int64),
            **{name: tf.TensorSpec([None], tf.string) for name in self.decoder.raw_columns},
        }
        target_type = tf.int64 if self.schema.task == "multiclass" else tf.float32
        labeled = {**inputs, "target": tf.TensorSpec([None], target_type), "weight": tf.TensorSpec([None], tf.float32)}
        # A symbolic call creates the variables.
        self._forward({name: keras.KerasTensor([*spec.shape], spec.dtype.name) for name, spec in inputs.items()}, False)
        # Paths are not unique, and the index gives the order that `set_weights` expects.
        self.weights = {f"{index:05}/{variable.path}": variable for index, variable in enumerate(self.model.weights)}
        if getattr(self.model, "compiled", False):
            self.warnings.append("the optimizer and loss of `compile` are ignored; the job's `train` section sets them")
        if self.pretrained:
            self._load_pretrained()
        self._classify_variables()
        self.gradient_graph = tf.function(self._trace_gradients, input_signature=[labeled])
        self.loss_graph = tf.function(lambda batch: self._trace_loss(batch, False), input_signature=[labeled])
        self.score_graph = tf.function(self._trace_scores, input_signature=[inputs])

    def _load_pretrained(self) -> None:
        path = self.find_pretrained_files(".safetensors", ".keras", ".weights.h5", ".h5")[0]
        if path.suffix == ".safetensors":
            self.write_state(self.select_pretrained(self.weights, dict(read_file([path.read_bytes()])[0])).items())
            return
        # Keras chooses the format by the name of the file.
        with tempfile.TemporaryDirectory() as directory:
            link = Path(directory, "model.weights.h5" if path.suffix == ".h5" else path.name)
            link.symlink_to(path.resolve())
            self.model.load_weights(link)

    def _classify_variables(self) -> None:
        layers = _list_layers(self.model)
        for name in self.select_frozen(layers, "/"):
            layers[name].trainable = False
        self.parameters = self.model.trainable_weights
        trainable = [layer for layer in layers.values() if layer.trainable]
        self.normalizes_batches = any(isinstance(layer, keras.layers.BatchNormalization) for layer in trainable)
        for variable in self.parameters:
            if variable.dtype != "float32" or variable.constraint:
                raise UserError(f"the trainable weight `{variable.path}` must be float32 and have no constraint")
        frozen = {id(variable) for layer in layers.values() if not layer.trainable for variable in layer.weights}
        others = self.model.non_trainable_weights
        self.buffers = [variable for variable in others if variable.dtype == "float32" and id(variable) not in frozen]
        self.constants = [(variable, variable.numpy()) for variable in others if "int" in variable.dtype]
        self.seed_states = [variable for variable in self.model.variables if variable.name == "seed_generator_state"]

    def seed(self, seed: int) -> None:
        if not hasattr(self, "model"):
            # Default layer names count up within a process, and are part of the stored weights.
            keras.backend.clear_session()
            keras.utils.set_random_seed(seed)
        super().seed(seed)
        for state in self.seed_states:
            state.assign([np.random.randint(2**31), 0])

    def find_embeddings(self) -> dict[int, bool]:
        layers = _list_layers(self.model).values()
        tables = {id(layer.embeddings) for layer in layers if isinstance(layer, keras.layers.Embedding) and layer.built}
        return {index: False for index, variable in enumerate(self.parameters) if id(variable) in tables}

    def read_parameter(self, index: int) -> Any:
        return self.parameters[index].numpy().flatten()

    def write_parameter(self, index: int, values: Any) -> None:
        _assign([self.parameters[index]], values)

    def read_buffers(self) -> Any:
        for variable, initial in self.constants:
            if not np.array_equal(variable.numpy(), initial):
                raise UserError(f"the weight `{variable.path}` changes during training, so it must be float32")
        return concatenate([variable.numpy() for variable in self.buffers])

    def write_buffers(self, values: Any) -> None:
        _assign(self.buffers, values)

    def read_state(self) -> dict[str, StoredTensor]:
        return {
            name: StoredTensor(variable.dtype, [*variable.shape], variable.numpy().ravel().view(np.uint8))
            for name, variable in self.weights.items()
        }

    def write_state(self, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        for name, (dtype, shape, data) in tensors:
            self.weights[name].assign(np.frombuffer(data, dtype).reshape(shape))

    def compute_gradients(self, batch: Batch) -> tuple[float, float, list[Any]]:
        loss, weight, gradients = self.gradient_graph(_convert(batch))
        arrays = [gradient.numpy().ravel() for gradient in gradients]
        return float(loss), float(weight), [array if len(array) else None for array in arrays]

    def evaluate(self, batch: Batch, split: str) -> tuple[float, float]:
        loss, weight = self.loss_graph(_convert(batch))
        return float(loss), float(weight)

    def predict(self, batch: Batch) -> Any:
        scores = self.score_graph(_convert(batch)).numpy()
        self.check_output_shape(scores.shape, len(batch["features"]))
        return scores

    def probe_numerics(self, values: Any) -> tuple[str, list[Any]]:
        matrix = tf.constant(values)
        with tf.GradientTape() as tape:
            tape.watch(matrix)
            hidden = tf.nn.softmax(tf.nn.gelu(matrix @ matrix)) @ tf.tanh(matrix)
            images = tf.nn.conv2d(tf.reshape(hidden, [4, 12, 12, 16]), tf.reshape(matrix, [3, 3, 16, 64]), 1, "VALID")
            total = tf.reduce_sum(tf.square(images))
        platform = f"Keras {keras.__version__} and TensorFlow {tf.__version__} on {self.processor}"
        return platform, [images.numpy(), tape.gradient(total, matrix).numpy()]

    def _forward(self, batch: Batch, is_training: bool) -> Any:
        """Calls the model with the inputs that it declares. A subclassed model gets all of them."""
        inputs: Any = self.decoder.select_inputs(batch)
        declared = self.model.input if isinstance(self.model, keras.Function) else inputs
        if isinstance(self.model, keras.Sequential) or isinstance(declared, keras.KerasTensor):
            if others := [*self.schema.categories, *self.decoder.raw_columns]:
                raise UserError(
                    f"a model with one input gets only numeric features, so it would ignore `{others[0]}`; "
                    "drop the column, or give the model a dict of inputs"
                )
            return self.model(inputs["features"], training=is_training)
        if not isinstance(declared, dict) or not set(declared) <= set(inputs):
            raise UserError(f"the model's inputs must be a dict with some of the keys {', '.join(inputs)}")
        return self.model({name: inputs[name] for name in declared}, training=is_training)

    def _select_scores(self, output: Any) -> Any:
        scores = output[0] if isinstance(output, tuple | list) else output
        if not tf.is_tensor(scores):
            raise UserError(f"the model must return a tensor of logits or predictions, not a {type(scores).__name__}")
        if self.schema.task != "regression":
            # Like the losses of Keras, use the input of a final softmax or sigmoid.
            scores = getattr(scores, "_keras_logits", scores)
        self.check_output_shape(scores.shape, None)
        return tf.cast(tf.reshape(scores, [-1, self.schema.outputs]), tf.float32)

    def _trace_scores(self, batch: Batch) -> Any:
        return self._select_scores(self._forward(batch, False))

    def _trace_loss(self, batch: Batch, is_training: bool) -> tuple[Any, Any]:
        output, target = self._forward(batch, is_training), batch["target"]
        # Keras sets an attribute `loss` on the instance, which hides the method. It also has a deprecated method.
        custom_loss = getattr(type(self.model), "loss", None)
        if custom_loss and custom_loss is not getattr(keras.Model, "loss", None):
            losses = custom_loss(self.model, output, batch)
        elif self.schema.task == "multiclass":
            losses = -tf.gather(tf.nn.log_softmax(self._select_scores(output)), target, batch_dims=1)
        elif self.schema.task == "binary":
            losses = tf.nn.sigmoid_cross_entropy_with_logits(target, self._select_scores(output)[:, 0])
        else:
            losses = tf.square(self._select_scores(output)[:, 0] - target)
        if isinstance(losses, tuple) and len(losses) == 2:
            loss, weight = losses[0], tf.cast(losses[1], tf.float32)
        elif tf.is_tensor(losses) and len(losses.shape) == 1:
            loss, weight = tf.reduce_sum(losses * batch["weight"]), tf.reduce_sum(batch["weight"])
        else:
            raise UserError(INVALID_LOSS)
        # Regularizers add to the mean loss.
        return loss + weight * sum(tf.reduce_sum(penalty) for penalty in self.model.losses), weight

    def _trace_gradients(self, batch: Batch) -> tuple[Any, Any, list[Any]]:
        with tf.GradientTape() as tape:
            loss, weight = self._trace_loss(batch, True)
        gradients = tape.gradient(loss, self.parameters)
        if all(gradient is None for gradient in gradients):
            raise UserError("the loss does not depend on any trainable weight")
        return loss, weight, [tf.zeros([0]) if found is None else tf.convert_to_tensor(found) for found in gradients]


def _configure(device: str) -> str:
    """Makes TensorFlow deterministic, and returns the name of the processor."""
    tf.config.experimental.enable_op_determinism()
    tf.config.experimental.enable_tensor_float_32_execution(False)
    if device == "cpu":
        return "the CPU"
    if not (gpus := tf.config.list_physical_devices("GPU")):
        raise UserError(f"`device: cuda` is set, but TensorFlow {tf.__version__} finds no GPU; install a CUDA build")
    return str(tf.config.experimental.get_device_details(gpus[0]).get("device_name"))


def _list_layers(model: Any, prefix: str = "") -> dict[str, Any]:
    layers: dict[str, Any] = {}
    for layer in getattr(model, "layers", []):
        layers |= {prefix + layer.name: layer, **_list_layers(layer, f"{prefix}{layer.name}/")}
    return layers


def _assign(variables: list[Any], values: Any) -> None:
    for variable in variables:
        size = math.prod(variable.shape)
        variable.value.assign(values[:size].reshape(variable.shape), read_value=False)
        values = values[size:]


def _convert(batch: Batch) -> Batch:
    """A string tensor cannot hold nulls, so they become empty strings."""
    for name, values in batch.items():
        if values.dtype == object and any(isinstance(value, list) for value in values):
            raise UserError(f"column `{name}` has lists, which Keras models do not support; join them in `prepare`")
    return {
        name: tf.constant([value or b"" for value in values] if values.dtype == object else values)
        for name, values in batch.items()
    }
