"""Helpers that run the `sheaf` executable in a temporary directory."""

import contextlib
import io
import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import pyarrow as pa

PROGRAM = os.environ["SHEAF_PROGRAM"]


def stream(rows, **options):
    table = rows if isinstance(rows, pa.Table) else pa.Table.from_pandas(rows, preserve_index=False)
    sink = io.BytesIO()
    with pa.ipc.new_stream(sink, table.schema, options=pa.ipc.IpcWriteOptions(**options)) as writer:
        writer.write_table(table)
    return sink.getvalue()


class Case(unittest.TestCase):
    timeout = 300

    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)

    @classmethod
    def sheaf(cls, line, codes=(0,), given=None):
        done = subprocess.run(
            [PROGRAM, *line.split()], cwd=cls.folder, input=given, capture_output=True, timeout=cls.timeout, check=False
        )
        assert done.returncode in codes, (line, done.returncode, done.stderr.decode())
        return done

    @classmethod
    def ask(cls, line, codes=(0,)):
        return json.loads(cls.sheaf(f"{line} -o json", codes).stdout)

    @classmethod
    def write(cls, name, **sections):
        (cls.folder / f"{name}.yaml").write_text(json.dumps({"version": 1, "name": name, **sections}))

    @classmethod
    def train(cls, name, rows, **sections):
        rows.to_parquet(cls.folder / f"{name}.parquet", index=False)
        cls.write(name, tables={"rows": f"{name}.parquet"}, publish={"alias": "production"}, **sections)
        return cls.ask(f"run {name}.yaml --workers 1")

    @contextlib.contextmanager
    def served(self, line):
        """Starts `sheaf serve`, yields its URL, and asserts that it shuts down cleanly."""
        command = [PROGRAM, "serve", "--listen", "127.0.0.1:0", "--follow-every", "100ms", *line.split()]
        log = self.folder / "serve.log"
        with (
            log.open("w") as lines,
            subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, stderr=lines, text=True) as server,
        ):
            try:
                yield next(text.split()[-1] for text in server.stdout if text.startswith("listening on"))
            finally:
                server.terminate()
        self.assertEqual(server.returncode, 0, log.read_text())
