"""The Markdown tables of the results."""

import statistics
import textwrap

from peers import PEERS
from results import BASELINE, SHEAF, Outcome, Results, Round
from workloads import WORKLOADS

SPARK = "spark"
DDP = "ddp"
MEASURES = ("cpu_s", "wall_s", "pss_mib")
RATIO_HEADER = ["CPU ratio", "Wall ratio", "Memory ratio"]
COUNT_HEADER = ["Page faults", "MiB written", "MiB sent", "Coordinator rounds"]
# With fewer rounds, the times of two equal builds are often in separate ranges by chance.
MIN_ROUNDS_FOR_VERDICT = 3


def format_table(header: list[str], rows: list[list[str]]) -> str:
    lines = ["| " + " | ".join(row + [""] * (len(header) - len(row))) + " |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def format_metric(value: float) -> str:
    return f"{value:,.0f}" if value >= 1_000 else f"{value:.4f}"


def format_system(system: str) -> str:
    return PEERS[system].title if system in PEERS else system.capitalize()


def compute_medians(outcomes: dict[str, Outcome]) -> dict[str, Round]:
    return {system: outcome.median() for system, outcome in outcomes.items() if not outcome.error}


def compute_ratios(outcomes: dict[str, Outcome]) -> list[tuple[float, str]]:
    """Returns Sheaf's ratio to the best other system, and that system, for each measure. It is empty without either."""
    others = compute_medians(outcomes)
    sheaf = others.pop(SHEAF, None)
    if not sheaf or not others:
        return []
    best = [min((getattr(median, measure), system) for system, median in others.items()) for measure in MEASURES]
    return [(getattr(sheaf, measure) / value, system) for measure, (value, system) in zip(MEASURES, best, strict=True)]


def select_comparable(workloads: dict[str, dict[str, Outcome]]) -> dict[str, dict[str, Outcome]]:
    return {name: outcomes for name, outcomes in workloads.items() if not WORKLOADS[name].unsuitable_solver}


def format_geometric_means(workloads: dict[str, dict[str, Outcome]]) -> list[list[str]]:
    """Returns a row for the training workloads, and one for all workloads if there are others."""
    ratios = {name: found for name, outcomes in workloads.items() if (found := compute_ratios(outcomes))}
    groups = {"the training workloads": [name for name in ratios if WORKLOADS[name].times_training]}
    if not all(WORKLOADS[name].times_training for name in ratios):
        groups["all workloads"] = list(ratios)
    rows = []
    for title, names in groups.items():
        if names:
            columns = zip(*(ratios[name] for name in names), strict=True)
            means = [statistics.geometric_mean(ratio for ratio, _ in column) for column in columns]
            rows.append([f"**Geometric mean** of {title} ({len(names)})", *(f"**{mean:.2f}**" for mean in means)])
    return rows


def format_failures(outcomes: dict[str, Outcome]) -> str:
    return "".join(f"; **{format_system(system)} failed**" for system in outcomes if outcomes[system].error)


def format_summary(name: str, outcomes: dict[str, Outcome]) -> list[str]:
    """Returns Sheaf's ratio to the best peer by each measure, and the figures of Sheaf and the fastest peer."""
    row = [f"`{name}`: {WORKLOADS[name].title}{format_failures(outcomes)}"]
    if reason := WORKLOADS[name].unsuitable_solver:
        row[0] += f" (**not in the means:** {reason})"
    ratios, medians = compute_ratios(outcomes), compute_medians(outcomes)
    if not ratios:
        return row
    _, peer = ratios[0]
    return [
        *row,
        *(f"{ratio:.2f}" for ratio, _ in ratios),
        format_system(peer),
        f"{medians[SHEAF].cpu_s:.2f} : {medians[peer].cpu_s:.2f}",
        f"`{WORKLOADS[name].metric}` {format_metric(medians[SHEAF].metric)} : {format_metric(medians[peer].metric)}",
        str(min(len(outcomes[system].rounds) for system in (SHEAF, peer))),
    ]


def format_counts(median: Round) -> list[str]:
    """Returns the cells under `COUNT_HEADER`."""
    return [
        "" if median.page_faults is None else f"{median.page_faults:,.0f}",
        "" if median.bytes_written is None else f"{median.bytes_written / 2**20:,.1f}",
        "" if median.bytes_sent is None else f"{median.bytes_sent / 2**20:,.1f}",
        "" if median.coordinator_rounds is None else f"{median.coordinator_rounds:,.0f}",
    ]


def format_outcome(outcome: Outcome) -> list[str]:
    if outcome.error:
        return ["failed"]
    median = outcome.median()
    return [
        f"{median.cpu_s:.2f}",
        f"{median.wall_s:.2f}",
        f"{median.pss_mib:,.0f}",
        format_metric(median.metric),
        *format_counts(median),
        str(len(outcome.rounds)),
    ]


def select_outcomes(results: Results, systems: list[str]) -> dict[str, dict[str, Outcome]]:
    """Returns the outcomes of some systems, for the workloads in the order of the registry."""
    selected = {
        name: {system: outcome for system, outcome in results.workloads.get(name, {}).items() if system in systems}
        for name in WORKLOADS
    }
    return {name: outcomes for name, outcomes in selected.items() if outcomes}


def split_by_peer(results: Results) -> dict[str, dict[str, dict[str, Outcome]]]:
    """Returns the workloads that have a single-machine library, and those that have Spark, each under a title."""
    groups = {"the fastest library": [peer for peer in PEERS if peer not in (SPARK, DDP)], "Spark MLlib": [SPARK]}
    return {
        title: {name: found for name, found in select_outcomes(results, [SHEAF, *peers]).items() if len(found) > 1}
        for title, peers in groups.items()
    }


def render_setup(results: Results) -> str:
    """Returns the hardware, the versions and the scale."""
    measured = results.workloads.values()
    versions = ", ".join(dict.fromkeys(outcome.version for outcomes in measured for outcome in outcomes.values()))
    blocks = [textwrap.fill(f"Hardware: {results.hardware}. Versions: {versions}.", 120, break_on_hyphens=False)]
    if results.scale != 1:
        blocks.append(f"**The numbers of rows and calls were multiplied by {results.scale}.**")
    return "\n\n".join(blocks)


def render_summary(results: Results) -> str:
    """Returns the comparison of Sheaf with its peers."""
    blocks = [render_setup(results)]
    for title, workloads in split_by_peer(results).items():
        if workloads:
            rows = [format_summary(name, outcomes) for name, outcomes in workloads.items()]
            header = [f"Against {title}", *RATIO_HEADER, "Peer", "CPU s, Sheaf : peer", "Test metric", "Rounds"]
            blocks.append(format_table(header, rows + format_geometric_means(select_comparable(workloads))))
    return "\n\n".join(blocks)


def render_torch(results: Results) -> str:
    """Returns the comparison with DistributedDataParallel, or nothing if it did not run."""
    rows = []
    for name, outcomes in select_outcomes(results, [SHEAF, DDP]).items():
        if DDP not in outcomes:
            continue
        row = [f"`{name}`: {WORKLOADS[name].title}{format_failures(outcomes)}"]
        if compute_ratios(outcomes):
            for measure in ("cpu_s", "epoch_cpu_s", "wall_s", "epoch_wall_s"):
                own, peer = (getattr(outcomes[system].median(), measure) for system in (SHEAF, DDP))
                row.append(f"{own / peer:.2f} ({own:.2f} : {peer:.2f})")
            row.append(" : ".join(format_metric(outcomes[system].median().metric) for system in (SHEAF, DDP)))
            row.append(str(min(len(outcome.rounds) for outcome in outcomes.values())))
        rows.append(row)
    header = [
        "Ratio (seconds, Sheaf : DDP)",
        "CPU",
        "CPU per epoch",
        "Wall",
        "Wall per epoch",
        "Training loss",
        "Rounds",
    ]
    return format_table(header, rows) if rows else ""


def render_details(results: Results) -> str:
    """Returns the medians of every system."""
    return format_table(
        ["Workload", "System", "CPU s", "Wall s", "Peak PSS, MiB", "Test metric", *COUNT_HEADER, "Rounds"],
        [
            [f"`{name}`", format_system(system), *format_outcome(outcome)]
            for name, outcomes in select_outcomes(results, [SHEAF, *PEERS]).items()
            for system, outcome in outcomes.items()
        ],
    )


def format_change(name: str, outcomes: dict[str, Outcome]) -> list[str]:
    """Returns Sheaf's ratios to the baseline, and the figures of both."""
    row = [f"`{name}`{format_failures(outcomes)}"]
    ratios = compute_ratios(outcomes)
    if not ratios:
        return row
    old, new = ([one.cpu_s for one in outcomes[system].rounds] for system in (BASELINE, SHEAF))
    if min(len(old), len(new)) < MIN_ROUNDS_FOR_VERDICT:
        verdict = "too few rounds"
    else:
        verdict = "**slower**" if min(new) > max(old) else "faster" if max(new) < min(old) else "within noise"
    before, after = (
        [f"{min(times):.2f} to {max(times):.2f}", format_metric(median.metric), *format_counts(median)]
        for times, median in ((old, outcomes[BASELINE].median()), (new, outcomes[SHEAF].median()))
    )
    changes = [" → ".join(cells) if any(cells) else "" for cells in zip(before, after, strict=True)]
    return [*row, *(f"{ratio:.2f}" for ratio, _ in ratios), verdict, *changes]


def render_comparison(results: Results) -> str:
    """Returns the comparison of Sheaf with the baseline, or nothing if there is no baseline."""
    pairs = {name: pair for name, pair in select_outcomes(results, [SHEAF, BASELINE]).items() if BASELINE in pair}
    if not pairs:
        return ""
    table = format_table(
        ["Workload", *RATIO_HEADER, "CPU time", "Range of CPU s", "Test metric", *COUNT_HEADER],
        [format_change(name, pair) for name, pair in pairs.items()] + format_geometric_means(pairs),
    )
    return f"The ratios below are Sheaf ÷ baseline, and the other figures are baseline → Sheaf.\n\n{table}"
