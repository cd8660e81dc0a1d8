"""Python functions that call a paid endpoint: limits, retries, and results that are never paid for twice."""

import collections
import json
import threading
import time
from pathlib import Path

import pandas as pd
from endpoint_case import EndpointCase
from standing_cluster import list_descendants


class Limits(EndpointCase):
    def test_the_rate_holds_on_three_workers_while_one_is_replaced_in_full_tier(self):
        cluster, rate = self.start_cluster(3), 50
        self.write_prompts(range(600))
        job = cluster.submit(self.write_job("function", rate_limit=f"{rate}/s", batch_size=10))
        cluster.wait_until(lambda: len({call.worker for call in self.endpoint.calls}) == 3, "calls of three workers")
        cluster.kill(cluster.workers[0])
        cluster.add_worker()
        cluster.finish(job)
        self.read_answers()

        # A request arrives some time after its turn, which lets a few more into a window.
        times = [call.time for call in self.endpoint.calls]
        busiest = max(sum(start <= other < start + 2 for other in times) for start in times)
        self.assertLessEqual(busiest, 2 * rate + 10)
        self.assertGreater(busiest, rate)

    def test_concurrency_retries_and_rate_of_one_worker(self):
        self.start_cluster(1)
        self.write_prompts(range(30))
        first_calls, attempts = threading.Barrier(5), collections.Counter()

        def accept(prompt, number):
            if number <= first_calls.parties:
                first_calls.wait(60)
            attempts[prompt] += 1
            return prompt != "p7" or attempts[prompt] == 3

        self.endpoint.accepts = accept
        self.run_job(self.write_job("table", concurrency=5, retries=2))
        self.read_answers()
        self.assertEqual(self.endpoint.most_in_flight, 5)
        self.assertCountEqual(self.endpoint.take_prompts(), [*self.prompts, "p7", "p7"])

        self.endpoint.accepts = lambda *_: True
        self.run_job(self.write_job("function", "ask_blocking", rate_limit="1800/min"))
        self.assertGreater(self.endpoint.calls[-1].time - self.endpoint.calls[0].time, 0.8)

    def test_asynchronous_classes_and_generators(self):
        self.start_cluster(1)
        self.prompts = ["p1", "p2"]
        pd.DataFrame({"prompt": self.prompts, "language": "de"}).to_parquet(self.directory / "prompts.parquet")
        for call in ("Client", "ask_in_parts"):
            with self.subTest(call):
                self.run_job(self.write_job("table", call, deterministic=False))
                self.assertCountEqual(self.endpoint.take_prompts(), list(self.read_answers()))

    def test_a_limit_asks_for_at_most_one_batch(self):
        cluster = self.start_cluster(2)
        self.write_prompts(range(1000))
        for kind, call, settings, requests in [
            ("table", "ask_batch", {"batch_size": 32}, 32),
            ("table", "ask_batch", {"batch_size": 32, "max_error_fraction": 0.1}, 32),
            ("table", "ask", {"deterministic": False}, 3),
            ("function", "ask", {}, 3),
        ]:
            with self.subTest(kind=kind, **settings):
                line = f"sql --job {self.write_job(kind, call, **settings)} -o csv 'SELECT answer FROM answers LIMIT 3'"
                self.assertEqual(len(cluster.run(line).stdout.split()), 1 + 3)
                self.assertCountEqual(self.endpoint.take_prompts(), self.prompts[:requests])
        self.assertEqual(list(cluster.root.glob("store/query-batches/*")), [])

    def test_mistakes_in_full_tier(self):
        self.start_cluster(1)
        self.write_prompts(range(10))
        total = "SELECT max(ask(prompt)) AS answer FROM prompts"
        for kind, settings, message in [
            ("function", {"rate_limit": 10}, "such as 600/min"),
            ("function", {"rate_limit": "0/s"}, "such as 600/min"),
            ("function", {"deterministic": True}, "needs `deterministic: false`"),
            ("function", {"call": "ask_blocking", "concurrency": 4}, "define the function with `async def`"),
            ("function", {"prepare": total}, "call it in the SELECT list of a subquery"),
            ("table", {"by": "prompt", "retries": 1}, "applies to batches, not to groups"),
            ("table", {"call": "ask_reversed", "keep_results": True}, "`prompt` in another order"),
        ]:
            with self.subTest(kind=kind, **settings):
                done = self.run_job(self.write_job(kind, **settings), code=None)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(message, " ".join((done.stdout + done.stderr).split()))


