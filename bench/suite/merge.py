"""Times a MERGE into a Delta table with Sheaf and with deltalake, and checks that both leave the same rows.

    python merge.py PROGRAM [--files 1000] [--file-rows 10000 1000] [--source-rows 100] [--rounds 3]

Nine tenths of the source's rows update random rows, and the others are new. Sheaf's time includes the start of its
embedded cluster. That of deltalake excludes the start of Python and the imports.
"""

import argparse
import importlib.metadata
import os
import shutil
import statistics
import tempfile
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, convert_to_deltalake
from processes import CORES, RunError, Usage, read_tree_usage, run
from report import format_table

STATEMENT = "MERGE INTO t USING s ON t.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"


def generate_rows(rng: np.random.Generator, keys: np.ndarray) -> pa.Table:
    customers = rng.integers(100_000, size=len(keys))
    cities = pa.array([f"city {number}" for number in range(500)]).take(customers % 500)
    return pa.table({"id": keys, "customer": customers, "city": cities, "amount": rng.random(len(keys))})


def create_tables(folder: Path, files: int, file_rows: int, source_rows: int) -> None:
    rng = np.random.default_rng(0)
    (folder / "original").mkdir()
    for number in range(files):
        keys = np.arange(file_rows) + number * file_rows
        pq.write_table(generate_rows(rng, keys), folder / f"original/part-{number:05}.parquet")
    convert_to_deltalake(folder / "original")
    new_keys = files * file_rows + np.arange(source_rows // 10)
    old_keys = rng.choice(files * file_rows, source_rows - len(new_keys), replace=False)
    pq.write_table(generate_rows(rng, np.concatenate([old_keys, new_keys])), folder / "source.parquet")


def merge(system: str, folder: Path, program: str) -> Usage:
    table, source = folder / system, folder / "source.parquet"
    shutil.rmtree(table, ignore_errors=True)
    shutil.copytree(folder / "original", table, copy_function=os.link)
    if system == "sheaf":
        command = [program, "sql", STATEMENT, f"--table=t={table}", f"--table=s={source}"]
        return run([*command, "--workers=1", f"--threads={CORES}"], {"SHEAF_STORE": str(folder / "store")})[0]
    start = read_tree_usage()
    merger = DeltaTable(table).merge(pq.read_table(source), "t.id = s.id", source_alias="s", target_alias="t")
    merger.when_matched_update_all().when_not_matched_insert_all().execute()
    return read_tree_usage() - start


def compare(args: argparse.Namespace, file_rows: int) -> list[str]:
    """Returns the row of the results for files of one size."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        create_tables(folder, args.files, file_rows, args.source_rows)
        rounds: dict[str, list[Usage]] = {"sheaf": [], "deltalake": []}
        for system in list(rounds) * args.rounds:
            rounds[system].append(merge(system, folder, args.program))
        ours, theirs = (DeltaTable(folder / system).to_pyarrow_table().sort_by("id") for system in rounds)
        if not ours.equals(theirs):
            raise RunError("Sheaf and deltalake have left different rows")
        commits = [(folder / system / f"_delta_log/{1:020}.json").read_text() for system in rounds]

    row = [f"{file_rows:,}", " : ".join(str(commit.count('{"remove":')) for commit in commits)]
    for measure in ("cpu_s", "wall_s"):
        own, peer = (statistics.median(getattr(usage, measure) for usage in usages) for usages in rounds.values())
        row.append(f"{own / peer:.2f} ({own:.2f} : {peer:.2f})")
    return [*row, str(args.rounds)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--file-rows", type=int, nargs="+", default=[10_000, 1000])
    for flag, default in {"--files": 1000, "--source-rows": 100, "--rounds": 3}.items():
        parser.add_argument(flag, type=int, default=default)
    args = parser.parse_args()
    files = f"Rewritten files, Sheaf : deltalake {importlib.metadata.version('deltalake')}"
    header = ["Rows per file", files, "CPU ratio (seconds)", "Wall ratio (seconds)", "Rounds"]
    print(format_table(header, [compare(args, file_rows) for file_rows in args.file_rows]))


if __name__ == "__main__":
    main()
