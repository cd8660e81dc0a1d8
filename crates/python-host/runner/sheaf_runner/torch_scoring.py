"""The way in which a module predicts, which is found by trying it before the training and is stored with the model.

Lightning does not require `forward` to take a batch's `x`, or to exist. Such a module is scored by running its
evaluation step with placeholder targets until `forward`, or else a layer, returns.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import numpy as np
import torch

from .network_batches import Batch, take_rows
from .protocol import UserError
from .torch_hooks import call_hook, defines
from .torch_tensors import to_arrays

_TRIAL_ROWS = 7
"""A number of rows that is unlikely to be the size of anything else."""
_NO_SCORER = "the model can be exported but not scored; define a `predict_step` that needs no targets"
_USES_FORWARD = "the model predicts with `forward`; to use `predict_step` instead, set `task: custom`"
_RESHAPES = ("View", "UnsafeView", "Reshape", "Squeeze", "Unsqueeze", "Select", "Slice", "Clone", "ToCopy", "Clamp")


class _Intercepted(BaseException):
    """Ends a step, with the output of a layer as its argument."""


@contextlib.contextmanager
def _observe(layer: Any, receive: Callable[[Any], None]) -> Iterator[None]:
    """Passes on the outputs of a layer. A forward hook would miss direct calls of `forward`."""
    forward, is_own = layer.forward, "forward" in vars(layer)

    def observed(*arguments: Any, **options: Any) -> Any:
        receive(output := forward(*arguments, **options))
        return output

    vars(layer)["forward"] = observed
    try:
        yield
    finally:
        vars(layer)["forward"] = forward
        if not is_own:
            del vars(layer)["forward"]


def _intercept(output: Any) -> None:
    raise _Intercepted(output)


def select_scores(network: Any, output: Any, rows: int) -> Any:
    """Returns the matrix of logits or predictions in the output of a `TorchAdapter`'s module."""
    scores = (
        output[network.conventions.get("output_index", 0)]
        if isinstance(output, tuple)
        else output.get("logits", output)
        if isinstance(output, Mapping)
        else output
    )
    if not torch.is_tensor(scores):
        raise UserError(f"`forward` must return a tensor of logits or predictions, not a {type(scores).__name__}")
    # `squeeze()` removes the dimension of a single row.
    if rows > 1 or scores.numel() != network.schema.outputs:
        network.check_output_shape(scores.shape, rows)
    scores = scores.reshape(rows, network.schema.outputs).float()
    if not network.conventions.get("returns_probabilities"):
        return scores
    limits = torch.finfo(torch.float32)
    scores = scores.clamp(limits.tiny, 1 - limits.eps / 2)
    return scores.logit() if network.schema.task == "binary" else scores.log()


def compute_output(network: Any, batch: Batch) -> Any:
    """Returns the output of the method that the network's conventions name. It must run within a block."""
    module, conventions, rows = network.module, network.conventions, len(batch["features"])
    batch = {name: _repeat(rows, *value) for name, value in conventions.get("placeholders", {}).items()} | batch
    has_predict_step = network.schema.task == "custom" and defines(module, "predict_step")
    method, argument = conventions.get("scorer", ["predict_step" if has_predict_step else "forward", "x"])
    if method == "none":
        raise UserError(_NO_SCORER)
    if method == "first":
        first = network.load_inputs(batch, False)
        while isinstance(first, (list, tuple, Mapping)):
            first = next(iter(first.values() if isinstance(first, Mapping) else first))
        with network.autocast():
            return module.get_submodule(argument)(first)
    if method == "layer":
        try:
            with _observe(module.get_submodule(argument), _intercept):
                network.run_step(batch, network.evaluation_step)
        except _Intercepted as found:
            return found.args[0]
        raise UserError(f"`{network.evaluation_step}` did not call `{argument or 'forward'}`; define `predict_step`")
    inputs = network.load_inputs(batch, False) if argument == "x" else network.loader.load(batch, False)
    with network.autocast():
        return module(inputs) if method == "forward" else call_hook(module, method, inputs, 0)


def name_outputs(output: Any) -> Any:
    """Returns the output of a custom task with arrays for tensors, and with names for the items of a tuple."""
    output = to_arrays(output)
    if not isinstance(output, tuple):
        return output
    return {f"output_{index}": item for index, item in enumerate(output) if isinstance(item, np.ndarray) and item.ndim}


def _describe_target(values: Any) -> list[Any]:
    """Returns the type and the shape of a row's target."""
    if isinstance(values[0], (np.ndarray, np.generic)):
        return [values[0].dtype.name, list(values[0].shape)]
    return ["bytes", values[0].hex()] if isinstance(values[0], bytes) else ["text", values[0]]


