"""The Markdown tables of the results, and their place in docs/benchmarks.md."""

import textwrap
from pathlib import Path

from peers import PEERS
from results import SHEAF, Outcome, Results, Round
from workloads import WORKLOADS

DOCS = Path(__file__).resolve().parents[2] / "docs/benchmarks.md"
BEGIN, END = "<!-- BEGIN bench/suite -->", "<!-- END bench/suite -->"


def format_table(header: list[str], rows: list[list[str]]) -> str:
    lines = ["| " + " | ".join(row + [""] * (len(header) - len(row))) + " |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def format_metric(value: float) -> str:
    return f"{value:,.0f}" if value >= 1_000 else f"{value:.4f}"


def format_system(system: str) -> str:
    return "Sheaf" if system == SHEAF else PEERS[system].title


def compute_medians(outcomes: dict[str, Outcome]) -> dict[str, Round]:
    return {system: outcome.median() for system, outcome in outcomes.items() if not outcome.error}


def format_summary(name: str, outcomes: dict[str, Outcome]) -> list[str]:
    """Returns Sheaf's ratio to the best peer by each measure, and the metrics of Sheaf and the fastest peers."""
    failures = "".join(f"; **{format_system(system)} failed**" for system in outcomes if outcomes[system].error)
    row = [f"`{name}`: {WORKLOADS[name].title}{failures}"]
    peers = compute_medians(outcomes)
    sheaf = peers.pop(SHEAF, None)
    if not sheaf or not peers:
        return row
    best = []
    for measure in ("cpu_s", "wall_s", "pss_mib"):
        value, peer = min((getattr(median, measure), peer) for peer, median in peers.items())
        row.append(f"{getattr(sheaf, measure) / value:.2f} ({format_system(peer)})")
        best.append(peer)
    fastest = [f"{format_metric(peers[peer].metric)} ({format_system(peer)})" for peer in dict.fromkeys(best[:2])]
    return [*row, f"`{WORKLOADS[name].metric}` {format_metric(sheaf.metric)}", "; ".join(fastest)]


def format_outcome(outcome: Outcome) -> list[str]:
    if outcome.error:
        return ["failed"]
    median = outcome.median()
    return [
        f"{median.cpu_s:.2f}",
        f"{median.wall_s:.2f}",
        f"{median.pss_mib:,.0f}",
        format_metric(median.metric),
        str(len(outcome.rounds)),
    ]


def format_csv_cost(results: Results) -> str:
    csv, parquet = (
        compute_medians(results.workloads.get(name, {})).get(SHEAF) for name in ("logistic-csv", "logistic")
    )
    if not csv or not parquet:
        return ""
    return (
        f"Sheaf's logistic regression from CSV takes {csv.cpu_s / parquet.cpu_s:.1f} times the CPU time and "
        f"{csv.wall_s / parquet.wall_s:.1f} times the wall time of the same job from Parquet."
    )


def render(results: Results) -> str:
    workloads = {name: results.workloads[name] for name in WORKLOADS if name in results.workloads}
    outcomes = [(name, system, outcome) for name in workloads for system, outcome in workloads[name].items()]
    versions = ", ".join(dict.fromkeys(outcome.version for _, _, outcome in outcomes))
    blocks = [
        textwrap.fill(f"Hardware: {results.hardware}. Versions: {versions}.", 120, break_on_hyphens=False),
        f"**The row counts were multiplied by {results.scale}.**" if results.scale != 1 else "",
        format_table(
            ["Workload", "CPU ratio", "Wall ratio", "Memory ratio", "Sheaf's metric", "Fastest peer's metric"],
            [format_summary(name, workloads[name]) for name in workloads],
        ),
        textwrap.fill(format_csv_cost(results), 120),
        format_table(
            ["Workload", "System", "CPU s", "Wall s", "Peak PSS, MiB", "Test metric", "Rounds"],
            [[f"`{name}`", format_system(system), *format_outcome(outcome)] for name, system, outcome in outcomes],
        ),
    ]
    return "\n\n".join(filter(None, blocks))


def write_docs(tables: str) -> None:
    before, _, rest = DOCS.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise SystemExit(f"{DOCS} has no place for the tables; add the lines {BEGIN} and {END}")
    DOCS.write_text(f"{before}{BEGIN}\n\n{tables}\n\n{END}{after}")
