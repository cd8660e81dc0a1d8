"""What a long training needs: steps that can be watched, a retry that continues, and the key of a damaged row."""

import json
import os
import re
import time

import numpy as np
import pandas as pd
from deep_learning import find_interpreter
from standing_cluster import FaultCase, StandingCluster, write_gate

CODE = """\
import os
import time
from pathlib import Path

import fault_gate
import lightning
import torch
from torch import nn


def decode(data):
    return torch.tensor([float(data[1:])])


class Net(lightning.LightningModule):
    def __init__(self, folder, pause=0.0, width=8, is_logged=False):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(1, width), nn.Dropout(0.1), nn.Linear(width, width), nn.Linear(width, 1))
        self.folder, self.pause, self.is_logged = folder, pause, is_logged

    def forward(self, x):
        return self.layers(x)

    def training_step(self, batch):
        time.sleep(self.pause)
        with open(f"{self.folder}/steps", "a") as file:
            print(self.global_step, file=file)
        if Path(f"{self.folder}/fault-{self.global_step}").exists():
            raise OSError("a passing fault")
        if self.global_step == 20:
            fault_gate.wait()
        if self.is_logged and self.global_step in (5, 6):
            self.logger.log_metrics({"twice": 2 * self.global_step}, step=self.global_step)
            self.logger.experiment.add_image("sample", batch[0])
        return nn.functional.mse_loss(self(batch[0])[:, 0], batch[1])

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.001)


class Tested(Net):
    def test_step(self, batch):
        if Path(f"{self.folder}/fault-test").exists():
            time.sleep(2)
            raise OSError("a passing fault")
        self.log("test_loss", nn.functional.mse_loss(self(batch[0])[:, 0], batch[1]))
"""
ROWS = 256


class TrainingCase(FaultCase):
    checkpoint_every = "100ms"

    def setUp(self):
        super().setUp()
        (self.directory / "src").mkdir()
        (self.directory / "src/net.py").write_text(CODE)
        write_gate(self.directory / "src")
        self.write_rows()
        cluster = StandingCluster(self.directory, find_interpreter(), checkpoint_every=self.checkpoint_every)
        self.cluster = self.enterContext(cluster)
        self.cluster.add_worker()

    def write_rows(self, damaged=None, shift=0):
        values = np.linspace(0, 1, ROWS)
        data = [b"\xff" + (b"damaged" if row == damaged else str(values[row]).encode()) for row in range(ROWS)]
        names = [f"photo-{row}.jpg" for row in range(ROWS)]
        part = np.resize(["train", "train", "validation", "train", "test"], ROWS)
        rows = pd.DataFrame({"name": names, "data": data, "part": part, "y": values + shift})
        rows.to_parquet(self.directory / "rows.parquet")

    def write_job(self, arguments=None, train=None, **sections):
        train = {
            "algorithm": "torch",
            "task": "regression",
            "module": "net:Net",
            "arguments": {"folder": str(self.directory), **(arguments or {})},
            "binary_columns": "data",
            "transform": "net:decode",
            "epochs": 2,
            "batch_size": 8,
            "block": 8,
        } | (train or {})
        job = {"version": 1, "name": "net", "python": {"code": "src"}, "tables": {"rows": "rows.parquet"}}
        job |= {"shard_rows": 50, "columns": {"key": "name", "target": "y", "ignore": "part"}, "train": train}
        (self.directory / "job.yaml").write_text(json.dumps(job | sections))
        return "job.yaml"

    def list_kept_files(self):
        return [path for path in (self.cluster.root / "store/jobs").glob("*/training/**/*") if path.is_file()]


class Watching(TrainingCase):
    checkpoint_every = "5s"

    def test_steps_and_their_rate_are_shown_within_an_epoch(self):
        job_file = self.write_job({"pause": 0.25, "is_logged": True}, {"epochs": 1})
        result = self.cluster.run(f"submit {job_file} --watch -o json")
        pattern = r"step (\d+) of 32, epoch 1, loss [\d.e-]+, [\d.]+ steps/s, ([\d.]+) rows/s"
        shown = [(int(step), float(rate)) for step, rate in re.findall(pattern, result.stderr)]
        self.assertTrue(any(step < 32 for step, _ in shown), result.stderr)
        # Each step of 8 rows sleeps for a quarter of a second. Steps are reported a little late.
        self.assertTrue(all(5 < rate < 40 for _, rate in shown), shown)
        self.assertEqual(len(json.loads(result.stdout)["training"]["loss"]), 1)

        self.assertIn("logger, step 5: twice 10\n", result.stderr)
        self.assertEqual(result.stderr.count("discards the input of `experiment.add_image`"), 1)


