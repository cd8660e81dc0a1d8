"""Runs the job and the Python code of the README in the current directory, and compares the output that it shows."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import sheaf

ROOT = Path(__file__).parents[2]


def find_block(language, uses_pyspark=False):
    blocks = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / "README.md").read_text(), re.M | re.S)
    (block,) = (block for block in blocks if ("pyspark" in block) == uses_pyspark)
    return block


def run_examples():
    shutil.copytree(ROOT / "examples/breast-cancer", "examples/breast-cancer", dirs_exist_ok=True)
    Path("job.yaml").write_text(find_block("yaml"))
    command, *shown = find_block("console").splitlines()
    arguments = shlex.split(command.removeprefix("$ sheaf "))
    printed = subprocess.run([sheaf.program(), *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout
    missing = [line for line in shown if line != "..." and line not in printed.splitlines()]
    assert not missing, f"the README shows {missing}, but the job printed:\n{printed}"
    names = {}
    exec(compile(find_block("python"), "README.md", "exec"), names)
    assert len(names["scored"]) == len(names["cells"])


if __name__ == "__main__":
    run_examples()
