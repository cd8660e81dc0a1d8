"""Generates the typed sections, steps, checks and learners. `make_estimators.py` writes them to the package.

Sections come from `sheaf schema job`. The others come from `sheaf steps`, `sheaf checks` and `sheaf algorithms`, which
also have the order and the defaults of their parameters.
"""

from __future__ import annotations

import json
import keyword
import textwrap
from dataclasses import dataclass, field
from typing import Any

from sheaf._program import call, call_json

Schema = dict[str, Any]

WIDTH = 120

MAX_INLINE_VALUES = 30
"""A longer list of allowed values gets a name, so that signatures stay readable."""

SCALAR_TYPES = {"integer": "int", "number": "float", "boolean": "bool", "string": "str"}

CLASS_NAMES = {
    "evaluate.limits.*": "Limit",
    "evaluate.limits.*.not_above": "Baseline",
    "evaluate.limits.*.not_below": "Baseline",
    "functions.*": "Function",
    "monitor.drift": "MonitorLimit",
    "monitor.fairness": "MonitorLimit",
    "monitor.prediction": "MonitorLimit",
    "monitor.quality": "MonitorLimit",
    "params.*": "EnvironmentVariable",
    "point_in_time.*": "Events",
    "split[column]": "ColumnSplit",
    "split[tables]": "TableSplit",
    "split[time]": "TimeSplit",
    "tables.*[connection]": "DatabaseTable",
    "tables.*[path]": "Table",
    "tables.*[python]": "PythonTable",
    "tables.*[sql]": "View",
    "tune.space.*": "SearchRange",
    "aft": "AFT",
    "als": "ALS",
    "bisecting_kmeans": "BisectingKMeans",
    "fp_growth": "FPGrowth",
    "keras.early_stopping": "ModuleEarlyStopping",
    "kmeans": "KMeans",
    "lda": "LDA",
    "linear_svm": "LinearSVM",
    "mlp": "MLP",
    "pca": "PCA",
    "torch.early_stopping": "ModuleEarlyStopping",
}
"""Classes that are not named after their key. Brackets select an alternative by its constant or first required key."""

ANNOTATIONS = {
    "checks": "Sequence[Check | Mapping[str, Any] | str]",
    "features": "Sequence[Step | Mapping[str, Any]]",
    "prepare": "str | LazyFrame",
    "tables.*.path": "Any",
    "train": "Learner | Estimator | Mapping[str, Any] | Sequence[Learner | Estimator | Mapping[str, Any]]",
}
"""Settings whose classes are in another module, or that accept other objects in Python than in a job file."""

CODE_KEYS = ("call", "module", "python", "transform")
"""Strings of the form `module:name`, which may be a function or a class."""

PATH_KEYS = ("code", "lock", "pretrained", "warehouse", "predict.to", "write.features", "write.prepared")

INFERRED = ("functions.*.returns",)
"""Settings that a job file requires, but that the package derives."""

UNLISTED_SECTIONS = {"shard_rows": {"type": "integer"}}
"""Keys that job files accept, but that the schema omits."""


@dataclass
class Parameter:
    """A parameter of a generated constructor."""

    key: str
    annotation: str
    doc: str = ""
    is_required: bool = False

    @property
    def name(self) -> str:
        """The key as a Python name."""
        return f"{self.key}_" if keyword.iskeyword(self.key) else self.key

    def render(self) -> str:
        """Returns the declaration."""
        if self.is_required:
            return f"{self.name}: {self.annotation}"
        return f"{self.name}: {join_types([self.annotation, 'None'])} = None"


