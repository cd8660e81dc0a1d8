"""Training scripts without a framework: their variables, rows, checkpoints and output, and faults of the cluster."""

import json
import os
import re
import signal
import sys
from pathlib import Path

import deltalake
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from elastic_cluster import ElasticCluster
from script_case import ScriptCase
from standing_cluster import StandingCluster, is_running, list_descendants

# Each rank adds up its rows, and keeps the last two checkpoints. Only rank 0 removes the older ones.
SUMS = """
    rows = sheaf.dataset(batch_size=10)
    saved = sorted(Path("checkpoints").glob(f"step-*/rank-{RANK}.json"))
    step, total = json.loads(saved[-1].read_text()) if saved else (0, 0)
    print("first step", step, "with", len(list(Path("checkpoints").glob("*/*"))), "files")
    rows.set_epoch(0, step)
    for step, batch in enumerate(rows, step + 1):
        total = total * 31 % 1000003 + int(batch["id"].sum())
        Path(f"checkpoints/step-{step:02}").mkdir(parents=True, exist_ok=True)
        Path(f"checkpoints/step-{step:02}/rank-{RANK}.json").write_text(json.dumps([step, total]))
        if RANK == 0:
            shutil.rmtree(f"checkpoints/step-{step - 2:02}", ignore_errors=True)
        # One file of the output is complete before the fault. The other node has a stale copy of the second after it.
        if step in (1, 7) and RANK == 1:
            save("latest", step)
        if step == 2 and RANK == 0:
            save("best", step)
        sheaf.commit_checkpoint()
        if step == 5 and RANK == 1:
            fault_gate.wait()
            assert not os.path.exists(sys.argv[1]), "a passing fault"
    save(f"total-{RANK}", [total, sorted(os.listdir("checkpoints"))])
"""


