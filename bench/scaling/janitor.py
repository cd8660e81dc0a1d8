"""Removal of temporary files and cgroups, even if the benchmark is killed.

A janitor is a process that waits until its standard input is closed. The benchmark closes it when it unwinds, and the
kernel closes it if the benchmark dies.
"""

import contextlib
import glob
import os
import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

CGROUP_MOUNT = Path("/sys/fs/cgroup")
# A killed process needs a moment to end. Until then it can create files, and its cgroup cannot be removed.
TIMEOUT_SECONDS = 60
RETRY_SECONDS = 0.05


@contextlib.contextmanager
def remove_on_exit(parent: Path, pattern: str) -> Iterator[None]:
    """Removes the files, directories or cgroups in `parent` that match a glob pattern, however the block ends."""
    command = [sys.executable, "-I", "-S", __file__, f"{glob.escape(str(parent))}/{pattern}"]
    # In a session of its own, the janitor gets no signal that is sent to the benchmark's process group.
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True):
        yield


@contextlib.contextmanager
def create_temporary_directory(parent: Path) -> Iterator[Path]:
    directory = parent.resolve() / f"sheaf-{uuid.uuid4().hex[:12]}"
    with remove_on_exit(directory.parent, directory.name):
        directory.mkdir(mode=0o700)
        yield directory


def remove(path: Path) -> None:
    if path.is_relative_to(CGROUP_MOUNT):
        # The files of a cgroup cannot be deleted, and disappear with it.
        path.rmdir()
    elif path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    os.read(sys.stdin.fileno(), 1)

    deadline = time.monotonic() + TIMEOUT_SECONDS
    while paths := glob.glob(sys.argv[1]):
        try:
            for path in paths:
                remove(Path(path))
        except OSError as error:
            if time.monotonic() > deadline:
                sys.exit(f"cannot remove {sys.argv[1]}: {error}")
            time.sleep(RETRY_SECONDS)


if __name__ == "__main__":
    main()
