"""Autoscaling through faults: reclaimed workers, killed leaders, a failing provider and a lost cluster."""

import os
import signal
import time

import pyarrow.csv
import pyarrow.parquet
from elastic_cluster import ElasticCase, ElasticCluster
from program import PROGRAM

WORKERS = {"threads": 1, "memory": "1GiB"}

# A machine is a file with a process ID. Every seventh launch is throttled, and every fifth loses its reply.
# `nice` keeps fifty workers from starving the coordinators.
LAUNCH = """
number=${SHEAF_LAUNCH_ID##*-}
[ $((number % 7)) = 0 ] && { echo throttled >&2; exit 1; }
sleep 1
(
    nice "$0" "$@" &
    echo $! > "machines/$SHEAF_LAUNCH_ID"
    wait
    rm "machines/$SHEAF_LAUNCH_ID"
) > /dev/null 2>&1 &
[ $((number % 5)) != 0 ]
"""
TERMINATE = '[ ! -e "machines/$SHEAF_LAUNCH_ID" ] || kill "$(cat "machines/$SHEAF_LAUNCH_ID")"'


class AutoscalingFaultTest(ElasticCase):
    def test_reclaimed_workers_and_a_restart_change_neither_the_model_nor_the_total_usage(self):
        self.write_job("large", 850_000, tables={"rows": "large.parquet"})
        rows = pyarrow.csv.read_csv(self.directory / "large.csv")
        pyarrow.parquet.write_table(rows, self.directory / "large.parquet", row_group_size=65_536)
        with ElasticCluster(self.directory, provider="local", workers=WORKERS | {"max": 4, "idle": "20s"}) as cluster:
            expected = cluster.ask("run large.yaml --workers 1")["model"]["sha256"]
            with cluster.held_job("large.yaml") as job:
                cluster.wait_for_workers(4)
                before_start = (cluster.root / "log").read_text().split("phase started")[0]
                self.assertEqual(before_start.count("worker joined"), 4)
                for pid in cluster.list_launched()[:2]:
                    os.kill(pid, signal.SIGKILL)
            self.assertEqual(cluster.finish(job)["result"]["model"]["sha256"], expected)
            # A machine counts until its provider confirms its end, which a restart would delay.
            log = cluster.root / "log"
            cluster.wait_until(lambda: log.read_text().count("state=ended") >= 2, "the end of the killed machines")
            cluster.restart_leader()
            cluster.wait_for_workers(0)
            self.assertEqual(cluster.peak, 4)
            lifetimes = sum(last - first for first, last in cluster.lifetimes.values())
            accounted = cluster.show(job)["usage"]["worker_seconds"] + cluster.ask("usage")["idle"]["worker_seconds"]
            print(f"{accounted:.1f} s accounted for, {lifetimes:.1f} s observed")
            self.assertAlmostEqual(accounted / lifetimes, 1, delta=0.05)

    def test_killing_leaders_during_50_launches_leaks_no_machine(self):
        (self.directory / "machines").mkdir()
        command = {
            "launch": ["sh", "-c", LAUNCH, str(PROGRAM)],
            "list": ["ls", "machines"],
            "terminate": ["sh", "-c", TERMINATE],
            "timeout": "30s",
        }
        workers = WORKERS | {"min": 50, "max": 50, "idle": "1s", "boot_time": "5s"}
        with ElasticCluster(
            self.directory, 3, provider="command", id="test", command=command, workers=workers
        ) as cluster:
            for count in (5, 25):
                cluster.wait_until(lambda count=count: cluster.peak >= count, f"{count} machines")
                cluster.restart_leader()
            cluster.wait_for_workers(50)
            expected = cluster.ask("run small.yaml --workers 1")["model"]["sha256"]
            self.assertEqual(cluster.ask("submit small.yaml --wait")["model"]["sha256"], expected)
            settings = self.directory / "autoscale.yaml"
            settings.write_text(settings.read_text().replace('"min": 50', '"min": 0'))
            for process in cluster.list_processes():
                cluster.kill(process)
            for node in (1, 2, 3):
                cluster.start_coordinator(node)
            cluster.wait_for_workers(0)
            self.assertEqual((cluster.peak, len(cluster.lifetimes)), (50, 50))

    def test_a_machine_that_appears_long_after_a_lost_reply_does_not_exceed_the_maximum(self):
        machines = self.directory / "machines"
        machines.mkdir()
        command = {
            "launch": ["sh", "-c", 'echo "$SHEAF_LAUNCH_ID" >> requests; exit 1'],
            "list": ["ls", "machines"],
            "terminate": ["sh", "-c", 'rm -f "machines/$SHEAF_LAUNCH_ID"; touch given-up'],
        }
        workers = WORKERS | {"min": 1, "max": 1, "boot_time": "1s"}
        with ElasticCluster(self.directory, provider="command", id="test", command=command, workers=workers) as cluster:
            cluster.wait_until((self.directory / "given-up").exists, "the launch to be given up")
            cluster.restart_leader()
            cluster.wait_until(
                lambda: "may still appear" in cluster.run("cluster status", code=None).stdout, "a reason"
            )
            requests = self.directory / "requests"
            [launch] = requests.read_text().split()
            (machines / launch).touch()
            cluster.wait_until(lambda: len(requests.read_text().split()) == 2, "a replacement")
            self.assertEqual(list(machines.iterdir()), [])

    def test_an_idle_coordinator_stops_unless_it_has_a_job_or_a_trigger(self):
        workers = WORKERS | {"max": 1, "idle": "1s"}
        with ElasticCluster(self.directory, provider="local", workers=workers, shutdown_after_idle="10s") as cluster:
            with cluster.held_job("small.yaml") as job:
                time.sleep(11)
            cluster.finish(job)
            cluster.run("triggers add yearly small.yaml --cron '0 3 1 6 *'")
            cluster.wait_until(lambda: "for its triggers" in (cluster.root / "log").read_text(), "the idle period")
            cluster.run("triggers remove yearly")
            self.assertEqual(cluster.coordinators[1].wait(120), 0)
            self.assertEqual(cluster.list_launched(), [])

    def test_a_worker_without_a_cluster_exits(self):
        workers = WORKERS | {"min": 1, "max": 1, "arguments": ["--reconnect-timeout", "3s"]}
        with ElasticCluster(self.directory, provider="local", workers=workers) as cluster:
            cluster.wait_for_workers(1)
            pids = cluster.list_launched()
            cluster.kill(cluster.coordinators[1])
            cluster.wait_for_exit(pids)

    def test_no_worker_is_kept_for_a_job_that_it_cannot_run(self):
        (self.directory / "code").mkdir()
        (self.directory / "code/functions.py").write_text("def same(x):\n    return x\n")
        self.write_job(
            "code",
            100,
            python={"code": "code"},
            features=[{"python": {"call": "functions:same", "columns": "x", "returns": {"z": "int64"}}}],
        )
        with ElasticCluster(self.directory, provider="local", workers=WORKERS | {"max": 2, "idle": "2s"}) as cluster:
            job = cluster.submit("code.yaml", "--allow-python")
            cluster.wait_until(lambda: cluster.peak, "a launch")
            cluster.wait_for_workers(0)
            self.assertIn("--allow-python", cluster.show(job)["waiting"])
            self.assertEqual(cluster.ask("cluster status")["autoscaler"]["desired_workers"], 0)