@dataclass
class Module:
    """A generated module, to which classes are added as annotations need them."""

    classes: dict[str, str] = field(default_factory=dict)
    _aliases: dict[str, str] = field(default_factory=dict)
    _signatures: dict[str, list[str]] = field(default_factory=dict)

    def add_class(
        self, name: str, base: str, doc: str, parameters: list[Parameter], body: str, more: Parameter | None = None
    ) -> None:
        """Adds a class, unless an equal one exists. `more` stands for any further keyword arguments."""
        positional = [one.render() for one in parameters if one.is_required and base != "Learner"]
        keywords = [one.render() for one in parameters if one.render() not in positional]
        signature = ["self", *positional, *(["*", *keywords] if keywords else [])]
        signature += [f"**{more.name}: {more.annotation}"] if more else []
        if self._signatures.setdefault(name, signature) != signature:
            raise SystemExit(f"two different classes would be named {name}; add an entry to CLASS_NAMES")

        docs = {one.name: one.doc for one in parameters if one.doc}
        lines = [f"class {name}({base}):", *render_docstring(doc, docs), "", "    def __init__("]
        lines += [wrap_code(f"{declaration},", 8) for declaration in signature]
        self.classes.setdefault(name, "\n".join([*lines, "    ) -> None:", f"        {body}"]))

    def annotate(self, schema: Schema, path: str) -> str:
        """Returns the type of the setting at a dotted path, in which `*` is any name."""
        key = path.rpartition(".")[2]
        if path in ANNOTATIONS:
            return ANNOTATIONS[path]
        if "enum" in schema or "const" in schema:
            return self._annotate_values(schema.get("enum") or [schema["const"]], path)
        if "type" not in schema and (alternatives := schema.get("oneOf") or schema.get("anyOf")):
            # The only reference is to `$name`. Allowing it would let any string pass for a number.
            return join_types([self.annotate(one, path) for one in alternatives if "$ref" not in one])

        kinds = schema.get("type") or (["array", "object"] if "properties" in schema else [])
        types = []
        for kind in [kinds] if isinstance(kinds, str) else kinds:
            if kind == "array":
                types.append(f"Sequence[{self.annotate(schema.get('items', {}), path)}]")
            elif kind == "object":
                types.append(self._annotate_object(schema, path))
            else:
                types.append(SCALAR_TYPES[kind])
        if types == ["str"] and key in CODE_KEYS:
            types.append("Callable[..., Any]")
        if types == ["str"] and (key in PATH_KEYS or path in PATH_KEYS):
            types.append("os.PathLike[str]")
        return join_types(types or ["Any"])

    def _annotate_values(self, values: list[Any], path: str) -> str:
        listed = ", ".join(json.dumps(value) if isinstance(value, str) else repr(value) for value in values)
        if len(values) <= MAX_INLINE_VALUES:
            return f"Literal[{listed}]"
        name = "_" + path.title().replace(".", "").replace("_", "")
        self._aliases[name] = f"{name} = Literal[\n{wrap_code(listed, 4, hanging=0)},\n]"
        return name

    def _annotate_object(self, schema: Schema, path: str) -> str:
        # The tables of `predict` have the same options as those of the job.
        path = path.removeprefix("predict.") if path == "predict.tables" else path
        others = schema.get("additionalProperties") or {}
        if "properties" not in schema:
            return f"Mapping[str, {self.annotate(others, f'{path}.*')}]"

        properties = {key: one for key, one in schema["properties"].items() if not one.get("deprecated")}
        fixed = {key: one["const"] for key, one in properties.items() if "const" in one}
        required = [key for key in schema.get("required", []) if key not in fixed]
        parameters = [
            self.make_parameter(key, properties[key], path, is_required=key in required)
            for key in dict.fromkeys([*required, *properties])
            if key not in fixed
        ]

        alternative = next(iter([*fixed.values(), *required]), None)
        name = CLASS_NAMES.get(f"{path}[{alternative}]") or name_class(path)
        more = Parameter("entries", self.annotate(others, f"{path}.*")) if others else None
        arguments = ['{**locals(), "entries": None} | entries' if more else "locals()"]
        arguments += [f"{key}={json.dumps(value)}" for key, value in fixed.items()]
        qualifier = f" with `{alternative}`" if f"{path}[{alternative}]" in CLASS_NAMES else ""
        doc = schema.get("description") or f"the settings of `{path.replace('*', 'NAME')}`{qualifier}"
        self.add_class(name, "Section", doc, parameters, f"self._set({', '.join(arguments)})", more)
        return name

    def make_parameter(self, key: str, schema: Schema, parent: str, *, is_required: bool = False) -> Parameter:
        """Returns the parameter for a property of a JSON Schema."""
        # A number is described within the alternatives that also allow `$name`.
        described = schema["anyOf"][0] | schema if "anyOf" in schema else schema
        default = described.get("default")
        default = default if default is None or isinstance(default, str) else json.dumps(default)
        path = f"{parent}.{key}"
        doc = describe(described.get("description", ""), default)
        return Parameter(key, self.annotate(schema, path), doc, is_required and path not in INFERRED)

    def list_parameters(self, owner: str, definitions: list[dict[str, Any]]) -> list[Parameter]:
        """Returns the parameters of a step, a check or a learner, as the `sheaf` command lists them."""
        parameters = []
        for one in definitions:
            is_required = one["default"] == "required"
            annotation = self.annotate(one["schema"], f"{owner}.{one['name']}")
            doc = describe(one["doc"], None if is_required else one["default"])
            parameters.append(Parameter(one["name"], annotation, doc, is_required))
        return parameters

    def render(self, summary: str, source: str, imports: str, ending: str = "") -> str:
        """Returns the source code. `imports` follow those from `os`, `collections.abc` and `typing`."""
        classes = [self.classes[name] for name in sorted(self.classes)]
        body = "\n\n\n".join(filter(None, [*self._aliases.values(), *classes, ending]))

        def list_used(names: str, suffix: str = "") -> str:
            return ", ".join(name for name in names.split() if f"{name}{suffix}" in body + imports)

        standard = ["import os"] if "os.PathLike" in body else []
        standard.append(f"from collections.abc import {list_used('Callable Mapping Sequence', '[')}")
        standard.append(f"from typing import {list_used('TYPE_CHECKING Any Literal TypedDict')}")
        names = "".join(
            f'    "{name}",\n' for name in sorted(self.classes, key=lambda name: (not name.isupper(), name))
        )
        header = [
            f'"""{summary}\n\nGenerated by make_estimators.py from `{source}`.\n"""',
            "from __future__ import annotations",
            "\n".join(standard),
            imports,
            f"__all__ = [\n{names}]",
            "# fmt: off",
        ]
        return "\n\n".join(header) + f"\n\n\n{body}\n"


