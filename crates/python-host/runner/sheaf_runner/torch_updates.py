"""The updates of the log, as a PyTorch replica applies them. Its methods are documented in `ReplicaOptimizer`."""

# ruff: noqa: D102
from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

from .network_adapter import ReplicaOptimizer, abbreviate
from .network_optimizer import BuiltInOptimizer
from .network_safetensors import StoredTensor
from .protocol import UserError
from .torch_loop import BlockRecord, ModuleLoop
from .torch_state import list_registered_hooks
from .torch_tensors import decode_tensors, encode_tensor, set_gradient

_PREFIX = "state/"


class TorchUpdates(ReplicaOptimizer):
    """Runs the loop of a `TorchAdapter` with the module's own optimizer, or else with the built-in one."""

    def __init__(self, network: Any) -> None:
        self.network = network
        self.loop: ModuleLoop = network.loop
        self.built_in = BuiltInOptimizer(network)
        self.hook_owners = [*network.module.named_modules(), *network.module.named_parameters()]
        self.registered_hooks = list_registered_hooks(self.hook_owners)

    def step(self, gradients: list[Any], settings: dict[str, Any], records: Any = b"") -> None:
        loop, kind = self.loop, settings["kind"]
        blocks: list[BlockRecord] = list(loop.state.codec.unpack(records))
        self._compare_replicas(blocks)
        self.network.set_position(settings["position"])
        with self.network.run_hooks(kind):
            if kind == "step":
                loop.step(blocks, lambda loss: self._optimize(gradients, settings, loss))
                self._check_registrations()
                for tensor in self.network.parameters:
                    tensor.grad = None
            elif kind == "epoch_start":
                loop.epoch_logs = loop.run_hooks("on_train_epoch_start")
            elif kind == "epoch_end":
                loop.end_epoch(blocks, self.network.options["monitor"])
            else:
                # A name that the validation has logged too keeps its value.
                earlier = set(loop.trainer.logged_values)
                values = loop.end_evaluation("test", blocks).items()
                loop.trainer.logged_values = {
                    f"test/{name}" if name in earlier else name: value for name, value in values
                }
        # Whether there are snapshots depends on the cluster, so state that they cannot hold is also rejected here.
        if kind == "epoch_end":
            loop.save()

    def _check_registrations(self) -> None:
        """Rejects the hooks that a recovered replica would lack, and tensors whose gradients are not summed."""
        network, own = self.network, self.loop.optimizer
        if changed := self.registered_hooks ^ list_registered_hooks(self.hook_owners):
            raise UserError(
                f"the hooks of {abbreviate(sorted({name for name, _ in changed}))} changed during training, which "
                "other workers would not see; register them in `setup`, and switch them with an attribute"
            )
        if own and list(self.loop.trainer.optimizers) != [own.optimizer]:
            raise UserError("the module cannot replace `trainer.optimizers`; change the optimizer's `param_groups`")
        known = set(map(id, [*network.parameters, *network.frozen.values()]))
        for group in own.optimizer.param_groups if own else ():
            for tensor in group["params"]:
                if tensor.requires_grad and id(tensor) not in known:
                    raise UserError(
                        f"the optimizer has a tensor of the shape {[*tensor.shape]} that is not a parameter of the "
                        "module; register it, for example in an `nn.ParameterList` or an `nn.ModuleList`"
                    )

    def _compare_replicas(self, blocks: list[BlockRecord]) -> None:
        own = self.network.checksums
        for other in map(json.loads, {block.checksums for block in blocks if block.checksums}):
            if other != own:
                names = [name for name in own | other if own.get(name) != other.get(name)]
                raise UserError(
                    f"the workers' copies of the module differ in {abbreviate(names[::-1])}; its hooks and its "
                    "optimizer must not depend on global variables, files, the time or unseeded random numbers"
                )

    def _optimize(self, gradients: list[Any], settings: dict[str, Any], loss: Any) -> None:
        def set_gradients() -> None:
            for index, tensor in enumerate(self.network.parameters):
                set_gradient(tensor, gradients[index])
                gradients[index] = None

        if self.loop.optimizer:
            vars(self.loop.trainer)["gradient_clip_val"] = settings["max_grad_norm"]
            self.loop.optimizer.step(set_gradients, loss)
        else:
            self.built_in.step(gradients, settings)

    def save(self) -> tuple[str, dict[str, StoredTensor]]:
        powers, moments = self.built_in.save()
        text, tensors = self.loop.save()
        stored = {_PREFIX + name: encode_tensor(tensor) for name, tensor in tensors.items()}
        return json.dumps([powers, text]), moments | stored

    def load(self, state: str, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        powers, text = json.loads(state)
        own: dict[str, Any] = {}

        def select_moments() -> Iterator[tuple[str, StoredTensor]]:
            for name, tensor in tensors:
                if name.startswith(_PREFIX):
                    own.update(decode_tensors([(name.removeprefix(_PREFIX), tensor)]))
                else:
                    yield name, tensor

        self.loop.drop_optimizer_state()
        self.built_in.load(powers, select_moments())
        self.loop.load(text, own)
