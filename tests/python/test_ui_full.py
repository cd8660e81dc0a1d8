"""The web UI in headless Chromium against a real cluster, and its page sizes with many jobs and workers.

Set `SHEAF_SCREENSHOTS` to a directory to save a picture of every page.
"""

import json
import os
import subprocess
from pathlib import Path

from browser_case import BrowserCase
from playwright.sync_api import expect
from program import PROGRAM
from ui_case import MARKUP, MAX_PAGE_BYTES, ApiClient, UiCase, UiCluster


class Browser(BrowserCase):
    def confirm(self, action, within=None):
        (within or self.page).get_by_role("button", name=action).first.press("Enter")
        self.page.get_by_role("button", name="Confirm").press("Enter")
        expect(self.page.get_by_role("dialog")).to_have_count(0)

    def test_follow_a_job_that_loses_a_worker(self):
        page, worker = self.page, self.cluster.add_worker("--name doomed")
        done = self.cluster.run(f"submit {self.write_job('long', 100_000, shard_rows=1024)}")
        link = f"{self.url}/jobs/{done.stdout.strip()}"
        self.assertIn(link, done.stderr)
        page.goto(link)
        expect(page.get_by_role("img", name="Loss by iteration")).to_be_visible()
        self.cluster.kill(worker)
        expect(page.get_by_text("doomed: lost")).to_be_visible()
        for action, state in (("Cancel job", "cancelled"), ("Retry", "running"), ("Cancel job", "cancelled")):
            self.confirm(action)
            expect(page.get_by_role("status", name="State")).to_have_text(state)

    def test_compare_two_runs(self):
        for run in self.runs:
            self.page.get_by_label(f"Select {run['job']}").check()
        self.page.get_by_role("button", name="Compare").click()
        expect(self.page.get_by_role("row", name="train.trees").get_by_role("cell")).to_have_text(
            ["train.trees", "2", "6"]
        )
        expect(self.page.get_by_role("row", name="test log_loss").get_by_role("cell").last).to_contain_text("best")

    def test_promote_and_roll_back(self):
        self.cluster.run(f"models promote demo@1 production --remote --reason '{MARKUP}'")
        self.page.goto(f"{self.url}/models/demo")
        for action, version in (("Promote", 2), ("Roll back", 1)):
            self.confirm(action)
            self.assertEqual(self.cluster.ask("models show demo@production --remote")["version"], version)
        self.page.get_by_role("link", name="Alias history").click()
        expect(self.page.get_by_text(MARKUP)).to_be_visible()

    def test_drain_a_worker(self):
        worker = self.cluster.add_worker("--name spare")
        self.page.goto(f"{self.url}/cluster")
        self.confirm("Drain", self.page.get_by_role("row", name="spare"))
        self.assertEqual(worker.wait(timeout=120), 0)
        expect(self.page.get_by_role("row", name="spare")).to_have_count(0)

    def test_a_failed_launch_and_a_spent_budget_stand_out(self):
        page, file = self.page, self.folder / "fleet.yaml"
        workers = {"min": 1, "max": 1, "price_per_hour": 3600, "monthly_spending_limit": 1e6}
        file.write_text(json.dumps({"provider": "local", "workers": workers | {"setup": [f"echo '{MARKUP}'; false"]}}))
        with UiCluster(self.folder, options=f"--autoscale {file} --worker-price 3600") as cluster:
            [link] = cluster.find_links()
            page.goto(link)
            page.get_by_role("link", name="Cluster").click()
            page.get_by_role("link", name="Machines").click()
            page.get_by_text("Last log lines").last.click()
            expect(page.locator("details[open]")).to_contain_text(MARKUP)
            expect(page.locator("#markup")).to_have_count(0)

            cluster.add_worker("")
            cluster.run(f"namespaces create default --allow {self.folder} --monthly-budget 0.001")
            cluster.finish(cluster.submit("small.yaml"))
            page.get_by_role("link", name="Usage").click()
            expect(page.get_by_role("row", name="exhausted").locator("progress.bad")).to_be_visible()
            expect(page.get_by_text("Total cost")).to_be_visible()
            page.close()

    def test_run_a_query(self):
        page = self.page
        page.get_by_role("link", name="SQL").click()
        page.get_by_label("Tables").fill(f"t={self.folder / 'rows.parquet'}")
        page.get_by_label("Statement").fill(f"SELECT count(*) AS n, '{MARKUP}' AS s FROM t")
        for _ in range(2):
            page.get_by_label("Statement").press("Control+Enter")
            expect(page.get_by_role("cell")).to_have_text(["4000", MARKUP])
            page.get_by_role("link", name="Profile").click()
            expect(page.get_by_role("img", name="Histogram of n")).to_be_visible()
            expect(page.locator("#markup")).to_have_count(0)
            # The URL keeps the statement and its tables.
            page.go_back()
            page.reload()

    def test_query_a_view_of_the_catalog(self):
        page = self.page
        self.cluster.run("sql 'CREATE VIEW answer AS SELECT 42 AS n'")
        self.addCleanup(self.cluster.run, "sql 'DROP VIEW answer'")
        page.get_by_role("link", name="SQL").click()
        page.get_by_role("button", name="default.answer").click()
        expect(page.get_by_label("Statement")).to_have_value("SELECT * FROM default.answer LIMIT 100")
        page.get_by_role("button", name="Run").click()
        expect(page.get_by_role("cell", name="42", exact=True)).to_be_visible()

    def test_cancel_a_query_from_its_plan(self):
        # Nothing reads the result, so the query cannot end.
        sql = f"SELECT *, '{MARKUP}' FROM t JOIN (SELECT DISTINCT y, round(a, 2) AS r FROM t) u USING (y)"
        command = [PROGRAM, "sql", sql, "--table", "t=rows.parquet", "-o", "csv", "--target-partitions", "2"]
        client = subprocess.Popen(command, cwd=self.folder, env=self.cluster.environment, stdout=subprocess.PIPE)
        self.addCleanup(self.enterContext(client).kill)
        self.page.goto(f"{self.url}/cluster?tab=queries")
        self.page.get_by_role("row", name="running").get_by_role("link").click()
        expect(self.page.get_by_role("group", name="Stage 1")).to_contain_text("done")
        expect(self.page.get_by_text(MARKUP)).to_be_visible()
        if folder := os.environ.get("SHEAF_SCREENSHOTS"):
            self.page.screenshot(path=Path(folder, "query.png"))
        self.confirm("Cancel query")
        expect(self.page.get_by_text("cancelled", exact=True)).to_be_visible()

    def test_edit_quotas_and_roles(self):
        self.cluster.run("namespaces create blue")
        self.page.goto(f"{self.url}/cluster?tab=namespaces")
        for action, field, value in (("Edit quotas", "Queued jobs", "37"), ("Grant role", "User", "bodil")):
            self.page.get_by_role("button", name=action).click()
            self.page.get_by_label(field).fill(value)
            self.page.get_by_role("button", name="Confirm").click()
            expect(self.page.get_by_role("cell", name=value, exact=True)).to_be_visible()
        self.confirm("Revoke", self.page.get_by_role("row", name="bodil"))
        expect(self.page.get_by_role("row", name="bodil")).to_have_count(0)

    def test_a_viewer_is_denied(self):
        self.page.goto(f"{self.api.url}/models/demo")
        self.page.get_by_label("API token").fill(self.viewer.token)
        self.page.keyboard.press("Enter")
        expect(self.page.get_by_role("button", name="Promote").first).to_be_disabled()
        session = ApiClient(self.api.url, self.page.evaluate("localStorage.getItem('sheaf.session')"))
        session.call("/models/demo/aliases", {"alias": "x", "version": 1}, 403)

    def test_every_page_fits_wide_and_narrow_screens(self):
        tune = {"trials": 4, "metric": "auc", "space": {"train.learning_rate": {"log": [0.03, 0.3]}}}
        job = self.cluster.submit(self.write_job("tuned", 4, tune=tune, prepare="SELECT DISTINCT * FROM t"))
        self.cluster.finish(job)
        self.assertEqual(self.api.call(f"/jobs/{job}/trials")["trials"]["total"], 4)
        self.assertTrue(self.api.call(f"/jobs/{job}/execution")["stages"]["items"])
        paths = ["jobs", f"compare?jobs={job},{self.runs[0]['job']}", "models", "sql"]
        for path, tabs in {
            f"jobs/{job}": "overview sql-stages tuning logs settings report",
            "models/demo": "versions monitoring",
            "models/demo/1": "overview settings model-card",
            "cluster": "overview machines queries usage namespaces triggers audit-log",
        }.items():
            paths += [f"{path}?tab={tab}" for tab in tabs.split()]
        for width, scheme in ((1360, "light"), (390, "dark")):
            self.page.set_viewport_size({"width": width, "height": 860})
            self.page.emulate_media(color_scheme=scheme)
            for index, path in enumerate(paths):
                self.page.goto(f"{self.url}/{path}", wait_until="networkidle")
                expect(self.page.get_by_text("Loading…")).to_have_count(0)
                self.assertLessEqual(self.page.evaluate("document.documentElement.scrollWidth"), width, path)
                if folder := os.environ.get("SHEAF_SCREENSHOTS"):
                    self.page.screenshot(path=Path(folder, f"{scheme}-{index:02}.png"))


