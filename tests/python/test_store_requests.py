"""The requests that statements, scans, jobs and an idle cluster send to a real S3 server, as a proxy counts them."""

import json
import time

import deltalake
import numpy as np
import polars as pl
import pyarrow as pa
from counting_proxy import count_rounds
from delta_history import make_job_id, write_history
from latency_case import LatencyCase, encode
from standing_cluster import wait_for

MERGE = (
    "MERGE INTO t USING (SELECT 3 AS id, 7.5 AS v) s ON t.id = s.id "
    "WHEN MATCHED THEN UPDATE SET v = s.v WHEN NOT MATCHED THEN INSERT *"
)


def select_data_files(requests):
    return [
        request for request in requests if request.target.endswith(".parquet") and "_delta_log" not in request.target
    ]


def describe(requests):
    return "\n".join(f"{request.method} {request.target}" for request in requests)


class Statements(LatencyCase):
    def upload_history(self, name, versions, stored=None):
        path = self.folder / name
        write_history(path, versions, stored)
        files = [file for file in path.rglob("*") if file.is_file()]
        self.upload({f"data/{file.relative_to(self.folder)}": file.read_bytes() for file in files})
        return f"--table t=s3://lake/data/{name}"

    def query_peer(self, name, query):
        table = deltalake.DeltaTable(f"s3://lake/data/{name}", storage_options=self.describe_peer())
        return pa.table(deltalake.QueryBuilder().register("t", table).execute(query).read_all()).to_pylist()

    def test_statements_take_the_same_requests_at_10_and_at_10000_versions_in_full_tier(self):
        statements = ["INSERT INTO t VALUES (-1, 0.25)", "SELECT v FROM t WHERE id = 3", MERGE]
        counts = {}
        for versions in (10, 10_000):
            table = self.upload_history(f"t{versions}", versions, stored=10)
            for statement in statements:
                rows, requests = self.watch_sql(statement, table)
                counts[statement, versions] = requests + self.watch_cleanup()
                if statement.startswith("INSERT"):
                    self.assertLessEqual(count_rounds(requests), 25, describe(requests))
                elif statement.startswith("SELECT"):
                    self.assertEqual(rows, [{"v": 1.5}])
            changed = self.query_peer(f"t{versions}", "SELECT * FROM t WHERE id = -1 OR id = 3 ORDER BY id")
            self.assertEqual(changed, [{"id": -1, "v": 0.25}, {"id": 3, "v": 7.5}])
        for statement in statements:
            young, old = counts[statement, 10], counts[statement, 10_000]
            self.assertAlmostEqual(len(young), len(old), delta=5, msg=f"\n{describe(young)}\n\n{describe(old)}")

    def test_an_insert_that_writes_a_checkpoint_takes_at_most_25_rounds(self):
        self.cluster.run("sql \"CREATE TABLE m TBLPROPERTIES (delta.checkpointInterval = '1') AS SELECT 1 AS id\"")
        _, requests = self.watch_sql("INSERT INTO m VALUES (2)")
        self.assertIn("00001.checkpoint.parquet", describe(requests))
        self.assertLessEqual(count_rounds(requests), 25, describe(requests))

    def test_the_log_answers_a_count_and_chooses_the_files_of_a_limit(self):
        table = self.upload_history("counted", 300, stored=10)
        rows, requests = self.watch_sql("SELECT count(*) AS n, count(1) + 1 AS m FROM t", table)
        self.assertEqual((rows, select_data_files(requests)), ([{"n": 300, "m": 301}], []))
        self.assertLessEqual(len(requests), 10, describe(requests))

        rows, requests = self.watch_sql("SELECT id FROM t LIMIT 2 OFFSET 1", table)
        self.assertEqual(len(rows), 2)
        self.assertEqual(len({request.target for request in select_data_files(requests)}), 3)

    def test_a_table_that_was_replaced_by_a_younger_one_is_read_anew(self):
        table = self.upload_history("replaced", 30)
        self.assertEqual(self.watch_sql("SELECT sum(id) AS n FROM t", table)[0], [{"n": 435}])
        files = [file for file in (self.folder / "replaced").rglob("*") if file.is_file()]
        self.send("DELETE", {f"data/{file.relative_to(self.folder)}": None for file in files})
        deltalake.write_deltalake(
            "s3://lake/data/replaced", pa.table({"id": [7]}), storage_options=self.describe_peer()
        )
        self.assertEqual(self.watch_sql("SELECT sum(id) AS n FROM t", table)[0], [{"n": 7}])


