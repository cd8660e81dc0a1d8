#!/usr/bin/env python3
"""Checks a release on Linux: builds the wheel, and runs both test tiers against it and its executable.

The check can run in parts, on different machines. A result is kept until the sources of its test change.
"""

import argparse
import fcntl
import json
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from runner import PYTHON_PREFIX, TARGET_DIRECTORY, Test, modules, options, parts, results
from runner.cleanup import supervise_processes
from runner.discovery import list_python_tests
from runner.durations import Durations
from runner.python_tests import run_python_tests
from runner.rust_tests import RustTests, run_command
from runner.sources import WHEEL_METADATA, Sources, hash_file

# The commit of the release from which the tests upgrade a cluster.
PREVIOUS_RELEASE = "2326abd0"
HOME = TARGET_DIRECTORY / "release-check"
MANIFEST = "build.json"


@dataclass
class Build:
    """The manifest of a built release."""

    # `published`, or `incremental`. The results of one kind do not count for the other.
    kind: str
    sources: str
    wheel: str
    sha256: dict[str, str]


def name_kind(arguments: argparse.Namespace) -> str:
    """Returns the kind of build that `--incremental` selects."""
    return "incremental" if arguments.incremental else "published"


def build_release(arguments: argparse.Namespace) -> bool:
    """Builds the wheel, the executable and the bundle, and writes their manifest."""
    sources = Sources().hash_with_product(*WHEEL_METADATA)
    dist = arguments.dist.resolve()
    dist.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=dist) as directory:
        staged = Path(directory)
        run_command("deploy/wheel.sh", *(["--incremental"] if arguments.incremental else []), staged)
        run_command("deploy/vm/bundle.sh", staged / "sheaf", staged / "sheaf-host.tar.gz")
        if Sources().hash_with_product(*WHEEL_METADATA) != sources:
            sys.exit("the product's sources have changed during the build; build it again")

        (wheel,) = staged.glob("*.whl")
        checksums = {file.name: hash_file(file) for file in sorted(staged.iterdir())}
        for name in checksums:
            (staged / name).replace(dist / name)
    build = Build(name_kind(arguments), sources, wheel.name, checksums)
    (dist / MANIFEST).write_text(json.dumps(asdict(build), indent=2) + "\n")
    print(f"built the {build.kind} release of the sources {sources} in {dist}")
    return True


def open_build(dist: Path, sources: Sources) -> Build:
    """Returns the manifest of a build, and exits unless its files were built from these sources."""
    remedy = f"run `deploy/check_release.py build --dist {dist}`"
    if not (dist / MANIFEST).exists():
        sys.exit(f"{dist} has no {MANIFEST}; {remedy}, or name another build with --dist")
    build = Build(**json.loads((dist / MANIFEST).read_text()))
    expected = sources.hash_with_product(*WHEEL_METADATA)
    if build.sources != expected:
        sys.exit(f"{dist} was built from other sources, {build.sources} instead of {expected}; {remedy}")
    for name, checksum in build.sha256.items():
        if not (dist / name).exists() or hash_file(dist / name) != checksum:
            sys.exit(f"{dist / name} has changed since it was built; {remedy}")
    # An archive of the directory may have lost the permission.
    if not os.access(dist / "sheaf", os.X_OK):
        (dist / "sheaf").chmod(0o755)
    return build


