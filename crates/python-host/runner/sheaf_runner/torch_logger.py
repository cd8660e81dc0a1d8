"""A module's `self.logger`, which prints the numbers that it receives, and says once what else it discards."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any


@functools.cache
def _report_discarded(subject: str) -> None:
    print(f"warning: `self.logger` discards {subject}; it prints only single numbers")


def _print_values(values: Mapping[str, Any], step: Any = None) -> None:
    texts = []
    for name, value in values.items():
        try:
            texts.append(f"{name} {float(value.detach() if hasattr(value, 'detach') else value):.6g}")
        except (TypeError, ValueError, RuntimeError):
            _report_discarded(f"the value of `{name}`")
    if texts:
        print(f"logger{'' if step is None else f', step {step}'}: {', '.join(texts)}")


def _discard(method: str) -> Callable[..., None]:
    if method.rpartition(".")[2].startswith("_"):
        raise AttributeError(method)
    return lambda *_, **__: _report_discarded(f"the input of `{method}`")


class _Experiment:
    """Has the methods for numbers of TensorBoard and of Weights & Biases."""

    def add_scalar(self, tag: str, scalar_value: Any, global_step: Any = None, *_: Any, **__: Any) -> None:
        _print_values({tag: scalar_value}, global_step)

    def add_scalars(self, main_tag: str, tag_scalar_dict: Any, global_step: Any = None, *_: Any, **__: Any) -> None:
        _print_values({f"{main_tag}/{tag}": value for tag, value in tag_scalar_dict.items()}, global_step)

    def log(self, data: Any = None, step: Any = None, *_: Any, **__: Any) -> None:
        _print_values(data if isinstance(data, Mapping) else {"value": data}, step)

    def __getattr__(self, name: str) -> Any:
        return _discard(f"experiment.{name}")

    def __getitem__(self, _: Any) -> _Experiment:
        return self

    def __setitem__(self, *_: Any) -> None:
        _report_discarded("the items of `experiment`")


def create_logger(package: Any) -> Any:
    """Returns a logger for a `Trainer` of one of Lightning's packages."""
    experiment = _Experiment()
    methods = {
        "experiment": property(lambda _: experiment),
        "log_metrics": lambda _, metrics, step=None: _print_values(metrics, step),
        "log_hyperparams": _discard("log_hyperparams"),
        "log_graph": _discard("log_graph"),
        "__getattr__": lambda _, name: _discard(name),
    }
    return type("PrintingLogger", (package.loggers.logger.DummyLogger,), methods)()
