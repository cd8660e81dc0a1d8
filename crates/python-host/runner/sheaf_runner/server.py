"""The request loop of a subprocess.

The first part of every frame is a JSON header, and the others are payloads.
"""

from __future__ import annotations

import contextlib
import errno
import importlib
import json
import os
import resource
import socket
import sys
import traceback
from pathlib import Path
from typing import Any

from .frames import read_frame, write_frame
from .protocol import ContextError, Reply, Request, UserError
from .supervisor import fork_supervised

_PACKAGE_NAMES = {"PIL": "pillow", "sklearn": "scikit-learn", "yaml": "pyyaml", "cv2": "opencv-python"}
_SEND_BUFFER_BYTES = 4 << 20


def main() -> None:
    """Serves requests until `sheaf` closes the socket."""
    if sys.version_info < (3, 10):  # noqa: UP036
        sys.exit(f"Python 3.10 or later is required, but {sys.executable} is {sys.version.split()[0]}")
    connection = fork_supervised()
    with contextlib.suppress(OSError):  # Some systems reject a size above their limit instead of reducing it.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
    server = _Server(connection)
    with contextlib.suppress(EOFError, ConnectionError):
        while True:
            write_frame(server.writer, server.respond(read_frame(server.reader)))
    os._exit(0)


class _Server:
    def __init__(self, connection: socket.socket) -> None:
        self.reader = connection.makefile("rb")
        self.writer = connection.makefile("wb")

    def call_host(self, message: Any, *payloads: Any) -> list[memoryview]:
        write_frame(self.writer, _encode(Reply(message, payloads), None, is_callback=True))
        return read_frame(self.reader)[1:]

    def respond(self, parts: list[memoryview]) -> list[Any]:
        header, payloads = json.loads(bytes(parts[0])), parts[1:]
        request = Request(
            arguments=header["arguments"],
            payloads=payloads,
            bundles=[Path(bundle) for bundle in header["bundles"]],
            code=Path(header["code"]) if header["code"] else None,
            device=header["device"],
            call_host=self.call_host,
        )
        try:
            module, name = header["handler"].split(".")
            return _encode(getattr(importlib.import_module(f".{module}", __package__), name)(request), None)
        except BaseException as error:  # `sys.exit` in user code is an error too.
            report = describe_error(error)
            report = report.replace(f"{request.code}/", "") if request.code else report
            report = report.encode(errors="backslashreplace").decode()
            return _encode(Reply(), report, is_disk_full=_is_disk_full(error))


def _is_disk_full(error: BaseException) -> bool:
    if isinstance(error, ContextError) and error.__cause__:
        return _is_disk_full(error.__cause__)
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def _encode(reply: Reply, error: str | None, is_callback: bool = False, is_disk_full: bool = False) -> list[Any]:
    header = {"result": reply.result, "error": error, "is_callback": is_callback, "is_disk_full": is_disk_full}
    header["resident_bytes"] = _measure_resident_bytes()
    return [json.dumps(header, allow_nan=False).encode(), *(memoryview(payload) for payload in reply.payloads)]


def _measure_resident_bytes() -> int:
    """Returns the resident memory without mapped files, which subprocesses share. Without /proc, returns the peak."""
    try:
        with open("/proc/self/statm", "rb", buffering=0) as file:
            _, resident, shared, *_ = file.read(256).split()
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    return max(0, int(resident) - int(shared)) * resource.getpagesize()


def describe_error(error: BaseException) -> str:
    """Returns the report of an exception. Its traceback starts at the first frame outside this package, if any."""
    if isinstance(error, ContextError) and error.__cause__:
        return f"{describe_error(error.__cause__)}\n{error}"
    if isinstance(error, UserError):
        return str(error)
    internal = (os.path.dirname(__file__), os.path.dirname(importlib.__file__), "<frozen ")
    frames = error.__traceback__
    while frames and frames.tb_frame.f_code.co_filename.startswith(internal):
        frames = frames.tb_next
    if frames is None and not isinstance(error, (ImportError, SyntaxError)):
        frames = error.__traceback__
    report = "".join(traceback.format_exception(type(error), error, frames)).rstrip()
    if isinstance(error, ModuleNotFoundError) and error.name and "." not in error.name:
        report += (
            f"\n`{_PACKAGE_NAMES.get(error.name, error.name)}` is not installed for {sys.executable}; add it to the "
            "job's `python.lock` or, without a lock file, install it or set SHEAF_WORKER_PYTHON to another interpreter"
        )
    return report
