"""The user data of AWS instances on a fresh Debian, with the real cloud-init, AWS CLI, apt, pip and executable."""

import json

from aws_case import AwsCase
from root_file_system import CACHE, ensure_root_file_system
from simulated_hosts import isolate_this_process, repeating

TEXT = """it's "$HOME" `id` \\ 100% é"""
FUNCTION = """import os, pathlib, pwd
import inflection, pyarrow as pa

def describe(x: pa.Array) -> pa.Array:
    user = pwd.getpwuid(os.getuid()).pw_name
    facts = [inflection.pluralize("mouse"), user, os.environ["TEXT"], pathlib.Path("/opt/text").read_text()]
    return pa.array(["|".join(facts)] * len(x))
"""


def setUpModule():
    ensure_root_file_system()
    isolate_this_process(needs_real_root=True)


class FreshSystem(AwsCase):
    def test_a_changed_cluster_installs_python_and_runs_a_function(self):
        self.aws.system = CACHE
        self.file["coordinators"]["count"] = 1
        self.file["workers"] |= {"max": 1, "idle": "1h", "memory": "1GiB"}
        # `up` checks its own executable against the default image, and uploads it.
        del self.file["aws"]["image"], self.file["aws"]["program"]
        self.enterContext(repeating(self.aws.update_hosts))
        self.up(self.file, "--no-trial")
        self.add_state("s3://lake/data/rows.csv")

        self.file["workers"] |= {
            "environment": {"TEXT": TEXT, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": f"{self.aws.url}/packages/"},
            "setup": ['printf %s "$TEXT" >/opt/text'],
            "python": {"packages": ["inflection>=0.5"]},
        }
        self.up(self.file)
        self.check_state()

        (self.folder / "src").mkdir()
        (self.folder / "src/facts.py").write_text(FUNCTION)
        job = {"version": 1, "name": "facts", "tables": {"rows": "s3://lake/data/rows.csv"}, "python": {"code": "src/"}}
        job["functions"] = {"facts": {"call": "facts:describe", "returns": "utf8"}}
        job |= {"prepare": "SELECT facts(x) AS facts FROM rows", "write": {"prepared": "s3://lake/data/facts"}}
        (self.folder / "job.yaml").write_text(json.dumps(job))
        self.sheaf("submit job.yaml --wait --timeout 8m")
        output = self.sheaf("data head s3://lake/data/facts --remote -o json").stdout
        self.assertIn(json.dumps(f"mice|sheaf|{TEXT}|{TEXT}", ensure_ascii=False), output)
        self.down()
