"""Jobs that run a training script, and the scripts that several tests share."""

import json
import subprocess
import sys
import textwrap
from unittest import mock

from program import PROGRAM
from standing_cluster import FaultCase, write_gate

IMPORTS = """\
import json, os, shutil, sys, time
from pathlib import Path

import fault_gate
import sheaf

RANK, WORLD = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])


def save(name, value):
    Path("output").mkdir(exist_ok=True)
    Path("output", name).write_text(json.dumps(value))


"""


class ScriptCase(FaultCase):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.dict("os.environ", SHEAF_WORKER_PYTHON=sys.executable))
        self.code = self.directory / "src"
        self.code.mkdir()
        self.exports = 0
        write_gate(self.code)

    def write_job(self, source, sections=None, name="tuned", **script):
        (self.code / f"{name}.py").write_text(IMPORTS + textwrap.dedent(source))
        job = {"version": 1, "name": name, "python": {"code": "src"}, "script": {"file": f"{name}.py", **script}}
        path = self.directory / f"{name}.yaml"
        path.write_text(json.dumps(job | (sections or {})))
        return path

    def sheaf(self, line, code=0):
        done = subprocess.run([PROGRAM, *line.split()], cwd=self.directory, capture_output=True, text=True, timeout=300)
        self.assertIn(done.returncode, code if isinstance(code, tuple) else (code,), done.stderr)
        return done

    def export(self, model, cluster=None):
        """Returns the folder of a model."""
        self.exports += 1
        line = f"models export {model} --format folder --out export-{self.exports}"
        if cluster:
            cluster.run(f"{line} --remote")
        else:
            self.sheaf(line)
        return self.directory / f"export-{self.exports}"

    def read_output(self, model, cluster=None):
        folder = self.export(model, cluster)
        files = (path for path in folder.rglob("*") if path.is_file())
        return {str(path.relative_to(folder)): json.loads(path.read_text()) for path in files}

    def run_script(self, source, sections=None, options="--threads 4", **script):
        """Runs a script on an embedded cluster, and returns the JSON files that it has saved."""
        result = self.sheaf(f"run {self.write_job(source, sections, **script)} {options} -o json")
        return self.read_output(json.loads(result.stdout)["job"])
