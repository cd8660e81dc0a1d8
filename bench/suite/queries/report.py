"""The Markdown tables of the preprocessing results."""

import statistics

from report import RATIO_HEADER, compute_medians, compute_ratios, format_table, render_setup
from results import BASELINE, SHEAF, Outcome, Results

from queries.workloads import WORKLOADS

NAMES = {"duckdb": "DuckDB", "datafusion": "DataFusion", "spark": "Spark", "spark-3": "Spark"}
COMPARISONS = {
    "Against the faster of DuckDB and polars": (SHEAF, ["duckdb", "polars"]),
    "Against plain DataFusion": (SHEAF, ["datafusion"]),
    "Against Spark in local mode": (SHEAF, ["spark"]),
    "Against Spark, both on three workers": ("sheaf-3", ["spark-3"]),
    "Against the baseline": (SHEAF, [BASELINE]),
}


def format_outcome(outcome: Outcome) -> list[str]:
    if outcome.error:
        return ["**failed**"]
    median = outcome.median()
    counts = [median.pss_mib, (median.bytes_written or 0) / 2**20, median.files, len(outcome.rounds)]
    return [f"{median.cpu_s:.2f}", f"{median.wall_s:.2f}", *(f"{count:,.0f}" for count in counts)]


def render_comparison(results: Results, title: str, system: str, peers: list[str]) -> str:
    rows, all_ratios = [], []
    for name, outcomes in results.workloads.items():
        selected = {peer: outcomes[peer] for peer in peers if peer in outcomes}
        if system not in outcomes or not selected:
            continue
        selected[SHEAF] = outcomes[system]
        label = f"`{name}`: {WORKLOADS[name].title}"
        if any(outcome.error for outcome in selected.values()):
            rows.append([label, "**failed**"])
            continue
        ratios, best = zip(*compute_ratios(selected), strict=True)
        medians = compute_medians(selected)
        times = f"{medians[SHEAF].cpu_s:.2f} : {medians[best[0]].cpu_s:.2f}"
        rows.append([label, *(f"{ratio:.2f}" for ratio in ratios), NAMES.get(best[0], best[0]), times])
        all_ratios.append(ratios)
    if not all_ratios:
        return ""
    means = [f"**{statistics.geometric_mean(column):.2f}**" for column in zip(*all_ratios, strict=True)]
    rows.append([f"**Geometric mean** ({len(all_ratios)})", *means])
    return format_table([title, *RATIO_HEADER, "Peer", "CPU s, Sheaf : peer"], rows)


def render_summary(results: Results) -> str:
    comparisons = (render_comparison(results, title, *systems) for title, systems in COMPARISONS.items())
    return "\n\n".join([render_setup(results), *filter(None, comparisons)])


def render(results: Results) -> str:
    runs = [(name, *entry) for name, outcomes in results.workloads.items() for entry in outcomes.items()]
    details = format_table(
        ["Workload", "System", "CPU s", "Wall s", "Peak PSS, MiB", "MiB written", "Files", "Rounds"],
        [[f"`{name}`", system, *format_outcome(outcome)] for name, system, outcome in runs],
    )
    return f"{details}\n\n{render_summary(results)}"
