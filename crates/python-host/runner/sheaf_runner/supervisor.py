"""Process supervision: user code and its child processes never outlive `sheaf`.

The interpreter forks before it loads anything. The parent watches a socket whose other end only `sheaf` holds, so it
also notices a SIGKILL of `sheaf`. Unlike a thread, it works while user code holds the GIL, and unlike a signal, it
works through a wrapper that changes the user.
"""

from __future__ import annotations

import contextlib
import ctypes
import faulthandler
import os
import resource
import signal
import socket
import sys
import threading
from typing import NoReturn

# `sheaf` passes its sockets as standard input and output, which are the descriptors that every wrapper preserves.
_REQUESTS, _CONTROL, _OUTPUT = 0, 1, 2
_PR_SET_PDEATHSIG = 1
_STACK_DUMP_SECONDS = 2


def fork_supervised() -> socket.socket:
    """Forks, and returns the socket for requests in the child. The parent never returns."""
    if os.getpgrp() != os.getpid():
        os.setpgid(0, 0)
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
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if not is_stopping.is_set():
            print(_describe_exit(code), file=sys.stderr, flush=True)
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


def _describe_exit(code: int) -> str:
    if code >= 0:
        return f"Python exited with code {code}"
    hint = "; the machine may have run out of memory" if -code == signal.SIGKILL else ""
    return f"Python was killed by {signal.Signals(-code).name}{hint}"
