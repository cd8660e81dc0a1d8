"""Trains with a Sheaf cluster on a virtual network, over TLS as on real machines."""

import contextlib
import http.client
import json
import pathlib
import re
import subprocess
import tempfile
import time
from collections.abc import Callable

from meter import IterationMeter
from namespaces import VirtualHost, VirtualNetwork, die_with_parent
from workloads import BoostedTrees, Workload

PORT = 7433
ADMIN_PORT = 7434
WAIT_TIMEOUT_SECONDS = 120
JOB_DEADLINE = "10m"
TREE_LINE = re.compile(r"tree (\d+) done:")
# Workers that share a few cores look like stragglers to each other, and checkpoints would fall into some windows only.
COORDINATOR_OPTIONS = ["--speculation", "off", "--worker-timeout", "60s", "--checkpoint-every", "1h"]
WORKER_OPTIONS = ["--threads", "1", "--memory", "4GiB"]


def select_identity(name: str) -> list[str]:
    return ["--tls-ca", "ca.pem", "--tls-cert", f"{name}.pem", "--tls-key", f"{name}.key"]


class SheafCluster:
    """The processes of one cluster. `cleanup` ends them and removes their files."""

    def __init__(self, program: str, network: VirtualNetwork, cleanup: contextlib.ExitStack) -> None:
        self.program, self.network, self.cleanup = program, network, cleanup
        self.home = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sheaf-scaling-")))
        self.servers: list[subprocess.Popen] = []
        # The client runs on the coordinator's host, so its traffic crosses no link.
        self.client_options = ["--addr", f"localhost:{PORT}", *select_identity("client")]

    def spawn(self, host: VirtualHost, name: str, arguments: list[str]) -> subprocess.Popen:
        (self.home / "tmp" / name).mkdir(parents=True, exist_ok=True)
        environment = {"HOME": str(self.home), "TMPDIR": str(self.home / "tmp" / name), "SHEAF_LOG": "warn,sheaf=info"}
        environment["SHEAF_HOLD_FILE"] = str(self.home / "hold")
        with host.enter(), (self.home / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                [self.program, *arguments],
                cwd=self.home,
                env=environment,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                preexec_fn=die_with_parent,
            )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def read_log(self, name: str) -> str:
        return (self.home / f"{name}.log").read_text()

    def run_command(self, *arguments: str) -> str:
        process = self.spawn(self.network.coordinator, "command", list(arguments))
        output = process.communicate()[0]
        if process.returncode:
            raise RuntimeError(f"sheaf {' '.join(arguments)} failed:\n{self.read_log('command')}")
        return output

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while not condition():
            if time.monotonic() > deadline or any(server.poll() is not None for server in self.servers):
                logs = "".join(f"{path.name}:\n{path.read_text()[-1000:]}" for path in self.home.glob("*.log"))
                raise RuntimeError(f"the cluster has failed or is stuck\n{logs}")
            time.sleep(0.01)

    def start(self, table: pathlib.Path) -> None:
        address, store = self.network.coordinator.address, self.home / "store"
        store.mkdir()
        self.run_command("pki", "init")
        hosts = ["--host", address, "--host", "localhost"]
        for role in ["coordinator", "worker", "client"]:
            self.run_command("pki", "issue", "--role", role, "--name", role, *(hosts if role == "coordinator" else []))
        allowed = ["--allow", str(table), "--allow", str(store)]
        coordinator = ["coordinator", "--listen", f"0.0.0.0:{PORT}", "--state", "state", "--store", str(store)]
        coordinator += ["--address-file", "address", *allowed, *select_identity("coordinator"), *COORDINATOR_OPTIONS]
        coordinator += ["--admin", f"127.0.0.1:{ADMIN_PORT}"]
        self.servers.append(self.spawn(self.network.coordinator, "coordinator", coordinator))
        self.wait_until((self.home / "address").exists)
        worker = ["worker", "--join", f"{address}:{PORT}", *allowed, *select_identity("worker"), *WORKER_OPTIONS]
        self.servers += [self.spawn(host, host.address, worker) for host in self.network.workers]
        self.wait_until(lambda: self.read_log("coordinator").count("worker joined") >= len(self.network.workers))

    def submit(self, job: dict) -> str:
        (self.home / "job.yaml").write_text(json.dumps(job))
        return self.run_command(
            "submit", "job.yaml", "--quiet", "--deadline", JOB_DEADLINE, *self.client_options
        ).strip()

    def hold_training(self, step: int) -> None:
        """Lets training run up to this step (coordinator/src/hold.rs)."""
        (self.home / "hold.reached").unlink(missing_ok=True)
        (self.home / "hold.new").write_text(f"train {step}")
        (self.home / "hold.new").replace(self.home / "hold")

    def count_rounds(self) -> int:
        connection = http.client.HTTPConnection("127.0.0.1", ADMIN_PORT, timeout=WAIT_TIMEOUT_SECONDS)
        with self.network.coordinator.enter(), contextlib.closing(connection):
            connection.request("GET", "/metrics")
            return int(re.search(rb"^sheaf_rounds_total (\d+)", connection.getresponse().read(), re.M)[1])

    def find_tree_ends(self, job: dict) -> dict[int, int]:
        """Runs a job, and returns the step that completes each tree."""
        log = self.run_command("jobs", "logs", self.submit(job), "--follow", "-o", "json", *self.client_options)
        lines = map(json.loads, log.splitlines())
        return {int(found[1]): line["step"] for line in lines if (found := TREE_LINE.match(line["text"]))}


def train_sheaf(program: str, workload: Workload, table: pathlib.Path, meter: IterationMeter) -> float:
    """Trains a model while `meter` records its iterations, and returns the test AUC.

    A step loop reports its progress late, so training is held at the ends of each window. Each window therefore begins
    with a new lease.
    """
    job = workload.describe_job(table, meter.iterations) | {"shard_rows": workload.shard_rows}
    job["evaluate"] = {"metrics": ["auc"], "segments": ["test"]}
    with contextlib.ExitStack() as cleanup:
        cluster = SheafCluster(program, meter.network, cleanup)
        cluster.start(table)
        client, pids = cluster.client_options, [server.pid for server in cluster.servers]
        last_steps = cluster.find_tree_ends(job) if isinstance(workload, BoostedTrees) else range(meter.iterations)
        job_id = None
        for iteration in meter.list_boundaries():
            cluster.hold_training(last_steps[iteration])
            job_id = job_id or cluster.submit(job)
            cluster.wait_until((cluster.home / "hold.reached").exists)
            meter.record(iteration, pids, last_steps[iteration], cluster.count_rounds())
        (cluster.home / "hold").unlink()
        result = json.loads(cluster.run_command("jobs", "watch", job_id, "--quiet", "-o", "json", *client))
    training = next(work for work in result["work"] if work["phase"] == "train")
    if len(training["blocks"]) != len(meter.network.workers):
        raise RuntimeError(
            f"only {len(training['blocks'])} of {len(meter.network.workers)} workers trained; use more rows"
        )
    return result["metrics"]["test"]["auc"]