class Recording(UiCase):
    def test_followers_serve_a_timeline_that_survives_a_failover(self):
        with UiCluster(self.folder, coordinators=3) as cluster:
            apis = [ApiClient.from_link(link) for link in cluster.find_links()]
            job = cluster.submit(self.write_job("long", 100_000))
            for api in apis:
                roles = sorted(node["role"] for node in api.call("/cluster")["coordinators"])
                self.assertEqual(roles, ["follower", "follower", "leader"])
            self.assertIn("worker", cluster.wait_until(lambda: api.call("/jobs")["jobs"][0]["waiting"], "a reason"))
            cluster.add_worker("")
            files = cluster.root / "store/jobs" / job
            cluster.wait_until(
                lambda: any(json.loads(file.read_text())["curve"] for file in files.glob("logs/activity-*.json")),
                "a snapshot",
            )
            leader = cluster.ask("cluster members list")["leader"]
            api = next(api for api in apis if api.call("/session")["location"] != cluster.addresses[leader - 1])
            cluster.kill(cluster.coordinators[leader])
            cluster.wait_until(lambda: cluster.show(job)["restarts"], "a new leader")

            def list_departures():
                return [lane["left_reason"] for lane in api.call(f"/jobs/{job}/execution")["timeline"]["lanes"]]

            cluster.wait_until(lambda: len(list_departures()) > 1, "work under the new leader")
            api.call(f"/jobs/{job}/cancel", {})
            cluster.wait_until(lambda: not list(files.glob("logs/*")), "the deletion of the snapshots")
            self.assertEqual(list_departures(), ["failover", None])

    def test_a_stage_reports_its_spill(self):
        # Most rows are equal, so no number of partitions makes them fit.
        weights = [9 * len(self.rows)] + [1] * (len(self.rows) - 1)
        tall = self.rows.sample(600_000, replace=True, weights=weights, random_state=1)
        tall.to_parquet(self.folder / "tall.parquet", index=False)
        prepare = "SELECT a, b, y FROM t UNION ALL SELECT b, a, y FROM t"
        file = self.write_job("tall", 1, tables={"t": "tall.parquet"}, prepare=prepare)
        job = self.cluster.ask(f"run {file} --workers 1 --threads 1 --memory 16MiB")["job"]
        stages = ApiClient.from_link(self.start_ui("--local")).call(f"/jobs/{job}/execution")["stages"]["items"]
        self.assertEqual(stages[-1]["rows"], 1_200_000, stages)
        self.assertGreater(stages[-1]["spilled_bytes"], 0, stages)


