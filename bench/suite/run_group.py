"""Runs commands side by side, and waits for all their descendants, so that the caller's usage includes them.

python run_group.py DIRECTORY COMMANDS_AS_JSON
"""

import contextlib
import ctypes
import json
import os
import subprocess
import sys

PR_SET_CHILD_SUBREAPER = 36


def main() -> None:
    directory, commands = sys.argv[1:]
    # Sheaf's Python subprocesses outlive their workers for a moment, and are then adopted by this process.
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("cannot adopt orphaned subprocesses, so their CPU time would be missing")
    started = [subprocess.Popen(command, cwd=directory) for command in json.loads(commands)]
    running = {process.pid: process for process in started}
    has_failed = False
    with contextlib.suppress(ChildProcessError):
        while True:
            pid, status = os.wait()
            if running.pop(pid, None) and status:
                has_failed = True
                # The others would wait for the failed one.
                for process in running.values():
                    process.terminate()
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
