#!/usr/bin/env python3
"""Checks a release on Linux: builds the wheel, and runs both test tiers against it and its executable.

The results are kept in TARGET/release-check/COMMIT. Running the command again continues with the tests that have none.
"""

import argparse
import contextlib
import fcntl
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

CARGO_TEST = ["cargo", "test", "--workspace", "--locked"]
# The commit of the release from which the tests upgrade a cluster.
PREVIOUS_RELEASE = "2326abd0"
DOCTESTS = "doctests"
# Every process of a check inherits this variable, by which it is found even after the check was killed.
PROCESS_MARKER = "RELEASE_CHECK_DIRECTORY"
# These variables would select fewer cases, rewrite expected results, relax a check or lose a failure's output.
IGNORED_VARIABLES = "SHEAF_CASE SHEAF_SLT_FILE SHEAF_BLESS SHEAF_SLT_UPDATE SHEAF_GLIBC RUST_TEST_NOCAPTURE"


@dataclass
class TestBinary:
    """A test executable, with the directory and environment in which Cargo would run it."""

    path: str
    directory: str
    environment: dict[str, str]
    tests: list[str]

    def qualify(self, test: str) -> str:
        """Returns the name of a test in the results."""
        return f"{self.environment['CARGO_PKG_NAME']}/{Path(self.path).name.rpartition('-')[0]} {test}"


class ResultLog:
    """The append-only results of a commit. A pass counts only for the executable that it has tested."""

    def __init__(self, path: Path, sha256: str) -> None:
        self.path = path
        self.sha256 = sha256
        path.touch()
        # A kill may have left an incomplete last line.
        os.truncate(path, path.read_bytes().rfind(b"\n") + 1)
        records = [json.loads(line) for line in path.read_text().splitlines()]
        self.latest: dict[str, str] = {r["test"]: r["result"] for r in records if r["sha256"] == sha256}
        self.ever_failed: set[str] = {r["test"] for r in records if r["result"] == "failed"}

    def record(self, test: str, has_passed: bool, seconds: float, output: str) -> None:
        """Stores and prints a result."""
        result = "passed" if has_passed else "failed"
        output = "" if has_passed else output
        record = {"test": test, "result": result, "seconds": seconds, "sha256": self.sha256, "output": output}
        with self.path.open("a") as file:
            file.write(json.dumps(record) + "\n")
        self.latest[test] = result
        if not has_passed:
            self.ever_failed.add(test)
        print(f"{result} {seconds:7.1f} s  {test}\n{output}".rstrip(), flush=True)

    def print_summary(self, tests: list[str]) -> None:
        """Prints every test that has ever failed, and the count."""
        print(f"\nexecutable {self.sha256}\nresults in {self.path}")
        for test in sorted(self.ever_failed):
            print("FAILED" if self.latest.get(test) == "failed" else "FAILED EARLIER", test)
        counts = Counter(self.latest.get(test) for test in tests)
        recovered = sum(self.latest.get(test) == "passed" for test in self.ever_failed)
        note = f" ({recovered} after failing earlier)" if recovered else ""
        print(f"{counts['passed']} passed{note}, {counts['failed']} failed, {counts[None]} not run")


def run(*command: str | Path, env: dict[str, str] | None = None) -> str:
    """Returns the standard output of a command that must succeed."""
    done = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{command[0]} failed with exit status {done.returncode}")
    return done.stdout.rstrip()


def require_clean_checkout(commit: str) -> None:
    """Exits unless the files are those of the commit."""
    if changes := run("git", "--no-optional-locks", "status", "--porcelain", "--untracked-files=normal"):
        sys.exit(f"the checkout is not clean; commit or remove these changes:\n{changes}")
    if run("git", "rev-parse", "HEAD") != commit:
        sys.exit(f"the checkout is no longer at {commit}; check it out again to resume")


def kill_marked_processes() -> None:
    """Kills the processes of this check or of a killed one, and their descendants, in any process group."""
    marker = os.fsencode(f"{PROCESS_MARKER}={os.environ[PROCESS_MARKER]}")
    seen = {os.getpid()}
    while True:
        parents: dict[int, int] = {}
        found: set[int] = set()
        for process in Path("/proc").glob("[0-9]*"):
            # The process may have exited, or belong to another user.
            with contextlib.suppress(OSError):
                parents[int(process.name)] = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
                if marker in (process / "environ").read_bytes().split(b"\0"):
                    found.add(int(process.name))
        while children := {pid for pid, parent in parents.items() if parent in found} - found:
            found |= children
        if found <= seen:
            return
        for pid in found - seen:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
            except PermissionError:
                print(f"process {pid} runs as another user; end it with sudo", file=sys.stderr)
        seen |= found


