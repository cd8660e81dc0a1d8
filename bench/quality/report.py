"""The Markdown report: losses, paired comparisons, their geometric means, and the quality targets."""

import math
from dataclasses import dataclass
from statistics import fmean, geometric_mean

import numpy as np
import pandas as pd
from splits import Split
from systems import Outcome
from tables import HELD_OUT, HELD_OUT_SET_OF, KINDS, TABLES

# The outcomes by table and system. A system that failed has none.
Results = dict[str, dict[str, Outcome]]

PAIRS = [("sheaf", peer) for peer in ("baseline", "catboost", "lightgbm", "xgboost")]
PAIRS += [("auto", peer) for peer in ("catboost", "flaml")]


@dataclass(frozen=True)
class Comparison:
    """The logarithm of the ratio of two losses, its standard error, and both CPU times."""

    log_ratio: float
    error: float
    cpu_s: float
    peer_cpu_s: float

    @property
    def is_better(self) -> bool:
        return self.log_ratio < -2 * self.error

    @property
    def is_worse(self) -> bool:
        return self.log_ratio > 2 * self.error

    @property
    def loss_ratio(self) -> float:
        return math.exp(self.log_ratio)

    @property
    def cpu_ratio(self) -> float:
        return self.cpu_s / self.peer_cpu_s

    def __str__(self) -> str:
        return f"{self.loss_ratio - 1:+.1%} ± {self.loss_ratio * self.error:.1%}"


def loss_exponent(table: str) -> float:
    """Returns the power that turns the mean loss of the rows into the RMSE or the log loss."""
    return 0.5 if TABLES[table].task == "regression" else 1.0


def compare(table: str, own: Outcome, peer: Outcome) -> Comparison:
    exponent = loss_exponent(table)
    log_ratio = exponent * math.log(own.losses.mean() / peer.losses.mean())
    # The delta method scales each row's loss by the derivative of the logarithm of the mean.
    differences = exponent * (own.losses / own.losses.mean() - peer.losses / peer.losses.mean())
    return Comparison(log_ratio, float(np.sqrt(differences.var(ddof=1) / len(differences))), own.cpu_s, peer.cpu_s)


def compare_tables(results: Results, own: str, peer: str) -> dict[str, Comparison]:
    return {name: compare(name, row[own], row[peer]) for name, row in results.items() if own in row and peer in row}


def combine(tables: dict[str, Comparison]) -> Comparison:
    """Returns the geometric mean of the loss ratios, with the total CPU times."""
    parts = tables.values()
    return Comparison(
        fmean(part.log_ratio for part in parts),
        math.hypot(*(part.error for part in parts)) / len(parts),
        sum(part.cpu_s for part in parts),
        sum(part.peer_cpu_s for part in parts),
    )


def summarize_boosting(results: Results) -> dict[str, dict[str, object]]:
    """Returns the differences in loss from each peer, and the ratio of the CPU times, for bench/suite/publish.py."""
    return {
        peer: {
            "tables": {name: str(part) for name, part in found.items()},
            "mean": str(combine(found)),
            "cpu_ratio": combine(found).cpu_ratio,
        }
        for own, peer in PAIRS
        if own == "sheaf" and (found := compare_tables(results, own, peer))
    }


def format_table(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]]) if rows else ""


def format_outcome(table: str, outcome: Outcome | None) -> str:
    if outcome is None:
        return "**failed**"
    return f"{outcome.losses.mean() ** loss_exponent(table):.5g} ({outcome.cpu_s:.2f} s)"


def render_comparisons(results: Results) -> list[str]:
    pairs = {f"{own} vs {peer}": found for own, peer in PAIRS if (found := compare_tables(results, own, peer))}
    if not pairs:
        return []
    by_table = [[name, *(str(found.get(name, "")) for found in pairs.values())] for name in results]
    by_kind = []
    for kind, tables in KINDS.items():
        groups = [{name: found[name] for name in tables if name in found} for found in pairs.values()]
        if any(groups):
            by_kind.append([kind, *(str(combine(group)) if group else "" for group in groups)])
    totals = [
        [
            pair,
            str(len(found)),
            str(combine(found)),
            str(sum(part.is_better for part in found.values())),
            str(sum(part.is_worse for part in found.values())),
            f"{combine(found).cpu_ratio:.2f}",
            f"{geometric_mean(part.cpu_ratio for part in found.values()):.2f}",
        ]
        for pair, found in pairs.items()
    ]
    header = ["Systems", "Tables", "Loss", "Better by 2 SE", "Worse by 2 SE", "Total CPU ratio", "Mean CPU ratio"]
    return [
        "Differences in loss, with paired standard errors (SE). Negative favors Sheaf, and means are geometric.",
        format_table(["Table", *pairs], by_table),
        format_table(["Kind", *pairs], by_kind),
        format_table(header, totals),
    ]


def render_targets(results: Results) -> str:
    rows = []

    def add(target: str, found: dict[str, Comparison], measured: str, met: bool) -> None:
        scope = "" if set(found) in map(set, HELD_OUT.values()) else " (indicative: not a complete held-out set)"
        rows.append([target, measured, ("yes" if met else "no") + scope])

    if found := compare_tables(results, "sheaf", "lightgbm"):
        worse = [name for name, part in found.items() if part.is_worse]
        add("Required: no table is worse than with LightGBM by 2 SE", found, ", ".join(worse) or "none", not worse)
    for target, system, max_loss, max_cpu in [
        ("Required: boosting is at most 2% above CatBoost", "sheaf", 1.02, math.inf),
        ("Aim: boosting is below CatBoost, in a quarter of its CPU time", "sheaf", 1.0, 0.25),
        ("Aim: `auto` is 2% below CatBoost, in the same CPU time", "auto", 0.98, 1.0),
    ]:
        if found := compare_tables(results, system, "catboost"):
            total = combine(found)
            met = total.loss_ratio <= max_loss and total.cpu_ratio <= max_cpu
            add(target, found, f"{total}, CPU × {total.cpu_ratio:.2f}", met)
    return format_table(["Target", "Measured", "Met"], rows)


def render_results(results: Results, descriptions: dict[str, str]) -> str:
    rows = [
        [name, *(format_outcome(name, row.get(system)) for system in descriptions)] for name, row in results.items()
    ]
    sections = [
        "\n".join(f"* `{system}`: {description}" for system, description in descriptions.items()),
        "Test RMSE for regression and test log loss otherwise, with the CPU time of training.",
        format_table(["Table", *descriptions], rows),
        *render_comparisons(results),
        render_targets(results),
    ]
    return "\n\n".join(filter(None, sections))


def render_catalog(splits: dict[str, Split]) -> str:
    rows = []
    for name, split in splits.items():
        frame = pd.concat([split.train, split.test])
        shares = frame["label"].value_counts(normalize=True)
        target = "regression" if split.task == "regression" else f"{len(shares)} classes, rarest {shares.min():.2%}"
        categories = max(frame[split.categorical].nunique(), default=0)
        size = f"{len(frame):,} × {frame.shape[1] - 1}"
        rows.append([name, HELD_OUT_SET_OF.get(name, ""), size, target, f"{categories:,}", TABLES[name].credit])
    return format_table(["Table", "Held out", "Size", "Target", "Most categories", "Credit"], rows)