def name_class(path: str) -> str:
    """Returns the name of the class for a dotted path."""
    return CLASS_NAMES.get(path) or path.rpartition(".")[2].title().replace("_", "")


def join_types(types: list[str]) -> str:
    """Returns the union of types."""
    return "Any" if "Any" in types else " | ".join(dict.fromkeys(types))


def describe(doc: str, default: str | None) -> str:
    """Returns the description of a parameter, with its default."""
    if default is None:
        return doc
    return f"{doc} (default: {default})" if doc else f"the default is {default}"


def wrap_code(code: str, indent: int, hanging: int = 4) -> str:
    """Wraps code that is within brackets."""
    margin = " " * indent
    return textwrap.fill(
        code, WIDTH - 1, initial_indent=margin, subsequent_indent=margin + " " * hanging, break_on_hyphens=False
    )


def to_sentence(text: str) -> str:
    """Capitalizes the first letter and adds a period."""
    return f"{text[0].upper()}{text[1:]}."


def render_docstring(summary: str, parameters: dict[str, str]) -> list[str]:
    """Returns the lines of a class docstring in the numpy style."""

    def wrap(text: str, indent: str) -> list[str]:
        escaped = text.replace("\\", "\\\\")
        return textwrap.wrap(escaped, WIDTH, initial_indent=indent, subsequent_indent=indent, break_on_hyphens=False)

    if not parameters:
        return wrap(f'"""{to_sentence(summary)}"""', " " * 4)
    lines = [*wrap(f'"""{to_sentence(summary)}', " " * 4), "", "    Parameters", "    ----------"]
    for name, doc in parameters.items():
        lines += [f"    {name}", *wrap(to_sentence(doc), " " * 8)]
    return [*lines, '    """']