def _repeat(rows: int, kind: str, example: Any) -> Any:
    if kind not in ("bytes", "text") and not example:
        return np.zeros(rows, kind)
    column = np.empty(rows, object)
    column.fill(bytes.fromhex(example) if kind == "bytes" else example if kind == "text" else np.zeros(example, kind))
    return column


def _is_equal(left: Any, right: Any) -> bool:
    if isinstance(left, Mapping):
        return _is_equal([*left.values()], [*right.values()])
    if isinstance(left, (list, tuple)):
        return len(left) == len(right) and all(map(_is_equal, left, right))
    return bool(np.array_equal(left, right, isinstance(left, np.ndarray) and left.dtype.kind == "f"))


def _list_called_layers(network: Any, batch: Batch) -> list[str]:
    """Returns the module and its children that the evaluation step calls, starting with the last to return."""
    names: list[str] = []

    def note(name: str) -> Callable[[Any], None]:
        return lambda _: names.append(name)

    with network.run_block("validation", batch), contextlib.ExitStack() as stack:
        for name, layer in [("", network.module), *network.module.named_children()]:
            stack.enter_context(_observe(layer, note(name)))
        network.run_step(batch, network.evaluation_step)
    return list(dict.fromkeys(names))[::-1]


def _skip_returned_loss(network: Any, batch: Batch) -> None:
    """Selects the second item of a pair `(loss, logits)`, whose loss may be a constant if there are no targets."""
    network.conventions.pop("output_index", None)
    with network.run_block("predict", batch):
        output = compute_output(network, batch)
    if isinstance(output, tuple) and len(output) > 1 and not getattr(output[0], "ndim", 0):
        network.conventions["output_index"] = 1


def _try_scorer(network: Any, batch: Batch, scorer: list[str]) -> Any:
    """Selects a scorer, and returns its outputs if they have one entry per row and need no targets."""
    network.conventions["scorer"] = scorer
    if network.schema.task != "custom":
        _skip_returned_loss(network, batch)
    predict = network.predict_outputs if network.schema.task == "custom" else network.predict
    results = []
    for rows in (batch, network.decoder.select_inputs(batch)):
        network.seed(0)
        results.append(predict(rows))
    columns = [*results[0].values()] if isinstance(results[0], Mapping) else results[:1]
    lengths = {len(column) if isinstance(column, (list, tuple)) or np.ndim(column) else 0 for column in columns}
    if not network.output_columns and lengths != {_TRIAL_ROWS}:
        raise UserError("the module must return one output per row; define `predict_step`")
    if not _is_equal(*results):
        raise UserError("the module's outputs depend on the targets; define a `predict_step` that does not read them")
    return results[0]


def _choose_scorer(network: Any, batch: Batch, block: Batch) -> None:
    module, is_custom, step = network.module, network.schema.task == "custom", network.evaluation_step
    # A step that runs to its end may need a whole block, for example to have several rows of each class.
    layers = _list_called_layers(network, block) if network.can_evaluate() else []
    of_forward = [["forward", "x"], *[["layer", ""]] * ("" in layers)]
    own = [["predict_step", "x"], ["predict_step", "batch"]] * defines(module, "predict_step")
    # The layers within a `forward` that the step calls are no substitute for it.
    children = [] if "" in layers else layers
    guesses = [["layer", name] for name in children]
    if is_custom:
        # A step may pass several views of each row at once.
        guesses = [["first", ""], *guesses, *(["first", name] for name in children)]

    errors = []
    for scorer in own if is_custom and own else of_forward + own + guesses:
        try:
            outputs = _try_scorer(network, batch, scorer)
            break
        except Exception as error:
            errors.append(error)
    else:
        cause = next((error for error in errors if isinstance(error, UserError)), errors[0])
        if own or network.output_columns or not is_custom:
            raise cause
        network.conventions["scorer"] = ["none", ""]
        network.warnings.append(f"scoring fails with {cause!r}, so {_NO_SCORER}")
        network.can_score = False
        return

    if scorer in guesses:
        source = f"the layer `{scorer[1]}`" if scorer[1] else "`forward`"
        source += f" in `{step}`" if scorer[0] == "layer" else " for the first tensor of `x`"
        network.warnings.append(
            f"the model predicts the output of {source}, because `forward(x)` fails with {errors[0]!r}; "
            "to predict something else, define `predict_step`"
        )
    elif own and scorer not in own:
        network.warnings.append(_USES_FORWARD)
    if scorer == of_forward[0] and "" in layers and not is_custom:
        network.conventions["scorer"] = of_forward[1]
        network.seed(0)
        with network.run_block("validation", batch):
            in_step = compute_output(network, batch)
        network.conventions["scorer"] = scorer
        if torch.is_tensor(in_step) and not _is_equal(to_arrays(in_step.float()).ravel(), outputs.ravel()):
            network.warnings.append(
                f"`{step}` changes `x` before it calls `forward`, but scoring does not; "
                "unless it is an augmentation, move that code to `forward`, `transform` or `on_after_batch_transfer`"
            )


