"""Follows the tutorials in an empty directory, and compares each command's output with what the page shows.

A code block that follows "as `NAME`:" is saved as that file. In a `console` block, `...` matches any text within a
line, or any number of lines if it stands alone. A command that ends in `&` keeps running, and one whose comment starts
with "repeat until" is repeated.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

GUIDES = Path(__file__).resolve().parents[2] / "docs/guides"
CODE_BLOCK = re.compile(r"(?:as\s`([\w.]+)`:\n\n)?^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
TIMEOUT_SECONDS = 300


def output_matches(shown, printed):
    pattern = ""
    for line in shown:
        pattern += r"(?:.*\n)*?" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n"
    return re.fullmatch(pattern, "".join(line.rstrip() + "\n" for line in printed.rstrip().splitlines())) is not None


class Tutorials(unittest.TestCase):
    def setUp(self):
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.folder = home / "tutorial"
        self.folder.mkdir()
        (home / "sheaf").symlink_to(os.environ["SHEAF_PROGRAM"])

        environment = {name: value for name, value in os.environ.items() if not name.startswith(("SHEAF_", "XDG_"))}
        environment.update(HOME=str(home), PATH=f"{home}:{os.environ['PATH']}")
        environment.update(PYSPARK_PYTHON=sys.executable, no_proxy="127.0.0.1")
        self.shell = {"shell": True, "cwd": self.folder, "env": environment, "stdin": subprocess.DEVNULL, "text": True}

    def run_command(self, command):
        done = subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS, check=False, **self.shell)
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stderr}")
        return done.stdout

    def start_server(self, command):
        log = self.folder.with_name("server.log")
        with log.open("w") as output:
            server = subprocess.Popen(f"exec {command}", stdout=output, stderr=output, **self.shell)
        self.addCleanup(server.wait)
        self.addCleanup(server.terminate)
        return log

    def check_command(self, command, shown):
        log = self.start_server(command.removesuffix("&")) if command.endswith("&") else None
        deadline = time.monotonic() + (TIMEOUT_SECONDS if log or "# repeat until" in command else 0)
        while not output_matches(shown, printed := log.read_text() if log else self.run_command(command)):
            self.assertLess(time.monotonic(), deadline, f"`{command}` printed:\n{printed}\nThe page shows: {shown}")
            time.sleep(0.3)

    def follow(self, name):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            free_port = listener.getsockname()[1]
        page = re.sub(r"\b(7433|8080)\b", str(free_port), (GUIDES / name).read_text())
        self.assertIn("```console\n$ ", page)
        if "](sales.csv)" in page:
            shutil.copy(GUIDES / "sales.csv", self.folder)

        for file_name, language, text in CODE_BLOCK.findall(page):
            if language != "console":
                (self.folder / file_name).write_text(text)
                continue
            for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                command, *shown = step.splitlines()
                self.check_command(command, shown)

    def test_from_a_csv_file_to_a_served_model(self):
        if not shutil.which("curl"):
            self.skipTest("the tutorial's request needs curl")
        self.follow("own-data.md")

    def test_moving_a_pyspark_job(self):
        self.follow("moving-a-pyspark-job.md")

    def test_a_cluster_with_a_nightly_job(self):
        self.addCleanup(self.run_command, "test ! -d ~/.config/sheaf/clusters/team || sheaf cluster down team --yes")
        self.follow("team-cluster.md")

    def test_shown_output_may_omit_text_only_at_an_ellipsis(self):
        printed = "a\nb 1\nc\n"
        self.assertTrue(output_matches(["...", "b ...", "..."], printed))
        for shown in (["a", "b ..."], ["a", "c"], ["...", "b", "..."], ["b 1", "..."], ["...", "d"], []):
            self.assertFalse(output_matches(shown, printed), shown)
