"""Generates `docs/reference/python.md` from the package's signatures and docstrings, which have NumPy's format.

Usage: python python/make_reference.py
"""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
import textwrap
from pathlib import Path
from typing import Any

PAGE = Path(__file__).parents[1] / "docs" / "reference" / "python.md"
HEADER = """# Python API

`python/make_reference.py` generates this page from the package's docstrings, which `help(sheaf.Job)` also shows. The
[Python guide](../guides/python.md) introduces the package."""
# The objects of each section, by their names within `sheaf`. The estimators follow them.
SECTIONS = {
    "Starter jobs": ["train", "TrainedModel", "starter_job"],
    "Jobs": ["Job", "Run", "Plan", "_results.AttributeDict", "_results.TableDict", "_results.SavedPage"],
    "Models": ["model", "models", "Model", "_model.EmbeddedModel", "import_model", "compare", "Comparison"],
    "Queries and profiles": ["sql", "profile", "Profile"],
    "Training scripts": ["dataset", "commit_checkpoint"],
    "Clusters": ["cluster", "set_default_cluster", "Cluster", "_cluster.Session", "program"],
    "PySpark": ["spark.session", "spark.ml.publish"],
    "Ibis": ["ibis.connect", "ibis.Backend"],
    "MLflow": ["mlflow.log", "mlflow.LoggedRun"],
    "Exceptions": [
        "SheafError",
        "InvalidJob",
        "NotFound",
        "Denied",
        "Unreachable",
        "Cancelled",
        "CheckFailedError",
        "_estimator.InvalidFit",
    ],
    "Methods of the estimators": [
        "_parameters.Parameterized",
        "_estimator.Estimator",
        "_estimator.Classifier",
        "_regressor.Regressor",
        "_estimator.Clusterer",
        "_estimator.OutlierDetector",
        "_specialized.Mixture",
        "_specialized.TopicModel",
        "_specialized.BayesClassifier",
        "_specialized.UnivariateRegressor",
    ],
}
TYPED_HEADER = """## Typed sections

Each class creates the dict that a job file has in its place, and omits the arguments that are `None`. A key that is a
Python keyword gets an underscore, as in `from_`. The required arguments of all but the learners may be positional.
`Sql` and `Rename` take a dict by column, and `PointInTime` takes each table's `Events` as a keyword argument."""
TYPED_MODULES = {
    "sections": "[The job file](job-file.md)",
    "steps": "[Steps](parameters.md#steps)",
    "checks": "[Checks](parameters.md#checks)",
    "learners": "[Algorithms](parameters.md#algorithms)",
}
WIDTH = 120


def parse_definition(value: Any) -> ast.ClassDef | ast.FunctionDef:
    """Returns the syntax tree of a class or function."""
    node = ast.parse(textwrap.dedent(inspect.getsource(value))).body[0]
    assert isinstance(node, ast.ClassDef | ast.FunctionDef)
    return node


def format_signature(name: str, function: Any) -> str:
    """Returns a call with the function's parameters and their defaults, as a code block."""
    parameters = [
        parameter.replace(annotation=parameter.empty)
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name not in ("self", "cls")
    ]
    call = name + str(inspect.Signature(parameters))
    lines = textwrap.wrap(call, WIDTH, subsequent_indent="    ", break_on_hyphens=False)
    return "\n".join(["```python", *lines, "```"])


def format_docstring(docstring: str | None) -> list[str]:
    """Returns the blocks of a docstring. A section that lists names, such as `Parameters`, becomes a table."""
    summary, *sections = re.split(r"^(\w+)\n-{3,}\n", docstring or "", flags=re.MULTILINE)
    blocks = [summary.strip()]
    for title, text in zip(sections[::2], sections[1::2], strict=True):
        if title == "Examples":
            blocks.append(text.strip() if "```" in text else f"```python\n{text.strip()}\n```")
            continue

        rows = [f"| {title} | Description |", "|---|---|"]
        for entry in re.split(r"\n(?=\S)", text.strip()):
            name, _, description = entry.partition("\n")
            rows.append(f"| `{name}` | " + " ".join(description.split()).replace("|", "\\|") + " |")
        blocks.append("\n".join(rows))
    return blocks


def format_members(owner: type, has_inherited: bool) -> list[str]:
    """Returns the blocks for the public methods, properties and documented attributes of a class."""
    blocks, seen = [], set()
    for base in owner.__mro__[:-1] if has_inherited else [owner]:
        body = parse_definition(base).body
        for node, following in zip(body, [*body[1:], None], strict=True):
            if isinstance(node, ast.FunctionDef):
                name, docstring = node.name, ast.get_docstring(node)
            elif isinstance(node, ast.AnnAssign) and isinstance(following, ast.Expr):
                name, docstring = ast.unparse(node.target), inspect.cleandoc(ast.literal_eval(following.value))
            else:
                continue
            if name.startswith("_") or name in seen or not docstring:
                continue

            seen.add(name)
            blocks.append(f"#### `{owner.__name__}.{name}`")
            if inspect.isroutine(member := getattr(base, name, None)) and callable(member):
                blocks.append(format_signature(name, member))
            blocks += format_docstring(docstring)
    return blocks


def format_object(path: str) -> list[str]:
    """Returns the blocks for a class or function."""
    value = pkgutil.resolve_name(f"sheaf.{path}" if "." in path else f"sheaf:{path}")
    name = value.__name__ if path.startswith("_") else f"sheaf.{path}"
    blocks = [f"### `{name}`"]
    if not inspect.isclass(value):
        return [*blocks, format_signature(name, value), *format_docstring(inspect.getdoc(value))]

    if constructor := vars(value).get("__init__"):
        blocks.append(format_signature(name, constructor))
    if path.startswith("estimators."):
        bases = ", ".join(f"[`{base.__name__}`](#{base.__name__.lower()})" for base in value.__bases__)
        blocks.append(f"It has the methods of {bases}.")
    blocks += format_docstring(ast.get_docstring(parse_definition(value)))
    return blocks + format_members(value, has_inherited=path == "Model")


def format_typed_modules() -> list[str]:
    """Returns the blocks that list the typed classes, whose parameters the job file's reference describes."""
    rows = ["| Module | Parameters | Classes |", "|---|---|---|"]
    for module, link in TYPED_MODULES.items():
        classes = ", ".join(f"`{name}`" for name in pkgutil.resolve_name(f"sheaf.{module}:__all__"))
        rows.append(f"| `sheaf.{module}` | {link} | {classes} |")
    return [TYPED_HEADER, "\n".join(rows)]


def format_page() -> str:
    """Returns the text of the reference."""
    estimators = [f"estimators.{name}" for name in pkgutil.resolve_name("sheaf.estimators:__all__")]
    blocks = [HEADER]
    for title, paths in (SECTIONS | {"Estimators": estimators}).items():
        blocks.append(f"## {title}")
        for path in paths:
            blocks += format_object(path)
        if title == "Jobs":
            blocks += format_typed_modules()
    return "\n\n".join(filter(None, blocks)) + "\n"


if __name__ == "__main__":
    PAGE.write_text(format_page(), encoding="utf-8")
