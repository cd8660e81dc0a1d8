"""Training scripts with PyTorch, compared with `torchrun`. The interpreter of this test has PyTorch."""

import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from script_case import ScriptCase
from standing_cluster import StandingCluster

# With an argument, the script runs under torchrun, and reads the batches that it has seen in Sheaf.
DDP = """
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo")
    torch.manual_seed(0)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))
    optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
    step, seen, state = 0, [], f"checkpoints/rank-{RANK}.pt"
    if os.path.exists(state):
        step, seen, weights, moments = torch.load(state)
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)

    if sys.argv[1:]:
        batches = json.loads(Path(sys.argv[1], f"batches-{RANK}").read_text())
        loader = [{name: torch.tensor(values) for name, values in batch.items()} for batch in batches]
    else:
        rows = sheaf.dataset(batch_size=8)
        rows.set_epoch(0, step)
        loader = torch.utils.data.DataLoader(rows, batch_size=None, num_workers=2)

    for step, batch in enumerate(loader, step + 1):
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(batch["x"])[:, 0], batch["y"]).backward()
        optimizer.step()
        seen.append({name: values.tolist() for name, values in batch.items()})
        if step % 4 == 0 and not sys.argv[1:]:
            Path("checkpoints").mkdir(exist_ok=True)
            torch.save((step, seen, model.state_dict(), optimizer.state_dict()), state)
            sheaf.commit_checkpoint()
        if step == 6 and RANK == 1:
            fault_gate.wait()

    save(f"batches-{RANK}", seen)
    save("weights", [value.tolist() for value in model.state_dict().values()])
    dist.destroy_process_group()
"""


class Torch(ScriptCase):
    def setUp(self):
        super().setUp()
        x = np.random.default_rng(0).normal(size=(200, 4)).astype(np.float32)
        rows = pa.table({"id": np.arange(200), "x": list(x), "y": x @ np.float32([1, -2, 3, 0])})
        pq.write_table(rows, self.directory / "rows.parquet")
        self.sections = {"tables": {"rows": "rows.parquet"}}

    def test_ddp_gives_the_weights_of_torchrun_although_a_worker_is_killed_in_full_tier(self):
        with StandingCluster(self.directory) as cluster:
            for _ in range(3):
                cluster.add_worker()
            job = self.inject_fault(cluster, self.write_job(DDP, self.sections, processes=2), "killed_worker")
            cluster.finish(job)
            self.assertIn("from checkpoint 1", cluster.run(f"jobs logs {job}").stdout)
            folder = self.export(job, cluster)
            found = self.read_output(job, cluster)
        ids = [row for rank in (0, 1) for batch in found[f"batches-{rank}"] for row in batch["id"]]
        self.assertEqual(sorted(ids), list(range(200)))

        (self.code / "sheaf.py").touch()
        command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2", "tuned.py"]
        kernels = {"ATEN_CPU_CAPABILITY": "avx2", "MKL_CBWR": "AVX2", "MKL_ENABLE_INSTRUCTIONS": "AVX2"}
        subprocess.run([*command, folder], cwd=self.code, env=os.environ | kernels, check=True, timeout=300)
        self.assertEqual((folder / "weights").read_text(), (self.code / "output/weights").read_text())

    def test_the_workers_of_a_loader_do_not_change_the_batches(self):
        source = """
            from torch.utils.data import DataLoader

            if __name__ == "__main__":
                rows = sheaf.dataset(batch_size=16, columns=["id"])
                for name, options in {"main": {}, "fork": {"num_workers": 3}, "spawn": {"num_workers": 1}}.items():
                    options |= {"multiprocessing_context": name, "persistent_workers": True} if options else {}
                    loader = DataLoader(rows, batch_size=None, **options)
                    save(name, [rows.set_epoch(e) or [batch["id"].tolist() for batch in loader] for e in (0, 1)])
                save("rows", [batch["id"].tolist() for batch in DataLoader(sheaf.dataset(), batch_size=16)])
        """
        found = self.run_script(source, self.sections)
        self.assertEqual([found["fork"], found["spawn"], found["rows"]], [found["main"]] * 2 + [found["main"][0]])
        self.assertNotEqual(*found["main"])

    def test_the_guides_lightning_loop_keeps_the_order_of_each_epoch_through_a_restart_in_full_tier(self):
        guide = (Path(__file__).parents[2] / "docs/guides/training-scripts.md").read_text()
        example = guide.split("## Lightning")[1].split("```python\n")[1].split("```")[0]
        methods = """def __init__(self):
        super().__init__()
        self.line = torch.nn.Linear(4, 1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

    def training_step(self, batch, index):
        assert self.current_epoch == 0 or os.environ["TORCHELASTIC_RESTART_COUNT"] != "0", "a passing fault"
        if index == 0:
            expected = sheaf.dataset(batch_size=32)
            expected.set_epoch(self.current_epoch)
            save(f"{RANK}-{self.current_epoch}", batch["id"].tolist() == next(iter(expected))["id"].tolist())
        return torch.nn.functional.mse_loss(self.line(batch["x"])[:, 0], batch["y"])
"""
        source = "import lightning, torch\nfrom torch.utils.data import DataLoader\n" + example.replace("...", methods)
        found = self.run_script(source, self.sections, "--workers 2 --threads 1", processes=2, restarts=1)
        self.assertEqual(found, {f"{rank}-{epoch}": True for rank in range(2) for epoch in range(3)})