def build_previous_release() -> Path:
    """Returns a development build of the previous release, of which only the executable is kept."""
    program = HOME / f"previous-{PREVIOUS_RELEASE}" / "sheaf"
    program.parent.mkdir(parents=True, exist_ok=True)
    with program.with_name("lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not program.exists():
            source = program.with_name("source")
            source.mkdir(exist_ok=True)
            run_command("git", "archive", f"--output={source}/source.tar", PREVIOUS_RELEASE)
            run_command("tar", "-xf", source / "source.tar", "-C", source)
            # A wrapper such as Clippy is meant for the build of the tests.
            variables = {name: value for name, value in os.environ.items() if name != "RUSTC_WORKSPACE_WRAPPER"}
            paths = [f"--manifest-path={source}/Cargo.toml", f"--target-dir={source}/target"]
            run_command("cargo", "build", "--locked", "--bin=sheaf", *paths, env=variables)
            (source / "target/debug/sheaf").rename(program)
            shutil.rmtree(source)
    return program


def list_rust_listings(file: results.ResultFile) -> list[results.RustListing]:
    """Returns the stored lists of the Rust tests, the latest last."""
    return [record for record in file.read() if isinstance(record, results.RustListing)]


def build_rust_tests(file: results.ResultFile, sources: Sources) -> RustTests:
    """Builds the Rust tests, and stores their list for the summary."""
    rust = RustTests()
    key = sources.hash_with_product("*.rs")
    if Sources().hash_with_product("*.rs") != key:
        sys.exit("the sources have changed during the build of the tests; start again")
    if all(listing.sources != key for listing in list_rust_listings(file)):
        file.add([results.RustListing(tuple(rust.tests), key, time.time())])
    return rust


def plan_parts(python_tests: list[Test], count: int | None) -> parts.Plan:
    """Returns the parts, and exits if `count` of them would exceed the time limit."""
    plan = parts.plan_release_check(python_tests, Durations(), count)
    if count and len(plan.parts) > count:
        limit = parts.MAX_PART_SECONDS // 60
        sys.exit(f"{count} parts are too few to keep each within {limit} minutes; use {len(plan.parts)}")
    return plan


def describe_part(part: parts.Part) -> str:
    """Returns the estimated duration of a part."""
    text = f"about {part.seconds / 60:.0f} minutes, {part.setup_seconds / 60:.0f} of them to set up a fresh machine"
    if any(modules.needs_previous_release(test.name) for test in part.tests):
        text += "; needs the previous release"
    return text + ("; OVER THE LIMIT" if part.seconds > parts.MAX_PART_SECONDS else "")


def print_parts(arguments: argparse.Namespace) -> bool:
    """Prints each part with its language and its duration."""
    plan = plan_parts(list_python_tests(), arguments.count)
    for index, part in enumerate(plan.parts):
        language = "rust" if index < len(plan.rust) else "python"
        print(f"{index + 1}/{len(plan.parts)} {language:6} {describe_part(part)}")
    return True


def select_tests(
    arguments: argparse.Namespace, file: results.ResultFile, sources: Sources
) -> tuple[list[Test], RustTests | None]:
    """Returns the selected tests, and builds the Rust tests if some of them could be selected."""
    python_tests = list_python_tests()
    names_only_python = arguments.names and all(name.startswith(PYTHON_PREFIX) for name in arguments.names)
    needs_rust = arguments.only != "python" and not names_only_python
    if arguments.part:
        number, count = arguments.part
        plan = plan_parts(python_tests, count)
        is_rust_part = number <= len(plan.rust)
        rust = build_rust_tests(file, sources) if needs_rust and is_rust_part else None
        if rust:
            plan.rust = parts.split_rust_tests(rust.tests, len(plan.rust), Durations())
        print(f"part {number}/{count} takes {describe_part(plan.parts[number - 1])}", file=sys.stderr)
        tests = plan.parts[number - 1].tests
    else:
        rust = build_rust_tests(file, sources) if needs_rust else None
        tests = (rust.tests if rust else []) + python_tests

    tests = [test for test in tests if not (test.is_python and arguments.only == "rust")]
    return options.select_tests(tests, arguments.names, arguments.tier or "both"), rust


def run_tests(arguments: argparse.Namespace) -> bool:
    """Runs the selected tests that have no result yet, and returns whether all selected tests have passed."""
    sources = Sources()
    file = results.ResultFile(arguments.results)
    if arguments.list:
        options.print_tests(select_tests(arguments, file, sources)[0])
        return True

    dist = arguments.dist.resolve()
    build = open_build(dist, sources)
    program = dist / "sheaf"
    run = results.TestRun(file, sources, build.kind, [program, dist / build.wheel])
    os.environ.update(SHEAF_TEST_PROGRAM=str(program), SHEAF_TEST_WHEEL=str(dist / build.wheel))

    tests, rust = select_tests(arguments, file, sources)
    run.resume(tests, arguments.any_sources)
    due = run.list_due(tests, arguments.rerun_failed)
    if any(modules.needs_previous_release(test.name) for test in due):
        os.environ["SHEAF_TEST_OLD_PROGRAM"] = str(arguments.previous or build_previous_release())
    try:
        if rust:
            rust.run(due, run, arguments.jobs)
        run_python_tests([test for test in due if test.is_python], run, program, arguments.jobs, arguments.timeout)
    finally:
        has_passed = run.summarize(tests)
    return has_passed


def load_results(arguments: argparse.Namespace, accepts_any_sources: bool) -> tuple[list[Test], results.TestRun]:
    """Merges the given files into the results. Returns the tests, with the Rust tests if a part has listed them."""
    sources = Sources()
    file = results.ResultFile(arguments.results)
    for other in arguments.files:
        file.merge(other)

    key = sources.hash_with_product("*.rs")
    listings = list_rust_listings(file)
    usable = [listing for listing in listings if listing.sources == key] or (listings if accepts_any_sources else [])
    tests = [*(usable[-1].rust_tests if usable else []), *list_python_tests()]
    run = results.TestRun(file, sources, name_kind(arguments))
    run.resume(tests, accepts_any_sources)
    return tests, run


def summarize(arguments: argparse.Namespace) -> bool:
    """Prints what has not passed, and returns whether everything has."""
    tests, run = load_results(arguments, arguments.any_sources)
    for suite, count in Counter(test.suite for test in tests if run.find_outcome(test) is None).items():
        print(f"NOT RUN {suite} ({count})")
    has_rust_tests = not all(test.is_python for test in tests)
    if not has_rust_tests:
        print("NOT RUN all Rust tests, which the count leaves out")
    return run.summarize(tests) and has_rust_tests


def refresh_durations(arguments: argparse.Namespace) -> bool:
    """Writes the durations of the tests that have passed, with any sources."""
    tests, run = load_results(arguments, accepts_any_sources=True)
    if not run.history:
        sys.exit(f"{run.file.path} has no results of the {run.build} build; see --incremental")
    print(f"refreshed {Durations().refresh(tests, run)} entries of tests/durations.json")
    return True


def parse_part(text: str) -> tuple[int, int]:
    """Returns the numbers of `I/N`."""
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise argparse.ArgumentTypeError(f"expected I/N with I from 1 to N, such as 2/8, not {text!r}")
    return int(number), int(count)


def parse_arguments() -> argparse.Namespace:
    """Returns the arguments, with the function of the command as `command`."""
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    build = commands.add_parser("build", help="build the wheel, the executable and the bundle")
    plan = commands.add_parser("parts", help="list the parts with their durations")
    run = commands.add_parser("run", help="run the tests that have no result")
    summary = commands.add_parser("summary", help="merge results, and say what has not passed")
    durations = commands.add_parser("durations", help="refresh tests/durations.json from the results")
    build.set_defaults(command=build_release)
    plan.set_defaults(command=print_parts)
    run.set_defaults(command=run_tests)
    summary.set_defaults(command=summarize)
    durations.set_defaults(command=refresh_durations)

    plan.add_argument("count", nargs="?", type=options.parse_count, metavar="N", help="default: as few as possible")
    options.add_selection_options(run, "both")
    options.add_run_options(run)
    run.add_argument("--part", type=parse_part, metavar="I/N", help="run only this part")
    run.add_argument("--only", choices=["python", "rust"], help="run only the tests in this language")
    run.add_argument(
        "--previous",
        type=options.parse_file,
        default=os.environ.get("SHEAF_TEST_OLD_PROGRAM"),
        metavar="FILE",
        help="the previous release's executable (default: SHEAF_TEST_OLD_PROGRAM, or else it is built)",
    )
    for command in (build, run):
        command.add_argument("--dist", type=Path, default=HOME / "dist", metavar="DIR", help="default: %(default)s")
    for command in (build, summary, durations):
        command.add_argument("--incremental", action="store_true", help="use the incremental build, which is for tests")
    for command in (run, summary):
        command.add_argument("--any-sources", action="store_true", help="also count the results of other sources")
    for command in (run, summary, durations):
        default = results.DIRECTORY / "release.jsonl"
        command.add_argument("--results", type=Path, default=default, metavar="FILE", help="default: %(default)s")
    for command in (summary, durations):
        command.add_argument("files", nargs="*", type=options.parse_file, metavar="FILE", help="results to merge")
    return parser.parse_args()


def main() -> None:
    """Runs a command, and cleans up however it ends."""
    arguments = parse_arguments()
    options.require_strict_tests()
    # The builds run in the repository root, from where a relative path would name another directory.
    if "CARGO_TARGET_DIR" in os.environ:
        os.environ["CARGO_TARGET_DIR"] = str(TARGET_DIRECTORY)
    with supervise_processes():
        sys.exit(0 if arguments.command(arguments) else 1)


if __name__ == "__main__":
    main()