class Scans(LatencyCase):
    FILES = 2000

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.values = np.random.default_rng(1).integers(1000, size=(cls.FILES, 20))
        columns = [{"id": np.arange(20) + 20 * index, "x": values} for index, values in enumerate(cls.values)]
        cls.upload({f"data/small/{index:04}.parquet": encode(rows) for index, rows in enumerate(columns)})

    def test_small_files_take_two_requests_each_and_about_the_rounds_of_polars_in_full_tier(self):
        rows, requests = self.watch_sql("SELECT sum(x) AS total FROM t", "--table t=s3://lake/data/small")
        self.assertEqual(rows, [{"total": self.values.sum()}])
        self.assertLessEqual(len(requests), 2 * self.FILES)

        scan = pl.scan_parquet("s3://lake/data/small/", storage_options=self.describe_peer(self.proxy.url))
        self.assertEqual(scan.select(pl.col("x").sum()).collect().item(), self.values.sum())
        self.assertLessEqual(count_rounds(requests), 1.5 * count_rounds(self.take_requests()))

        rows, requests = self.watch_sql("SELECT x FROM t WHERE id = 30005", "--table t=s3://lake/data/small")
        self.assertEqual(rows, [{"x": self.values[1500, 5]}])
        self.assertLessEqual(len(select_data_files(requests)), 1, describe(requests))

    def test_bounds_never_skip_a_file_with_a_matching_row(self):
        rng = np.random.default_rng(2)
        tables = []
        for index in range(12):
            numbers = rng.integers(-20, 20) + rng.integers(-3, 4, size=30)
            nulls = rng.random(30) < (1 if index == 5 else 0.2)
            columns = {
                "n": pa.array(numbers, pa.int32(), mask=nulls),
                "word": pa.array([f"{'é' * (index % 3 * 40)}{number}" for number in numbers], pa.string(), mask=nulls),
                "at": pa.array(numbers * 1500, pa.timestamp("ms"), mask=nulls),
                "day": pa.array(numbers.astype("int32"), pa.date32(), mask=nulls),
            }
            tables.append(pa.table(columns))
            content = encode(columns, row_group_size=7, write_statistics=index != 7)
            self.upload({f"data/bounds/{index:02}.parquet": content})
        rows = pl.from_arrow(pa.concat_tables(tables))
        conditions = ["n = 3", "n < -15 OR n > 18", "n IS NULL", "NOT (n > 0)", "n IN (-7, 11)", "n > 2.5", "n = 100"]
        conditions += ["word = '3'", "word > 'é'", "word LIKE '-1%'", "day = DATE '1970-01-05'"]
        conditions += ["\"at\" < TIMESTAMP '1969-12-31 23:59:45'", "\"at\" = TIMESTAMP '1970-01-01 00:00:04.5'"]
        for condition in conditions:
            query = f"SELECT count(*) AS n FROM t WHERE {condition}"
            found, _ = self.watch_sql(query, "--table t=s3://lake/data/bounds")
            self.assertEqual(found, rows.sql(query, table_name="t").to_dicts(), condition)

    def test_a_selective_filter_adds_a_request_only_for_large_row_groups_in_full_tier(self):
        values = np.random.default_rng(4).integers(2**62, size=(7, 200_000))
        columns = dict(zip("abcdefg", values, strict=True))
        select = "SELECT count(*) AS n, max(greatest(a, b, c, d, e, f, g)) AS m FROM t"
        for group_rows, added_requests in [(20_000, 0), (100_000, 2)]:
            self.upload({f"data/late{group_rows}/a.parquet": encode(columns, row_group_size=group_rows)})
            table = f"--table t=s3://lake/data/late{group_rows}"
            _, unfiltered = self.watch_sql(select, table)
            rows, filtered = self.watch_sql(f"{select} WHERE a % 1000 = 0", table)
            kept = values[:, values[0] % 1000 == 0]
            self.assertEqual(rows, [{"n": kept.shape[1], "m": kept.max()}])
            self.assertLessEqual(len(filtered), len(unfiltered) + added_requests, describe(filtered))

    def test_explain_analyze_counts_what_the_proxy_counts(self):
        # The files are larger than those that are read whole.
        values = np.random.default_rng(3).normal(size=(3, 2, 100_000))
        self.upload({f"data/large/{index}.parquet": encode({"a": a, "b": b}) for index, (a, b) in enumerate(values)})
        stages, requests = self.watch_sql("EXPLAIN ANALYZE SELECT sum(a) FROM t", "--table t=s3://lake/data/large")
        self.assertEqual(sum(stage["store_requests"] for stage in stages), len(requests), describe(requests))
        transferred = sum(request.sent_bytes + request.received_bytes for request in requests)
        self.assertEqual(sum(stage["store_bytes"] for stage in stages), transferred)
        self.assertAlmostEqual(sum(stage["store_rounds"] for stage in stages), count_rounds(requests), delta=2)
        # Planning and the task each read a footer with one request, and the task reads one column.
        reads = [request for request in select_data_files(requests) if request.method == "GET"]
        self.assertEqual(len(reads), 9, describe(requests))