def render_sections(schema: Schema) -> str:
    """Returns the module with the sections of a job."""
    module, types = Module(), {}
    for key, section in (schema["properties"] | UNLISTED_SECTIONS).items():
        # A former name has the class of the current one.
        current = section["description"].split("`")[1] if section.get("deprecated") else key
        annotation = module.annotate(schema["properties"].get(current, section), current)
        # A section may also be a plain dict.
        is_mapping = key not in ANNOTATIONS and '"object"' in json.dumps(section)
        types[key] = join_types([annotation, *(["Mapping[str, Any]"] if is_mapping else []), "None"])
    del types["tables"]

    lines = ["class JobSections(TypedDict, total=False):", '    """The keyword arguments of `sheaf.Job`."""', ""]
    lines += [f"    {key}: {annotation}" for key, annotation in types.items()]
    imports = "from ._section import Check, LazyFrame, Learner, Section, Step"
    imports += "\n\nif TYPE_CHECKING:\n    from ._estimator import Estimator"
    summary = 'The sections of a job, as in `sheaf.Job(columns=Columns(target="churned"))`.'
    return module.render(summary, "sheaf schema job", imports, "\n".join(lines))


def render_items(definitions: list[dict[str, Any]], item: Schema, base: str) -> Module:
    """Returns the classes of the steps or the checks. `item` is the schema of an entry in their list."""
    module = Module()
    kinds = {definition["name"] for definition in definitions}
    # The other keys without a type are parameters that a job file may also put next to the kind.
    shared = {key: one for key, one in item["properties"].items() if key not in kinds and {"type", "enum"} & set(one)}
    for definition in definitions:
        kind = definition["name"]
        parameters = module.list_parameters(kind, definition["keys"])
        if not parameters:
            annotation = module.annotate(item["properties"][kind], f"{base}.{kind}")
            parameters = [Parameter("by_column", annotation, "the value for each column", is_required=True)]
        parameters += [module.make_parameter(key, one, base) for key, one in shared.items()]
        module.add_class(name_class(kind), base, definition["doc"], parameters, f'self._set("{kind}", locals())')
    return module


def render_learners(learners: list[dict[str, Any]]) -> str:
    """Returns the module with the learners."""
    module = Module()
    steps = Parameter("features", "Sequence[Step]", "feature steps that run after those of the job")
    for learner in learners:
        algorithm = learner["name"]
        parameters = [*module.list_parameters(algorithm, learner["parameters"]), steps]
        body = f'self._set(locals(), algorithm="{algorithm}")'
        module.add_class(name_class(algorithm), "Learner", learner["doc"], parameters, body)
    summary = 'The learners of a job, as in `sheaf.Job(train=GradientBoosting(task="binary"))`.'
    return module.render(summary, "sheaf algorithms", "from ._section import Learner, Section, Step")


def render_modules() -> dict[str, str]:
    """Returns the source code of each module by its name."""
    schema = json.loads(call(["schema", "job"]))
    steps = render_items(call_json(["steps"]), schema["properties"]["features"]["items"], "Step")
    checks = render_items(call_json(["checks"]), schema["properties"]["checks"]["items"]["anyOf"][0], "Check")
    return {
        "sections": render_sections(schema),
        "steps": steps.render(
            'The feature steps of a job, as in `sheaf.Job(features=[OneHot("*")])`.',
            "sheaf steps",
            "from ._section import Step",
        ),
        "checks": checks.render(
            'The data quality checks of a job, as in `sheaf.Job(checks=[Unique("id")])`.',
            "sheaf checks",
            "from ._section import Check",
        ),
        "learners": render_learners(call_json(["algorithms"])),
    }
