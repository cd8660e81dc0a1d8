"""Relative paths in a job that is defined in Python.

The `sheaf` command resolves them against the directory of the job file. That file is temporary here, so they are first
resolved against the working directory.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from ._yaml import literal

_PATH_SETTING = re.compile(r"write\.(prepared|features)|predict\.to|catalog\.warehouse")
_TABLE_SETTING = re.compile(r"(predict\.)?tables\.[^.]+(\.path)?")
_LEADING_PARAMETER = re.compile(r"\$\{?([A-Za-z_]\w*)")


def resolve_paths(settings: Mapping[str, Any], params: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Returns the sections of a job, or overrides by their dotted path, with absolute paths of tables and outputs."""
    resolved = {}
    for key, value in settings.items():
        setting = f"{prefix}{key}"
        is_path = _PATH_SETTING.fullmatch(setting) or _TABLE_SETTING.fullmatch(setting)
        if isinstance(value, Mapping):
            # The dots in a qualified table name do not separate keys.
            parent = f"{prefix}table" if prefix.endswith("tables.") else setting
            value = resolve_paths(value, params, f"{parent}.")
        elif is_path and isinstance(value, (str, os.PathLike)):
            value = _resolve_path(os.fspath(value), params)
        resolved[key] = value
    return resolved


def list_params(declared: Any, changes: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the value of each parameter in a `params` section, after the environment and the overrides."""
    params = {}
    for name, value in declared.items() if isinstance(declared, Mapping) else ():
        if isinstance(value, Mapping):
            value = os.environ.get(str(value.get("env")), value.get("default"))
        params[name] = changes.get(name, changes.get(f"params.{name}", value))
    return params


def _resolve_path(path: str, params: Mapping[str, Any]) -> str:
    # An override in braces or quotes is YAML.
    if not path or path.startswith(("{", '"', "'")):
        return path

    # In `$data/out`, the parameter decides whether the path is relative.
    parameter = _LEADING_PARAMETER.match(path)
    start = str(params.get(parameter[1], "")) if parameter else path
    if os.path.isabs(start) or "://" in start or "://" in path:
        return path
    return os.path.join(literal(os.getcwd()), path)
