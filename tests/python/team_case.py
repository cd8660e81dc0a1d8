"""A test case with a standing cluster that the namespaces `red` and `blue` share."""

import contextlib
import shlex
import subprocess

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM, Case
from query_cluster import QueryCluster


def write_rows(path, count):
    """Writes rows with a key `id`, a feature `x` and a noisy target `y`."""
    x, noise = np.random.default_rng(1).standard_normal((2, count))
    pq.write_table(pa.table({"id": np.arange(count), "x": x, "y": 2 * x + noise}), path)


class TeamCase(Case):
    """Each namespace may access the directory of its name, and both may access `common`."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.folder = cls.folder.resolve()
        for name in ("red", "blue", "common"):
            (cls.folder / name).mkdir()
        cls.cluster = cls.enterClassContext(cls.create_cluster())
        cls.cluster.add_worker("")
        for name in ("red", "blue"):
            cls.cluster.run(f"namespaces create {name} --allow {cls.folder / name} --allow {cls.folder / 'common'}")

    @classmethod
    def create_cluster(cls):
        return QueryCluster(cls.folder, checkpoint_every="30s")

    @classmethod
    def add_user(cls, user, role, namespace):
        """Returns the option with which a command runs as the new user."""
        cls.cluster.run(f"roles grant {user} {role} --namespace {namespace}")
        file = cls.folder / f"{user}.token"
        file.touch(mode=0o600)
        file.write_text(cls.cluster.ask(f"tokens create --user {user}")["token"])
        return f"--api-token-file={file}"

    @classmethod
    def sql(cls, namespace, script, *options):
        rows = cls.cluster.query(script, f"--namespace={namespace}", *options)
        return [tuple(row.values()) for row in rows.to_pylist()]

    def assert_command_fails(self, line, message):
        """Asserts that a command fails with an error that matches a pattern, and returns the error."""
        done = self.cluster.run(line, code=None)
        error = " ".join(done.stderr.split())
        with self.subTest(line):
            self.assertNotEqual(done.returncode, 0, done.stdout)
            self.assertRegex(error, message)
        return error

    def assert_fails(self, namespace, script, message, *options):
        return self.assert_command_fails(shlex.join(["sql", script, f"--namespace={namespace}", *options]), message)

    @contextlib.contextmanager
    def start_sql(self, namespace, script, *options):
        """Yields the process of a client, and kills it afterwards."""
        command = [PROGRAM, "sql", script, f"--namespace={namespace}", *options]
        pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, cwd=self.folder, env=self.cluster.environment, **pipes) as client:
            try:
                yield client
            finally:
                client.kill()

    @contextlib.contextmanager
    def hold(self, *points):
        """Holds all work at these points, and yields the file that appears when one is reached."""
        file = self.cluster.root / "hold"
        reached = file.with_suffix(".reached")
        reached.unlink(missing_ok=True)
        file.write_text("\n".join(points))
        try:
            yield reached
        finally:
            file.unlink()

    def write_training(self, name, table, **train):
        """Writes a job that trains the model `name`, and returns its file."""
        train = {"algorithm": "gradient_boosting", "task": "regression", "trees": 3, **train}
        columns = {"target": "y", "key": "id"}
        self.write(name, tables={"rows": table}, columns=columns, train=train, publish={"alias": "live"})
        return f"{name}.yaml"

    def fit(self, namespace, job_file):
        """Runs a training job, and returns the hash of its model."""
        return self.cluster.finish(self.cluster.submit(job_file, f"--namespace {namespace}"))["result"]["model"][
            "sha256"
        ]
