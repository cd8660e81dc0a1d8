"""Jobs: what a job file says, looked at, run and saved."""

from __future__ import annotations

import contextlib
import hashlib
import html
import json
import os
import re
import shutil
import tempfile
import uuid
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._bar import Bar
from ._cluster import Cluster, session, store
from ._errors import locate_in_python
from ._frames import category_columns, is_frame, is_place, is_text, read_stream, to_table
from ._model import Model
from ._program import Broken, SheafError, call, call_json
from ._results import Facts, save_page, slices, trials
from ._yaml import literal, write

Tables = Mapping[str, Any]
"""Tables by name: frames, or paths and URLs, or what a job file may say of a table."""


class Plan:
    """What a job would do. Printed, it is what `sheaf plan` shows; `facts` is the same for programs."""

    def __init__(self, facts: dict[str, Any], text: str) -> None:
        self.facts = Facts(facts)
        self._text = text

    def __repr__(self) -> str:
        return self._text


class Job:
    """A job file, or what would stand in one.

    >>> sheaf.Job("churn.yaml")
    >>> sheaf.Job(tables={"orders": frame}, columns={"target": "returned"}, train={"algorithm": "lightgbm"})

    `tables` are frames, paths or URLs, or what a job file says of a table, whose `path` may be a frame as well:
    `{"path": frame, "time": "sent"}`. Beside a file they take the place of its own.

    A named pandas index becomes a column if the job mentions its name. Integer columns of the pandas type `category`
    are added to `columns.categorical`.
    """

    _caller = "sheaf.Job({section}=...)"
    """How error messages refer to a section that was passed from Python."""

    def __init__(
        self,
        file: str | os.PathLike[str] | Mapping[str, Any] | None = None,
        /,
        *,
        tables: Tables | None = None,
        **sections: Any,
    ) -> None:
        self._file = None
        given: dict[str, Any] = {}
        if isinstance(file, Mapping):
            given = dict(file)
        elif file is not None:
            self._file = Path(file).absolute()
            if sections:
                raise TypeError(f"{self._file.name} has sections of its own; change them by run({{'train.l2': 0.1}})")
        self._sections = {**given, **sections}
        self._tables = dict(self._sections.pop("tables", None) or {}) | dict(tables or {})
        self._frames: dict[str, Path] = {}
        self._categories: dict[str, set[str]] = {}
        self._job_files: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"sheaf.Job({str(self._file)!r})" if self._file else self.to_yaml()

    def __enter__(self) -> Job:
        return self

    def __exit__(self, *_: object) -> None:
        self.forget()

    def forget(self) -> None:
        """Removes the files that frames were kept in; they are written again when they are needed."""
        for file in self._frames.values():
            discard_frame(file)
        self._frames.clear()

    def to_yaml(self) -> str:
        """The job as a job file; frames stand in it as the files that they are kept in."""
        return write(self._document({name: self._place(name) for name in self._tables}))

    def save(self, path: str | os.PathLike[str]) -> Path:
        """Writes the job file that production runs. Frames are written beside it, a Parquet file each."""
        target = Path(path).absolute()
        if self._file is not None:
            raise ValueError(f"the job is a file already: {self._file}")
        places: dict[str, Any] = {}
        for name in self._tables:
            frame, said = self._split(name)
            if frame is None:
                places[name] = self._place(name)
                continue
            file = target.parent / f"{target.stem}-{name}.parquet"
            _write_parquet(self._convert(name, frame), file)
            places[name] = {"path": file.name, **said} if said else file.name
        target.write_text(write(self._document(places)), encoding="utf-8")
        return target

    def prepared(self, limit: int = 1000, changes: Mapping[str, Any] | None = None) -> pa.Table:
        """The first prepared rows: what the job's tables and `prepare` come to."""
        return self._head("prepare", limit, changes)

    def features(self, limit: int = 1000, changes: Mapping[str, Any] | None = None) -> pa.Table:
        """What learners see of the first rows. Steps are fitted over the first 100,000 prepared rows."""
        return self._head("features", limit, changes)

    def plan(self, changes: Mapping[str, Any] | None = None) -> Plan:
        """What would run, every column with its role, rows and memory."""
        arguments, folders = self._arguments(changes, tables=True)
        arguments = ["plan", *arguments, *_roots(folders), "--store", store()]
        facts = call_json(arguments, rewrite=self._rewrite)
        return Plan(facts, call(arguments, remarks=lambda _: False).decode())

    def run(
        self,
        changes: Mapping[str, Any] | None = None,
        *,
        on: Cluster | None = None,
        quiet: bool = False,
    ) -> Run:
        """Runs the job and waits for its end; `changes` are settings by their path, such as `{"train.trees": 500}`.

        Ctrl-C detaches: the job goes on, and `wait()` of what is returned attaches again.
        """
        place = on or session()
        if not place.is_local:
            self._refuse_frames(place)
        arguments, folders = self._arguments(changes, tables=True)
        env = place.env(folders)
        # The same key again gives the same job: so its id is found when nobody waits for its end.
        submit = ["submit", *arguments, "--key", f"python-{uuid.uuid4()}"]
        bar = Bar(quiet)
        try:
            result = call_json([*submit, "--watch"], env=env, progress=bar, remarks=_is_remark, rewrite=self._rewrite)
        except KeyboardInterrupt:
            bar.close()
            job = call_json([*submit, "--quiet"], env=env)["job"]
            print(f"detached; job {job} goes on: wait() attaches again, cancel() ends it")
            return Run(job, place)
        except Broken as error:
            if error.result:
                error.run = Run(error.result["job"], place, error.result)  # type: ignore[attr-defined]
            raise
        finally:
            bar.close()
        return Run(result["job"], place, result)

    def _head(self, stage: str, limit: int, changes: Mapping[str, Any] | None) -> pa.Table:
        arguments, folders = self._arguments(changes, tables=False)
        options = ["--after", stage, "-n", str(limit), "-o", "arrow", *_roots(folders)]
        return call(["data", "head", *arguments, *options], read=read_stream, rewrite=self._rewrite)

    def _arguments(self, changes: Mapping[str, Any] | None, *, tables: bool) -> tuple[list[str], list[Path]]:
        """The job file with its options, and the folders that it reads. `tables`: whether `--table` is understood."""
        places = {name: self._place(name) for name in self._tables}
        folders, options = _folders(places), _set_options(changes)
        if self._file is not None:
            arguments = [str(self._file), *options, *_table_options(places, tables)]
            if tables:
                self._warn_of_categories(arguments, folders)
            return arguments, [self._file.parent, *folders]
        file = self._write_job_file(self._document(places, changes))
        return [str(file), *options], [file.parent, *folders]

    def _write_job_file(self, document: Mapping[str, Any]) -> Path:
        text = write(document)
        file = session().scratch() / f"job-{hashlib.sha256(text.encode()).hexdigest()[:12]}.yaml"
        file.write_text(text, encoding="utf-8")
        self._job_files[str(file)] = text
        return file

    def _rewrite(self, message: str) -> str:
        """Replaces the temporary files in a message by the arguments that they were made from."""
        for file, text in self._job_files.items():
            message = locate_in_python(message, file, text, self._caller)
        for name, frame in self._frames.items():
            message = message.replace(str(frame), f"<frame {name}>")
        return message

    def _document(self, places: Mapping[str, Any], changes: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Returns the job as the mapping that a job file holds, with the integer categories of frames declared."""
        sections = {"version": 1, "name": "notebook", **self._sections}
        head = {name: sections.pop(name) for name in ("version", "name")}
        document = {**head, "tables": dict(places), **sections}
        if self._file is not None or not ("train" in sections or "features" in sections):
            return document
        columns = dict(sections.get("columns") or {})
        declared = columns.get("categorical") or []
        declared = [declared] if isinstance(declared, str) else list(declared)
        found = [literal(name) for name in self._integer_categories(document, changes)]
        if found:
            document["columns"] = columns | {"categorical": list(dict.fromkeys(declared + found))}
        return document

    def _integer_categories(self, document: Mapping[str, Any], changes: Mapping[str, Any] | None) -> list[str]:
        """Returns the integer features that are categories in a frame."""
        places = {name: self._place(name) for name in self._tables}
        categories = set().union(*self._categories.values())
        if not categories:
            return []
        # Only the program knows which columns `prepare` returns, and which of them have a role.
        file = self._write_job_file({**document, "tables": places})
        command = ["data", "schema", str(file), "--after", "prepare", *_set_options(changes), *_roots(_folders(places))]
        prepared = call_json(command, remarks=lambda _: False, rewrite=self._rewrite)["columns"]
        features = {one["name"]: one["type"] for one in prepared if one["role"] == "feature"}
        kinds = {name: kind for name, kind in features.items() if name in categories}
        for name in (name for name, kind in kinds.items() if kind.startswith("float")):
            message = f"column `{name}` has fractions as categories and is treated as a number; convert them to strings"
            warnings.warn(message, stacklevel=2)
        return [name for name, kind in kinds.items() if kind.startswith(("int", "uint"))]

    def _warn_of_categories(self, arguments: list[str], folders: list[Path]) -> None:
        """Warns of categories that a job file treats as numbers. The file must mean the same here as in production."""
        categories = set().union(*self._categories.values())
        if not categories:
            return
        command = ["plan", *arguments, *_roots(folders), "--store", store()]
        for column in call_json(command, remarks=lambda _: False, rewrite=self._rewrite)["columns"]:
            is_number = column["role"] == "feature" and column["used"] and not re.search("categor|encod", column["why"])
            if is_number and column["name"] in categories:
                message = f"column `{column['name']}` is a category in the frame, but a number in the job file"
                warnings.warn(f"{message}; add it to `columns.categorical`", stacklevel=4)

    def _convert(self, name: str, frame: Any) -> pa.Table:
        """Converts the frame of a table, and records its numeric categories."""
        table = to_table(frame, f"table {name}", index=self._mentions)
        found = {column: kind for column, kind in category_columns(table).items() if not is_text(kind)}
        for column in (column for column, kind in found.items() if pa.types.is_floating(kind)):
            # pandas stores integers as floats when some of them are missing.
            with contextlib.suppress(pa.ArrowInvalid):
                codes = table[column].cast(found[column]).cast(pa.int64())
                table = table.set_column(table.column_names.index(column), column, codes)
        self._categories[name] = set(found)
        return table

    def _mentions(self, column: str) -> bool:
        """Returns whether the job refers to a column. An index that it does not refer to must not become a feature."""
        word = rf"(?<!\w){re.escape(column)}(?!\w)"
        if self._file is not None:
            # Comments and the keys of the file are not references.
            text = re.sub(r"(^|\s)#.*", "", self._file.read_text(encoding="utf-8"))
            return bool(re.search(rf"{word}(?!:\s)", text))
        sections = [value for name, value in self._sections.items() if name not in ("name", "publish")]
        for table in self._tables.values():
            if isinstance(table, Mapping):
                sections += [table.get(key) for key in ("sql", "time") if isinstance(table.get(key), str)]
        return any(re.search(word, text) for text in _strings(sections))

    def _place(self, name: str) -> Any:
        """Where a table lies: an absolute path or URL, a frame's own file, or what the job says of it."""
        table = self._tables[name]
        if is_place(table):
            return _absolute(os.fspath(table))
        frame, said = self._split(name)
        if frame is None:
            return {**table, "path": _absolute(str(table["path"]))} if "path" in table else dict(table)
        if name not in self._frames or not self._frames[name].exists():
            self._frames[name] = keep(self._convert(name, frame), name)
        return {"path": str(self._frames[name]), **said} if said else str(self._frames[name])

    def _split(self, name: str) -> tuple[Any, dict[str, Any]]:
        """The frame of a table, if it is one, and what is said of it beside: `{"path": frame, "time": "sent"}`."""
        table = self._tables[name]
        if isinstance(table, Mapping) and is_frame(table.get("path")):
            return table["path"], {key: value for key, value in table.items() if key != "path"}
        return (table if _is_frame(table) else None), {}

    def _refuse_frames(self, place: Cluster) -> None:
        frames = [name for name in self._tables if self._split(name)[0] is not None]
        if frames:
            raise ValueError(f"{place!r} cannot read the frame `{frames[0]}`: write it to storage that it reads")


class Run:
    """A job on its way, or at its end."""

    def __init__(self, job: str, place: Cluster, result: dict[str, Any] | None = None) -> None:
        self.id = job
        self._place = place
        self._result = result
        self._model: Model | None = None

    def __repr__(self) -> str:
        if self._result is None:
            return f"<sheaf job {self.id}, not waited for>"
        head = f"<sheaf job {self.id}: {self.result.get('name')} {self.result.get('state')}"
        metrics = self.result.get("metrics") or {}
        segment = next((name for name in ("test", "validation", "train") if name in metrics), None)
        facts = [
            f"{segment} {name} {value:.4g}" for name, value in (metrics.get(segment) or {}).items() if value is not None
        ]
        return f"{head}{', ' if facts else ''}{', '.join(facts[:3])}>"

    def _repr_html_(self) -> str | None:
        if self._result is None:
            return None
        page = html.escape(self.report(), quote=True)
        return f'<iframe srcdoc="{page}" style="width:100%;height:46em;border:0" sandbox="allow-scripts"></iframe>'

    def wait(self, quiet: bool = False) -> Run:
        """Waits for the end of a job that was detached from."""
        if self._result is None:
            bar = Bar(quiet)
            try:
                self._result = call_json(["jobs", "watch", self.id], env=self._place.env(), progress=bar)
            finally:
                bar.close()
        return self

    def cancel(self) -> None:
        """Ends the job."""
        call(["jobs", "cancel", self.id], env=self._place.env())

    @property
    def result(self) -> Facts:
        """All that came of it, as `sheaf run -o json` says it."""
        if self._result is None:
            raise SheafError(f"job {self.id} was not waited for: wait() does it")
        return Facts(self._result)

    @property
    def metrics(self) -> Facts:
        """Metrics by segment: `run.metrics.test.auc`."""
        return Facts(self.result.get("metrics") or {})

    @property
    def model(self) -> Model:
        """The model that it trained."""
        if self._model is not None:
            return self._model
        found = self.result.get("model") or {}
        if not found:
            raise SheafError(f"job {self.id} trained no model")
        name = f"{found['name']}@{found['version']}" if found.get("name") else found.get("reference", self.id)
        return Model(name, str(self.result.get("store") or store()))

    @property
    def leaderboard(self) -> pa.Table:
        """The trials of its search, the best first: settings, mean and spread of each metric, seconds."""
        return trials(self.result)

    @property
    def slices(self) -> pa.Table:
        """The metrics of each slice, a row each."""
        return slices(self.result)

    def report(self, path: str | os.PathLike[str] | None = None) -> str:
        """Returns the report as one HTML page, and writes it to `path` if that is given."""
        with tempfile.TemporaryDirectory(prefix="sheaf-report-") as folder:
            file = Path(folder) / "report.html"
            call(["jobs", "report", self.id, "--to", str(file)], env=self._place.env())
            page = file.read_text(encoding="utf-8")
        return save_page(page, path)


def _is_remark(line: str) -> bool:
    """Whether a line says more than that the job was taken."""
    return not line.startswith(("job ", "estimate: "))


def keep(frame: Any, name: str) -> Path:
    """Writes a frame where jobs of this session read it."""
    file = session().make_folder() / f"{name}.parquet"
    _write_parquet(to_table(frame, f"table {name}"), file)
    return file


def discard_frame(file: Path) -> None:
    """Removes a file that `keep` has written, with its folder."""
    shutil.rmtree(file.parent, ignore_errors=True)


def _write_parquet(table: pa.Table, file: Path) -> None:
    import pyarrow.parquet as pq

    if table.num_columns == 0:
        raise ValueError(f"{file.name} would have no columns")
    pq.write_table(table, file)


def _is_frame(table: Any) -> bool:
    """Whether a table is given by its rows, and neither by a place nor by what a job file says of one."""
    is_said = isinstance(table, Mapping) and any(isinstance(table.get(key), str) for key in ("path", "sql"))
    return not (is_place(table) or is_said)


def _absolute(place: str) -> str:
    if "://" in place or place.startswith("$"):
        return place
    kept = "/" if place.endswith("/") else ""
    return os.path.abspath(place) + kept


def _folder(place: str) -> Path:
    """The folder that a place with stars or a file lies in."""
    fixed = Path(place.partition("*")[0])
    return fixed if fixed.is_dir() else fixed.parent


def _folders(places: Mapping[str, Any]) -> list[Path]:
    paths = [place.get("path") if isinstance(place, dict) else place for place in places.values()]
    return [_folder(path) for path in paths if isinstance(path, str) and "://" not in path]


def _set_options(changes: Mapping[str, Any] | None) -> list[str]:
    return [f"--set={name}={_setting(value)}" for name, value in (changes or {}).items()]


def _table_options(places: Mapping[str, Any], as_tables: bool) -> list[str]:
    """Returns the options that replace the tables of a job file. `as_tables`: whether `--table` is understood."""
    return [
        f"--table={name}={place}" if as_tables and isinstance(place, str) else f"--set=tables.{name}={_setting(place)}"
        for name, place in places.items()
    ]


def _strings(value: Any) -> Iterator[str]:
    """Yields the string values in nested lists and mappings."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, (Mapping, list, tuple)):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _strings(item)


def _roots(folders: list[Path]) -> list[str]:
    return [f"--allow-root={folder}" for folder in sorted(set(folders))]


def _setting(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, default=str)