class Retries(TrainingCase):
    def read_first_step(self):
        """Returns the first step since the last call."""
        steps = (self.directory / "steps").read_text().split()
        (self.directory / "steps").unlink()
        return int(steps[0])

    def fail_at(self, fault, start):
        (self.directory / f"fault-{fault}").touch()
        job = start()
        self.assertIn("a passing fault", self.cluster.finish(job, "failed")["error"])
        (self.directory / f"fault-{fault}").unlink()
        return job

    def retry(self, job):
        return self.cluster.ask(f"jobs retry {job}")["job"]

    def read_model(self, job):
        result = self.cluster.finish(job)["result"]
        return result["model"]["sha256"], result["training"]["loss"]

    def test_a_chain_of_retries_gives_the_uninterrupted_model(self):
        # At this width, the update log has segments and snapshots in the store.
        job_file = self.write_job({"pause": 0.03, "width": 300})
        first = self.fail_at(25, lambda: self.cluster.submit(job_file))
        self.assertEqual(self.read_first_step(), 0)
        self.assertTrue(any("-snapshot-" in path.name for path in self.list_kept_files()))
        self.cluster.add_worker()
        second = self.fail_at(50, lambda: self.retry(first))
        self.assertIn(self.read_first_step(), range(15, 26))

        retried = self.read_model(self.retry(second))
        self.assertIn(self.read_first_step(), range(40, 51))
        self.assertEqual(self.list_kept_files(), [])
        self.assertEqual(retried, self.read_model(self.cluster.submit(job_file)))

    def test_two_retries_of_a_cancelled_job_can_overlap(self):
        job_file = self.write_job({"pause": 0.03, "width": 300}, prepare="SELECT DISTINCT * FROM rows")
        with self.cluster.blocked_job(job_file) as (job, _, _):
            self.cluster.run(f"jobs cancel {job}")
            self.cluster.finish(job, "cancelled")
        self.read_first_step()
        models = list(map(self.read_model, [self.retry(job), self.retry(job)]))
        self.assertGreater(self.read_first_step(), 10)
        self.assertEqual(models, [self.read_model(self.cluster.submit(job_file))] * 2)

    def test_other_data_starts_again(self):
        job_file = self.write_job({"pause": 0.03})
        job = self.fail_at(25, lambda: self.cluster.submit(job_file))
        self.read_first_step()
        self.write_rows(shift=1)
        retry = self.retry(job)
        retried = self.read_model(retry)
        self.assertEqual(self.read_first_step(), 0)
        self.assertIn("cannot be used: the data", self.cluster.run(f"jobs logs {retry}").stdout)
        self.assertEqual(retried, self.read_model(self.cluster.submit(job_file)))

    def test_a_damaged_checkpoint_starts_again(self):
        job = self.fail_at(25, lambda: self.cluster.submit(self.write_job({"pause": 0.03})))
        self.read_first_step()
        for path in self.list_kept_files():
            path.write_bytes(path.read_bytes()[:-1])
        self.read_model(self.retry(job))
        self.assertEqual(self.read_first_step(), 0)

    def test_weights_that_were_collected_as_garbage_are_exported_again(self):
        job_file = self.write_job({"pause": 0.03}, {"module": "net:Tested"}, split={"by": "column", "column": "part"})
        job = self.fail_at("test", lambda: self.cluster.submit(job_file))
        time.sleep(2)  # Stores report times only to the second.
        self.assertGreater(self.cluster.ask(f"store clean --store {self.cluster.root}/store --min-age 1ms")["files"], 0)
        retried = self.read_model(self.retry(job))
        self.assertEqual(retried, self.read_model(self.cluster.submit(job_file)))

    def test_cleaning_removes_a_checkpoint_after_a_week(self):
        job = self.fail_at(25, lambda: self.cluster.submit(self.write_job({"pause": 0.03})))
        directory = self.cluster.root / "store/jobs" / job
        self.cluster.wait_until((directory / "log.jsonl").exists, "the final log")
        for days, is_kept in ((6, True), (8, False)):
            for path in directory.rglob("*"):
                os.utime(path, (time.time() - days * 86_400,) * 2)
            self.cluster.run(f"store clean --store {self.cluster.root}/store")
            self.assertEqual(bool(self.list_kept_files()), is_kept)
        self.assertTrue((directory / "log.jsonl").exists())

    def test_a_local_run_keeps_nothing(self):
        (self.directory / "fault-60").touch()
        self.cluster.run(f"run {self.write_job({'pause': 0.1})} --store {self.cluster.root}/store", code=1)
        self.assertEqual(self.list_kept_files(), [])


class DamagedRows(TrainingCase):
    def read_error(self, **sections):
        return self.cluster.finish(self.cluster.submit(self.write_job(**sections)), "failed")["error"]

    def test_a_row_is_named_in_every_split_and_shard(self):
        self.cluster.add_worker()
        for row in (0, 101, 255, 152, 204):
            with self.subTest(row=row):
                self.write_rows(damaged=row)
                error = self.read_error(split={"by": "column", "column": "part"})
                self.assertRegex(error, rf"(?s)could not convert.*in the row with name `photo-{row}\.jpg`$")

    def test_rows_that_a_block_borrows_are_named(self):
        # With shards of 3 rows, most rows of a block come from other shards.
        for row in (77, 130, 200):
            with self.subTest(row=row):
                self.write_rows(damaged=row)
                self.assertTrue(self.read_error(shard_rows=3).endswith(f"in the row with name `photo-{row}.jpg`"))

    def test_a_row_of_a_query_is_named_if_it_has_a_key(self):
        self.write_rows(damaged=133)
        self.assertIn("the row with name `photo-133.jpg`", self.read_error(prepare="SELECT DISTINCT * FROM rows"))
        self.assertIn("set `columns.key`", self.read_error(columns={"target": "y", "ignore": ["part", "name"]}))

    def test_a_file_is_named_by_its_path(self):
        (self.directory / "photos").mkdir()
        for index in range(40):
            (self.directory / f"photos/{index}.bin").write_bytes(b"\xffdamaged" if index == 17 else b"\xff%d" % index)
        error = self.read_error(
            tables={"photos": {"path": "photos/", "format": "files"}},
            prepare="SELECT path, bytes AS data, length(path) AS y FROM photos",
            columns={"target": "y", "ignore": "path"},
        )
        self.assertRegex(error, r"in the row with path `.*17\.bin`")

    def test_a_fault_of_all_rows_names_none(self):
        (self.directory / "fault-3").touch()
        self.assertTrue(self.read_error().endswith("a passing fault"))
