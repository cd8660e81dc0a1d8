"""Tables, outputs and the store on a real HDFS server, whose own client checks the files."""

import json
import os
import shlex
import tempfile
from pathlib import Path
from unittest import mock

import pyarrow as pa
import pyarrow.parquet as pq
from hdfs_server import NAME_SERVICE, HdfsServer
from program import Case
from query_cluster import QueryCluster

ROOT = f"hdfs://{NAME_SERVICE}"
ROWS = pa.table({"id": range(3000), "day": [n % 3 for n in range(3000)], "y": [n * 0.3 + n % 7 for n in range(3000)]})


class HdfsCluster(QueryCluster):
    def start(self, line):
        self.environment["HADOOP_CONF_DIR"] = os.environ["HADOOP_CONF_DIR"]
        return super().start(f"{line} --allow {ROOT}")


class Hdfs(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.server = cls.enterClassContext(HdfsServer(cls.folder / "hdfs"))
        cls.enterClassContext(mock.patch.dict(os.environ, HADOOP_CONF_DIR=str(cls.folder / "hdfs/client")))
        pq.write_table(ROWS, cls.folder / "rows.parquet")
        cls.server.shell("-put", cls.folder / "rows.parquet", "/rows.parquet")

    def download(self, path):
        """Returns the rows of a directory as Hadoop's client and pyarrow read them."""
        copy = Path(self.enterContext(tempfile.TemporaryDirectory()), "copy")
        self.server.shell("-get", path, copy)
        return sorted(pq.read_table(copy)["id"].to_pylist())

    def test_the_store_gives_the_model_of_a_local_one(self):
        train = {"algorithm": "linear_regression", "target": "y"}
        hashes = set()
        for table, store in [
            ("rows.parquet", "store"),
            (f"hdfs://{self.server.address}/rows.parquet", f"{ROOT}/store"),
        ]:
            self.write("m", tables={"t": table}, train=train, publish={"alias": "best"})
            allowed = f"--allow-root hdfs://{self.server.address}"
            hashes.add(self.ask(f"run m.yaml --workers 2 --store {store} {allowed}")["model"]["sha256"])
        self.assertEqual(len(hashes), 1)
        self.sheaf(f"predict m@best --store {ROOT}/store --table t={ROOT}/rows.parquet --keep id --to {ROOT}/scores")
        self.assertEqual(self.download("/scores"), list(range(3000)))

    def test_a_commit_survives_a_kill_at_each_step(self):
        with HdfsCluster(self.folder) as cluster:

            def restart(**variables):
                cluster.kill(cluster.coordinators[1])
                with mock.patch.dict(cluster.environment, variables):
                    cluster.start_coordinator(1)
                cluster.wait_until(lambda: cluster.run("cluster status", None).returncode == 0, "a leader")

            def count_rows(path):
                return cluster.query("SELECT count(*) FROM t", f"--table=t={ROOT}/{path}")[0][0].as_py()

            cluster.add_worker("")
            for form in ["parquet", "delta"]:
                output = {"prepared": f"{ROOT}/{form}", "format": form, "mode": "append", "partition_by": ["day"]}
                self.write("copy", tables={"t": f"{ROOT}/rows.parquet"}, write=output)
                cluster.finish(cluster.submit("copy.yaml"))
                for copies, point in enumerate(["after-journal#2", "after-decision", "after-output"], 2):
                    restart(SHEAF_CRASH_AT=point)
                    job = cluster.submit("copy.yaml")
                    cluster.coordinators[1].wait(120)
                    self.assertIn(len(self.download("/parquet")) / 3000, (copies - 1, copies, 4))
                    restart()
                    cluster.finish(job)
                    self.assertEqual(count_rows(form), copies * 3000)
            self.assertEqual(self.download("/parquet"), sorted(list(range(3000)) * 4))

            script = "DELETE FROM t WHERE id >= 10; OPTIMIZE t; VACUUM t"
            cluster.run(shlex.join(["sql", script, f"--table=t={ROOT}/delta"]))
            self.assertEqual(count_rows("delta"), 40)

    def test_errors_name_their_cause(self):
        stores = json.dumps([{"prefix": ROOT, "user": "guest"}])
        self.write("denied", tables={"t": f"{ROOT}/rows.parquet"}, write={"prepared": f"{ROOT}/denied"})
        with mock.patch.dict(os.environ, SHEAF_STORES=stores):
            self.assertIn(b"Permission denied", self.sheaf("run denied.yaml --workers 1", range(1, 9)).stderr)
        for location, message in [(f"{ROOT}/missing", b"missing"), ("hdfs://unknown/t", b"HADOOP_CONF_DIR")]:
            self.assertIn(message, self.sheaf(f"data schema {location}", range(1, 9)).stderr)
