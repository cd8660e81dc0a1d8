"""Measures a training job with and without its page open in Chromium.

    pip install playwright jsonschema pandas pyarrow
    python bench/ui/measure.py target/optimized/sheaf [--rounds 7]

The browser gets the last core, in place of a user's own machine. A coordinator and two workers share the other cores.
"""

import argparse
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd
from playwright.sync_api import sync_playwright


def write_job(folder):
    rng = np.random.default_rng(50)
    rows = pd.DataFrame(rng.normal(size=(300_000, 20))).add_prefix("x")
    rows.assign(y=rows.x0 * rows.x1 + rng.logistic(size=len(rows)) > 0).to_parquet(folder / "rows.parquet")
    train = {"algorithm": "gradient_boosting", "objective": "binary", "trees": 200, "learning_rate": 0.1}
    job = {"version": 1, "name": "trees", "tables": {"t": "rows.parquet"}, "columns": {"target": "y"}, "train": train}
    (folder / "job.yaml").write_text(json.dumps(job))


def run_job(cluster, page, url):
    """Returns the wall time and the CPU times of the workers and the coordinator. With a `url`, the page is open."""

    def read_clocks():
        return np.array([time.monotonic(), *cluster.read_cpu_seconds()])

    before = read_clocks()
    job = cluster.submit("job.yaml")
    if url:
        page.goto(f"{url}/jobs/{job}")
    cluster.run(f"jobs watch {job}")
    seconds = read_clocks() - before
    if url:
        page.get_by_role("img", name="Loss by iteration").wait_for()
    page.goto("about:blank")
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    # The tests' helpers read the program's path when they are imported.
    os.environ["SHEAF_PROGRAM"] = str(options.program.resolve())
    sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/python"))
    from ui_case import UiCluster

    *cluster_cores, browser_core = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, cluster_cores)
    with tempfile.TemporaryDirectory() as folder, UiCluster(Path(folder)) as cluster:
        write_job(Path(folder))
        for _ in range(2):
            cluster.add_worker("")
        os.sched_setaffinity(0, [browser_core])
        with sync_playwright() as playwright:
            page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
            [link] = cluster.find_links()
            page.goto(link)
            page.get_by_role("heading", name="Jobs").wait_for()
            urls = {"closed": None, "open": link.split("/#")[0]}
            # The first round only fills the caches.
            rounds = [[run_job(cluster, page, url) for url in urls.values()] for _ in range(options.rounds + 1)][1:]
    print("page; wall s; workers' CPU s; coordinator's CPU s (mean ± standard deviation)")
    for name, measures in zip(urls, np.transpose(rounds, (1, 2, 0)), strict=True):
        print(name, *(f"{statistics.mean(times):.2f} ± {statistics.stdev(times):.2f}" for times in measures), sep="; ")


if __name__ == "__main__":
    main()
