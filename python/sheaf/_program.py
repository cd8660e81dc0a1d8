"""The `sheaf` program: finding it, calling it, and what it says as progress, results and exceptions."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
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
"""Takes what the program tells while it works: `{"phase": …, "done": …, …}` or `{"note": …}`."""


class SheafError(RuntimeError):
    """The program refused or failed. The text is what a terminal would show, with the lines of the job file."""

    exit_code = 1


class InvalidJob(SheafError):
    """The job, a statement or an option is wrong."""

    exit_code = 2


class NotFound(SheafError):
    """There is no such job, model or file."""

    exit_code = 3


class Denied(SheafError):
    """A cluster or a location does not let us in."""

    exit_code = 4


class Unreachable(SheafError):
    """The cluster cannot be reached."""

    exit_code = 5


class Cancelled(SheafError):
    """The job was cancelled."""

    exit_code = 6


class Broken(SheafError):
    """The job ran, and broke a limit or check that it declares. `result` is what came of it."""

    exit_code = 8

    def __init__(self, message: str, result: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.result = result


_KINDS: dict[int, type[SheafError]] = {
    kind.exit_code: kind for kind in (InvalidJob, NotFound, Denied, Unreachable, Cancelled, Broken)
}


def program() -> str:
    """The path of the program: `SHEAF_PROGRAM`, that of this environment, or the first one on `PATH`."""
    named = os.environ.get("SHEAF_PROGRAM")
    places = [named] if named else [str(Path(scripts) / "sheaf") for scripts in _scripts()]
    for place in places:
        if os.access(place, os.X_OK) and Path(place).is_file():
            return place
    found = None if named else shutil.which("sheaf")
    if found is None:
        looked = named or "the environment's programs and PATH"
        raise NotFound(f"the sheaf program is not there ({looked}): build it, and name it in SHEAF_PROGRAM")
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
    remarks: Callable[[str], bool] = bool,
    rewrite: Callable[[str], str] = str,
) -> Any:
    """Runs the program and gives its standard output: bytes, or what `read` makes of it.

    `write` fills standard input while the output is read. What the program says beside its output goes to `progress`
    or into the exception; what it only remarks goes to `sys.stderr`, as far as `remarks` lets it. `rewrite` edits
    both kinds of message first.
    """
    full = {**os.environ, **(env or {}), "SHEAF_PROGRESS": "json"}
    process = subprocess.Popen(
        [program(), *args],
        stdin=subprocess.PIPE if write else subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=full,
        # Ctrl-C reaches this process alone, which tells the program.
        start_new_session=True,
    )
    assert process.stdout is not None and process.stderr is not None
    said: list[str] = []
    listener = threading.Thread(target=_listen, args=(process.stderr, said, progress), daemon=True)
    listener.start()
    writer = None
    trouble: list[BaseException] = []
    if write:
        writer = threading.Thread(target=_write, args=(process.stdin, write, trouble), daemon=True)
        writer.start()
    unread: Exception | None = None
    try:
        try:
            output = read(process.stdout) if read else process.stdout.read()
        except Exception as cause:  # The program ended before its output did: it says why.
            unread = cause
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
    said = rewrite("\n".join(said)).splitlines()
    text = "\n".join(said).strip()
    if code != 0:
        kind = _KINDS.get(code, SheafError)
        # Routine status lines before the error would hide it.
        text = "\n".join(itertools.dropwhile(lambda line: not remarks(line), said)).strip() or text
        error = kind(text.removeprefix("error: ") or f"sheaf {args[0]} ended with {code}")
        if isinstance(error, Broken) and unread is None:
            error.result = _object(output)
        raise error
    if trouble:
        raise trouble[0]
    if unread is not None:
        raise unread
    for line in filter(remarks, said):
        print(line, file=sys.stderr)
    return output


def call_json(args: Sequence[str], **more: Any) -> Any:
    """The same with `-o json`; gives the value."""
    return json.loads(call([*args, "-o", "json"], **more))


def _object(output: Any) -> dict[str, Any] | None:
    try:
        value = json.loads(output)
    except (TypeError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def _listen(stream: IO[bytes], said: list[str], progress: Progress | None) -> None:
    for raw in stream:
        line = raw.decode("utf-8", "replace").rstrip("\n")
        told = _object(line) if line.startswith("{") else None
        if told is None:
            said.append(line)
        elif progress:
            progress(told)


def _write(stream: IO[bytes] | None, write: Callable[[IO[bytes]], None], trouble: list[BaseException]) -> None:
    assert stream is not None
    try:
        write(stream)
    except BrokenPipeError:
        pass  # The program ended before it had read all: its exit code says why.
    except BaseException as error:
        trouble.append(error)
    finally:
        with contextlib.suppress(BrokenPipeError):
            stream.close()
