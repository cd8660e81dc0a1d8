"""The saved result of one table, and the Markdown comparison of all tables."""

import json
import textwrap
from dataclasses import asdict, dataclass, field
from pathlib import Path

import numpy as np
from scipy.stats import rankdata, sem
from tables import TABLES

# A table is flagged if FLAML's CPU time differs from Sheaf's by more than this fraction.
CPU_TOLERANCE = 0.1


@dataclass(frozen=True)
class Outcome:
    version: str
    cpu_s: float
    # The log loss or squared error of each test row.
    losses: list[float]


@dataclass
class TableResult:
    rows: int
    features: int
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    failed_system: str | None = None

    def save(self, path: Path) -> None:
        partial = path.with_suffix(".partial")
        partial.write_text(json.dumps(asdict(self)) + "\n")
        partial.replace(path)


def load(path: Path) -> TableResult:
    stored = json.loads(path.read_text())
    outcomes = {system: Outcome(**outcome) for system, outcome in stored.pop("outcomes").items()}
    return TableResult(**stored, outcomes=outcomes)


def compare(metric: str, sheaf: Outcome, flaml: Outcome) -> tuple[float, float, float]:
    """Returns both test metrics, and the standard error of their difference, paired by test row."""
    losses = np.array([sheaf.losses, flaml.losses])
    values = losses.mean(axis=1)
    if metric == "rmse":
        # The delta method scales each squared error by the derivative of the square root.
        values = np.sqrt(values)
        losses /= 2 * values[:, None]
    return values[0], values[1], sem(losses[0] - losses[1])


def format_number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 1_000 else f"{value:#.4g}"


def format_table(header: list[str], rows: list[list[str]]) -> str:
    lines = ["| " + " | ".join(row + [""] * (len(header) - len(row))) + " |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def format_ranks(title: str, comparisons: list[tuple[float, float, float]]) -> list[str]:
    sheaf, flaml, error = np.transpose(comparisons)
    ranks = rankdata([sheaf, flaml], axis=0)
    spread = f" ± {sem(ranks[0]):.2f}" if len(comparisons) > 1 else ""
    wins = [np.sum(flaml - sheaf > 2 * error), np.sum(sheaf - flaml > 2 * error)]
    return [title, str(len(comparisons)), *(f"{rank:.2f}{spread}" for rank in ranks.mean(axis=1)), *map(str, wins)]


def render(results: dict[str, TableResult]) -> str:
    rows, unequal, comparisons = [], [], {}
    for name, result in results.items():
        table = TABLES[name]
        row = [f"`{table.package}::{table.item}`", table.task, f"{result.rows:,} × {result.features}"]
        if len(result.outcomes) < 2:
            rows.append([*row, f"**{result.failed_system} failed**" if result.failed_system else "unfinished"])
            continue
        sheaf, flaml = result.outcomes["Sheaf"], result.outcomes["FLAML"]
        own, peer, error = comparisons[name] = compare(table.metric, sheaf, flaml)
        row += [format_number(own), format_number(peer), f"{own / peer - 1:+.1%} ± {error / peer:.1%}"]
        rows.append([*row, f"{sheaf.cpu_s:.1f}", f"{flaml.cpu_s:.1f}"])
        if abs(flaml.cpu_s / sheaf.cpu_s - 1) > CPU_TOLERANCE:
            unequal.append(f"`{table.item}`")
    ranks = [
        format_ranks(task, group)
        for task in ("binary", "multiclass", "regression", "all")
        if (group := [found for name, found in comparisons.items() if task in ("all", TABLES[name].task)])
    ]
    versions = dict.fromkeys(outcome.version for result in results.values() for outcome in result.outcomes.values())
    notes = (
        f"Versions: {', '.join(versions)}. The metric is the test RMSE for regression and the test log loss otherwise. "
        "The difference and its paired standard error (SE) are relative to FLAML's metric, and a negative difference "
        f"favors Sheaf. The ranks cover {len(comparisons)} of {len(TABLES)} tables."
    )
    if unequal:
        notes += f" The CPU times differ by more than {CPU_TOLERANCE:.0%} on {', '.join(unequal)}."
    header = ["Table", "Task", "Size", "Sheaf", "FLAML", "Difference ± SE", "Sheaf's CPU s", "FLAML's CPU s"]
    summary = ["Task", "Tables", "Sheaf's mean rank", "FLAML's mean rank", "Sheaf wins by 2 SE", "FLAML wins by 2 SE"]
    return "\n\n".join([textwrap.fill(notes, 120), format_table(header, rows), format_table(summary, ranks)])
