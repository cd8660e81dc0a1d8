"""The results file of speedup.py: its settings and every run."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from cgroups import CpuQuota
from meter import ClusterUsage
from results import BASELINE, SHEAF

PEER_TITLES = {"lightgbm": "LightGBM", "xgboost": "XGBoost"}
SYSTEM_TITLES = {SHEAF: "Sheaf", BASELINE: "Baseline"} | PEER_TITLES


def describe_workers(count: int) -> str:
    return "1 worker" if count == 1 else f"{count} workers"


@dataclass(frozen=True)
class SpeedupSettings:
    scale: float
    # None means that no process is limited.
    quota: CpuQuota | None
    memory: str
    # Whether each machine has a network host of its own, instead of sharing a loopback device.
    has_separate_hosts: bool
    megabits: float | None
    round_trip_ms: float | None
    cores: int


@dataclass(frozen=True)
class JobOutcome:
    usage: ClusterUsage
    # The SHA-256 of Sheaf's model, output files or query result.
    digest: str | None = None
    test_auc: float | None = None
    # The training steps, and the rounds through the coordinator that they took.
    steps: int | None = None
    coordinator_rounds: int | None = None
    # None if the executable does not count them.
    loop_messages: int | None = None


@dataclass(frozen=True)
class SpeedupRun:
    workload: str
    system: str
    workers: int
    # The run on one unlimited worker, without a slow link, whose CPU time gives the time of one machine.
    is_reference: bool
    # A run has either an outcome or an error.
    outcome: JobOutcome | None = None
    error: str | None = None
    measured_round_trip_ms: float | None = None

    @property
    def name(self) -> str:
        return f"{self.workload}, {self.system}, {'reference' if self.is_reference else describe_workers(self.workers)}"


@dataclass(frozen=True)
class SpeedupResults:
    settings: SpeedupSettings
    versions: dict[str, str]
    runs: list[SpeedupRun] = field(default_factory=list)

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self), indent=2) + "\n")

    @staticmethod
    def load(path: Path) -> "SpeedupResults":
        stored = json.loads(path.read_text())
        settings = stored["settings"]
        if settings["quota"]:
            settings["quota"] = CpuQuota(**settings["quota"])
        for run in stored["runs"]:
            if outcome := run["outcome"]:
                run["outcome"] = JobOutcome(**outcome | {"usage": ClusterUsage(**outcome["usage"])})
        runs = [SpeedupRun(**run) for run in stored["runs"]]
        return SpeedupResults(SpeedupSettings(**settings), stored["versions"], runs)

    def list_failures(self) -> list[str]:
        """Describes each run that failed, or whose result differs from the first one of the same executable."""
        failures = []
        first_digests: dict[tuple[str, str], str | None] = {}
        for run in self.runs:
            if run.outcome is None:
                failures.append(f"{run.name}: {run.error}")
                continue
            expected = first_digests.setdefault((run.workload, run.system), run.outcome.digest)
            if run.outcome.digest != expected:
                failures.append(f"{run.name}: the result's SHA-256 is {run.outcome.digest}, but was {expected}")
        return failures
