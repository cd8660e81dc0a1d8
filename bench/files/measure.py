"""Reading files: rows of ../logistic/make_higgs.py, 29 columns, on two workers.

    pip install numpy pyarrow
    python measure.py PROGRAM FOLDER small [FILES]    a sum over CSV files of 100 rows (10,000 files)
    python measure.py PROGRAM FOLDER large [GB]       a sum over hard links to the CSV file (10 GB)

Prints wall time, CPU seconds of all processes and the peak memory of the largest one (Linux). The data is made once and
kept in FOLDER. Hard links are read from the page cache: they measure the reader, not the disk.
"""

import itertools
import math
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROWS = 1_000_000
MAKER = Path(__file__).resolve().parents[1] / "logistic/make_higgs.py"


def make(rows: int) -> None:
    """Writes the CSV file atomically."""
    import pyarrow.csv
    import pyarrow.parquet as pq

    with tempfile.TemporaryDirectory(dir=".") as folder:
        subprocess.run([sys.executable, str(MAKER), folder, str(rows)], check=True)
        table = pq.read_table(folder).drop_columns("part")
        pyarrow.csv.write_csv(table, f"{folder}/rows.csv")
        os.rename(f"{folder}/rows.csv", f"rows-{rows}.csv")


def data(rows: int) -> Path:
    """Made by another process: the peak memory of a child begins at that of its parent."""
    if not Path(f"rows-{rows}.csv").exists():
        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.apply(make, (rows,))
    return Path(f"rows-{rows}.csv")


def small(files: int) -> Path:
    """A folder of files with the same hundred rows."""
    with data(ROWS).open() as lines:
        text = "".join(itertools.islice(lines, 101))
    folder = Path(f"small-{files}")
    folder.mkdir(exist_ok=True)
    for path in (folder / f"{number:06}.csv" for number in range(files)):
        if not path.exists():
            path.write_text(text)
    return folder


def large(gigabytes: int) -> Path:
    """A folder with at least so much text."""
    source, folder = data(ROWS), Path(f"large-{gigabytes}")
    folder.mkdir(exist_ok=True)
    for path in (folder / f"{number:06}.csv" for number in range(math.ceil(gigabytes * 1e9 / source.stat().st_size))):
        if not path.exists():
            path.hardlink_to(source)
    return folder


def measure(table: Path, command: list[str]) -> None:
    """Runs the program; its usage holds that of the workers which it waited for."""
    began = time.monotonic()
    _, status, usage = os.wait4(os.posix_spawn(command[0], [*command, "--workers", "2"], os.environ), 0)
    wall, cpu = time.monotonic() - began, usage.ru_utime + usage.ru_stime
    if status:
        sys.exit(f"{table}: exit code {os.waitstatus_to_exitcode(status)}")
    print(f"{table.name:24} {wall:7.1f} s {cpu:7.1f} CPU s {usage.ru_maxrss / 1024:7.0f} MiB")


def main() -> None:
    """Measures one mode."""
    program, folder, mode = os.path.abspath(sys.argv[1]), sys.argv[2], sys.argv[3]
    usual = {"small": 10_000, "large": 10}[mode]
    size = int(sys.argv[4]) if len(sys.argv) > 4 else usual
    os.makedirs(folder, exist_ok=True)
    os.chdir(folder)
    table = small(size) if mode == "small" else large(size)
    measure(table, [program, "sql", "SELECT count(*) AS n, sum(x27) AS x FROM t", "--table", f"t={table}"])


if __name__ == "__main__":
    main()
