"""Process cleanup: ends the processes that tests have started, in any process group.

They are recognized by a marker, an environment variable with a unique name, which `/proc` shows on Linux.
"""

import contextlib
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

# Tests remove the variables that start with `SHEAF_` from the environment of their processes.
MARKER_PREFIX = "TEST_PROCESS_MARKER_"


def create_marker() -> str:
    """Returns the name of a new marker."""
    return MARKER_PREFIX + uuid.uuid4().hex


def kill_processes(marker: str, group: int | None = None) -> None:
    """Kills the processes that have the marker or are in the process group, and their descendants."""
    seen: set[int] = set()
    while True:
        parents: dict[int, int] = {}
        found: set[int] = set()
        for process in Path("/proc").glob("[0-9]*"):
            pid = int(process.name)
            # The process may have exited, or belong to another user.
            with contextlib.suppress(OSError):
                _, parent, its_group, *_ = (process / "stat").read_bytes().rpartition(b")")[2].split()
                parents[pid] = int(parent)
                if int(its_group) == group or f"{marker}=".encode() in (process / "environ").read_bytes():
                    found.add(pid)
        while children := {pid for pid, parent in parents.items() if parent in found} - found:
            found |= children
        if found <= seen:
            break

        for pid in found - seen:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
            except PermissionError:
                print(f"process {pid} runs as another user; end it with sudo", file=sys.stderr)
        seen |= found

    # macOS has no `/proc`, and denies signals to a group whose processes have all exited.
    if group is not None and not parents:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(group, signal.SIGKILL)


@contextlib.contextmanager
def supervise_processes() -> Iterator[None]:
    """Kills the processes that are started within the block when it ends, even if this process is killed."""
    marker = create_marker()
    watchdog = [sys.executable, "-I", __file__, marker]
    # `nohup` ignores SIGHUP, which must stay so.
    hangup = [] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGHUP]
    for number in [signal.SIGINT, signal.SIGTERM, *hangup]:
        signal.signal(number, lambda received, _: sys.exit(128 + received))

    with subprocess.Popen(watchdog, stdin=subprocess.PIPE, start_new_session=True):
        os.environ[marker] = "1"
        yield


if __name__ == "__main__":
    # The watchdog's standard input is closed however its parent ends.
    sys.stdin.read()
    kill_processes(sys.argv[1])
