"""CPU time, wall time, page faults, disk writes and peak proportional set size (PSS) of a process tree, on Linux."""

import contextlib
import json
import os
import resource
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass
from pathlib import Path

CORES = 2
SAMPLE_INTERVAL_S = 0.01
# The fraction of one core that may be spent on walking page tables.
PAGE_WALK_BUDGET = 0.02
# The unit of `ru_oublock`.
BLOCK_BYTES = 512


class RunError(Exception):
    """A measured program failed."""


@dataclass(frozen=True)
class Usage:
    """Counters that only grow, or the difference between two readings of them."""

    cpu_s: float
    wall_s: float
    page_faults: int
    # This includes files that are deleted before they reach the disk, but not sockets, pipes or tmpfs.
    bytes_written: int

    def __sub__(self, earlier: "Usage") -> "Usage":
        return Usage(*(now - then for now, then in zip(astuple(self), astuple(earlier), strict=True)))


def list_tree(pid: int) -> list[int]:
    children: list[str] = []
    with contextlib.suppress(OSError):
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                children += (task / "children").read_text().split()
    return [pid, *(descendant for child in children for descendant in list_tree(int(child)))]


def sum_fields(pids: list[int], file: str, *fields: str) -> int:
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
            mapped = sum_fields(pids, "smaps_rollup", "Pss_File:", "Pss_Shmem:")
            next_walk = time.monotonic() + (time.thread_time() - start) / PAGE_WALK_BUDGET
        peak = max(peak, mapped + sum_fields(pids, "status", "RssAnon:"))
    return peak / 1024


def read_rusage(*whose: int) -> Usage:
    readings = [resource.getrusage(who) for who in whose]
    return Usage(
        sum(reading.ru_utime + reading.ru_stime for reading in readings),
        time.perf_counter(),
        sum(reading.ru_minflt + reading.ru_majflt for reading in readings),
        sum(reading.ru_oublock for reading in readings) * BLOCK_BYTES,
    )


def read_tree_usage() -> Usage:
    """Returns the usage of this process and its descendants, including those that still run, such as a JVM."""
    running, ticks, faults = list_tree(os.getpid())[1:], 0, 0
    for pid in running:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        # These fields are minflt, cminflt, majflt and cmajflt, and then utime, stime, cutime and cstime.
        faults += sum(map(int, fields[7:11]))
        ticks += sum(map(int, fields[11:15]))
    own = read_rusage(resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)
    return Usage(
        own.cpu_s + ticks / os.sysconf("SC_CLK_TCK"),
        own.wall_s,
        own.page_faults + faults,
        own.bytes_written + sum_fields(running, "io", "write_bytes:"),
    )


def run(command: list[str], environment: dict[str, str] | None = None) -> tuple[Usage, float, str]:
    """Returns a command's usage, peak PSS in MiB and output. The usage includes all descendants that it waited for."""
    done = threading.Event()
    start = read_rusage(resource.RUSAGE_CHILDREN)
    process = subprocess.Popen(
        command, env=os.environ | (environment or {}), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    with process, ThreadPoolExecutor(1) as sampler:
        peak = sampler.submit(sample_peak_mib, process.pid, done)
        try:
            output, errors = process.communicate()
            usage = read_rusage(resource.RUSAGE_CHILDREN) - start
        finally:
            done.set()
    if process.returncode:
        raise RunError(f"exit code {process.returncode}: {(errors or output).strip()[-2000:]}")
    return usage, peak.result(), output


def run_group(commands: list[list[str]], directory: Path, environment: dict[str, str]) -> tuple[Usage, float, str]:
    """Like `run`, for commands that run side by side. The usage also includes descendants that outlive them."""
    launcher = Path(__file__).with_name("run_group.py")
    return run([sys.executable, str(launcher), str(directory), json.dumps(commands)], environment)
