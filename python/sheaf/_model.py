"""Models: what they are, and what they say of new rows."""

from __future__ import annotations

import tempfile
from functools import cached_property
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._cluster import store
from ._frames import is_place, like, read_stream, stream, to_table
from ._program import InvalidJob, call, call_json


class Model:
    """A model of the registry, by `name@version`, `name@alias`, `name@latest` or the id of its job."""

    def __init__(self, reference: str, place: str | None = None) -> None:
        self.reference = reference
        self.store = place or store()

    def __repr__(self) -> str:
        return f"sheaf.model({self.reference!r})"

    @cached_property
    def record(self) -> dict[str, Any]:
        """All that is known of it, as `sheaf models show -o json` says it."""
        found: dict[str, Any] = call_json(["models", "show", self.reference, "--store", self.store])
        return found

    @property
    def metrics(self) -> dict[str, Any]:
        """Metrics by segment."""
        return self.record.get("metrics") or {}

    @property
    def coefficients(self) -> dict[str, float]:
        """Of a linear model, by feature."""
        return self.record.get("coefficients") or {}

    @property
    def importances(self) -> dict[str, float]:
        """Of a model of trees, by feature."""
        return self.record.get("importances") or {}

    def publish_trial(self, trial: int, *, name: str | None = None, alias: str | None = None) -> Model:
        """Trains another trial of the search that this model won, on this machine, and publishes it."""
        options = [
            f"--{key}={value}"
            for key, value in (("trial", trial), ("name", name), ("alias", alias))
            if value is not None
        ]
        options += [
            f"--table={table['name']}={table['path']}" for table in self.record["job"]["tables"] if table["path"]
        ]
        made = call_json(["models", "publish", self.reference, *options, "--store", self.store, "--quiet"])["model"]
        return Model(f"{made['name']}@{made['version']}", self.store)

    def predict(
        self,
        rows: Any = None,
        *,
        explain: bool | int = False,
        keep: list[str] | None = None,
        prepared: bool | None = None,
        **tables: Any,
    ) -> Any:
        """Scores a frame: one of the same kind comes back, its rows in their order and with their index.

        The rows are those of the table that the model's job reads, and are prepared as its rows were; `prepared=True`
        says that they are prepared already. A job of several tables takes them by name: `predict(orders=…,
        customers=…)`; then the key of each row stands beside its prediction.

        `explain` adds what each feature contributes to a score, or the largest `explain` contributions.
        """
        options = self._options(explain, keep)
        if tables:
            if rows is not None:
                raise TypeError("give one frame, or tables by their names")
            return self._of_tables(tables, options)
        if rows is None:
            raise TypeError("give the rows to score")
        table = to_table(rows)
        name = None if prepared else self._table()
        try:
            scored = self._pass(table, name, options)
        except InvalidJob as error:
            if name is not None and "row by row" in str(error):
                return self._of_tables({name: rows}, options)
            raise
        return like(rows, self._without_keys(scored, keep or []))

    def scores(self, rows: pa.Table, explain: bool | int = False) -> pa.Table:
        """Scores rows that are prepared already, as a table with the key of each where it has one."""
        return self._pass(rows, None, self._options(explain, None))

    def _pass(self, rows: pa.Table, name: str | None, options: list[str]) -> pa.Table:
        """Sends rows through the program: those of a table, or prepared ones."""
        source = ["--input", "-"] if name is None else ["--table", f"{name}=-"]
        command = ["predict", self.reference, *source, "--to", "-", "--store", self.store, *options]
        return call(command, write=stream(rows), read=read_stream)

    def _options(self, explain: bool | int, keep: list[str] | None) -> list[str]:
        options = [f"--keep={','.join(keep)}"] if keep else []
        if explain is not False:
            options.append("--explain" if explain is True else f"--explain={explain}")
        return options

    def _table(self) -> str | None:
        """The one table that the model's job prepares rows of; none if its rows are taken as they are."""
        job = self.record.get("job") or {}
        if not job.get("prepare"):
            return None
        names = [table["name"] for table in job.get("tables") or [] if not table.get("sql")]
        if len(names) != 1:
            listed = ", ".join(f"{name}=…" for name in names)
            raise TypeError(
                f"the model's rows come of several tables: predict({listed}), or predict(rows, prepared=True)"
            )
        return str(names[0])

    def _without_keys(self, scored: pa.Table, keep: list[str]) -> pa.Table:
        """Rows of a frame are known by their order; who wants a column beside them says so."""
        key = (self.record.get("job") or {}).get("columns", {}).get("key") or []
        return scored.drop_columns([name for name in key if name in scored.column_names and name not in keep])

    def _of_tables(self, tables: dict[str, Any], options: list[str]) -> Any:
        import pyarrow.dataset as ds
        import pyarrow.parquet as pq

        with tempfile.TemporaryDirectory(prefix="sheaf-predict-") as folder:
            places = []
            for name, table in tables.items():
                place = str(table)
                if not is_place(table):
                    place = str(Path(folder) / f"{name}.parquet")
                    pq.write_table(to_table(table, f"table {name}"), place)
                places += ["--table", f"{name}={place}"]
            target = Path(folder) / "scored"
            command = ["predict", self.reference, *places, "--to", str(target), "--store", self.store, "--quiet"]
            call([*command, "-o", "json", *options])
            files = sorted(str(file) for file in target.rglob("*.parquet"))
            scored = ds.dataset(files).to_table()
        one = next((table for table in tables.values() if not is_place(table)), None)
        if type(one).__module__.partition(".")[0] == "pandas":
            return scored.to_pandas()
        return like(one, scored)


def model(reference: str) -> Model:
    """A model of the registry: `sheaf.model("churn@latest")`."""
    found = Model(reference)
    _ = found.record  # One that is not there is said now.
    return found


def models() -> list[Model]:
    """All models of the registry, each in its newest versions."""
    place = store()
    records = call_json(["models", "list", "--store", place])
    found = []
    for record in records:
        one = Model(f"{record['name']}@{record['version']}", place)
        one.__dict__["record"] = record
        found.append(one)
    return found
