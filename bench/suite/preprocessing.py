"""Compares Sheaf's preprocessing with DuckDB, polars, plain DataFusion and Spark. bench/README.md has the method.

    python bench/suite/preprocessing.py PROGRAM [WORKLOAD ...] --results preprocessing.json
    python bench/suite/preprocessing.py PROGRAM --systems sheaf-3,spark-3
    python bench/suite/preprocessing.py PROGRAM tuning shapes functions calls --systems sheaf,duckdb,polars --scale 0.2
    python bench/suite/preprocessing.py PROGRAM WORKLOAD --print-command

The exit code is 1 if a system failed, or if its answer differs from DuckDB's.
"""

import argparse
import importlib.metadata
import json
import math
import shlex
import shutil
import subprocess
import sys
from dataclasses import asdict, replace
from pathlib import Path

import duckdb
import processes
import pyarrow.parquet as pq
from measure import open_results
from processes import CORES, RunError
from queries import functions, report, sheaf, tables
from queries.answers import Answer, summarize
from queries.task import Task
from queries.workloads import DEFAULT, GROUPS, TESTS, TPCDS, TPCH, WORKLOADS
from results import BASELINE, SHEAF, Outcome, Round
from systems import warm_page_cache

sys.path.append(str(TESTS / "python"))
import tpcds