class Samples(EndpointCase):
    def test_a_row_is_sampled_once_and_each_process_draws_other_numbers(self):
        cluster = self.start_cluster(2)
        self.write_prompts(range(200))
        line = f"sql --job {self.write_job('function', 'Sample', batch_size=10)} -o csv"
        once = "SELECT answer FROM answers WHERE length(answer) BETWEEN 1 AND 19"
        answers = [answer for _ in range(2) for answer in cluster.run(f"{line} '{once}'").stdout.split()[1:]]
        self.assertEqual(len(set(answers)), 400)

        for twice in [
            "SELECT ask(prompt) FROM prompts WHERE length(ask(prompt)) > 4",
            "WITH z AS (SELECT prompt AS p FROM prompts WHERE length(ask(prompt)) > 4) SELECT ask(p) FROM z",
            "SELECT (SELECT count(*) FROM prompts WHERE length(prompt) < length(a.answer)) AS n FROM answers a",
            "SELECT length(ask(prompt)) BETWEEN 3 AND 6 AS is_short FROM prompts",
            "SELECT prompt FROM prompts WHERE length(ask(prompt)) BETWEEN 3 AND 6",
            "SELECT * FROM answers WHERE length(prompt) = 2 UNION ALL SELECT * FROM answers",
        ]:
            with self.subTest(twice):
                done = cluster.run(f"{line} '{twice}'", code=None)
                self.assertIn("could ask it twice", " ".join(done.stderr.split()))

        preview = cluster.run("data head ask.yaml --after features", code=2)
        self.assertIn("choose the number with --fit-rows", " ".join(preview.stderr.split()))


class StoredResults(EndpointCase):
    def test_a_failed_row_does_not_repeat_the_others(self):
        cluster = self.start_cluster(1)
        self.write_prompts(range(100))
        self.endpoint.accepts = lambda prompt, _: prompt != "p80"
        job = cluster.submit(self.write_job("function"))
        self.assertIn("for the input 'p80'", cluster.finish(job, "failed")["error"])
        self.endpoint.accepts = lambda *_: True
        cluster.run(f"jobs retry {job} --watch")
        self.read_answers()
        self.assertCountEqual(self.endpoint.take_prompts(), [*self.prompts, "p80"])

        self.endpoint.accepts = lambda prompt, _: prompt != "p80"
        self.run_job(self.write_job("table", keep_results=True), code=1)
        self.run_job(self.write_job("table", keep_results=True, max_error_fraction=0.1))
        rows = pd.read_parquet(self.directory / "out").set_index("prompt")
        self.assertEqual(rows.error.dropna().to_dict(), {"p80": "OSError: status 429"})
        self.assertCountEqual(self.endpoint.take_prompts(), [*self.prompts, "p80"])

    def test_a_retry_after_too_many_failed_rows_asks_only_for_those(self):
        cluster = self.start_cluster(1)
        self.write_prompts(range(100))
        self.endpoint.accepts = lambda _, number: number <= 90
        job = cluster.submit(self.write_job("table", max_error_fraction=0.01))
        self.assertIn("max_error_fraction", cluster.finish(job, "failed")["error"])
        failed = self.endpoint.take_prompts()[90:]
        cluster.run(f"jobs retry {job} --watch")
        self.read_answers()
        self.assertCountEqual(self.endpoint.take_prompts(), failed)

    def test_finished_rows_are_saved_while_another_one_hangs(self):
        cluster, released = self.start_cluster(1), threading.Event()
        self.addCleanup(released.set)
        self.write_prompts(range(20))
        self.endpoint.accepts = lambda prompt, _: prompt != "p3" or released.wait()
        job = cluster.submit(self.write_job("function"))
        cluster.wait_until(lambda: list(cluster.root.glob("store/jobs/*/results/python/*.0")), "saved rows")
        cluster.run(f"jobs cancel {job}")
        cluster.finish(job, "cancelled")
        released.set()
        cluster.run(f"jobs retry {job} --watch")
        self.read_answers()
        self.assertLess(len(self.endpoint.calls), 2 * len(self.prompts))

    def test_reordered_rows_are_not_kept_although_their_key_has_another_name_and_type(self):
        self.start_cluster(1)
        rows = pd.DataFrame({"id": range(3), "prompt": ["p", "pp", "ppp"]})
        rows.astype({"id": "int32"}).to_parquet(self.directory / "prompts.parquet")
        settings = {"returns": {"number": "int64", "answer": "utf8"}, "keep_results": True}
        self.run_job(self.write_job("table", "mirror", **settings))
        done = self.run_job(self.write_job("table", "sort_by_length", **settings), code=None)
        self.assertIn("`id` in another order", " ".join((done.stdout + done.stderr).split()))

    def test_kept_results_serve_the_next_job_until_they_are_removed(self):
        self.check_kept_results("function", "ask", rows=500)

    def test_kept_results_of_batches_with_indexes_in_full_tier(self):
        self.check_kept_results("table", "ask_batch", rows=3000, batch_size=10)
        self.assertTrue(list(self.cluster.root.glob("store/kept-results/*/*/indexes/*")))

    def check_kept_results(self, kind, call, rows, **settings):
        cluster = self.start_cluster(2)
        job_file = self.write_job(kind, call, keep_results=True, **settings)
        self.write_prompts(number for number in range(rows) if number % 100)
        self.run_job(job_file)
        before = self.read_answers()
        self.assertCountEqual(self.endpoint.take_prompts(), self.prompts)

        # The new rows are scattered, so nearly every batch changes.
        self.write_prompts(range(rows))
        self.run_job(job_file)
        self.assertLessEqual(before.items(), self.read_answers().items())
        self.assertCountEqual(self.endpoint.take_prompts(), self.prompts[::100])

        results = f"store results --store {cluster.root}/store"
        [kept] = cluster.ask(results)
        self.assertEqual((kept["function"], kept["rows"]), (f"llm:{call}", rows))
        cluster.run(f"{results} --remove llm:other", code=3)
        self.assertEqual(cluster.ask(f"{results} --remove {kept['id'][:12]}"), [kept])
        self.assertEqual(cluster.ask(results), [])
        self.run_job(job_file)
        self.assertEqual(len(self.endpoint.take_prompts()), rows)

    def test_kept_results_belong_to_one_namespace_and_one_version_in_full_tier(self):
        cluster = self.start_cluster(1)
        for name in ("red", "blue"):
            cluster.run(f"namespaces create {name} --allow {self.directory} --allow-python")
        self.write_prompts(range(20))

        def count_requests(namespace, **settings):
            self.run_job(self.write_job("table", keep_results=True, **settings), f"--namespace {namespace}")
            return len(self.endpoint.take_prompts())

        # Namespaces that were never created share one store.
        namespaces = ["red", "blue", "green", "yellow"]
        self.assertEqual([count_requests(namespace) for namespace in 2 * namespaces], 4 * [20] + 4 * [0])
        self.assertEqual(count_requests("red", concurrency=2, retries=1, batch_size=7), 0)
        self.assertEqual(count_requests("red", arguments={"model": "large"}), 20)
        with (self.directory / "src/llm.py").open("a") as code:
            code.write("VERSION = 2\n")
        self.assertEqual(count_requests("red"), 20)

        files = {"path": f"{cluster.root}/store/namespaces/red/kept-results", "format": "files"}
        self.assertTrue(list(Path(files["path"]).glob("red/*/segments/*")))
        (self.directory / "read.yaml").write_text(json.dumps({"version": 1, "name": "read", "tables": {"f": files}}))
        done = cluster.run("sql --job read.yaml --namespace blue 'SELECT path FROM f'", code=None)
        self.assertRegex(" ".join(done.stderr.split()), "not allowed|outside|may not")

        for namespace, versions in [("red", 3), ("green", 1)]:
            self.assertEqual(len(cluster.ask(f"store results --namespace {namespace} --remove llm:ask")), versions)
        counts = [len(cluster.ask(f"store results --namespace {namespace}")) for namespace in namespaces]
        self.assertEqual(counts, [0, 1, 0, 1])