def _returns_probabilities(network: Any, batch: Batch) -> bool:
    with network.run_block("validation", batch), torch.enable_grad():
        scores = select_scores(network, compute_output(network, batch), _TRIAL_ROWS)
    if not bool(((scores >= 0) & (scores <= 1)).all()):
        return False
    is_binary = network.schema.task == "binary"
    rounding = 2e-2 if network.definition.get("uses_bfloat16") else 1e-5
    if not is_binary and ((scores.sum(1) - 1).abs() < rounding).all():
        return True
    # The logits of an untrained module can lie in this range too, so the last operation or the loss decides.
    node = scores.grad_fn
    while node and node.name().startswith(_RESHAPES):
        node = node.next_functions[0][0]
    if is_binary and node and node.name().startswith(("Sigmoid", "Softmax", "Hardsigmoid")):
        return True
    if network.conventions.get("only_trains"):
        return False
    with network.run_block("validation", batch), _CrossEntropyInputs() as seen:
        network.compute_loss(batch, is_training=False)
    return any(len(values) == scores.numel() and torch.allclose(values, scores.flatten()) for values in seen.inputs)


class _CrossEntropyInputs(torch.overrides.TorchFunctionMode):  # type: ignore[misc]
    """Collects the probabilities that `binary_cross_entropy` receives."""

    inputs: tuple[Any, ...] = ()

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function is torch.nn.functional.binary_cross_entropy:
            self.inputs += (args[0].flatten().float(),)
        return function(*args, **(kwargs or {}))


class _BroadcastTargets(torch.overrides.TorchFunctionMode):  # type: ignore[misc]
    """Notices arithmetic between a vector of targets and a column of other values, which gives a square matrix."""

    def __init__(self, targets: list[Any]) -> None:
        super().__init__()
        self.targets = targets
        self.is_found = False

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if getattr(function, "__name__", "") in ("sub", "mul") and all(map(torch.is_tensor, args)):
            operands = sorted(args, key=torch.Tensor.dim)
            if [operand.shape for operand in operands] == [(_TRIAL_ROWS,), (_TRIAL_ROWS, 1)]:
                vector, column = (operand.flatten().tolist() for operand in operands)
                self.is_found |= vector in self.targets and column not in self.targets
        return function(*args, **(kwargs or {}))


def plan_scoring(network: Any, block: Batch) -> bool:
    """Sets the conventions of a `TorchAdapter`, and returns whether it must score one row at a time."""
    batch = take_rows(block, np.resize(np.arange(len(block["features"])), _TRIAL_ROWS))
    inputs, loader = network.decoder.select_inputs(batch), network.loader
    if network.has_steps or loader.collate:
        network.conventions["placeholders"] = {name: _describe_target(batch[name]) for name in network.decoder.targets}
    if network.has_steps:
        targets = [batch[name].tolist() for name in network.decoder.targets if batch[name].dtype != object]
        broadcast = _BroadcastTargets(targets)
        try:
            with network.run_block("validation", batch), broadcast:
                network.compute_loss(batch, is_training=False)
        except Exception as error:
            # `training_step` may need gradients or a whole batch, so it cannot supply a missing validation loss.
            network.conventions["only_trains"] = type(error).__name__
            if network.evaluation_step == "training_step":
                network.warnings.append(
                    f"in evaluation mode, `training_step` fails with {error!r}, so its loss is not evaluated; "
                    "define `validation_step`"
                )
        if broadcast.is_found:
            network.warnings.append(
                "`training_step` compares every prediction with every target, because `y` has the shape [rows] and the "
                "other operand [rows, 1]; use `y[:, None]`, or give `y` that shape in a `collate_fn`"
            )
        _choose_scorer(network, batch, block if len(block["features"]) > _TRIAL_ROWS else batch)
    elif defines(network.module, "predict_step") and network.schema.task != "custom":
        network.warnings.append(_USES_FORWARD)
    if network.schema.task in ("binary", "multiclass"):
        network.conventions["returns_probabilities"] = _returns_probabilities(network, batch)

    may_sample = network.has_steps and network.schema.task == "custom" and network.can_score
    if may_sample and not _is_equal(network.predict_outputs(inputs), network.predict_outputs(inputs)):
        network.conventions["is_random"] = True
        network.warnings.append("the module's outputs are random, so every row is scored alone with the same seed")
        return True
    # The default collation stacks tensors, so those of a transform have one shape.
    is_stacked = loader.is_configured and not loader.collate and torch.is_tensor(loader.load_inputs(batch, False))
    return not is_stacked and any(values.dtype == object for values in inputs.values())