# A suffix is the number of workers. Sheaf runs first, because the peers follow its compression.
SYSTEMS = [SHEAF, "sheaf-3", "duckdb", "polars", "datafusion", "spark", "spark-3"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the path of Sheaf's executable")
    choices = f"default: {' '.join(DEFAULT)}; also the groups {' '.join(GROUPS)}, or members such as tpcds-7"
    parser.add_argument("workloads", nargs="*", help=choices)
    parser.add_argument("--baseline", type=Path, help="a second executable of Sheaf, to compare the first one with")
    parser.add_argument("--baseline-python", type=Path, help="the directory `python` of the baseline's checkout")
    parser.add_argument("--data", type=Path, default=Path(__file__).with_name(".work"), help="the data directory")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3; 0 only writes the data and renders")
    parser.add_argument("--scale", type=float, default=1.0, help="1 is five million events, or TPC scale factor 1")
    parser.add_argument("--systems", default="sheaf,duckdb,polars,datafusion,spark", help=f"of {','.join(SYSTEMS)}")
    parser.add_argument("--memory", help="the memory limit of each of Sheaf's workers")
    parser.add_argument("--results", type=Path, help="a JSON file to update; entries that are not measured are kept")
    parser.add_argument("--print-command", action="store_true", help="only prints Sheaf's command, for a profiler")
    arguments = parser.parse_intermixed_args()
    arguments.systems = arguments.systems.split(",")
    if "functions" in arguments.workloads and (missing := functions.find_missing(arguments.program)):
        parser.error(f"no workload calls {', '.join(missing)}; add each function to {functions.__file__}")
    arguments.workloads = [name for given in arguments.workloads or DEFAULT for name in GROUPS.get(given, [given])]
    for name in (set(arguments.workloads) - set(WORKLOADS)) | (set(arguments.systems) - set(SYSTEMS)):
        parser.error(f'unknown name "{name}"; --help lists the workloads and systems')
    arguments.systems = [*sorted(arguments.systems, key=SYSTEMS.index), *([BASELINE] if arguments.baseline else [])]
    arguments.programs = {SHEAF: arguments.program, BASELINE: arguments.baseline}
    arguments.packages = {SHEAF: TESTS.with_name("python"), BASELINE: arguments.baseline_python}
    has_calls = any(WORKLOADS[name].calls for name in arguments.workloads)
    if has_calls and arguments.baseline and not arguments.baseline_python:
        parser.error("calls from Python need the baseline's package; set --baseline-python, or leave them out")
    return arguments


def prepare(name: str, data: Path, scale: float) -> Task:
    """Generates the tables that are missing."""
    directory = data / f"preprocessing-{scale:g}"
    (directory / "scratch").mkdir(parents=True, exist_ok=True)
    sql = WORKLOADS[name].sql
    if name in TPCDS:
        files, queries = tpcds.prepare(data / "tpcds", scale)
        paths, sql = files.values(), queries[int(name.removeprefix("tpcds-"))].rstrip("; \n") + "\n"
    elif name in TPCH:
        paths = tables.generate_tpch(directory / "tpch", scale)
    else:
        paths = tables.generate(directory, scale, sql)
    inputs = {path.stem: str(path) for path in paths if tables.is_read_by(path, sql)}
    compression = "zstd" if WORKLOADS[name].kind == "query" else "snappy"
    return Task(name, sql, inputs, str(directory / "scratch"), compression, math.ceil(WORKLOADS[name].calls * scale))


def split_system(system: str) -> tuple[str, int]:
    engine, _, workers = system.partition("-")
    return engine, int(workers or 1)


def build_command(system: str, task: Task, arguments: argparse.Namespace) -> list[str]:
    engine, workers = split_system(system)
    if engine not in arguments.programs or task.calls:
        own = replace(task, sql=task.workload.variants.get(engine) or task.sql)
        return [sys.executable, "-m", "queries", SHEAF if engine == BASELINE else engine, json.dumps(asdict(own))]
    # Without `--workers`, Sheaf starts its default embedded cluster. Release 0.5.0 needs the flag.
    shape = ["--workers", str(workers)] if workers > 1 or find_version(engine, arguments) == "sheaf 0.5.0" else []
    shape += ["--threads", str(max(1, CORES // workers))]
    shape += ["--memory", arguments.memory] if arguments.memory else []
    return [str(arguments.programs[engine].resolve()), *sheaf.prepare_arguments(task, shape)]


def run(system: str, task: Task, arguments: argparse.Namespace, expected: Answer | None) -> tuple[Round, Answer]:
    shutil.rmtree(task.scratch)
    Path(task.scratch).mkdir()
    warm_page_cache(list(map(Path, task.tables.values())))
    engine, workers = split_system(system)
    environment = {"PYTHONPATH": str(Path(__file__).parent), "TMPDIR": task.scratch, "BENCH_WORKERS": str(workers)}
    # Idle BLAS threads spin, which would count against the peers.
    environment |= {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    if task.calls and engine in arguments.programs:
        environment["PYTHONPATH"] += f":{arguments.packages[engine].resolve()}"
        environment["SHEAF_PROGRAM"] = str(arguments.programs[engine].resolve())
        environment["SHEAF_STORE"] = f"{task.scratch}/store"
    usage, pss_mib, output = processes.run(build_command(system, task, arguments), environment)
    if engine in arguments.programs and not task.calls:
        measures, numbers = asdict(usage), sheaf.read_numbers(task, output)
    else:
        measures, numbers = json.loads(output.splitlines()[-1])

    files = list(map(str, task.list_output_files()))
    if numbers:
        answer = Answer([], numbers, 1e-3 if task.workload.kind == "train" else 1e-9)
    else:
        answer = summarize(duckdb.read_parquet(files, hive_partitioning=bool(task.workload.partition_by)), expected)
    if not task.workload.has_same_values:
        answer = replace(answer, numbers=answer.numbers[:1])
    if engine == "datafusion":
        # Its interpolated quantiles are less precise.
        answer = replace(answer, tolerance=max(answer.tolerance, 1e-6))
    return Round(pss_mib=pss_mib, metric=answer.numbers[0], files=len(files), **measures), answer


def load_expected(task: Task, arguments: argparse.Namespace) -> Answer:
    """Returns DuckDB's answer, which is cached beside the tables."""
    path = Path(task.scratch).with_name(f"{task.name}.answer")
    if not path.exists():
        path.write_text(json.dumps(asdict(run("duckdb", task, arguments, None)[1])))
    return Answer(**json.loads(path.read_text()))


def read_compression(task: Task) -> str:
    footers = map(pq.read_metadata, task.list_output_files())
    codecs = (footer.row_group(0).column(0).compression.lower() for footer in footers if footer.num_rows)
    return next(codecs, task.compression)


def find_version(engine: str, arguments: argparse.Namespace) -> str:
    if engine in arguments.programs:
        return subprocess.check_output([arguments.programs[engine].resolve(), "--version"], text=True).strip()
    return f"{engine} {importlib.metadata.version('pyspark' if engine == 'spark' else engine)}"


def measure_workload(task: Task, arguments: argparse.Namespace) -> dict[str, Outcome]:
    expected = load_expected(task, arguments)
    outcomes = {}
    for system in arguments.systems:
        engine, workers = split_system(system)
        # `sheaf data profile` does not start workers, and calls use the package's default cluster.
        has_workers = task.workload.kind not in ("profile", "call")
        if task.workload.variants.get(engine, task.sql) and (workers == 1 or has_workers):
            outcomes[system] = Outcome(find_version(engine, arguments))

    for system, outcome in list(outcomes.items()) * arguments.rounds:
        if outcome.error:
            continue
        try:
            last, answer = run(system, task, arguments, expected)
            answer.check(expected)
            outcome.rounds.append(last)
            task = replace(task, compression=read_compression(task))
            status = f"{last.cpu_s:7.3f} CPU s {last.wall_s:7.3f} s {last.pss_mib:5.0f} MiB"
        except (RunError, duckdb.Error) as error:
            outcome.error = status = f"failed with {error}"
        print(f"{task.name:28}{system:12}{status}", file=sys.stderr)
    shutil.rmtree(task.scratch)
    return outcomes


def main() -> None:
    arguments = parse_arguments()
    results = open_results(arguments)
    for name in arguments.workloads:
        task = prepare(name, arguments.data.resolve(), arguments.scale)
        if arguments.print_command:
            print(shlex.join(build_command(arguments.systems[0], task, arguments)))
        elif arguments.rounds > 0:
            results.workloads.setdefault(name, {}).update(measure_workload(task, arguments))
            if arguments.results:
                results.save(arguments.results)
    if results.workloads and not arguments.print_command:
        print(report.render(results))
        sys.exit(any(outcome.error for outcomes in results.workloads.values() for outcome in outcomes.values()))


if __name__ == "__main__":
    main()