class Faults(EndpointCase):
    def test_a_function_survives_kills_and_a_retry_in_full_tier(self):
        self.check_faults("function", "ask")

    def test_a_table_of_batches_survives_kills_and_a_retry_in_full_tier(self):
        self.check_faults("table", "ask_batch", batch_size=32)

    def check_faults(self, kind, call, **settings):
        """10,000 sampled prompts, with three killed workers, a killed coordinator, and a quota that fails the job."""
        cluster, endpoint = self.start_cluster(3), self.endpoint
        self.write_prompts(range(10_000))
        pause_at, quota, held = 0, 9000, set()

        def accept(prompt, number):
            while number > pause_at:
                held.add(number)
                time.sleep(0.05)
            return number <= quota

        def run_until(requests):
            """Returns a worker whose request is being held."""
            nonlocal pause_at
            pause_at = requests
            number = cluster.wait_until(lambda: max(held, default=0) > requests and max(held), f"{requests} requests")
            supervisor = int(endpoint.calls[number - 1].worker)
            return next(worker for worker in cluster.list_processes() if supervisor in list_descendants(worker.pid))

        endpoint.accepts = accept
        job = cluster.submit(self.write_job(kind, call, **settings))
        for requests in (1500, 3000, 4500):
            cluster.kill(run_until(requests))
            cluster.add_worker()
        run_until(6000)
        cluster.kill(cluster.coordinators[1])
        cluster.start_coordinator(1)
        cluster.wait_until(lambda: cluster.run("cluster status", code=None).returncode == 0, "a leader")
        pause_at = 10**6
        self.assertIn("status 429", cluster.finish(job, "failed")["error"])

        quota = 10**6
        cluster.run(f"jobs retry {job} --watch")
        self.read_answers()
        print(f"{len(endpoint.calls)} requests for 10,000 rows")
        self.assertLessEqual(len(endpoint.calls), 10_500)
