"""Process supervision: user code and its child processes never outlive `sheaf`.

The interpreter forks before it loads anything. The parent watches a socket whose other end only `sheaf` holds, so it
also notices a SIGKILL of `sheaf`. Unlike a thread, it works while user code holds the GIL, and unlike a signal, it
works through a wrapper that changes the user.
"""

from __future__ import annotations

import contextlib
import ctypes
import faulthandler
import glob
import os
import resource
import signal
import socket
import sys
import threading
import time
from typing import NoReturn

# `sheaf` passes its sockets as standard input and output, which are the descriptors that every wrapper preserves.
_REQUESTS, _CONTROL, _OUTPUT = 0, 1, 2
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_STACK_DUMP_SECONDS = 2
_CLEANUP_SECONDS = 2


def fork_supervised() -> socket.socket:
    """Forks, and returns the socket for requests in the child. The parent never returns."""
    if os.getpgrp() != os.getpid():
        os.setpgid(0, 0)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    if child := os.fork():
        _supervise(child)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        # When memory runs out, the kernel should kill this process and not the worker. A wrapper may hide /proc.
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
            score.write("1000")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    requests = socket.socket(fileno=os.dup(_REQUESTS))
    with open(os.devnull) as empty:
        os.dup2(empty.fileno(), _REQUESTS)
    os.dup2(_OUTPUT, _CONTROL)
    faulthandler.enable(all_threads=False)
    # The default action of the signal follows the dump, and ends the process.
    faulthandler.register(signal.SIGUSR1, all_threads=True, chain=True)
    return requests


def _supervise(child: int) -> NoReturn:
    is_stopping = threading.Event()
    try:
        os.close(_REQUESTS)
        threading.Thread(target=_watch_control, args=(child, is_stopping), daemon=True).start()
        # Orphaned descendants end here too.
        while (ended := os.wait())[0] != child:
            pass
        if not is_stopping.is_set():
            print(describe_exit(os.waitstatus_to_exitcode(ended[1])), file=sys.stderr, flush=True)
        _kill_descendants()
    finally:
        os.killpg(0, signal.SIGKILL)
        os._exit(1)


def _watch_control(child: int, is_stopping: threading.Event) -> None:
    """Kills the child when the control socket closes. A byte before that asks for the child's stack."""
    wants_stack = False
    with contextlib.suppress(OSError):
        wants_stack = bool(os.read(_CONTROL, 1))
    is_stopping.set()
    with contextlib.suppress(ProcessLookupError):
        if wants_stack:
            os.kill(child, signal.SIGUSR1)
            threading.Event().wait(_STACK_DUMP_SECONDS)
        os.kill(child, signal.SIGKILL)


def _kill_descendants() -> None:
    """Kills the processes that have left the group. Each becomes a child of this one when its parent has ended."""
    deadline = time.monotonic() + _CLEANUP_SECONDS
    while time.monotonic() < deadline:
        try:
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        except ChildProcessError:
            return
        for stat in glob.glob("/proc/[0-9]*/stat"):
            with contextlib.suppress(OSError), open(stat, "rb") as file:
                if int(file.read().rpartition(b")")[2].split()[1]) == os.getpid():
                    os.kill(int(stat.split("/")[2]), signal.SIGKILL)
        time.sleep(0.01)


def describe_exit(code: int) -> str:
    """Returns the reason why a process has ended, from its return code."""
    if code >= 0:
        return f"Python exited with code {code}"
    hint = "; the machine may have run out of memory" if -code == signal.SIGKILL else ""
    return f"Python was killed by {signal.Signals(-code).name}{hint}"
