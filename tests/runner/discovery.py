"""Test discovery: lists the Python cases from their syntax trees, so that it needs none of their environments.

It finds the `test*` methods of the top-level subclasses of `TestCase`. A module fails when it is run if `unittest`
finds other cases in it, such as generated ones.
"""

import ast
import functools
import sys
from pathlib import Path

from runner import PYTHON_PREFIX, ROOT, Test, modules

# A class is described by the names of its test methods. This name marks the subclasses of `TestCase`.
TEST_CASE = "TestCase"


def find_file(module: str) -> Path | None:
    """Returns the file of a test module or helper module."""
    paths = (ROOT / directory / f"{module}.py" for directory in modules.DIRECTORIES)
    return next((path for path in paths if path.exists()), None)


@functools.cache
def read_classes(module: str) -> dict[str, set[str]]:
    """Returns the classes that a module defines or imports, with their own and their inherited test methods."""
    if module == "unittest":
        return {TEST_CASE: {TEST_CASE}}
    path = find_file(module)
    if path is None:
        return {}

    classes: dict[str, set[str]] = {}
    imported_modules: dict[str, str] = {}
    for node in ast.parse(path.read_bytes(), path).body:
        if isinstance(node, ast.Import):
            imported_modules |= {alias.asname or alias.name: alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            others = read_classes(node.module)
            classes |= {alias.asname or alias.name: others[alias.name] for alias in node.names if alias.name in others}
        elif isinstance(node, ast.ClassDef):
            names = [member.name for member in node.body if isinstance(member, ast.FunctionDef)]
            methods = {name for name in names if name.startswith("test")}
            for base in node.bases:
                owner, _, name = ast.unparse(base).rpartition(".")
                namespace = read_classes(imported_modules.get(owner, owner)) if owner else classes
                methods |= namespace.get(name, set())
            classes[node.name] = methods
    return classes


def list_cases(module: str) -> list[str]:
    """Returns each case of a module as `Class.method`, in the order in which `unittest` runs them."""
    classes = sorted(read_classes(module).items())
    test_classes = [(name, sorted(methods - {TEST_CASE})) for name, methods in classes if TEST_CASE in methods]
    return [f"{name}.{method}" for name, methods in test_classes for method in methods]


def list_python_tests() -> list[Test]:
    """Returns all cases of both tiers, and exits if one could be lost to a mistake in a name."""
    tests = []
    paths = (path for directory in modules.DIRECTORIES for path in (ROOT / directory).glob(f"{PYTHON_PREFIX}*.py"))
    for path in sorted(paths):
        module = path.stem
        file = path.relative_to(ROOT).as_posix()
        if path != find_file(module):
            sys.exit(f"{file} has the same name as {find_file(module)}; rename one of them")
        cases = {case: modules.is_full_tier(module, case) for case in list_cases(module)}
        if not cases:
            sys.exit(f"{file} has no test case; add one, or give a helper module a name without `{PYTHON_PREFIX}`")

        tests += [Test(f"{module}.{case}", module, file, is_full_tier) for case, is_full_tier in cases.items()]
        for environment in modules.REPEATED.get(module, []):
            suite = f"{module}@{environment}"
            tests += [Test(f"{suite}.{case}", suite, file, is_full_tier=True) for case in cases if not cases[case]]

    for entry in modules.list_entries():
        if not any(modules.is_within(test.name, entry) for test in tests):
            sys.exit(f"tests/runner/modules.py names {entry}, which does not exist; correct or remove the entry")
    return tests
