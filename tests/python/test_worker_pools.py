"""Worker pools of the provider `local`: each one scales from zero on its own demand."""

import json

from elastic_cluster import ElasticCase, ElasticCluster
from processes import read_command_lines

WORKERS = {"max": 1, "idle": "10m", "threads": 1, "memory": "1GiB"}
PYTHON = WORKERS | {"arguments": ["--allow-python"]}


def list_pools(cluster):
    """Returns the pool of each launched process, by its ID."""
    lines = read_command_lines()
    flags = {
        pid: [word for word in lines.get(pid, []) if word.startswith("--pool=")] for pid in cluster.list_launched()
    }
    return {pid: words[0].removeprefix("--pool=") if words else "default" for pid, words in flags.items()}


class WorkerPools(ElasticCase):
    def start(self, **pools):
        return ElasticCluster(self.directory, provider="local", workers=WORKERS, pools=pools)

    def train(self, cluster, job_file, *flags):
        """Runs a job, and returns the hash of its model."""
        return cluster.ask(" ".join(["submit", job_file, "--wait", *flags]))["model"]["sha256"]

    def write_python_job(self, function=None, **sections):
        (self.directory / "code").mkdir(exist_ok=True)
        (self.directory / "code/functions.py").write_text("def same(x):\n    return x\n")
        functions = {"same": {"call": "functions:same", "returns": "int64"} | (function or {})}
        prepare = "SELECT same(x) AS x, y FROM rows"
        self.write_job("code", 100, python={"code": "code"}, functions=functions, prepare=prepare, **sections)

    def test_a_job_launches_only_its_pool_and_keeps_its_hash(self):
        with self.start(large=WORKERS, unused=WORKERS) as cluster:
            self.write_job("small", 100, pool="large")
            first = self.train(cluster, "small.yaml")
            self.assertEqual(list(list_pools(cluster).values()), ["large"])

            # The idle worker of `large` is of no use to a job without a pool.
            self.write_job("small", 100)
            self.assertEqual(self.train(cluster, "small.yaml"), first)
            self.assertEqual(sorted(list_pools(cluster).values()), ["default", "large"])
            status = cluster.ask("cluster status")
            self.assertEqual(sorted(worker["pool"] for worker in status["workers"]), ["default", "large"])
            self.assertEqual([pool["name"] for pool in status["autoscaler"]["pools"]], ["default", "large", "unused"])
            self.assertEqual((status["autoscaler"]["max_workers"], len(cluster.lifetimes)), (3, 2))

    def test_unknown_and_conflicting_pools_are_rejected(self):
        with self.start(large=WORKERS) as cluster:
            self.write_job("small", 100, pool="huge")
            self.assertIn("unknown pool `huge`", cluster.run("submit small.yaml", code=2).stderr)
            self.write_python_job({"pool": "large"}, pool="default")
            self.assertIn("names two pools", cluster.run("submit code.yaml --allow-python", code=2).stderr)
            self.assertEqual(cluster.peak, 0)

    def test_python_selects_its_pool_in_full_tier(self):
        with self.start(gpu=PYTHON | {"gpus": 1}, python=PYTHON) as cluster:
            self.write_python_job()
            first = self.train(cluster, "code.yaml", "--allow-python")
            self.assertEqual(list(list_pools(cluster).values()), ["python"])
            self.write_python_job({"pool": "gpu"})
            self.assertEqual(self.train(cluster, "code.yaml", "--allow-python"), first)
            self.assertEqual(sorted(list_pools(cluster).values()), ["gpu", "python"])

    def test_only_the_workers_of_a_changed_or_removed_pool_stop_in_full_tier(self):
        fixed = WORKERS | {"min": 1}
        with self.start(changed=fixed, kept=fixed, removed=fixed) as cluster:
            cluster.wait_for_workers(3)
            cluster.wait_until(lambda: cluster.read_autoscaler()["starting_workers"] == 0, "the records")
            before = {pool: pid for pid, pool in list_pools(cluster).items()}
            file = self.directory / "autoscale.yaml"
            pools = {"changed": fixed | {"threads": 2}, "kept": fixed}
            file.write_text(json.dumps(json.loads(file.read_text()) | {"pools": pools}))
            cluster.change_workers()
            cluster.wait_for_exit([before["changed"], before["removed"]])
            cluster.wait_for_workers(2)
            self.assertEqual(sorted(list_pools(cluster).values()), ["changed", "kept"])
            self.assertIn(before["kept"], cluster.list_launched())
