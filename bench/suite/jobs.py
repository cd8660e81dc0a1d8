"""The files of a workload in the data directory: its datasets and Sheaf's job files."""

import json
import math
import shutil
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import polars as pl
from datasets import SEED, customers, locate_lookup
from workloads import WORKLOADS

TORCH_CODE = Path(__file__).parent / "peers/ddp.py"


@dataclass(frozen=True)
class Job:
    name: str
    # The timed job file and its input. They differ from those for training only in batch prediction.
    file: Path
    input: Path
    training_file: Path
    training_input: Path
    # The number of timed calls from Python, or 0 if the workload is a job.
    calls: int = 0

    @property
    def output(self) -> Path:
        return self.file.with_name(f"{self.name}-output")

    def list_input_files(self) -> list[Path]:
        paths = [self.input, *self.input.rglob("*"), locate_lookup(self.input)]
        return [path for path in paths if path.is_file()]

    def model_path(self, system: str) -> Path:
        return self.file.with_name(f"{self.name}-{self.training_input.stem}.{system}")


def write_job_file(path: Path, table: Path, sections: dict[str, Any]) -> None:
    job = {"version": 1, "name": path.stem, "seed": SEED, "tables": {"rows": table.name}}
    path.write_text(json.dumps(job | sections, indent=2) + "\n")


def prepare(name: str, directory: Path, scale: float) -> Job:
    """Generates the datasets that are missing, and writes the job files."""
    workload = WORKLOADS[name]
    directory.mkdir(parents=True, exist_ok=True)
    workload.dataset.generate(directory, scale)
    file, table = directory / f"{name}.json", directory / workload.dataset.file_name(scale)
    job = Job(name, file, table, file, table)
    if workload.is_etl:
        customers().write_ndjson(table.with_suffix(".jsonl"))
    if workload.is_pyspark:
        return job
    if workload.calls:
        return replace(job, calls=math.ceil(workload.calls.count * scale))
    columns: dict[str, Any] = {"target": "label", **workload.roles} if workload.supervised else {}
    if workload.features == "categorical":
        columns["categorical"] = [column for column in pl.read_parquet_schema(table) if column.startswith("x")]
    if workload.predict:
        workload.predict.generate(directory, scale)
        job = Job(name, file, directory / workload.predict.file_name(scale), directory / f"{name}-model.json", table)
        write_job_file(file, job.input, {"model": f"{name}-model@latest", "predict": {"to": job.output.name}})
        columns["key"] = "id"
    sections: dict[str, Any] = {
        "columns": columns,
        "split": {"by": "column", "column": "part"},
        "train": workload.train,
        "evaluate": {"metrics": [workload.metric], "splits": ["test"]},
    }
    if not workload.dataset.has_test_rows:
        del sections["split"], sections["evaluate"]["splits"]
    if workload.is_torch:
        shutil.copy(TORCH_CODE, directory)
        sections["python"] = {"code": TORCH_CODE.name}
    if workload.dataset.lookup:
        lookup = locate_lookup(table)
        key = next(iter(pl.read_parquet_schema(lookup)))
        sections["tables"] = {"rows": table.name, "lookup": lookup.name}
        sections["prepare"] = f"SELECT * EXCLUDE ({key}) FROM rows JOIN lookup USING ({key})"
    if workload.tune:
        sections["tune"] = workload.tune
    if workload.steps:
        sections["features"] = workload.steps
    if workload.predict:
        sections["publish"] = {"model": job.training_file.stem}
    write_job_file(job.training_file, table, sections)
    return job
