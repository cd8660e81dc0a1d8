"""Exact ranks and the `unique` check compared with scikit-learn and pandas, with and without reduce-scatter."""

import contextlib
import os
import subprocess
import tempfile
import time

import numpy as np
import pandas as pd
from numpy.testing import assert_allclose
from program import PROGRAM, Case
from sklearn import metrics

METRICS = ["auc", "pr_auc", "ks", "gains@10", "lift@50"]


def generate_rows(count, seed):
    """Returns rows whose label rises with `x`. A fifth of them tie on one value, and the others are skewed."""
    rng = np.random.default_rng(seed)
    x = np.where(rng.random(count) < 0.2, 0.25, np.round(rng.random(count) ** 3 * 2**22) / 2**22)
    return pd.DataFrame(
        {
            "x": np.sort(x),
            "y": (rng.random(count) < 0.1 + 0.8 * np.sort(x)).astype("int8"),
            "w": rng.random(count) * (rng.random(count) < 0.9),
            "id": rng.integers(0, 4 * count, count),
            "region": rng.choice(5, count, p=[0.6, 0.2, 0.1, 0.09, 0.01]),
            "is_test": rng.random(count) < 0.5,
        }
    )


def compute_expected(rows, is_weighted):
    """The model is a rising function of `x`, so its ranks are those of `x`."""
    y, weights = rows.y, rows.w if is_weighted else None
    alarms, hits, _ = metrics.roc_curve(y, rows.x, sample_weight=weights, drop_intermediate=False)
    share = np.average(y, weights=weights)
    taken = hits * share + alarms * (1 - share)
    return [
        metrics.auc(alarms, hits),
        metrics.average_precision_score(y, rows.x, sample_weight=weights),
        np.abs(hits - alarms).max(),
        np.interp(0.1, taken, hits),
        np.interp(0.5, taken, hits) / 0.5,
    ]


def find_phase(result, name):
    return next(phase for phase in result["work"] if phase["phase"] == name)


class RanksCase(Case):
    @contextlib.contextmanager
    def start_process(self, line):
        env = {**os.environ, "SHEAF_CONFIG_DIR": str(self.folder / "config")}
        with subprocess.Popen(
            [PROGRAM, *line.split()], cwd=self.folder, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=env
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def run_jobs(self, names, mode, workers, memory="1GiB"):
        """Runs jobs on a new cluster, and returns their results."""
        with contextlib.ExitStack() as stack:
            home = os.path.basename(tempfile.mkdtemp(prefix="cluster", dir=self.folder))
            line = f"coordinator --listen 127.0.0.1:0 --state {home}/state --store {home}/store --allow ."
            coordinator = stack.enter_context(self.start_process(f"{line} --reduce-scatter {mode} --speculation off"))
            address = next(line.split()[-1] for line in coordinator.stdout if line.startswith(b"listening on")).decode()
            secret = f"--secret-file {home}/state/secret"
            for _ in range(workers):
                line = f"worker --join {address} {secret} --allow . --threads 1 --memory {memory}"
                stack.enter_context(self.start_process(line))
            deadline = time.monotonic() + 120
            while len(self.ask(f"cluster status --addr {address} {secret}")["workers"]) < workers:
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.05)
            return [self.ask(f"submit {name}.yaml --wait --addr {address} {secret}") for name in names]

    def write_jobs(self, rows, shard_rows, **evaluate):
        """Writes the jobs `plain` and `weighted`."""
        table = rows.assign(is_test=np.where(rows.is_test, "test", "train"))
        table.to_parquet(self.folder / "rows.parquet", index=False, row_group_size=shard_rows)
        for name, columns in (("plain", {}), ("weighted", {"weight": "w"})):
            self.write(
                name,
                tables={"rows": "rows.parquet"},
                shard_rows=shard_rows,
                columns={"target": "y", "ignore": ["id", "region"] + ([] if columns else ["w"]), **columns},
                checks=[] if columns else [{"unique": "id", "severity": "warn"}],
                split={"by": "column", "column": "is_test"},
                train={"algorithm": "logistic_regression", "max_iterations": 2},
                evaluate={"metrics": METRICS, "slices": "region", **evaluate},
            )

    def assert_matches_references(self, rows, plain, weighted):
        (check,) = plain["checks"]
        self.assertEqual((check["rows"], check["violations"]), (len(rows), rows.id.duplicated().sum()))
        shown = {int(row[0]) for row in check["examples"]["rows"]}
        self.assertTrue(shown and shown <= set(rows.id[rows.id.duplicated()]))
        test = rows[rows.is_test]
        for result in (plain, weighted):
            slices = result["slices"]["test"]["region"]
            self.assertEqual(len(slices), 5)
            pairs = [(result["metrics"]["train"], rows[~rows.is_test]), (result["metrics"]["test"], test)]
            pairs += [(found["metrics"], test[test.region == int(found["values"][0])]) for found in slices]
            for found, own in pairs:
                assert_allclose([found[name] for name in METRICS], compute_expected(own, result is weighted), rtol=1e-9)

    def assert_same_bits(self, results, expected):
        for found, other in zip(results, expected, strict=True):
            for key in ("metrics", "slices", "intervals", "checks"):
                self.assertEqual(found.get(key), other.get(key), key)


class SmallData(RanksCase):
    def test_reduce_scatter_matches_merging_on_the_coordinator(self):
        rows = generate_rows(24_000, seed=1)
        self.write_jobs(rows, 2000, confidence={"level": 0.9, "replicates": 20})
        merged = self.run_jobs(["plain", "weighted"], "never", 1)
        exchanged = self.run_jobs(["plain", "weighted"], "always", 3)
        self.assert_matches_references(rows, *exchanged)
        self.assert_same_bits(exchanged, merged)
        sent = [find_phase(results[0], "check")["bytes_sent"] for results in (exchanged, merged)]
        self.assertLess(sent[0], len(rows))
        self.assertGreater(sent[1], 10 * len(rows))
        sent = [find_phase(results[1], "assess")["bytes_sent"] for results in (exchanged, merged)]
        self.assertLess(5 * sent[0], sent[1])
