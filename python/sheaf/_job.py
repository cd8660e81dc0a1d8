"""Jobs: what a job file says, looked at, run and saved."""

from __future__ import annotations

import hashlib
import html
import json
import os
import tempfile
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._bar import Bar
from ._cluster import Cluster, session, store
from ._frames import is_frame, is_place, read_stream, to_table
from ._model import Model
from ._program import Broken, SheafError, call, call_json
from ._results import slices, trials
from ._yaml import write

Tables = Mapping[str, Any]
"""Tables by name: frames, or paths and URLs, or what a job file may say of a table."""


class Facts(dict[str, Any]):
    """A mapping whose entries are attributes, too: `run.metrics.test.auc`."""

    def __getattr__(self, name: str) -> Any:
        try:
            value = self[name]
        except KeyError:
            known = ", ".join(self) or "nothing"
            raise AttributeError(f"there is no `{name}`; there is {known}") from None
        return Facts(value) if isinstance(value, dict) else value

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *self]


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
    """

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

    def __repr__(self) -> str:
        return f"sheaf.Job({str(self._file)!r})" if self._file else self.to_yaml()

    def __enter__(self) -> Job:
        return self

    def __exit__(self, *_: object) -> None:
        self.forget()

    def forget(self) -> None:
        """Removes the files that frames were kept in; they are written again when they are needed."""
        for file in self._frames.values():
            file.unlink(missing_ok=True)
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
            _write_parquet(to_table(frame, f"table {name}"), file)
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
        return Plan(call_json(arguments), call(arguments).decode())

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
            result = call_json([*submit, "--watch"], env=env, progress=bar, remarks=_is_remark)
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
        return call(["data", "head", *arguments, *options], read=read_stream)

    def _arguments(self, changes: Mapping[str, Any] | None, *, tables: bool) -> tuple[list[str], list[Path]]:
        """The job file with its options, and the folders that it reads. `tables`: whether `--table` is understood."""
        places = {name: self._place(name) for name in self._tables}
        paths = [place.get("path") if isinstance(place, dict) else place for place in places.values()]
        folders = [_folder(path) for path in paths if isinstance(path, str) and "://" not in path]
        options = [f"--set={name}={_setting(value)}" for name, value in (changes or {}).items()]
        if self._file is not None:
            for name, place in places.items():
                as_table = tables and isinstance(place, str)
                options.append(f"--table={name}={place}" if as_table else f"--set=tables.{name}={_setting(place)}")
            return [str(self._file), *options], [self._file.parent, *folders]
        text = write(self._document(places))
        file = session().scratch() / f"job-{hashlib.sha256(text.encode()).hexdigest()[:12]}.yaml"
        file.write_text(text, encoding="utf-8")
        return [str(file), *options], [file.parent, *folders]

    def _document(self, places: Mapping[str, Any]) -> dict[str, Any]:
        sections = {"version": 1, "name": "notebook", **self._sections}
        head = {name: sections.pop(name) for name in ("version", "name")}
        return {**head, "tables": dict(places), **sections}

    def _place(self, name: str) -> Any:
        """Where a table lies: an absolute path or URL, a frame's own file, or what the job says of it."""
        table = self._tables[name]
        if is_place(table):
            return _absolute(os.fspath(table))
        frame, said = self._split(name)
        if frame is None:
            return {**table, "path": _absolute(str(table["path"]))} if "path" in table else dict(table)
        if name not in self._frames or not self._frames[name].exists():
            self._frames[name] = keep(frame, name)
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
        """The report as one HTML page; written to a file, too, if one is named."""
        with tempfile.TemporaryDirectory(prefix="sheaf-report-") as folder:
            file = Path(folder) / "report.html"
            call(["jobs", "report", self.id, "--to", str(file)], env=self._place.env())
            page = file.read_text(encoding="utf-8")
        if path is not None:
            Path(path).write_text(page, encoding="utf-8")
        return page


def _is_remark(line: str) -> bool:
    """Whether a line says more than that the job was taken."""
    return not line.startswith(("job ", "estimate: "))


def keep(frame: Any, name: str) -> Path:
    """Writes a frame where jobs of this session read it."""
    file = session().scratch() / f"{name}-{uuid.uuid4().hex[:8]}.parquet"
    _write_parquet(to_table(frame, f"table {name}"), file)
    return file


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


def _roots(folders: list[Path]) -> list[str]:
    return [f"--allow-root={folder}" for folder in sorted(set(folders))]


def _setting(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, default=str)
