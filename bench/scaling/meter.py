"""Marginal costs of training: the time, CPU time and bytes between the ends of two iterations of one run.

Loading, binning and evaluation lie outside that window. The links are shaped only around it, which keeps a run short.
"""

import dataclasses
import time

import numpy as np
from namespaces import VirtualNetwork


@dataclasses.dataclass(frozen=True)
class MeasuredWindow:
    """The iterations after `start`, up to and including `end`. Without `megabits` the links are not limited."""

    start: int
    end: int
    megabits: float | None = None


@dataclasses.dataclass(frozen=True)
class IterationCost:
    """Means per iteration. Each list has one entry per host, and the coordinator or tracker comes first."""

    seconds: float
    steps: float
    # The rounds through the coordinator. A step loop is one.
    rounds: float
    cpu_seconds: list[float]
    received: list[float]
    sent: list[float]

    @property
    def busiest_bytes(self) -> float:
        """The bytes in the busier direction of the busiest link."""
        return max(self.received + self.sent)


def read_cpu_seconds(pid: int) -> float:
    """Reads the clock that `clock_getcpuclockid` returns on Linux, which is more precise than /proc."""
    return time.clock_gettime(~pid << 3 | 2)


class IterationMeter:
    def __init__(self, network: VirtualNetwork, windows: list[MeasuredWindow]) -> None:
        self.network, self.windows = network, windows
        self.samples: dict[int, list] = {}
        # One more iteration keeps the processes alive and in their steady state at the last sample.
        self.iterations = max(window.end for window in windows) + 1

    def list_boundaries(self) -> list[int]:
        """Returns the iterations after which `record` has something to do."""
        shaped = {window.start - 1 for window in self.windows if window.megabits}
        return sorted(shaped.union(*((window.start, window.end) for window in self.windows)))

    def record(self, iteration: int, pids: list[int], steps: int = 0, rounds: int = 0) -> None:
        """Samples the counters at the end of an iteration. `pids` has the process of each host."""
        if any(iteration in (window.start, window.end) for window in self.windows):
            now = time.monotonic()
            received, sent = zip(*(host.count_bytes() for host in self.network.hosts), strict=True)
            self.samples[iteration] = [now, steps, rounds, [read_cpu_seconds(pid) for pid in pids], received, sent]
        for window in self.windows:
            # The rate changes one iteration early, so that no measured iteration sees both rates.
            if window.megabits and iteration == window.start - 1:
                self.network.shape(window.megabits)
            if window.megabits and iteration == window.end:
                self.network.lift_limits()

    def compute_costs(self) -> list[IterationCost]:
        """Returns the cost of each window."""
        costs = []
        for window in self.windows:
            if window.end not in self.samples:
                raise RuntimeError(f"training ended before iteration {window.end}; use more rows")
            pairs = zip(self.samples[window.end], self.samples[window.start], strict=True)
            costs.append(
                IterationCost(*((np.subtract(*pair) / (window.end - window.start)).tolist() for pair in pairs))
            )
        return costs