def list_checksums(dist: Path) -> str:
    """Returns the SHA-256 of each file of a release, in the format of `sha256sum`."""
    files = sorted(path for path in dist.iterdir() if path.is_file())
    return "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in files)


def require_unchanged_release(dist: Path) -> None:
    """Exits unless the files of a release are those that were built."""
    if list_checksums(dist) != dist.with_name("SHA256SUMS").read_text():
        sys.exit(f"the files in {dist} have changed since they were built; delete {dist.parent} to start again")


def build_wheel(dist: Path, tools: Path, commit: str) -> None:
    """Builds the wheel and the bundle. `dist` exists only once both have succeeded."""
    # A wrapper such as Clippy is meant for the build of the tests.
    environment = {name: value for name, value in os.environ.items() if name != "RUSTC_WORKSPACE_WRAPPER"}
    requirements = Path("deploy/requirements.txt")
    installed = shutil.which("maturin") and run("maturin", "--version").replace(" ", "==")
    if installed not in requirements.read_text().splitlines():
        run(sys.executable, "-m", "venv", tools)
        run(tools / "bin/pip", "install", "--quiet", "--requirement", requirements)
        environment["PATH"] = f"{tools}/bin:{environment['PATH']}"

    staged = dist.with_name("building")
    print(run("deploy/wheel.sh", staged, env=environment).replace(str(staged), str(dist)), flush=True)
    run("deploy/vm/bundle.sh", staged / "sheaf", staged / "sheaf-host.tar.gz")
    require_clean_checkout(commit)
    dist.with_name("SHA256SUMS").write_text(list_checksums(staged))
    staged.rename(dist)


def build_previous_release(home: Path) -> Path:
    """Returns a development build of the previous release, of which only the executable is kept."""
    program = home / f"previous-{PREVIOUS_RELEASE}" / "sheaf"
    if not program.exists():
        source = program.with_name("source")
        source.mkdir(parents=True, exist_ok=True)
        run("git", "archive", f"--output={source}/source.tar", PREVIOUS_RELEASE)
        run("tar", "-xf", source / "source.tar", "-C", source)
        environment = {name: value for name, value in os.environ.items() if name != "RUSTC_WORKSPACE_WRAPPER"}
        paths = [f"--manifest-path={source}/Cargo.toml", f"--target-dir={source}/target"]
        run("cargo", "build", "--locked", "--bin=sheaf", *paths, env=environment)
        (source / "target/debug/sheaf").rename(program)
        shutil.rmtree(source)
    return program


def configure_runner(*command: str) -> str:
    """Returns the option with which Cargo passes each test executable to a command instead of running it."""
    return f"--config=target.'cfg(all())'.runner={json.dumps(command)}"


def build_tests() -> list[TestBinary]:
    """Builds and lists the tests."""
    describe = "import json, os, sys; print(json.dumps([sys.argv[1], os.getcwd(), dict(os.environ)]))"
    binaries = []
    for line in run(*CARGO_TEST, "--tests", configure_runner(sys.executable, "-Ic", describe)).splitlines():
        path, directory, environment = json.loads(line)
        tests = re.findall(r"^(.*): test$", run(path, "--list", env=environment), re.MULTILINE)
        binaries.append(TestBinary(path, directory, environment, tests))
    return binaries


