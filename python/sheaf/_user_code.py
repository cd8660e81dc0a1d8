"""User code in jobs: replaces functions and classes by references to modules that are shipped as `python.code`."""

from __future__ import annotations

import hashlib
import inspect
import os
import re
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from ._program import InvalidJob
from ._source import ModuleBuilder, find_import

_RETURN_TYPES = {
    "str": "utf8",
    "int": "int64",
    "float": "float64",
    "bool": "bool",
    "bytes": "binary",
    "date": "date",
    "datetime": "timestamp",
}


def is_python_table(table: Any) -> bool:
    """Returns whether a table is the result of a function, and not a mapping of columns."""
    return isinstance(table, Mapping) and (callable(table.get("python")) or isinstance(table.get("python"), str))


def ship_code(document: Mapping[str, Any], make_folder: Callable[[], Path]) -> dict[str, Any]:
    """Returns a job without functions and classes, whose paths of code and models are absolute.

    If there is source to ship, it is written to a folder from `make_folder`, with a copy of the job's `python.code`.
    """
    job: dict[str, Any] = map_values(document, lambda value: value)
    for section, key in _find_path_settings(job):
        section[key] = os.path.abspath(section[key])
    settings = job.get("python") or {}
    if not isinstance(settings, dict):
        raise InvalidJob(f"`python` must be a mapping such as {{'code': 'src/'}}, not {settings!r}")
    if isinstance(job.get("functions"), dict):
        job["functions"] = {name: _declare_function(name, entry) for name, entry in job["functions"].items()}
    code = Path(settings["code"]) if settings.get("code") else None
    modules: dict[str, str] = {}
    job |= map_values(job, lambda value: _refer_to(value, code, modules) if callable(value) else value)
    if modules:
        if code is not None and not code.exists():
            raise InvalidJob(f"`python.code` does not exist: {code}")
        folder = make_folder()
        if code is not None:
            _copy_code(code, folder)
        for name, source in modules.items():
            (folder / f"{name}.py").write_text(source, encoding="utf-8")
        job["python"] = settings | {"code": str(folder)}
    return job


def prepare_saved_folder(folder: Path) -> Path:
    """Creates the code folder of a saved job, and removes the modules of an earlier save, which would be hashed."""
    folder.mkdir(exist_ok=True)
    for module in folder.glob(f"notebook_{'[0-9a-f]' * 12}.py"):
        module.unlink()
    return folder


def list_code_folders(job: Mapping[str, Any]) -> list[Path]:
    """Returns the local folders from which the client reads the code and models of a job from `ship_code`."""
    paths = [Path(section[key]) for section, key in _find_path_settings(job)]
    return [path if path.is_dir() else path.parent for path in paths if path.exists()]


def map_values(value: Any, convert: Callable[[Any], Any]) -> Any:
    """Copies nested mappings and lists, and converts their other values."""
    if isinstance(value, Mapping):
        return {key: map_values(child, convert) for key, child in value.items()}
    return [map_values(item, convert) for item in value] if isinstance(value, (list, tuple)) else convert(value)


def _find_path_settings(job: Mapping[str, Any]) -> list[tuple[dict[str, Any], str]]:
    """Returns the settings that hold local paths. A model that is not a local file is a name on a hub."""
    steps = [step for step in job.get("features") or [] if isinstance(step, dict)]
    settings = [(job.get("python"), "code"), (job.get("python"), "lock"), (job.get("train"), "pretrained")]
    settings += [(job.get("script"), "pretrained")]
    settings += [(arguments, key) for step in steps for arguments in step.values() for key in ("model", "pretrained")]
    for entries in (job.get("functions"), job.get("tables")):
        settings += [(entry, "pretrained") for entry in entries.values()] if isinstance(entries, dict) else []
    return [
        (section, key)
        for section, key in settings
        if isinstance(section, dict) and isinstance(path := section.get(key), (str, os.PathLike))
        if not str(path).startswith("$") and (key in ("code", "lock") or os.path.exists(path))
    ]


def _declare_function(name: str, entry: Any) -> Any:
    """Returns the entry of a SQL function, with the type that its return annotation implies."""
    entry = {"call": entry} if callable(entry) else entry
    if not isinstance(entry, dict) or "returns" in entry or not callable(target := entry.get("call")):
        return entry
    annotation = inspect.signature(target.__call__ if inspect.isclass(target) else target).return_annotation
    text = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    element = re.sub(r"\w+\.|(Optional|list|Series)\[|\]| \| None|['\"]", "", text)
    if element not in _RETURN_TYPES:
        raise InvalidJob(
            f"the type that `{name}` returns is unknown; annotate it, as in `-> str`, or declare it, as in "
            f"functions={{'{name}': {{'call': {name}, 'returns': 'utf8'}}}}"
        )
    return entry | {"returns": _RETURN_TYPES[element]}


def _refer_to(value: Any, code: Path | None, modules: dict[str, str]) -> str:
    """Returns `module:name` for a function or a class, and adds its module to `modules` if it must be shipped."""
    if found := find_import(value, code):
        return ":".join(found)
    builder = ModuleBuilder(code)
    name, source = builder.define(value), builder.render()
    module = f"notebook_{hashlib.sha256(source.encode()).hexdigest()[:12]}"
    modules[module] = source
    return f"{module}:{name}"


def _copy_code(code: Path, folder: Path) -> None:
    """Copies code without the directories that a snapshot would omit. The client applies its other rules later."""

    def is_omitted(path: Path) -> bool:
        is_generated = path.name.startswith(".") or path.name == "__pycache__" or path == folder
        return path.is_dir() and (is_generated or (path / "pyvenv.cfg").exists())

    def list_omitted(parent: str, names: list[str]) -> list[str]:
        return [name for name in names if is_omitted(Path(parent, name))]

    if code.is_file():
        shutil.copy(code, folder)
    elif code != folder:
        shutil.copytree(code, folder, ignore=list_omitted, dirs_exist_ok=True)
