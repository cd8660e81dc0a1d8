"""Trains with a Sheaf cluster on a virtual network, over TLS as on real machines."""

import contextlib
import json
import pathlib
import re
import subprocess
import tempfile
import time
from collections.abc import Callable

from meter import IterationMeter
from namespaces import VirtualHost, VirtualNetwork, die_with_parent
from workloads import Workload

PORT = 7433
START_TIMEOUT_SECONDS = 120
JOB_DEADLINE = "10m"
ITERATION_LINE = re.compile(r"(?:tree|step) (\d+) done:")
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
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while not condition():
            if time.monotonic() > deadline or any(server.poll() is not None for server in self.servers):
                logs = "".join(f"{path.name}:\n{path.read_text()[-1000:]}" for path in self.home.glob("*.log"))
                raise RuntimeError(f"the cluster did not start\n{logs}")
            time.sleep(0.05)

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
        self.servers.append(self.spawn(self.network.coordinator, "coordinator", coordinator))
        self.wait_until((self.home / "address").exists)
        worker = ["worker", "--join", f"{address}:{PORT}", *allowed, *select_identity("worker"), *WORKER_OPTIONS]
        self.servers += [self.spawn(host, host.address, worker) for host in self.network.workers]
        self.wait_until(lambda: self.read_log("coordinator").count("worker joined") >= len(self.network.workers))


def train_sheaf(program: str, workload: Workload, table: pathlib.Path, meter: IterationMeter) -> float:
    """Trains a model while `meter` records its iterations, and returns the test AUC."""
    job = workload.describe_job(table, meter.iterations) | {"evaluate": {"metrics": ["auc"], "segments": ["test"]}}
    with contextlib.ExitStack() as cleanup:
        cluster = SheafCluster(program, meter.network, cleanup)
        cluster.start(table)
        (cluster.home / "job.yaml").write_text(json.dumps(job))
        client, pids = cluster.client_options, [server.pid for server in cluster.servers]
        job_id = cluster.run_command("submit", "job.yaml", "--quiet", "--deadline", JOB_DEADLINE, *client).strip()
        follow = ["jobs", "logs", job_id, "--follow", "-o", "json", *client]
        for line in map(json.loads, cluster.spawn(meter.network.coordinator, "follower", follow).stdout):
            if line["phase"] == "train" and (found := ITERATION_LINE.match(line["text"])):
                meter.record(int(found[1]), pids, line["step"])
        result = json.loads(cluster.run_command("jobs", "watch", job_id, "--quiet", "-o", "json", *client))
    training = next(work for work in result["work"] if work["phase"] == "train")
    if len(training["blocks"]) != len(meter.network.workers):
        raise RuntimeError(
            f"only {len(training['blocks'])} of {len(meter.network.workers)} workers trained; use more rows"
        )
    return result["metrics"]["test"]["auc"]
