"""Source extraction: turns a function or a class into a module with the imports and definitions that it needs.

Values are never shipped. A pickle would depend on package versions, and would hide data in the model's code.
"""

from __future__ import annotations

import ast
import builtins
import contextlib
import inspect
import linecache
import symtable
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FunctionType
from typing import Any

from ._program import InvalidJob

_HEADER = "from __future__ import annotations\n"


def find_import(value: Any, code: Path | None) -> tuple[str, str] | None:
    """Returns the module and the name of an object that workers can import from a package or from the folder `code`."""
    name = getattr(value, "__name__", None)
    home = getattr(value, "__module__", None) or type(value).__module__
    module = sys.modules.get(home)
    if home == "__main__" or not isinstance(name, str) or getattr(module, name, None) is not value:
        return None
    file = Path(getattr(module, "__file__", None) or "/").resolve()
    parts = home.split(".")
    if parts[0] in sys.stdlib_module_names or {"site-packages", "dist-packages"} & set(file.parts):
        # The shortest path is the public one, which is the same in other versions of the package.
        parents = (".".join(parts[: count + 1]) for count in range(len(parts)))
        return next(
            parent for parent in parents if vars(sys.modules[parent]).get(name) is value or parent == home
        ), name
    if code is not None and file.is_relative_to(code.resolve()):
        return ".".join(file.relative_to(code.resolve()).with_suffix("").parts).removesuffix(".__init__"), name
    return None


class ModuleBuilder:
    """The source of a module that is being assembled."""

    def __init__(self, code: Path | None) -> None:
        self._code = code
        self._names: dict[str, Any] = {}
        self._imports: set[str] = set()
        self._definitions: list[str] = []

    def render(self) -> str:
        """Returns the source."""
        return "\n\n".join([_HEADER + "\n".join(sorted(self._imports)), *self._definitions]) + "\n"

    def define(self, value: Any) -> str:
        """Adds a function or a class after everything that it refers to, and returns its name."""
        node, scope = _find_definition(value)
        if not self._reserve(node.name, value):
            return node.name
        source = ast.unparse(node)
        if any(isinstance(child, ast.Nonlocal) for child in node.body):
            raise InvalidJob(f"cannot ship `{node.name}`: it changes a variable of an enclosing function")
        names = set(_list_global_names(symtable.symtable(_HEADER + source, node.name, "exec")))
        captured = [name for name in sorted(names - {node.name, "__name__"}) if not self._bind(name, scope)]
        if captured:
            raise InvalidJob(
                f"cannot ship `{node.name}`: it captures {', '.join(f'`{name}`' for name in captured)}; "
                "define each value inside it, or pass the value in `arguments`"
            )
        # `import a.b` binds only `a`, so submodules are found by their uses.
        for attribute in (child for child in ast.walk(node) if isinstance(child, ast.Attribute)):
            root, _, path = ast.unparse(attribute).partition(".")
            if root in names and inspect.ismodule(scope.get(root)):
                self._import_submodule(scope[root].__name__, path)
        self._definitions.append(source)
        return node.name

    def _import_submodule(self, package: str, path: str) -> None:
        # Resolving the path loads lazy submodules, so the source does not depend on what has run before.
        found: Any = sys.modules.get(package)
        for part in path.split("."):
            found = getattr(found, part, None) if inspect.ismodule(found) else None
        if inspect.ismodule(found) and found.__name__ == f"{package}.{path}":
            self._imports.add(f"__import__({found.__name__!r})")

    def _reserve(self, name: str, value: Any) -> bool:
        """Binds a name, and returns whether it is new."""
        is_new = name not in self._names
        if self._names.setdefault(name, value) is not value:
            raise InvalidJob(f"cannot ship two different objects named `{name}`; rename one, or rerun their cells")
        return is_new

    def _bind(self, name: str, scope: dict[str, Any]) -> bool:
        """Imports or defines a name, and returns whether that is possible."""
        if name not in scope:
            return hasattr(builtins, name)
        value = scope[name]
        if inspect.ismodule(value):
            self._imports.add(f"import {value.__name__} as {name}")
        elif found := find_import(value, self._code):
            self._imports.add(f"from {found[0]} import {found[1]} as {name}")
        elif inspect.isclass(value) or inspect.isfunction(inspect.unwrap(value)):
            if (defined := self.define(value)) != name:
                self._definitions.append(f"{name} = {defined}")
        else:
            return False
        self._reserve(name, value)
        return True


def _list_global_names(table: symtable.SymbolTable) -> Iterator[str]:
    yield from (symbol.get_name() for symbol in table.get_symbols() if symbol.is_global() and symbol.is_referenced())
    for child in table.get_children():
        yield from _list_global_names(child)


def _find_definition(value: Any) -> tuple[ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef, dict[str, Any]]:
    """Returns the statement that defines an object, and the variables that are visible to it.

    A class is found through its methods, because `inspect.getsource` cannot find classes of a notebook.
    """
    is_class, name = inspect.isclass(value), getattr(value, "__name__", repr(value))
    members = [getattr(member, "fget", member) for member in vars(value).values()] if is_class else [value]
    functions = [one for one in map(inspect.unwrap, members) if isinstance(one, FunctionType)]
    for function in functions:
        lines = linecache.getlines(function.__code__.co_filename, function.__globals__)
        for node in ast.walk(ast.parse("".join(lines))):
            if not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)) or node.name != name:
                continue
            start = min([node.lineno, *(decorator.lineno for decorator in node.decorator_list)])
            # The statement of a function that was wrapped afterwards lacks the wrapper.
            is_complete = is_class or function is value or node.decorator_list
            if is_complete and start <= function.__code__.co_firstlineno <= (node.end_lineno or start):
                bases = {base.__name__: base for base in getattr(value, "__bases__", ())}
                own = [one for one in functions if one.__code__.co_filename == function.__code__.co_filename]
                return node, bases | function.__globals__ | _read_closures(own)
    raise InvalidJob(
        f"cannot ship `{name}`: its source is not available; pass a `def` or a `class` with methods from a notebook "
        "or a file, not a lambda or an instance, or put it in a module of `python.code`"
    )


def _read_closures(functions: list[FunctionType]) -> dict[str, Any]:
    variables = {}
    for function in functions:
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with contextlib.suppress(ValueError):  # The variable is not assigned yet, so it is reported as captured.
                variables[name] = cell.cell_contents
    return variables
