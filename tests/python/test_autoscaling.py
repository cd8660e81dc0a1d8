"""Autoscaling with local workers, and usage accounting and budgets."""

import json

from elastic_cluster import ElasticCase, ElasticCluster
from standing_cluster import StandingCluster

WORKERS = {"max": 3, "idle": "1s", "threads": 1, "memory": "1GiB"}


class AutoscalingTest(ElasticCase):
    def test_jobs_queries_and_previews_each_wake_one_worker(self):
        with ElasticCluster(self.directory, provider="local", workers=WORKERS) as cluster:
            expected = cluster.ask("run small.yaml --workers 1")["model"]["sha256"]
            self.assertEqual(cluster.lifetimes, {})
            done = cluster.run("submit small.yaml --watch -o json")
            self.assertEqual(json.loads(done.stdout)["model"]["sha256"], expected)
            self.assertIn("starting 1 worker", done.stderr)
            for command in ("sql 'SELECT max(x) FROM t' --table t=small.csv", "data head small.csv -n 20"):
                cluster.wait_for_workers(0)
                self.assertIn("16", cluster.run(f"{command} --addr {cluster.addresses[0]}").stdout)
            cluster.wait_for_workers(0)
            self.assertEqual((cluster.root / "log").read_text().count("worker joined"), 3)
            self.assertIsNone(cluster.ask("usage")["total"]["cost"])
            refusal = cluster.run("namespaces create a --allow . --monthly-budget 5", code=2)
            self.assertIn("--worker-price", refusal.stderr)

    def test_a_waiting_job_shows_why_no_worker_starts_in_full_tier(self):
        command = {"launch": ["sh", "-c", "echo sold out >&2; exit 75"], "list": ["true"], "terminate": ["true"]}
        with ElasticCluster(self.directory, provider="command", id="test", command=command, workers=WORKERS) as cluster:
            job = cluster.submit("small.yaml")
            cluster.wait_until(lambda: "sold out" in str(cluster.show(job)["waiting"]), "the provider's error")
            self.assertIn("sold out", cluster.run("cluster status").stdout)
            self.assertEqual(cluster.ask("usage")["total"]["worker_seconds"], 0)

    def test_usage_and_budgets_on_a_fixed_cluster(self):
        # At this price, a second costs 2.
        with StandingCluster(self.directory, options="--worker-price 7200") as cluster:
            cluster.run("namespaces create a --allow . --monthly-budget 0.001 --max-running-jobs 1")
            first, queued = (cluster.submit("small.yaml", "--namespace a") for _ in range(2))
            cluster.add_worker("")
            summary = cluster.finish(first)
            usage = summary["usage"]
            self.assertLess(usage["worker_seconds"], (summary["ended_ms"] - summary["submitted_ms"]) / 1000)
            self.assertAlmostEqual(usage["cost"], 2 * usage["worker_seconds"])
            self.assertIn("budget of 0.001", cluster.finish(queued, "failed")["error"])

            cluster.kill(cluster.coordinators[1])
            cluster.start_coordinator(1)
            cluster.wait_until(lambda: cluster.run("cluster status", code=None).returncode == 0, "a leader")
            query = f"sql 'SELECT max(x) FROM t' --table t=small.csv --addr {cluster.addresses[0]}"
            for command in ("submit small.yaml", query):
                self.assertIn("budget of 0.001", cluster.run(f"{command} --namespace a", code=1).stderr)
            cluster.finish(cluster.submit("small.yaml"))
            self.assertEqual([entry["namespace"] for entry in cluster.ask("usage")["namespaces"]], ["a", "default"])

            token = cluster.root / "token"
            token.touch(mode=0o600)
            token.write_text(cluster.ask("tokens create --user ada")["token"])
            cluster.run("roles grant ada viewer --namespace a")
            report = cluster.ask(f"usage --api-token-file {token}")
            self.assertAlmostEqual(report["total"]["cost"], usage["cost"])
            self.assertEqual(([job["job"] for job in report["jobs"]], report["idle"]), ([first], None))
            cluster.run(f"usage --api-token-file {token} --namespace default", code=4)

            cluster.run("namespaces update a --monthly-budget unlimited")
            cluster.run(f"{query} --namespace a")
            cluster.wait_until(
                lambda: cluster.ask("usage --namespace a")["total"]["cost"] > report["total"]["cost"],
                "the query's usage",
            )
            self.assertEqual(cluster.ask("usage --month 2001-01")["total"]["worker_seconds"], 0)
            self.assertIn("YYYY-MM", cluster.run("usage --month 2001-13", code=2).stderr)
