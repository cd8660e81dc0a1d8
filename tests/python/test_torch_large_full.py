"""Large and sparse modules: what a step sends, and recovery from the update log."""

import json
import shutil

import numpy as np
import pandas as pd
from deep_learning import SOURCES, find_interpreter
from module_case import ModuleCase, create_job, create_rows
from standing_cluster import FaultCase, StandingCluster, write_gate

GATED = """\
import fault_gate
import torch_tasks


def create(schema, **arguments):
    module = torch_tasks.Wide(schema, **arguments)
    module.register_forward_pre_hook(lambda *_: fault_gate.wait())
    return module
"""


def find_training(result):
    return next(phase for phase in result["work"] if phase["phase"] == "train")


class LargeModules(ModuleCase):
    timeout = 1200

    def test_a_million_embedding_rows_send_less_than_a_megabyte_per_step(self):
        random, steps = np.random.default_rng(1), 40
        rows = pd.DataFrame({"user": random.integers(10**6, size=10_240), "item": random.integers(1000, size=10_240)})
        train = {"task": "regression", "integer_columns": ["user", "item"], "arguments": {"users": 10**6}}
        train |= {"learning_rate": None, "epochs": 4, "batch_size": 1024, "block": 512}
        rows = rows.assign(id=rows.index, y=rows.item % 5)
        result = self.fit(rows, "torch_tasks:Recommender", train, workers=2, shard_rows=1024)
        training = find_training(result)
        print("bytes per step:", {key: training[key] // steps for key in ("bytes_sent", "peer_bytes")})
        self.assertLess(training["bytes_sent"] + training["peer_bytes"], steps * 10**6)
        self.assertLess(result["training"]["loss"][-1], result["training"]["loss"][0] / 2)

    def test_350_million_parameters_stay_off_the_coordinator(self):
        """It needs 9 GB of memory."""
        train = {"arguments": {"layers": 350}, "epochs": 2, "learning_rate": 1e-4}
        result = self.fit(create_rows(8), "torch_tasks:Wide", train)
        self.assertLess(find_training(result)["bytes_sent"], 10**6)
        self.assertLess(result["metrics"]["train"]["log_loss"], result["training"]["loss"][1])
        self.assertLess(result["training"]["loss"][1], result["training"]["loss"][0])

    def test_the_plan_counts_the_parameters(self):
        create_rows().to_parquet(self.folder / "rows.parquet", index=False)
        self.write("net", **create_job("torch_tasks:Wide", {"task": "regression", "arguments": {"layers": 3}}))
        count = 2 * 1000 + 3 * 1001 * 1000 + 1001
        memory = self.ask("plan net.yaml --measure-module")["module"]
        self.assertEqual(memory, {"parameters": count, "bytes_per_thread": 28 * count + 500_000_000})


class LogRecovery(FaultCase):
    def check(self, blob_kind, steps, **arguments):
        """Compares one worker with a run that loses a worker within a step, gains one, and then loses its leader."""
        code = shutil.copytree(SOURCES, self.directory / "src")
        (code / "torch_gated.py").write_text(GATED)
        write_gate(code, after_calls=steps // 2)
        create_rows(384).to_parquet(self.directory / "rows.parquet", index=False)
        train = {"arguments": arguments, "epochs": None, "max_steps": steps, "batch_size": 32, "learning_rate": 1e-4}
        path = self.directory / "job.yaml"
        path.write_text(json.dumps({"version": 1, "name": "net", **create_job("torch_gated:create", train)}))
        with StandingCluster(self.directory, find_interpreter(), 3, "--speculation off", "400ms") as cluster:
            cluster.add_worker()
            expected = cluster.finish(cluster.submit(path))["result"]["model"]["sha256"]
            # The gate counts the calls of a subprocess, so the second run needs new ones.
            cluster.kill(cluster.workers[0])
            cluster.add_worker()
            cluster.add_worker()
            hold = cluster.root / "hold"
            # Each epoch of 12 batches also has a step that starts it, and one that ends it.
            hold.write_text(f"train {steps + 2 * ((steps - 1) // 12) + 1}")
            with cluster.blocked_job(path) as (job, worker, _):
                cluster.kill(worker)
                cluster.add_worker()
            cluster.wait_until(hold.with_suffix(".reached").exists, "the last steps")
            blobs = [file.name.split("-") for file in (cluster.root / "store").rglob("stage-*/[0-9]*-*-*")]
            self.assertLessEqual({"snapshot", blob_kind}, {name[1] for name in blobs})
            self.assertNotIn("0", [name[0] for name in blobs], "the updates before the snapshot must be removed")
            cluster.kill(cluster.coordinators[cluster.ask("cluster members list")["leader"]])
            hold.unlink()
            summary = cluster.finish(job)
            self.assertGreater(summary["restarts"], 0)
            self.assertEqual(summary["result"]["model"]["sha256"], expected)

    def test_gradients_that_workers_exchange_in_step_loops(self):
        self.check("updates", steps=48, layers=1, table_rows=3000)

    def test_gradients_that_pass_through_the_store(self):
        self.check("gradient", steps=16, layers=5)
