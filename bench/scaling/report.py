"""The results of the network benchmark and the cost model, as Markdown tables."""

import dataclasses

from cost_model import ClusterHardware, CostModel
from experiments import RunResult
from workloads import BoostedTrees, Workload

PROJECTED_ROWS = 1_000_000_000
PROJECTED_MACHINES = [1, 16, 64, 256]
PROJECTED_HARDWARE = ClusterHardware(megabits=10_000, round_trip_seconds=0.0005, cores=16)
UNIT_NAMES = {
    "rows": "Row",
    "values": "Cell or sum sent to an owner",
    "copies": "Weight relayed to a worker",
    "slots": "Weight of the model",
    "requests": "Request of an owner to a holder",
    "orders": "Round, per worker",
}


def format_table(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def round_figure(value: float) -> str:
    """Keeps three significant digits, without an exponent."""
    return f"{float(f'{value:.3g}'):,f}".rstrip("0").rstrip(".")


def name_workload(workload: Workload) -> str:
    return f"Tree of {workload.leaves} leaves" if isinstance(workload, BoostedTrees) else "Hashed gradient step"


def format_benchmark(runs: list[RunResult], cores: int) -> str:
    rows = []
    for run in sorted(runs, key=lambda run: run.workers):
        shaped, unshaped = run.costs
        cpu_share = sum(shaped.cpu_seconds) / shaped.seconds / cores
        link_share = shaped.busiest_bytes * 8 / (run.windows[0].megabits * 1e6) / shaped.seconds
        cells = [f"{shaped.seconds:.2f}", f"{shaped.busiest_bytes / 1e6:.2f}", f"{link_share:.0%}", f"{cpu_share:.0%}"]
        rows.append([str(run.workers), run.system, *cells, f"{unshaped.seconds:.2f}", f"{run.auc:.4f}"])
    header = ["s per tree", "MB per tree, busiest node", "Use of its link", "Use of the CPU", "s per tree, unshaped"]
    return format_table(["Workers", "System", *header, "Test AUC"], rows)


def format_ratios(ours: list[RunResult], peers: list[RunResult]) -> str:
    rows = []
    for run in ours:
        rivals = [peer.costs[0] for peer in peers if peer.workers == run.workers]
        time = run.costs[0].seconds / min(cost.seconds for cost in rivals)
        volume = run.costs[0].busiest_bytes / min(cost.busiest_bytes for cost in rivals)
        rows.append([str(run.workers), f"{time:.2f}", f"{volume:.2f}"])
    return format_table(["Workers", "Sheaf's time ÷ the better peer's", "Sheaf's bytes ÷ the better peer's"], rows)


def format_unit_costs(models: list[tuple[Workload, CostModel]]) -> str:
    columns = {"worker_cpu": 1e9, "coordinator_cpu": 1e9, "worker_bytes": 1, "coordinator_bytes": 1}
    rows = []
    for workload, model in models:
        for unit, name in UNIT_NAMES.items():
            costs = [(model.costs[quantity].get(unit), factor) for quantity, factor in columns.items()]
            cells = ["" if cost is None else round_figure(cost * factor) for cost, factor in costs]
            # A cost that several models share is listed once.
            if any(cells) and all(row[1:] != [name, *cells] for row in rows):
                rows.append([name_workload(workload), name, *cells])
    header = ["Workers' CPU, ns", "Coordinator's CPU, ns", "Bytes between workers", "Coordinator's bytes"]
    return format_table(["Fitted for", "Unit", *header], rows)


def format_errors(predicted_runs: list[tuple[RunResult, CostModel]], cores: int) -> str:
    rows = []
    for run, model in predicted_runs:
        hardware = ClusterHardware(run.windows[0].megabits, 0, cores, are_cores_shared=True)
        predicted, measured = model.predict_time(run.workload, run.workers, hardware).seconds, run.costs[0].seconds
        cells = [f"{hardware.megabits:g}", f"{measured:.2f}", f"{predicted:.2f}", f"{predicted / measured - 1:+.0%}"]
        rows.append([name_workload(run.workload), str(run.workers), *cells])
    return format_table(["Iteration", "Workers", "Mbit/s", "Measured s", "Predicted s", "Error"], rows)


def format_projection(models: list[tuple[Workload, CostModel]]) -> str:
    rows = []
    for workload, model in models:
        workload = dataclasses.replace(workload, rows=PROJECTED_ROWS)
        times = [model.predict_time(workload, machines, PROJECTED_HARDWARE) for machines in PROJECTED_MACHINES]
        serial = [time.seconds + time.exchange_cpu * (PROJECTED_HARDWARE.cores - 1) for time in times]
        for machines, time, pessimistic in zip(PROJECTED_MACHINES, times, serial, strict=True):
            speedup = f"{times[0].seconds / time.seconds:.1f} ({serial[0] / pessimistic:.1f})"
            parts = [f"{part * 1e3:,.0f}" for part in dataclasses.astuple(time)]
            name = f"{name_workload(workload)} ({model.rounds:.0f})"
            rows.append([name, str(machines), f"{time.seconds * 1e3:,.0f}", speedup, *parts])
    parts = ["Rows", "Exchange CPU", "Coordinator CPU", "Transfer", "Latency"]
    return format_table(["Iteration (rounds)", "Machines", "Projected ms", "Speed-up", *parts], rows)