class PageSizes(UiCase):
    def test_ten_thousand_stored_jobs(self):
        job = self.runs[0]["job"]
        activity = json.loads((self.cluster.root / f"store/jobs/{job}/activity.json").read_text())
        for number in range(10_000):
            activity["overview"] |= {"id": f"{job[:21]}{number:05}", "error": "é" * 2000}
            (folder := self.folder / "many/jobs" / activity["overview"]["id"]).mkdir(parents=True)
            (folder / "activity.json").write_text(json.dumps(activity))
        api = ApiClient.from_link(self.start_ui("--store", "many"))
        self.assertEqual(api.call("/jobs?limit=100&sort=metric&search=small")["matched"], 10_000)

    def test_two_hundred_workers(self):
        cluster = self.cluster
        line = f"worker --join {cluster.addresses[0]} --threads 1 --memory 256MiB --allow store"
        cluster.workers += [cluster.start(line) for _ in range(199)]
        cluster.wait_until(lambda: len(self.api.call("/cluster")["workers"]["items"]) == 200, "the workers")

    def test_the_largest_timeline(self):
        # The coordinator's unit tests check that it records no more than this.
        job = self.runs[1]["job"]
        file = self.cluster.root / f"store/jobs/{job}/activity.json"
        activity = json.loads(self.cluster.wait_until(lambda: file.exists() and file.read_text(), "the activity"))
        lane = {
            "name": "é" * 64,
            "left_ms": activity["updated_ms"],
            "left_reason": "lost",
            "intervals": [[20] * 5] * 30,
        }
        activity["timeline"]["lanes"] = [lane | {"worker": worker} for worker in range(400)]
        activity["stages"] = [{"description": "é" * 300, "state": "done"}] * 1000
        file.write_text(json.dumps(activity))
        self.assertEqual(len(self.api.call(f"/jobs/{job}/execution")["timeline"]["lanes"]), 400)
        sizes = [len(self.api.send(f"/api/v1/jobs/{job}{part}")[1]) for part in ("", "/execution")]
        self.assertLess(sum(sizes), MAX_PAGE_BYTES)
