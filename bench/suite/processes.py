"""CPU time, wall time and peak proportional set size (PSS) of a process tree, on Linux."""

import contextlib
import os
import resource
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

CORES = 2
SAMPLE_INTERVAL_S = 0.01
# The fraction of one core that may be spent on walking page tables.
PAGE_WALK_BUDGET = 0.02


class RunError(Exception):
    """A measured program failed."""


@dataclass(frozen=True)
class Usage:
    cpu_s: float
    wall_s: float
    pss_mib: float


def list_tree(pid: int) -> list[int]:
    children: list[str] = []
    with contextlib.suppress(OSError):
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                children += (task / "children").read_text().split()
    return [pid, *(descendant for child in children for descendant in list_tree(int(child)))]


def sum_kib(pids: list[int], file: str, *fields: str) -> int:
    """Sums fields of a file in /proc over the processes that still exist."""
    total = 0
    for pid in pids:
        with contextlib.suppress(OSError), open(f"/proc/{pid}/{file}") as lines:
            total += sum(int(line.split()[1]) for line in lines if line.startswith(fields))
    return total


def sample_peak_mib(root: int, done: threading.Event) -> float:
    """Returns the peak PSS.

    Reading `smaps_rollup` walks the page tables, which is too slow to catch short peaks, so it is used only for mapped
    files. No measured program shares anonymous memory, whose PSS therefore equals the cheap counter `RssAnon`.
    """
    pids, peak, mapped, next_walk = [root], 0, 0, 0.0
    while not done.wait(SAMPLE_INTERVAL_S):
        if time.monotonic() >= next_walk:
            start = time.thread_time()
            pids = list_tree(root)
            mapped = sum_kib(pids, "smaps_rollup", "Pss_File:", "Pss_Shmem:")
            next_walk = time.monotonic() + (time.thread_time() - start) / PAGE_WALK_BUDGET
        peak = max(peak, mapped + sum_kib(pids, "status", "RssAnon:"))
    return peak / 1024


def read_children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run(command: list[str], environment: dict[str, str] | None = None) -> tuple[Usage, str]:
    """Returns a command's usage and output. The CPU time includes all descendants that it waited for."""
    done = threading.Event()
    cpu, start = read_children_cpu_s(), time.perf_counter()
    process = subprocess.Popen(
        command, env=os.environ | (environment or {}), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    with process, ThreadPoolExecutor(1) as sampler:
        peak = sampler.submit(sample_peak_mib, process.pid, done)
        try:
            output, errors = process.communicate()
            wall = time.perf_counter() - start
        finally:
            done.set()
    if process.returncode:
        raise RunError(f"exit code {process.returncode}: {(errors or output).strip()[-2000:]}")
    return Usage(read_children_cpu_s() - cpu, wall, peak.result()), output
