"""A standing cluster of a given shape for ad-hoc queries."""

import contextlib
import subprocess

import pyarrow as pa
from program import PROGRAM
from standing_cluster import StandingCluster


class QueryCluster(StandingCluster):
    def run_sql(self, statement, *options):
        command = [PROGRAM, "sql", statement, *options]
        done = subprocess.run(command, cwd=self.directory, env=self.environment, capture_output=True, timeout=1800)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    def query(self, statement, *options):
        return pa.ipc.open_stream(self.run_sql(statement, *options, "-o", "arrow")).read_all()


@contextlib.contextmanager
def start_cluster(directory, workers, threads, memory):
    with QueryCluster(directory) as cluster:
        line = f"worker --join {cluster.addresses[0]} --threads {threads} --memory {memory} --allow store"
        cluster.workers += [cluster.start(line) for _ in range(workers)]
        cluster.wait_until(lambda: len(cluster.ask("cluster status")["workers"]) == workers, "the workers to join")
        yield cluster