class JobCase(LatencyCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        a, b, noise = np.random.default_rng(1).normal(size=(3, 4, 500))
        rows = [{"a": a[index], "b": b[index], "y": a[index] + noise[index]} for index in range(4)]
        cls.upload({f"data/rows/{index}.parquet": encode(columns) for index, columns in enumerate(rows)})

    def write_job(self, model, **sections):
        job = {"tables": {"t": "s3://lake/data/rows"}, "columns": {"target": "y"}, "publish": {"model": model}}
        self.write(model, train={"algorithm": "linear_regression"}, **job, **sections)


class Jobs(JobCase):
    def test_training_on_a_cached_table_takes_at_most_20_rounds(self):
        self.write_job("cached", split={"by": "random", "test": 0.2})
        self.cluster.run("submit cached.yaml --wait")
        output, requests = self.watch("submit cached.yaml --wait -o json")
        self.assertLessEqual(count_rounds(requests), 20, describe(requests))
        # The job cannot count the requests that store its request and its result, and those that follow them.
        counted = json.loads(output)["store_requests"]
        self.assertTrue(len(requests) - 12 <= counted["requests"] <= len(requests) - 3, (counted, describe(requests)))
        self.assertTrue(count_rounds(requests) - 6 <= counted["rounds"] <= count_rounds(requests), counted)

    def test_cleaning_takes_no_round_for_each_object_in_full_tier(self):
        documents = {f"store/objects/{index:064x}.json": b"{}" for index in range(300)}
        roots = json.dumps({"documents": [], "ended": True}).encode()
        jobs = [f"store/jobs/{make_job_id(index)}" for index in range(100)]
        self.upload(documents | {f"{job}/{name}": roots for job in jobs for name in ("needs.json", "log.jsonl")})
        time.sleep(2)
        self.take_requests()
        line = "store clean --store s3://lake/store --min-age 1ms --keep-jobs 1ms -o json"
        summary = json.loads(self.cluster.run(line).stdout)
        self.assertGreaterEqual(summary["files"], 500)
        self.assertLessEqual(count_rounds(self.take_requests()), 90)


class IdleCluster(JobCase):
    options = "--poll-every 1s"

    def watch_poll(self):
        """Returns the requests of the next poll."""

        def list_starts():
            return [index for index, request in enumerate(self.proxy.requests) if "monitor-updates" in request.target]

        self.proxy.take_requests()
        wait_for(lambda: len(list_starts()) >= 2, "two polls")
        start, end = list_starts()[:2]
        return [request for request in self.proxy.requests[start:end] if "created-once" not in request.target]

    def test_requests_do_not_grow_with_the_models_and_a_new_observation_is_found_in_full_tier(self):
        self.write_job("first")
        self.cluster.run("submit first.yaml --wait")
        self.write("check", model="first@1", tables={"t": "s3://lake/data/rows"}, monitor=True)
        self.cluster.run("submit check.yaml --wait")
        self.watch_poll()
        with_one_model = self.watch_poll()

        names = ["models/{}/000001.json", "monitor/{}/000000001.json", "monitor/{}/last.json"]
        contents = self.send("GET", {"store/" + name.format("first"): None for name in names})
        copies = zip(names, contents, strict=True)
        self.upload({"store/" + name.format(f"m{index}"): content for name, content in copies for index in range(20)})
        self.watch_poll()
        self.assertEqual(len(self.watch_poll()), len(with_one_model))

        self.cluster.run("submit check.yaml --wait")
        # Without its update file, a model waits up to 21 polls for its turn.
        for _ in range(2):
            self.proxy.take_requests()
            self.upload({"store/monitor-updates/m7": str(time.time()).encode()})
            wait_for(lambda: "monitor/m7/" in describe(self.proxy.requests), "the changed model to be read")
            self.assertLessEqual(describe(self.proxy.requests).count("monitor-updates"), 3)
        self.assertEqual(self.send("GET", {"store/monitor-updates/first": None})[0].strip(), b"2")
