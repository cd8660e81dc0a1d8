"""Default worker memory, queries on workers with little memory, and the number of shuffle partitions."""

import contextlib
import json
import os
import re
import subprocess
import time
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM, Case

# With 64 MiB, a worker runs one task at a time, which gets 32 MiB.
SMALL = "--workers 1 --threads 64 --memory 64MiB"
AMPLE = "--workers 2 --threads 1 --memory 4GiB"
SORTED_ON_DISK = "sorting it on disk"


class LoggedCase(Case):
    def logged(self, *arguments):
        """Runs the program, and returns its standard output and its log."""
        env = {**os.environ, "SHEAF_LOG": "info"}
        done = subprocess.run(
            [PROGRAM, *arguments], cwd=self.folder, env=env, capture_output=True, text=True, timeout=300, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout, done.stderr

    def table(self, name, **columns):
        pq.write_table(pa.table(columns), self.folder / f"{name}.parquet", row_group_size=10_000)
        return pd.DataFrame(columns)

    def prepare(self, name, shape, **sections):
        """Runs a job, and returns its prepared rows in order, its result and its log."""
        self.write(name, write={"prepared": name}, **sections)
        output, log = self.logged("run", f"{name}.yaml", "-o", "json", *shape.split())
        return self.read(name), json.loads(output), log

    def read(self, name):
        return pa.concat_tables(map(pq.read_table, sorted((self.folder / name).glob("*.parquet")))).to_pandas()

    def assert_same_rows(self, found, expected):
        columns = list(expected.columns)
        found, expected = (rows[columns].sort_values(columns, ignore_index=True) for rows in (found, expected))
        pd.testing.assert_frame_equal(found, expected, check_dtype=False)


class DefaultMemory(Case):
    def memory_of_workers(self, options):
        """Returns the `--memory` with which an embedded cluster starts each worker."""
        command = [PROGRAM, "cluster", "start", "--no-context", "--until-eof", "-o", "json", "--pid-file", "pids"]
        with subprocess.Popen(
            [*command, *options.split()], cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as cluster:
            cluster.stdout.readline()
            lines = [Path(f"/proc/{pid}/cmdline").read_text() for pid in (self.folder / "pids").read_text().split()]
            cluster.communicate()
        return [int(re.search("--memory\0([0-9]+)", line)[1]) for line in lines]

    def test_the_workers_share_most_of_the_machine(self):
        machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        [single] = self.memory_of_workers("--workers 1")
        # A cgroup may lower it.
        self.assertLessEqual(single, 0.7 * machine)
        self.assertEqual(self.memory_of_workers("--workers 3"), [single // 3] * 3)
        self.assertEqual(self.memory_of_workers("--workers 2 --memory 100MiB"), [100 << 20] * 2)


class OversizedBuckets(LoggedCase):
    def test_identical_rows_are_sorted_on_disk_and_train_the_same_model(self):
        # Most rows are identical, so that no number of hash bits could split their bucket.
        random = np.random.default_rng(5)
        x = np.where(np.arange(1500) < 1200, 0.5, random.normal(size=1500))
        rows = self.table("rows", x=x, y=x + random.normal(size=1500) * (x != 0.5) > 0, note=["n" * 150] * 1500)
        self.table("copies", copy=np.arange(100))
        job = {
            "tables": {"rows": "rows.parquet", "copies": "copies.parquet"},
            "prepare": "SELECT x, y, note FROM rows CROSS JOIN copies",
            "columns": {"target": "y", "ignore": "note"},
            # The split depends on the row ids, which number identical rows.
            "split": {"test": 0.3},
            "train": {"algorithm": "logistic_regression", "l2": 0.01},
            "evaluate": {"metrics": ["log_loss"]},
        }
        small, small_result, small_log = self.prepare("small", SMALL, **job)
        ample, ample_result, ample_log = self.prepare("ample", AMPLE, **job)
        self.assertIn(SORTED_ON_DISK, small_log)
        self.assertNotIn(SORTED_ON_DISK, ample_log)
        self.assert_same_rows(small, rows.loc[rows.index.repeat(100)])
        pd.testing.assert_frame_equal(small, ample)
        self.assertEqual(small_result["model"]["sha256"], ample_result["model"]["sha256"])

    def test_ranking_queries_stay_whole_in_a_bucket_that_is_sorted_on_disk(self):
        random = np.random.default_rng(6)
        searches = self.table("searches", q=np.arange(40), taste=random.normal(size=40))
        items = self.table("items", item=np.arange(500), x=random.normal(size=500))
        job = {
            "tables": {"searches": "searches.parquet", "items": "items.parquet"},
            "prepare": "SELECT *, CAST(taste * x > 0 AS INT) AS y, repeat(CAST(q % 10 AS VARCHAR), 6000) AS text"
            " FROM searches CROSS JOIN items",
            "columns": {"target": "y", "query": "q", "key": ["q", "item"], "ignore": "text"},
            "shard_rows": 1200,
            "train": {"algorithm": "gradient_boosting", "task": "ranking", "trees": 2},
        }
        results = []
        for name, shape in [("ranked_small", SMALL), ("ranked_ample", AMPLE)]:
            self.write(name, write={"features": name}, **job)
            output, log = self.logged("run", f"{name}.yaml", "-o", "json", *shape.split())
            self.assertEqual(SORTED_ON_DISK in log, shape == SMALL)
            results.append((self.read(name), json.loads(output)["model"]["sha256"]))
        (small, small_hash), (ample, ample_hash) = results
        self.assert_same_rows(small, searches.merge(items, how="cross")[["q", "item"]])
        self.assertEqual((small.q.diff() != 0).sum(), 40)
        pd.testing.assert_frame_equal(small, ample)
        self.assertEqual(small_hash, ample_hash)


class FewerTasks(LoggedCase):
    def test_an_operator_that_cannot_spill_gets_all_query_memory(self):
        # One list cannot spill. These 40 MB and the space for the result exceed one task's share of 51 MiB.
        self.table("texts", text=[f"{n:04}" * 2500 for n in range(4000)])
        sql = "SELECT cardinality(collect_set(text)) AS texts, count(*) AS n, min(text) > '' AS filled FROM texts"
        # A single worker would run the query as one task from the start.
        shape = ["--workers", "2", "--threads", "64", "--memory", "1GiB"]
        output, log = self.logged("sql", "--table", "texts=texts.parquet", "-o", "json", *shape, sql)
        self.assertEqual(json.loads(output), {"texts": 4000, "n": 4000, "filled": True})
        self.assertIn("one task per worker at a time", log)


class ValuesThatResembleErrors(LoggedCase):
    def test_a_cell_gives_a_cast_error_whatever_it_contains(self):
        for value in ["Resources exhausted", "input changed: x", "failed to fetch shuffle data: x"]:
            self.table("cells", m=["1", value])
            for workers in (1, 2):
                with self.subTest(value=value, workers=workers):
                    query = ["SELECT sum(CAST(m AS INT)) FROM t", "--table=t=cells.parquet", f"--workers={workers}"]
                    options = {"cwd": self.folder, "env": os.environ | {"SHEAF_LOG": "info"}, "timeout": self.timeout}
                    done = subprocess.run(
                        [PROGRAM, "sql", *query], capture_output=True, text=True, check=False, **options
                    )
                    self.assertNotEqual(done.returncode, 0)
                    self.assertRegex(done.stderr, f"(?m)^error.*query: Cannot cast string '{value}' to value of Int32")
                    self.assertNotRegex(done.stderr, "out of memory|is run again|is restarted|worker excluded")


class RemoteBlocks(LoggedCase):
    @contextlib.contextmanager
    def process(self, name, line, **env):
        env = {**os.environ, "SHEAF_CONFIG_DIR": str(self.folder / "config"), **env}
        with (
            (self.folder / f"{name}.log").open("w") as log,
            subprocess.Popen(
                [PROGRAM, *line.split()], cwd=self.folder, stdout=subprocess.PIPE, stderr=log, text=True, env=env
            ) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    def test_blocks_of_an_expanding_join_are_streamed(self):
        rows = self.table("rows", id=np.arange(400), note=[f"{n:03}" * 400 for n in range(400)])
        copies = self.table("copies", copy=np.arange(100))
        tables = {"rows": "rows.parquet", "copies": "copies.parquet"}
        self.write("remote", tables=tables, prepare="SELECT * FROM rows CROSS JOIN copies", write={"prepared": "out"})
        with contextlib.ExitStack() as stack:
            line = "coordinator --listen 127.0.0.1:0 --state state --store store --allow ."
            coordinator = stack.enter_context(self.process("coordinator", line, TMPDIR=str(self.folder)))
            address = next(line.split()[-1] for line in coordinator.stdout if line.startswith("listening on"))
            for name in "ab":
                # Workers with different temporary folders read each other's blocks over the network.
                (self.folder / name).mkdir()
                line = f"worker --join {address} --secret-file state/secret --allow . --threads 1 --memory 64MiB"
                env = {"TMPDIR": str(self.folder / name), "SHEAF_LOG": "sheaf_sql_distributed=debug"}
                stack.enter_context(self.process(name, line, **env))
            connect, deadline = f"--addr {address} --secret-file state/secret", time.monotonic() + 60
            # A query has two partitions as soon as both workers take tasks.
            explain = ["sql", "--explain", "--table", "t=rows.parquet", *connect.split(), "SELECT DISTINCT id FROM t"]
            while "], 2)" not in self.logged(*explain)[0]:
                self.assertLess(time.monotonic(), deadline)
            self.sheaf(f"submit remote.yaml --watch {connect}")
        self.assert_same_rows(self.read("out"), rows.merge(copies, how="cross"))
        self.assertIn("streaming a large", "".join((self.folder / f"{name}.log").read_text() for name in "ab"))


class ShufflePartitions(LoggedCase):
    def partitions(self, sql, memory="64GiB"):
        shape = ["--workers", "1", "--threads", "64", "--memory", memory]
        plan, _ = self.logged("sql", "--explain", "--table", "t=t.parquet", *shape, sql)
        return max(int(count) for count in re.findall(r"Hash\(\[.*?\], ([0-9]+)\)", plan))

    def test_the_partition_count_depends_on_the_data_size(self):
        self.table("t", id=np.arange(20_000), few=np.arange(20_000) % 2)
        expanding = "SELECT a.id, sum(a.id * b.id) FROM t a JOIN t b ON {} GROUP BY a.id"
        self.assertEqual(self.partitions(expanding.format("a.id = b.id")), 8)
        # Each of these joins gives 200 million rows.
        self.assertEqual(self.partitions(expanding.format("a.few = b.few")), 64)
        self.assertEqual(self.partitions(expanding.format("a.id < b.id")), 64)
        # More partitions than task slots would not run at once.
        self.assertEqual(self.partitions(expanding.format("a.few = b.few"), memory="2GiB"), 18)


class SelectiveFilter(LoggedCase):
    def test_all_workers_write_the_rows_of_one_task(self):
        random = np.random.default_rng(7)
        x = random.normal(size=50_000).round(3)
        columns = {"id": np.arange(50_000), "x": x, "y": x + random.normal(size=50_000) > 1.8}
        rows = self.table("narrow", **columns)
        # A column that the query does not read makes the same rows too large for one task.
        self.table("padded", **columns, padding=[random.bytes(200).hex() for _ in x])
        for key in [{"key": "id"}, {"ignore": "id"}]:
            found = []
            for table in ["narrow", "padded"]:
                name = f"{table}_{next(iter(key))}"
                prepared, result, _ = self.prepare(
                    name,
                    AMPLE,
                    tables={"t": f"{table}.parquet"},
                    params={"least": 1.3},
                    prepare="SELECT id, x, y FROM t WHERE x > $least",
                    columns={"target": "y", **key},
                    split={"test": 0.3},
                    train={"algorithm": "logistic_regression", "l2": 0.01},
                )
                log = (self.folder / ".sheaf/jobs" / result["job"] / "log.jsonl").read_text()
                self.assertEqual("query stage" in log, table == "padded")
                found.append((prepared, result["model"]["sha256"]))
            self.assert_same_rows(found[1][0], rows[rows.x > 1.3])
            pd.testing.assert_frame_equal(found[0][0], found[1][0])
            self.assertEqual(found[0][1], found[1][1])
