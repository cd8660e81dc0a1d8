"""CPU bandwidth limits through cgroups, version 1 or 2."""

import contextlib
import uuid
from dataclasses import dataclass
from pathlib import Path

from janitor import CGROUP_MOUNT, remove_on_exit

V1_CONTROLLER = CGROUP_MOUNT / "cpu"


@dataclass(frozen=True)
class CpuQuota:
    """A cgroup may run for `quota_ms` in every `period_ms`."""

    quota_ms: float
    period_ms: float

    @property
    def cores(self) -> float:
        return self.quota_ms / self.period_ms


@dataclass(frozen=True)
class CpuCgroup:
    path: Path

    def join(self) -> None:
        """Moves the calling process into the cgroup."""
        (self.path / "cgroup.procs").write_text("0")

    def limit(self, quota: CpuQuota) -> None:
        quota_us = round(quota.quota_ms * 1e3)
        period_us = round(quota.period_ms * 1e3)
        if self.path.is_relative_to(V1_CONTROLLER):
            (self.path / "cpu.cfs_period_us").write_text(str(period_us))
            (self.path / "cpu.cfs_quota_us").write_text(str(quota_us))
        else:
            (self.path / "cpu.max").write_text(f"{quota_us} {period_us}")


def find_cpu_controller() -> Path:
    """Returns the directory in which new cgroups have the CPU controller."""
    if (V1_CONTROLLER / "cpu.cfs_quota_us").exists():
        return V1_CONTROLLER
    enabled = CGROUP_MOUNT / "cgroup.subtree_control"
    if enabled.exists() and "cpu" in enabled.read_text().split():
        return CGROUP_MOUNT
    raise OSError(f"{CGROUP_MOUNT} has no CPU controller; write +cpu to {enabled}, or use --unlimited")


def create_cgroups(names: list[str], cleanup: contextlib.ExitStack) -> dict[str, CpuCgroup]:
    """Creates a cgroup without a limit for each name. `cleanup` removes them."""
    controller = find_cpu_controller()
    prefix = f"sheaf-{uuid.uuid4().hex[:12]}"
    cleanup.enter_context(remove_on_exit(controller, f"{prefix}-*"))

    cgroups = {name: CpuCgroup(controller / f"{prefix}-{name}") for name in names}
    for cgroup in cgroups.values():
        try:
            cgroup.path.mkdir()
        except OSError as error:
            raise OSError(f"cannot create {cgroup.path}: {error.strerror}; run as root, or use --unlimited") from error
    return cgroups
