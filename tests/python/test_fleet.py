"""Launched workers that are outdated or fail, and limits on spending."""

import os
import signal
import subprocess
import time
import urllib.request

from elastic_cluster import ElasticCase, ElasticCluster
from program import PROGRAM
from standing_cluster import find_free_addresses, write_gate

WORKERS = {"max": 1, "idle": "1s", "threads": 1, "memory": "1GiB"}
# At this price, a second costs 1.
PRICED = WORKERS | {"price_per_hour": 3600}


class FleetTest(ElasticCase):
    def start(self, workers, provider="local", options="", **settings):
        [self.admin] = find_free_addresses(1)
        options += f" --admin {self.admin}"
        return ElasticCluster(self.directory, options=options, provider=provider, workers=workers, **settings)

    def read_metric(self, name):
        with urllib.request.urlopen(f"http://{self.admin}/metrics") as response:
            values = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines())
        return float(values.get(name, "nan"))

    def write_python_job(self):
        (self.directory / "code").mkdir()
        (self.directory / "code/functions.py").write_text("def same(x):\n    return x\n")
        step = {"python": {"call": "functions:same", "columns": "x", "returns": {"z": "int64"}}}
        self.write_job("code", 100, python={"code": "code"}, features=[step])

    def test_only_changed_worker_settings_replace_the_workers(self):
        self.write_python_job()
        with self.start(WORKERS | {"idle": "10m", "price_per_hour": 0}) as cluster:
            job = cluster.submit("code.yaml", "--allow-python")
            cluster.wait_until(lambda: "workers.arguments" in str(cluster.show(job)["waiting"]), "the advice")
            first = cluster.list_launched()
            cluster.change_workers(max=2, price_per_hour=1)
            cluster.wait_for_workers(1)
            self.assertEqual(cluster.list_launched(), first)
            cluster.wait_until(lambda: cluster.read_autoscaler()["monthly_spending"] > 0, "the new price")

            cluster.change_workers(max=1, arguments=["--allow-python"])
            cluster.finish(job)
            cluster.wait_for_exit(first)
            status = cluster.read_autoscaler()
            self.assertEqual((status["outdated_workers"], status["launch_failures"]), (0, 0))
            # The first worker has joined twice, and the second one once.
            self.assertEqual((cluster.root / "log").read_text().count("worker joined"), 3)

    def test_a_compatible_worker_works_until_its_successor_has_joined(self):
        gate = self.directory / "open"
        with self.start(WORKERS | {"min": 1, "max": 2, "idle": "10m"}) as cluster:
            cluster.wait_for_workers(1)
            # The next leader stops an outdated launch at once if its record does not show that it has joined.
            cluster.wait_until(lambda: "state=running" in (cluster.root / "log").read_text(), "the launch's record")
            cluster.wait_until(lambda: cluster.read_autoscaler()["starting_workers"] == 0, "the commit of the record")
            first = cluster.list_launched()
            cluster.change_workers(setup=["until [ -e open ]; do sleep 0.1; done"])
            cluster.finish(cluster.submit("small.yaml"))
            self.assertEqual([worker["pid"] for worker in cluster.ask("cluster status")["workers"]], first)
            gate.touch()
            cluster.wait_for_exit(first)
            cluster.wait_for_workers(1)
            self.assertEqual(cluster.read_autoscaler()["launch_failures"], 0)

    def test_slow_terminations_delay_no_launch_and_are_requested_once(self):
        # There are more unknown machines than terminations can run at once.
        machines = self.directory / "machines"
        machines.mkdir()
        names = [f"old-{number}" for number in range(10)]
        for name in names:
            (machines / name).touch()
        calls = self.directory / "calls"
        calls.touch()
        terminate = """echo "$SHEAF_LAUNCH_ID" >>calls
            while [ -e calls ] && [ ! -e open ]; do sleep 0.5; done
            rm -f machines/$SHEAF_LAUNCH_ID"""
        command = {
            "launch": ["sh", "-c", 'touch "machines/$SHEAF_LAUNCH_ID"'],
            "list": ["ls", "machines"],
            "terminate": ["sh", "-c", terminate],
        }
        with self.start(WORKERS | {"max": 11, "boot_time": "1s"}, "command", id="test", command=command) as cluster:
            cluster.wait_until(lambda: len(calls.read_text().split()) == 8, "the terminations")
            cluster.submit("small.yaml")
            cluster.wait_until(lambda: any(machines.glob("w*")), "a launch")
            (self.directory / "open").touch()
            cluster.wait_until(lambda: not any(machines.glob("old-*")), "the deletions")
            self.assertEqual(sorted(calls.read_text().split()), names)

    def test_a_failed_launch_shows_its_output_without_credentials(self):
        setup = ['echo "secret $SHEAF_SECRET"']
        with self.start(WORKERS | {"arguments": ["--allow-pyton"], "setup": setup}) as cluster:
            job = cluster.submit("small.yaml")
            cluster.wait_until(lambda: "--allow-pyton" in str(cluster.show(job)["waiting"]), "the job's reason")
            for text in ("--allow-pyton", "exit status: 2", "secret [redacted]"):
                cluster.wait_until(lambda text=text: text in cluster.run("cluster status").stdout, text)
            self.assertIn("--allow-pyton", cluster.run(f"jobs logs {job}").stdout)
            self.assertGreater(self.read_metric("sheaf_launch_failures_total"), 0)

    def test_a_stuck_launch_shows_the_providers_reason_in_full_tier(self):
        (self.directory / "machines").mkdir()
        # This machine has a launch ID of release 0.4.0.
        (self.directory / "machines/wzy3k9qv0tm-1").touch()
        command = {
            "launch": ["sh", "-c", 'printf "status: no free node\\nqueued\\n" > "machines/$SHEAF_LAUNCH_ID"'],
            "list": ["ls", "machines"],
            "diagnose": ["sh", "-c", 'cat "machines/$SHEAF_LAUNCH_ID"'],
            "terminate": ["sh", "-c", 'rm -f "machines/$SHEAF_LAUNCH_ID"'],
        }
        with self.start(WORKERS | {"boot_time": "1s"}, "command", id="test", command=command) as cluster:
            job = cluster.submit("small.yaml")
            expected = "no free node; its last output: queued"
            cluster.wait_until(lambda: expected in str(cluster.show(job)["waiting"]), "the provider's reason")
            status = cluster.read_autoscaler()
            self.assertEqual((status["failed_launch"]["state"], status["launch_failures"]), ("starting", 0))
            self.assertIn("were outdated", (cluster.root / "log").read_text())

    def test_a_query_that_lost_its_last_worker_shows_the_failed_launch_in_full_tier(self):
        self.write_job("query", 100, prepare="SELECT x, sum(y) AS y FROM rows GROUP BY x")
        with self.start(WORKERS | {"setup": ["test ! -e broken"]}) as cluster:
            (cluster.root / "hold").write_text("task 0")
            job = cluster.submit("query.yaml")
            cluster.wait_until((cluster.root / "hold.reached").exists, "a query task")
            (self.directory / "broken").touch()
            os.kill(cluster.list_launched()[0], signal.SIGKILL)
            cluster.wait_until(lambda: "`workers.setup` failed" in str(cluster.show(job)["waiting"]), "the reason")
            (cluster.root / "hold").unlink()
            (self.directory / "broken").unlink()
            cluster.finish(job)

    def test_a_crash_loop_backs_off_and_is_reported_in_full_tier(self):
        with self.start(WORKERS | {"min": 1}) as cluster:

            def wait_for_launch(number):
                line = f"-{number} state=running"
                cluster.wait_until(lambda: line in (cluster.root / "log").read_text(), f"launch {number}")
                return cluster.ask("cluster status")["workers"][0]

            cluster.run(f"cluster drain {wait_for_launch(1)['worker']}")
            worker = wait_for_launch(2)
            self.assertEqual(cluster.read_autoscaler()["launch_failures"], 0)
            for number, pause in enumerate((1, 2, 4), 3):
                killed = time.monotonic()
                os.kill(worker["pid"], signal.SIGKILL)
                worker = wait_for_launch(number)
                self.assertGreater(time.monotonic() - killed, pause)
            status = cluster.read_autoscaler()
            self.assertRegex(status["problem"], "3 times in a row.*SIGKILL")
            self.assertIn("joined", status["failed_launch"]["log_tail"])

            cluster.run("namespaces create a --allow .")
            cluster.run("roles grant ada viewer --namespace a")
            token = cluster.root / "token"
            token.touch(mode=0o600)
            token.write_text(cluster.ask("tokens create --user ada")["token"])
            status = cluster.ask(f"cluster status --api-token-file {token}")["autoscaler"]
            self.assertEqual(status["failed_launch"]["log_tail"], "")

    def test_the_spending_limit_pauses_a_job_until_it_is_raised(self):
        with self.start(PRICED | {"min": 1}) as cluster:
            expected = cluster.ask("run small.yaml --workers 1")["model"]["sha256"]
            with cluster.held_job("small.yaml") as job:
                limit = cluster.read_autoscaler()["monthly_spending"] + 3
                cluster.change_workers(monthly_spending_limit=limit)
                cluster.wait_for_workers(0)
            cluster.change_workers()
            cluster.wait_until(lambda: "spending limit" in str(cluster.show(job)["waiting"]), "the reason")
            self.assertIn("monthly_spending_limit", cluster.run("submit small.yaml", code=1).stderr)
            self.assertEqual((cluster.root / "log").read_text().count('state=starting machine=""'), 1)
            self.assertGreaterEqual(self.read_metric("sheaf_monthly_spending"), limit)
            self.assertAlmostEqual(self.read_metric("sheaf_monthly_spending_limit"), limit)

            cluster.change_workers(monthly_spending_limit=100_000)
            self.assertEqual(cluster.finish(job)["result"]["model"]["sha256"], expected)

    def test_the_spending_limit_stops_a_worker_inside_a_query_task_in_full_tier(self):
        (self.directory / "code").mkdir()
        write_gate(self.directory / "code")
        code = "import fault_gate\n\n\ndef same(x):\n    fault_gate.wait()\n    return x\n"
        (self.directory / "code/functions.py").write_text(code)
        functions = {"same": {"call": "functions:same", "returns": "int64"}}
        prepare = "SELECT same(x) AS x, sum(y) AS y FROM rows GROUP BY 1"
        self.write_job("code", 100, python={"code": "code"}, functions=functions, prepare=prepare)
        with self.start(PRICED | {"monthly_spending_limit": 20, "arguments": ["--allow-python"]}) as cluster:
            with cluster.blocked_job("code.yaml") as (job, _, _):
                cluster.wait_for_workers(0)
            cluster.wait_until(lambda: "spending limit" in str(cluster.show(job)["waiting"]), "the reason")
            print(f"spent {cluster.read_autoscaler()['monthly_spending']:.1f} of 20")
            cluster.change_workers(monthly_spending_limit=100_000)
            cluster.finish(job)

    def test_a_hard_budget_stops_a_job_and_then_launches_nothing(self):
        with self.start(PRICED, options="--hard-budgets") as cluster:
            cluster.run("namespaces create a --allow . --monthly-budget 0.001")
            (cluster.root / "hold").write_text("train 2")
            job = cluster.submit("small.yaml", "--namespace a")
            self.assertIn("stopped, because namespace a has spent", cluster.finish(job, "failed")["error"])
            self.assertEqual(self.read_metric('sheaf_budget{tenant="a"}'), 0.001)
            self.assertGreater(self.read_metric('sheaf_budget_spent{tenant="a"}'), 0.001)

            cluster.wait_for_workers(0)
            for command in ("data profile small.csv", "plan small.yaml"):
                self.assertIn("budget of 0.001", cluster.run(f"{command} --remote --namespace a", code=1).stderr)
            self.assertEqual(self.read_metric("sheaf_workers_joined_total"), 1)

    def test_previews_and_queries_in_a_pager_are_charged_in_full_tier(self):
        with self.start(PRICED | {"min": 1}, options="--hard-budgets") as cluster:

            def read_cost():
                return self.read_metric('sheaf_budget_spent{tenant="a"}')

            cluster.run("namespaces create a --allow . --monthly-budget 100000")
            # A machine is priced from the first sample that knows it.
            cluster.wait_until(lambda: self.read_metric("sheaf_monthly_spending") > 0, "a machine")
            cluster.run("data head small.csv --remote --namespace a")
            cluster.wait_until(lambda: read_cost() > 0, "the preview's cost")

            # The result must exceed the buffers of the connection.
            query = "SELECT a.x, repeat(CAST(b.y AS VARCHAR), 5000) AS text FROM t a, t b"
            options = ["--table", "t=small.csv", "--addr", cluster.addresses[0], "--namespace", "a", "-o", "csv"]
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            with subprocess.Popen(
                [PROGRAM, "sql", query, *options], cwd=self.directory, env=cluster.environment, **pipes
            ) as pager:
                cluster.wait_until(
                    lambda: any("client" in str(row["waiting"]) for row in cluster.ask("jobs list --queries")),
                    "the query to wait for its client",
                )
                cluster.run(f"namespaces update a --monthly-budget {read_cost() + 4}")
                failed = 'sheaf_queries_ended_total{outcome="failed"}'
                cluster.wait_until(lambda: self.read_metric(failed) == 1, "the query to use up the budget")
                self.assertIn(b"of its budget", pager.communicate()[1])
                self.assertEqual(pager.returncode, 1)

    def test_a_job_that_cannot_run_lets_the_cluster_stop_and_resumes_in_full_tier(self):
        self.write_python_job()
        for arguments in ([], ["--allow-pyton"]):
            with self.start(WORKERS | {"arguments": arguments}, shutdown_after_idle="10s") as cluster:
                job = cluster.submit("code.yaml", "--allow-python")
                self.assertEqual(cluster.coordinators[1].wait(120), 0)
                self.assertEqual(cluster.list_launched(), [])
                cluster.change_workers(arguments=["--allow-python"])
                cluster.finish(job)
                self.assertIn("the idle cluster stops", cluster.run(f"jobs logs {job}").stdout)
