"""Runs Python cases: each module in a process of its own, and several modules at once.

The process is `tests/python/run_module.py`, whose output goes to a file. A pipe would be held open by the processes
that a test leaves behind, and no other descriptor survives the `sudo` through which some modules restart themselves.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections import deque
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from python_environments import CONDA_PACKAGES, SetupError, ensure_environment
from runner import ROOT, TARGET_DIRECTORY, Test, modules
from runner.cleanup import create_marker, kill_processes
from runner.discovery import list_cases
from runner.durations import Durations, group_tests
from runner.results import Outcome, TestRun

DEFAULT_TIMEOUT = 30 * 60
POLL_SECONDS = 0.05
# This starts each event in the output of `run_module.py`.
EVENT_PREFIX = b"\x1esheaf-test-event "


def create_variables(program: Path) -> dict[str, str]:
    """Returns the environment variables of the tests."""
    variables = dict(os.environ, SHEAF_PROGRAM=str(program))
    variables["PYTHONPATH"] = os.pathsep.join(str(ROOT / name) for name in ["python", *modules.DIRECTORIES])
    # Use the default bytecode cache, which workers' subprocesses and `python -I` share, so pandas is compiled once.
    variables.pop("PYTHONPYCACHEPREFIX", None)
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    # The tables are tiny, and idle BLAS and OpenMP threads spin on the cores that the other tests need.
    return variables | {"OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1"}


class ForkServer:
    """A client of `tests/python/fork_server.py`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def request(self, **fields: object) -> Any:
        """Sends a request, and returns the reply."""
        assert self.process.stdin and self.process.stdout
        print(json.dumps(fields), file=self.process.stdin, flush=True)
        reply = self.process.stdout.readline()
        if not reply:
            raise RuntimeError(f"the fork server ended with status {self.process.wait()}")
        return json.loads(reply)


@dataclass
class ForkedProcess:
    """A child of the fork server."""

    server: ForkServer
    pid: int

    def poll(self) -> int | None:
        """Returns the exit status once the process has ended. It must not be called again after that."""
        status: int | None = self.server.request(poll=self.pid)
        return status


Process = ForkedProcess | subprocess.Popen[bytes]


class Launcher:
    """Starts the processes of modules in their environments."""

    def __init__(self, program: Path, resources: contextlib.ExitStack) -> None:
        self.variables = create_variables(program)
        self.resources = resources
        self.interpreters: dict[str, Path] = {}
        self.server: ForkServer | None = None

    def prepare(self, tests: list[Test], run: TestRun) -> list[Test]:
        """Creates the environments of tests. Returns those that can run, and records why the others cannot."""
        obstacles: dict[str, tuple[Outcome, str]] = {}
        for name in sorted({modules.find_environment(test.suite) for test in tests}):
            if name in CONDA_PACKAGES and not shutil.which("micromamba"):
                obstacles[name] = "skipped", f"the environment `{name}` needs micromamba (https://mamba.readthedocs.io)"
                continue
            try:
                self.interpreters[name] = ensure_environment(TARGET_DIRECTORY, name)
            except SetupError as error:
                obstacles[name] = "failed", str(error)

        runnable = []
        for test in tests:
            if obstacle := obstacles.get(modules.find_environment(test.suite)):
                run.record(test, obstacle[0], 0, obstacle[1])
            elif modules.needs_previous_release(test.name) and "SHEAF_TEST_OLD_PROGRAM" not in self.variables:
                run.record(test, "skipped", 0, "set SHEAF_TEST_OLD_PROGRAM to the previous release's executable")
            else:
                runnable.append(test)
        return runnable

    def start(self, tests: list[Test], output: str, marker: str) -> Process:
        """Starts cases of one module in a new session, so that Ctrl-C does not make them fail."""
        python = self.interpreters[modules.find_environment(tests[0].suite)]
        file = ROOT / tests[0].path
        arguments = [file.stem, *(test.name.partition(".")[2] for test in tests)]
        if not modules.is_forked(tests[0].suite):
            with open(output, "ab") as stream:
                return subprocess.Popen(
                    [python, "-m", "run_module", *arguments],
                    cwd=file.parent,
                    env=self.variables | {marker: "1"},
                    stdin=subprocess.DEVNULL,
                    stdout=stream,
                    stderr=stream,
                    start_new_session=True,
                )

        if self.server is None:
            process = subprocess.Popen(
                [python, "-m", "fork_server"],
                cwd=ROOT / modules.DIRECTORIES[0],
                env=self.variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )
            self.server = ForkServer(self.resources.enter_context(process))
        pid = self.server.request(arguments=arguments, directory=str(file.parent), output=output, marker=marker)
        return ForkedProcess(self.server, pid)