def run_tests(binary: TestBinary, tests: list[str], results: ResultLog, commit: str) -> None:
    """Runs tests in one process, because they share locks, baselines and the Python fork server."""
    options = ["--include-ignored", "--exact", "-Zunstable-options", "--format=json", "--report-time"]
    process = subprocess.Popen(
        [binary.path, *options, *tests],
        cwd=binary.directory,
        # This enables the unstable options. It names no crate, so it affects no compiler.
        env=binary.environment | {"RUSTC_BOOTSTRAP": "libtest"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        errors="replace",
        # Ctrl-C must not reach the tests, or they would be recorded as failed.
        start_new_session=True,
    )
    assert process.stdout
    cleanup_lock = threading.Lock()

    def clean_up() -> None:
        # A process that a test has left behind would keep the pipe open.
        process.wait()
        with cleanup_lock:
            kill_marked_processes()

    cleaner = threading.Thread(target=clean_up, daemon=True)
    cleaner.start()
    running: dict[str, float] = {}
    has_failure = False
    for line in process.stdout:
        other_output, start, rest = line.partition('{ "type": "')
        print(other_output, end="")
        event = json.loads(start + rest) if rest.startswith('test"') else {}
        if event.get("event") == "started":
            running[event["name"]] = time.monotonic()
        elif event.get("event") in ("ok", "failed"):
            del running[event["name"]]
            has_failure |= event["event"] == "failed"
            # Tests read scripts and data from the checkout. The lock keeps the cleanup from killing Git.
            with cleanup_lock:
                require_clean_checkout(commit)
            output = event.get("stdout", "") + event.get("message", "")
            results.record(binary.qualify(event["name"]), event["event"] == "ok", event["exec_time"], output)
    cleaner.join()

    # A crash fails the tests that were running or, if there were none, all of them.
    now = time.monotonic()
    for test in running or (tests if process.returncode and not has_failure else []):
        output = f"the test executable ended with status {process.returncode}"
        results.record(binary.qualify(test), False, now - running.get(test, now), output)


def run_doctests(results: ResultLog, commit: str) -> None:
    """Runs the doctests, which have one result together. `--doc` would also build those that a manifest disables."""
    runner = configure_runner("sh", "-c", 'case "${0%/*}" in */deps) ;; *) exec "$0" "$@" ;; esac')
    command = [*CARGO_TEST, "--no-fail-fast", runner, "--", "--include-ignored"]
    start = time.monotonic()
    done = subprocess.run(command, capture_output=True, errors="replace", start_new_session=True, check=False)
    require_clean_checkout(commit)
    results.record(DOCTESTS, done.returncode == 0, time.monotonic() - start, done.stderr + done.stdout)


def check_commit(home: Path, filters: list[str], rerun_failed: bool) -> bool:
    """Runs the selected tests that have no result yet, and returns whether all tests have passed."""
    commit = run("git", "rev-parse", "HEAD")
    require_clean_checkout(commit)
    dist = home / commit / "dist"
    if not dist.exists():
        build_wheel(dist, home / "tools", commit)
    require_unchanged_release(dist)
    (wheel,) = dist.glob("*.whl")
    os.environ.update(SHEAF_TEST_PROGRAM=str(dist / "sheaf"), SHEAF_TEST_WHEEL=str(wheel), SHEAF_REQUIRE_TOOLS="1")
    if "SHEAF_TEST_OLD_PROGRAM" not in os.environ:
        os.environ["SHEAF_TEST_OLD_PROGRAM"] = str(build_previous_release(home))
    results = ResultLog(dist.with_name("results.jsonl"), hashlib.sha256((dist / "sheaf").read_bytes()).hexdigest())

    binaries = build_tests()
    names = [binary.qualify(test) for binary in binaries for test in binary.tests] + [DOCTESTS]
    if duplicates := [name for name, count in Counter(names).items() if count > 1]:
        sys.exit(f"several tests have the same name; rename them: {duplicates}")
    if unmatched := [text for text in filters if not any(text in name for name in names)]:
        sys.exit(f"no test has a name that contains {unmatched[0]!r}")

    def is_due(name: str) -> bool:
        is_selected = not filters or any(text in name for text in filters)
        return is_selected and (name not in results.latest or (rerun_failed and results.latest[name] == "failed"))

    try:
        for binary in binaries:
            if tests := [test for test in binary.tests if is_due(binary.qualify(test))]:
                run_tests(binary, tests, results, commit)
        if is_due(DOCTESTS):
            run_doctests(results, commit)
    finally:
        results.print_summary(names)
    require_unchanged_release(dist)
    return all(results.latest.get(name) == "passed" for name in names)


def main() -> None:
    """Parses the arguments, takes the lock, and cleans up however the check ends."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("filters", nargs="*", metavar="TEXT", help="run only tests whose names contain one of these")
    parser.add_argument("--threads", type=int, help="tests that run at once (default: RUST_TEST_THREADS, or the cores)")
    parser.add_argument("--rerun-failed", action="store_true", help="run failed tests again; the summary names them")
    parser.set_defaults(threads=os.environ.get("RUST_TEST_THREADS"))
    arguments = parser.parse_args()
    if arguments.threads is not None:
        if arguments.threads < 1:
            parser.error(f"--threads must be at least 1, not {arguments.threads}")
        os.environ["RUST_TEST_THREADS"] = str(arguments.threads)
    for name in IGNORED_VARIABLES.split():
        os.environ.pop(name, None)

    root = Path(__file__).resolve().parent.parent
    if target := os.environ.get("CARGO_TARGET_DIR"):
        os.environ["CARGO_TARGET_DIR"] = os.path.abspath(target)
    os.chdir(root)
    metadata = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1"))
    home = Path(metadata["target_directory"], "release-check").resolve()
    home.mkdir(parents=True, exist_ok=True)
    with (home / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"another release check is running in {home}")
        os.environ[PROCESS_MARKER] = str(home)
        kill_marked_processes()
        # `nohup` ignores SIGHUP, which must stay so.
        hangup = [] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGHUP]
        for number in [signal.SIGINT, signal.SIGTERM, *hangup]:
            signal.signal(number, lambda received, _: sys.exit(128 + received))
        try:
            sys.exit(0 if check_commit(home, arguments.filters, arguments.rerun_failed) else 1)
        finally:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            kill_marked_processes()


if __name__ == "__main__":
    main()
