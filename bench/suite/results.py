"""The results file: every round of every system, with the hardware and versions."""

import json
import statistics
from dataclasses import asdict, astuple, dataclass, field
from pathlib import Path
from typing import Any

SHEAF = "sheaf"
# A second executable of Sheaf, usually an older one.
BASELINE = "baseline"


@dataclass(frozen=True)
class Round:
    cpu_s: float
    wall_s: float
    pss_mib: float
    metric: float
    # A count is None where it is not known. Only Sheaf's training jobs report bytes sent and rounds.
    page_faults: int | None = None
    bytes_written: int | None = None
    bytes_sent: int | None = None
    coordinator_rounds: int | None = None
    files: int | None = None
    # The times of each epoch of PyTorch training after the first.
    epoch_cpu_s: float | None = None
    epoch_wall_s: float | None = None


def sum_job_counts(job_results: list[Any]) -> dict[str, int]:
    """Returns the counts of a `Round` that are in Sheaf's job results."""
    phases = [phase for result in job_results for phase in result.get("work", [])]
    if not phases:
        return {}
    return {
        "bytes_sent": sum(phase["bytes_sent"] + phase.get("peer_bytes", 0) for phase in phases),
        # In an executable that does not report its rounds, every step is one.
        "coordinator_rounds": sum(phase.get("rounds", phase["steps"]["count"]) for phase in phases),
    }


@dataclass
class Outcome:
    version: str
    rounds: list[Round] = field(default_factory=list)
    error: str | None = None

    def median(self) -> Round:
        measures: list[Any] = list(zip(*map(astuple, self.rounds), strict=True))
        medians: list[Any] = [None if None in values else statistics.median(values) for values in measures]
        return Round(*medians)


@dataclass
class Results:
    hardware: str
    scale: float
    # The keys are the workload and then the system.
    workloads: dict[str, dict[str, Outcome]] = field(default_factory=dict)

    def save(self, path: Path) -> None:
        partial = path.with_suffix(".partial")
        partial.write_text(json.dumps(asdict(self), indent=2) + "\n")
        partial.replace(path)


def load(path: Path) -> Results:
    stored = json.loads(path.read_text())
    for outcomes in stored["workloads"].values():
        for system, outcome in outcomes.items():
            outcomes[system] = Outcome(**outcome | {"rounds": [Round(**fields) for fields in outcome["rounds"]]})
    return Results(**stored)
