"""The results of the network benchmark and the cost model, as Markdown tables."""

import dataclasses
import math

from cost_model import QUANTITIES, ClusterHardware, CostModel, count_run, price
from experiments import RunResult
from workloads import BoostedTrees, Workload

PROJECTED_ROWS = 1_000_000_000
PROJECTED_MACHINES = [1, 4, 16, 64, 256]
PROJECTED_HARDWARE = ClusterHardware(megabits=10_000, round_trip_seconds=0.0005, cores=16)
UNIT_NAMES = {
    "rows": "Row",
    "values": "Cell or sum sent to an owner",
    "row_values": "Bin of a row sent to an owner",
    "copies": "Weight relayed to a worker",
    "slots": "Weight of the model",
    "messages": "Message between workers",
    "steps": "Step of a loop, per worker",
    "leases": "Lease of a loop, per worker",
    "loop_seconds": "Second of a loop, per worker",
    "orders": "Command to a worker, and its answer",
}


def format_table(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def round_figure(value: float) -> str:
    """Keeps three significant digits, without an exponent."""
    return f"{float(f'{value:.3g}'):,f}".rstrip("0").rstrip(".")


def name_workload(workload: Workload) -> str:
    if isinstance(workload, BoostedTrees):
        return f"Tree of {workload.leaves} leaves"
    return "Hashed gradient step" if workload.is_wide else "Narrow gradient step"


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
    """Compares the wall time if the links limit a run, and the CPU times otherwise."""
    rows = []
    for run, model in predicted_runs:
        cost, megabits = run.costs[0], run.windows[0].megabits
        if megabits or run.round_trip_seconds:
            hardware = ClusterHardware(megabits or math.inf, run.round_trip_seconds, cores, are_cores_shared=True)
            link = f"{megabits:g} Mbit/s" if megabits else f"{run.round_trip_seconds * 1e3:.0f} ms per round trip"
            times = {
                f"Wall time at {link}": (cost.seconds, model.predict_time(run.workload, run.workers, hardware).seconds)
            }
        else:
            times = {
                name: (QUANTITIES[quantity](cost), price(model.costs[quantity], count_run(run)))
                for name, quantity in [("Workers' CPU", "worker_cpu"), ("Coordinator's CPU", "coordinator_cpu")]
            }
        for name, (measured, predicted) in times.items():
            cells = [round_figure(measured * 1e3), round_figure(predicted * 1e3), f"{predicted / measured - 1:+.0%}"]
            rows.append([name_workload(run.workload), str(run.workers), name, *cells])
    return format_table(["Iteration", "Workers", "Quantity", "Measured ms", "Predicted ms", "Error"], rows)


def format_projection(models: list[tuple[Workload, CostModel]]) -> str:
    rows = []
    for workload, model in models:
        workload = dataclasses.replace(workload, rows=PROJECTED_ROWS)
        times = [model.predict_time(workload, machines, PROJECTED_HARDWARE) for machines in PROJECTED_MACHINES]
        hardware = dataclasses.replace(PROJECTED_HARDWARE, is_overhead_parallel=False)
        serial = [model.predict_time(workload, machines, hardware).seconds for machines in PROJECTED_MACHINES]
        for machines, time, pessimistic in zip(PROJECTED_MACHINES, times, serial, strict=True):
            speedup = f"{times[0].seconds / time.seconds:.1f} ({serial[0] / pessimistic:.1f})"
            parts = [f"{part * 1e3:,.0f}" for part in dataclasses.astuple(time)]
            name = f"{name_workload(workload)} ({model.steps:.0f})"
            rows.append([name, str(machines), f"{time.seconds * 1e3:,.0f}", speedup, *parts])
    parts = ["Rows", "Exchange CPU", "Coordinator CPU", "Transfer", "Latency"]
    return format_table(["Iteration (steps)", "Machines", "Projected ms", "Speed-up", *parts], rows)