class ModuleProcess:
    """The process that runs cases of one module."""

    def __init__(self, tests: list[Test], launcher: Launcher, run: TestRun) -> None:
        self.tests = tests
        self.run = run
        self.pending = {test.name: test for test in tests}
        self.is_loaded = False
        # The output since the last event.
        self.unread = b""
        self.marker = create_marker()
        self.output = tempfile.NamedTemporaryFile(prefix="sheaf-test-output-")  # noqa: SIM115
        self.process = launcher.start(tests, self.output.name, self.marker)
        self.last_event = time.monotonic()

    def read_events(self) -> None:
        """Records the results that the process has reported since the last call."""
        self.unread += self.output.read()
        while True:
            output, _, rest = self.unread.partition(EVENT_PREFIX)
            line, is_complete, rest = rest.partition(b"\n")
            if not is_complete:
                return
            self.unread = rest
            self.last_event = time.monotonic()

            event = json.loads(line)
            if "found" in event:
                # The results are accepted only if the runner knows all cases of the module.
                differences = sorted(set(event["found"]) ^ set(list_cases(Path(self.tests[0].path).stem)))
                self.is_loaded = not differences
                error = f"unittest and tests/runner/discovery.py disagree on {differences}\n" if differences else ""
                self.unread = output + error.encode() + rest
            elif not self.is_loaded:
                self.unread = output + rest
            else:
                test = next(test for test in self.tests if test.name.partition(".")[2] == event["case"])
                self.pending.pop(test.name, None)
                text = "" if event["outcome"] == "skipped" else output.decode(errors="replace")
                self.run.record(test, event["outcome"], event["seconds"], text + event["message"])

    def poll(self, timeout: float) -> list[Test] | None:
        """Returns `None` while the process runs, and then the cases that a crash or a timeout has kept from running."""
        status = self.process.poll()
        self.read_events()
        seconds = time.monotonic() - self.last_event
        if status is None and seconds < timeout:
            return None

        if status is None:
            # The process answers with the stack of each thread. It may have just exited, or run as root.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(self.process.pid, signal.SIGUSR1)
            time.sleep(10 * POLL_SECONDS)
            problem = f"timed out after {timeout:g} s"
        else:
            problem = f"the module's process ended with status {status}"
        output = (self.unread + self.output.read()).decode(errors="replace")
        self.close()

        pending = list(self.pending.values())
        if self.is_loaded and not pending and status == 0:
            return []
        # A failure before the first case or after the last one concerns all of them.
        is_in_case = self.is_loaded and bool(pending)
        for test in pending[:1] if is_in_case else self.tests:
            self.run.record(test, "failed", seconds, output + problem)
        return pending[1:] if is_in_case else []

    def close(self) -> None:
        """Ends the process, and all that it has started."""
        kill_processes(self.marker, self.process.pid)
        self.output.close()


def run_python_tests(tests: list[Test], run: TestRun, program: Path, jobs: int, timeout: float) -> None:
    """Runs cases against an executable, the longest modules first, and records their results."""
    durations = Durations()
    with contextlib.ExitStack() as resources:
        launcher = Launcher(program, resources)
        batches = group_tests(launcher.prepare(tests, run), lambda test: (test.suite, test.is_full_tier))
        queue = deque(sorted(batches, key=durations.estimate, reverse=True))
        running: list[ModuleProcess] = []
        try:
            while queue or running:
                while queue and len(running) < jobs:
                    running.append(ModuleProcess(queue.popleft(), launcher, run))
                time.sleep(POLL_SECONDS)
                for process in list(running):
                    remaining = process.poll(timeout)
                    if remaining is not None:
                        running.remove(process)
                    if remaining:
                        queue.appendleft(remaining)
        finally:
            for process in running:
                process.close()