class Variables(ScriptCase):
    def test_processes_get_the_variables_of_torchrun_and_their_arguments(self):
        source = """
            save(str(RANK), {**os.environ, "argv": sys.argv[1:], "weights": Path("pretrained/model.bin").read_text()})
            save("shared", RANK // 2)
        """
        (self.directory / "base").mkdir()
        (self.directory / "base/model.bin").write_text("base")
        script = {"arguments": ["--rate", 0.5, "a b; c"], "variables": {"MODE": 1}, "pretrained": "base"}
        found = self.run_script(source, options="--workers 2 --threads 4", processes=4, threads=2, **script)

        self.assertEqual(found.pop("shared"), 0)
        for rank, variables in found.items():
            expected = {"RANK": rank, "WORLD_SIZE": "4", "LOCAL_WORLD_SIZE": "2", "OMP_NUM_THREADS": "2", "MODE": "1"}
            expected |= {"LOCAL_RANK": str(int(rank) % 2), "GROUP_RANK": str(int(rank) // 2), "weights": "base"}
            expected |= {"MASTER_PORT": found["0"]["MASTER_PORT"], "argv": ["--rate", "0.5", "a b; c"]}
            expected |= {"ACCELERATE_USE_CPU": "true"}
            self.assertEqual({name: variables[name] for name in expected}, expected)
            config = json.loads(variables["TF_CONFIG"])
            self.assertEqual((len(set(config["cluster"]["worker"])), config["task"]["index"]), (4, int(rank)))
        self.assertEqual(sorted(found), list("0123"))

    def test_a_node_sees_the_gpus_of_all_its_processes(self):
        sections = {"python": {"code": "src", "device": "cuda"}}
        source = "save(str(RANK), os.environ['CUDA_VISIBLE_DEVICES'])"
        found = self.run_script(source, sections, options="--threads 4 --gpus 3,5,6", processes=2)
        self.assertEqual(found["0"], found["1"])
        self.assertRegex(found["0"], r"^(3,5|3,6|5,6)$")

    def test_mistakes_are_named(self):
        lone_commit = "sheaf.commit_checkpoint() if RANK == 0 else None"
        (self.directory / "rows.csv").write_text("id\n1\n")
        two_tables = {"tables": {"a": "rows.csv", "b": "rows.csv"}}
        for source, script, sections, message in [
            ("1 / (1 - RANK); time.sleep(100)", {"processes": 2}, {}, r"(?s)rank 1.*line \d+.*ZeroDivisionError"),
            (lone_commit, {"processes": 2}, {}, "every process must call it"),
            (lone_commit, {"processes": 2, "processes_per_node": 1}, {}, "every process must call it"),
            ("sheaf.dataset('rows')", {}, {}, "add `rows` to `script.tables`"),
            ("sheaf.dataset()", {"tables": ["a", "b"]}, two_tables, "name one of its tables: a, b"),
            ("sheaf.dataset()", {"tables": "a"}, two_tables, "name one of its tables: a"),
            ("sheaf.dataset('a', batch_size=9, drop_last=True)", {"tables": "a"}, two_tables, "leaves no batch"),
            ("Path('net.pt').touch()", {}, {"publish": {}}, "(?s)has created: net.pt.*no file to `output`"),
            ("", {"processes": 3}, {}, "room for 2 of its processes"),
            ("", {"output": "../x"}, {}, "not below the script's working directory"),
            ("", {}, {"split": {"test": 0.1}}, "`split` cannot be combined with `script`"),
        ]:
            with self.subTest(message):
                job = self.write_job(source, sections, **script)
                self.assertRegex(self.sheaf(f"run {job} --threads 2", code=(1, 2, 8)).stderr, message)

        job = self.write_job("", file="absent.py")
        self.assertIn("`absent.py` is not in `python.code`", self.sheaf(f"plan {job}", code=2).stderr)


class Rows(ScriptCase):
    def test_the_order_depends_only_on_the_seed_and_the_epoch(self):
        # The padding makes about 20 blocks, and the sorted IDs would show in a weak shuffle.
        count = 5003
        rows = pa.table({"id": np.arange(count), "padding": [bytes(4000)] * count})
        source = """
            rows, epochs = sheaf.dataset(batch_size=int(sys.argv[1]), columns=["id"]), []
            for epoch, step in [(0, 0), (1, 0), (1, 40)]:
                rows.set_epoch(epoch, step)
                epochs.append([batch["id"].tolist() for batch in rows])
                assert len(epochs[-1]) == len(rows)
            assert epochs[2] == epochs[1][40:]
            save(str(RANK), [sum(batches, []) for batches in epochs[:2]])
        """

        def list_orders(processes, batch_size, row_group_size, seed=0):
            pq.write_table(rows, self.directory / "rows.parquet", row_group_size=row_group_size)
            sections = {"tables": {"rows": "rows.parquet"}, "seed": seed}
            found = self.run_script(source, sections, processes=processes, arguments=[batch_size])
            by_rank = np.array([found[str(rank)] for rank in range(processes)])
            return by_rank.transpose(1, 2, 0).reshape(2, -1)

        single = list_orders(1, 32, 10_000)
        self.assertEqual(np.sort(single).tolist(), [list(range(count))] * 2)
        self.assertLess(abs(np.corrcoef([*single, np.arange(count)]) - np.eye(3)).max(), 0.06)
        # As in DistributedSampler, the first row fills the last step.
        self.assertEqual(list_orders(3, 7, 100).tolist(), np.hstack([single, single[:, :1]]).tolist())
        self.assertLess((list_orders(1, 32, 10_000, seed=1) == single).mean(), 0.01)

    def test_a_late_start_and_a_share_read_only_their_blocks_in_full_tier(self):
        count = 4000
        rows = pa.table({"id": np.arange(count), "padding": [bytes(100_000)] * count})
        pq.write_table(rows, self.directory / "rows.parquet", row_group_size=100)
        source = """
            call, blocks = sheaf._call_agent, []
            rows, counts = sheaf.dataset(batch_size=10, columns="id"), []
            sheaf._call_agent = lambda *message: blocks.extend(message[2]) or call(*message)
            for step in (0, len(rows) - 1):
                rows.set_epoch(0, step)
                blocks.clear()
                counts.append([sum(len(batch["id"]) for batch in rows), len(blocks)])
            save(str(RANK), counts)
        """
        found = self.run_script(source, {"tables": {"rows": "rows.parquet"}}, processes=4)
        for (all_rows, all_blocks), (last_rows, last_blocks) in found.values():
            self.assertEqual((all_rows, last_rows), (1000, 10))
            # A quarter of about 400 blocks, and one more for each of 48 lanes.
            self.assertLessEqual(all_blocks, 160)
            self.assertLessEqual(last_blocks, 10)

    def test_values_keep_their_types_and_tables_their_versions(self):
        columns = {
            "id": [1, 2, 3],
            "count": [2**60 + 1, None, 0],
            "text": ["ä", None, ""],
            "data": [b"\xff", b"", None],
        }
        columns |= {"pixels": [[0.5, 1.0]] * 3, "tokens": [[1], [], [2, 3]], "gaps": [[1], None, [2]]}
        columns |= {"flag": [True, False, True], "share": [0.5, None, -1.0]}
        deltalake.write_deltalake(self.directory / "lake", pa.table({"id": [0]}))
        deltalake.write_deltalake(self.directory / "lake", pa.table(columns), mode="overwrite", schema_mode="overwrite")
        source = """
            (batch,) = sheaf.dataset(batch_size=5)
            by_id = batch["id"].argsort()
            show = lambda value: repr(value.tolist() if hasattr(value, "tolist") else value)
            save("batch", {name: [show(values[i]) for i in by_id] for name, values in batch.items()})
            save("shapes", [batch["pixels"].shape, len(list(sheaf.dataset(batch_size=2, drop_last=True)))])
            save("total", [sheaf.dataset(batch_size=2).row_count, "pandas" in sys.modules])
            save("held", [[row["id"], row["text"]] for row in sheaf.dataset("held", shuffle=False)])
        """
        tables = {"lake": "lake", "held": {"sql": "SELECT id, text FROM lake WHERE id = 1"}}
        sections = {"tables": tables, "prepare": "SELECT * FROM lake", "publish": {"alias": "candidate"}}
        found = self.run_script(source, sections, tables=["held"])

        columns["share"][1] = float("nan")
        self.assertEqual(found["batch"], {name: list(map(repr, values)) for name, values in columns.items()})
        self.assertEqual((found["shapes"], found["held"]), ([[3, 2], 1], [[1, "ä"]]))
        self.assertEqual(found["total"], [3, False])
        model = json.loads(self.sheaf("models show tuned@candidate -o json").stdout)
        self.assertEqual((model["version"], model["result"]["table_versions"]["lake"]["version"]), (1, 1))
        self.assertEqual(sorted(model["files"]), ["batch", "held", "shapes", "total"])


class Registry(ScriptCase):
    def test_the_output_is_a_version_that_can_be_promoted_and_copied(self):
        source = """
            Path("out/nested").mkdir(parents=True)
            Path("out/nested/weights").write_bytes(bytes(range(256)) * 70_000)
            Path("out/empty").touch()
            Path("out/states").mkdir()
            Path("out/states/optimizer").touch()
        """
        # The files of a run outside Sheaf are no part of the code.
        (self.code / "out").mkdir()
        (self.code / "out/stale").touch()
        job = self.write_job(source, {"publish": {}}, output="out", checkpoints="out/states")
        for _ in range(2):
            self.sheaf(f"run {job}")
        self.assertEqual([model["version"] for model in json.loads(self.sheaf("models list -o json").stdout)], [1])

        for line in ("promote tuned@1 production", "show tuned", "card tuned --out card.html"):
            self.sheaf(f"models {line}")
        self.sheaf("models export tuned --format sheaf --out tuned.sheaf")
        self.sheaf("models import tuned.sheaf --name copy --store other")
        self.sheaf("models export copy --store other --format folder --out copy")
        files = {str(path.relative_to(self.directory)): path for path in self.directory.glob("copy/**/*")}
        self.assertEqual(sorted(files), ["copy/empty", "copy/nested", "copy/nested/weights"])
        self.assertEqual(files["copy/nested/weights"].read_bytes(), bytes(range(256)) * 70_000)

        self.assertIn("not empty", self.sheaf("models export tuned --format folder --out copy", code=1).stderr)
        self.assertIn("--format folder", self.sheaf("models export tuned --out tuned.onnx", code=2).stderr)
        self.assertIn("--format folder", self.sheaf("predict tuned --table rows=copy --to out", code=2).stderr)

    def test_a_checkpoint_keeps_its_times_and_is_not_lost_without_an_output(self):
        source = """
            if os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
                for step in (500, 1000):
                    time.sleep(0.1)
                    Path(f"checkpoints/step_{step}").mkdir(parents=True)
                    Path(f"checkpoints/step_{step}/state").write_text(str(step))
                sheaf.commit_checkpoint()
                sys.exit(1)
            newest = max(Path("checkpoints").iterdir(), key=os.path.getmtime)
            Path("checkpoints/resumed").write_text(json.dumps(newest.name))
            sheaf.commit_checkpoint()
        """
        expected = {"step_500/state": 500, "step_1000/state": 1000, "resumed": "step_1000"}
        self.assertEqual(self.run_script(source, restarts=1), expected)

        failure = self.sheaf(f"run {self.write_job(source, {'publish': {}}, restarts=1)}", code=8)
        job = re.search(r"sheaf\s+models\s+export\s+(\w+)", failure.stdout + failure.stderr)[1]
        self.assertEqual(self.read_output(job), expected)
        self.assertEqual(json.loads(self.sheaf("models list -o json").stdout), [])


class Faults(ScriptCase):
    def write_sums(self, **script):
        pq.write_table(pa.table({"id": np.arange(160)}), self.directory / "rows.parquet")
        arguments = [str(self.directory / "fault")]
        return self.write_job(SUMS, {"tables": {"rows": "rows.parquet"}}, processes=2, arguments=arguments, **script)

    def start_cluster(self, workers=2, **options):
        cluster = self.enterContext(StandingCluster(self.directory, **options))
        for _ in range(workers):
            cluster.add_worker()
        return cluster

    def assert_resumed(self, cluster, job):
        """Checks that the job continued after step 5, and has the output of one that ran in a single folder."""
        cluster.finish(job)
        log = cluster.run(f"jobs logs {job}").stdout
        self.assertEqual(re.findall(r"\[rank \d\] first step (\d+) with (\d+)", log)[-2:], [("5", "4")] * 2, log)
        expected = self.read_output(json.loads(self.sheaf("run tuned.yaml --threads 2 -o json").stdout)["job"])
        self.assertEqual((expected["total-1"][1], expected["best"], expected["latest"]), (["step-07", "step-08"], 2, 7))
        self.assertEqual(self.read_output(job, cluster), expected)

    def test_a_gang_continues_from_its_checkpoint_after_a_lost_worker(self):
        cluster = self.start_cluster()
        with cluster.blocked_job(self.write_sums()) as (job, worker, _):
            processes = set().union(*(list_descendants(worker.pid) for worker in cluster.workers))
            ranks = {pid for pid in processes if b"tuned.py" in Path(f"/proc/{pid}/cmdline").read_bytes()}
            self.assertEqual(len(ranks), 2)
            cluster.kill(worker)
            cluster.wait_for_exit(ranks)
            cluster.wait_until(lambda: "room for 1 of its 2" in cluster.run(f"jobs logs {job}").stdout, "the reason")
        cluster.add_worker()
        self.assert_resumed(cluster, job)

    def test_a_gang_continues_after_a_failover_in_full_tier(self):
        cluster = self.start_cluster(coordinators=3)
        self.assert_resumed(cluster, self.inject_fault(cluster, self.write_sums(), "coordinator_failover"))

    def test_a_retry_and_a_restart_continue_after_a_failure_of_the_script_in_full_tier(self):
        cluster = self.start_cluster()
        (self.directory / "fault").touch()
        failed = cluster.submit(self.write_sums())
        self.assertIn("a passing fault", cluster.finish(failed, "failed")["error"])
        (self.directory / "fault").unlink()
        cluster.run(f"jobs retry {failed}")
        self.assert_resumed(cluster, cluster.ask("jobs list")[0]["job"])

        with cluster.blocked_job(self.write_sums(restarts=1)) as (job, _, pid):
            os.kill(pid, signal.SIGKILL)
        self.assert_resumed(cluster, job)

    def test_gangs_take_turns_and_leave_no_process_behind(self):
        source = """
            import subprocess
            daemon = subprocess.Popen(["sleep", "1000"], start_new_session=True)
            Path(sys.argv[1], f"daemon-{daemon.pid}").touch()
            fault_gate.wait()
            save("done", True)
        """
        job_file = self.write_job(source, processes=2, arguments=[str(self.directory)])

        def list_daemons():
            return {int(path.name.removeprefix("daemon-")) for path in self.directory.glob("daemon-*")}

        cluster = self.start_cluster()
        with cluster.blocked_job(job_file) as (first, _, _):
            second = cluster.submit(job_file)
            cluster.wait_until(lambda: "scripts of other jobs" in cluster.run(f"jobs logs {second}").stdout, "a wait")
            of_first = list_daemons()
            self.assertEqual(list(map(is_running, of_first)), [True, True])
            cluster.run(f"jobs cancel {first}")
            cluster.wait_for_exit(of_first)
        cluster.finish(second)
        self.assertEqual(len(list_daemons()), 4)
        cluster.wait_for_exit(list_daemons())

        with cluster.blocked_job(job_file):
            cluster.wait_until(lambda: len(list_daemons()) == 6, "both processes")
            for worker in cluster.workers:
                cluster.kill(worker)
            cluster.wait_for_exit(list_daemons())


class Autoscaling(ScriptCase):
    def test_the_cluster_grows_for_a_gang_unless_it_can_never_hold_it(self):
        workers = {"max": 2, "idle": "1s", "threads": 1, "memory": "1GiB", "python": {"interpreter": sys.executable}}
        with ElasticCluster(self.directory, provider="local", workers=workers) as cluster:
            failed = cluster.finish(cluster.submit(self.write_job("", processes=3)), "failed")
            self.assertIn("room for 2 of the script's 3 processes", failed["error"])
            self.assertEqual(cluster.peak, 1)

            cluster.finish(cluster.submit(self.write_job("save(str(RANK), WORLD)", {"publish": {}}, processes=2)))
            self.assertEqual(self.read_output("tuned", cluster), {"0": 2, "1": 2})
            cluster.wait_for_workers(0)

    def test_a_larger_manual_worker_does_not_hide_that_a_gang_can_never_fit_in_full_tier(self):
        workers = {"min": 1, "max": 1, "threads": 1, "python": {"interpreter": sys.executable}}
        with ElasticCluster(self.directory, provider="local", workers=workers) as cluster:
            manual = f"worker --join {cluster.addresses[0]} --threads 3 --allow-python --allow store"
            cluster.workers.append(cluster.start(manual))
            cluster.wait_until(lambda: len(cluster.ask("cluster status")["workers"]) == 2, "both workers")
            failed = cluster.finish(cluster.submit(self.write_job("", processes=5)), "failed")
            self.assertIn("room for 4 of the script's 5 processes", failed["error"])

    def test_a_gang_beyond_its_budget_fails_when_it_loses_a_worker_in_full_tier(self):
        workers = {"max": 2, "threads": 1, "price_per_hour": 3600, "python": {"interpreter": sys.executable}}
        with ElasticCluster(self.directory, provider="local", workers=workers) as cluster:
            cluster.run(f"namespaces create red --allow {self.directory} --allow-python")
            job = cluster.submit(self.write_job("print('up'); time.sleep(600)", processes=2), "--namespace red")
            cluster.wait_until(lambda: "[rank 1] up" in cluster.run(f"jobs logs {job}").stdout, "the gang")
            cluster.run("namespaces update red --monthly-budget 0.01")
            cluster.wait_until(lambda: cluster.ask("usage")["total"]["cost"] > 0.01, "the spent budget")
            os.kill(cluster.list_launched()[0], signal.SIGKILL)
            self.assertIn("budget", cluster.finish(job, "failed")["error"])
