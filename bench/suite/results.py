"""The results file: every round of every system, with the hardware and versions."""

import json
import statistics
from dataclasses import asdict, astuple, dataclass, field
from pathlib import Path

SHEAF = "sheaf"


@dataclass(frozen=True)
class Round:
    cpu_s: float
    wall_s: float
    pss_mib: float
    metric: float


@dataclass
class Outcome:
    version: str
    rounds: list[Round] = field(default_factory=list)
    error: str | None = None

    def median(self) -> Round:
        return Round(*map(statistics.median, zip(*map(astuple, self.rounds), strict=True)))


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
