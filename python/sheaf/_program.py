"""Runs the `sheaf` executable as a subprocess, and turns its output into progress events, results and exceptions."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

Progress = Callable[[dict[str, Any]], None]
"""A callback for progress events, which have the form `{"phase": …, "done": …, …}` or `{"note": …}`."""


class SheafError(RuntimeError):
    """The base class of Sheaf's errors. The message is the one that the `sheaf` command would print."""

    exit_code = 1


class InvalidJob(SheafError):
    """A job, SQL statement or option is invalid."""

    exit_code = 2


class NotFound(SheafError):
    """A job, model or file does not exist."""

    exit_code = 3


class Denied(SheafError):
    """Access to a cluster or a storage location was denied."""

    exit_code = 4


class Unreachable(SheafError):
    """The cluster cannot be reached."""

    exit_code = 5


class Cancelled(SheafError):
    """The job was cancelled."""

    exit_code = 6


class CheckFailedError(SheafError):
    """A check failed or a metric violated its threshold.

    Parameters
    ----------
    message
        The error message.
    result
        The job or monitoring result, which is kept in the attribute `result`.
    """

    exit_code = 8

    def __init__(self, message: str, result: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.result = result


Broken = CheckFailedError
"""The former name of `CheckFailedError`."""

_ERRORS_BY_EXIT_CODE: dict[int, type[SheafError]] = {
    error_type.exit_code: error_type
    for error_type in (InvalidJob, NotFound, Denied, Unreachable, Cancelled, CheckFailedError)
}


def program() -> str:
    """Returns the path of the `sheaf` executable.

    This is `SHEAF_PROGRAM` if that is set. Otherwise the Python environment is searched first, and then `PATH`.
    """
    configured = os.environ.get("SHEAF_PROGRAM")
    candidates = [configured] if configured else [str(Path(scripts) / "sheaf") for scripts in _scripts()]
    for candidate in candidates:
        if os.access(candidate, os.X_OK) and Path(candidate).is_file():
            return candidate
    found = None if configured else shutil.which("sheaf")
    if found is None:
        searched = f"at {configured}" if configured else "in the Python environment or on PATH"
        raise NotFound(f"sheaf executable not found {searched}; install the wheel, or set SHEAF_PROGRAM to its path")
    return found


def _scripts() -> Iterable[str]:
    yield str(Path(sys.executable).parent)
    yield sysconfig.get_path("scripts")
    yield sysconfig.get_path("scripts", f"{os.name}_user")


def call(
    args: Sequence[str],
    *,
    env: Mapping[str, str] | None = None,
    write: Callable[[IO[bytes]], None] | None = None,
    read: Callable[[IO[bytes]], Any] | None = None,
    progress: Progress | None = None,
    is_notice: Callable[[str], bool] = bool,
    rewrite: Callable[[str], str] = str,
) -> Any:
    """Runs the `sheaf` executable, and returns its standard output as bytes or as parsed by `read`.

    `write` supplies standard input from another thread. Progress events on standard error go to `progress`. If the
    command fails, the other lines of standard error become the message of the exception. If it succeeds, the lines that
    `is_notice` accepts are printed to `sys.stderr`. In both cases `rewrite` is applied first.
    """
    full = {"SHEAF_WORKER_PYTHON": sys.executable, **os.environ, **(env or {}), "SHEAF_PROGRESS": "json"}
    process = subprocess.Popen(
        [program(), *args],
        stdin=subprocess.PIPE if write else subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=full,
        # Only Python receives Ctrl-C, and forwards it to the subprocess below.
        start_new_session=True,
    )
    assert process.stdout is not None and process.stderr is not None
    messages: list[str] = []
    listener = threading.Thread(target=_listen, args=(process.stderr, messages, progress), daemon=True)
    listener.start()
    writer = None
    write_errors: list[BaseException] = []
    if write:
        writer = threading.Thread(target=_write, args=(process.stdin, write, write_errors), daemon=True)
        writer.start()
    read_error: Exception | None = None
    try:
        try:
            output = read(process.stdout) if read else process.stdout.read()
        except Exception as cause:  # The output may be truncated; the subprocess's own error takes precedence.
            read_error = cause
        process.stdout.close()
        code = process.wait()
    except BaseException:
        process.send_signal(signal.SIGINT)
        process.wait()
        raise
    if writer:
        writer.join()
    listener.join()
    process.stderr.close()
    messages = rewrite("\n".join(messages)).splitlines()
    text = "\n".join(messages).strip()
    if code != 0:
        error_type = _ERRORS_BY_EXIT_CODE.get(code, SheafError)
        # Routine status lines before the error would hide it.
        text = "\n".join(itertools.dropwhile(lambda line: not is_notice(line), messages)).strip() or text
        error = error_type(text.removeprefix("error: ") or f"sheaf {args[0]} exited with code {code}")
        if isinstance(error, CheckFailedError) and read_error is None:
            error.result = _parse_json_object(output)
        raise error
    if write_errors:
        raise write_errors[0]
    if read_error is not None:
        raise read_error
    for line in filter(is_notice, messages):
        print(line, file=sys.stderr)
    return output


def call_json(args: Sequence[str], **options: Any) -> Any:
    """Runs `call` with `-o json`, and returns the parsed output."""
    return json.loads(call([*args, "-o", "json"], **options))


def _parse_json_object(output: Any) -> dict[str, Any] | None:
    try:
        value = json.loads(output)
    except (TypeError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def _listen(stream: IO[bytes], messages: list[str], progress: Progress | None) -> None:
    for raw in stream:
        line = raw.decode("utf-8", "replace").rstrip("\n")
        # The upload of a frame needs no notice, which would only name a temporary file.
        if re.match(r"uploading .*/sheaf-(python|predict|monitor|compare)-", line):
            continue
        event = _parse_json_object(line) if line.startswith("{") else None
        if event is None:
            messages.append(line)
        elif progress:
            progress(event)


def _write(stream: IO[bytes] | None, write: Callable[[IO[bytes]], None], write_errors: list[BaseException]) -> None:
    assert stream is not None
    try:
        write(stream)
    except BrokenPipeError:
        pass  # The subprocess exited before reading all of its input; its exit code reports the cause.
    except BaseException as error:
        write_errors.append(error)
    finally:
        with contextlib.suppress(BrokenPipeError):
            stream.close()
