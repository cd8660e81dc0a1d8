"""The release check, on a tiny Cargo project whose packaging scripts only write files."""

import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

LIBRARY = """
//! ```
//! assert!(!std::path::Path::new("target/fail").exists(), "the example is wrong");
//! std::fs::rename("target/edited", "edited").ok();
//! ```
#[cfg(test)]
mod tests {
    use std::{env::var, fs::read_to_string, path::Path, process::Command};
    #[test]
    fn a_environment() {
        assert_eq!(read_to_string(var("SHEAF_TEST_PROGRAM").unwrap()).unwrap(), "program");
        assert!(Path::new(&var("SHEAF_TEST_WHEEL").unwrap()).exists() && var("SHEAF_CASE").is_err());
        assert!(Command::new(var("SHEAF_TEST_OLD_PROGRAM").unwrap()).status().unwrap().success());
        assert_eq!(["SHEAF_REQUIRE_TOOLS", "SEED"].map(|name| var(name).unwrap()), ["1", "7"]);
    }
    #[test]
    #[ignore]
    fn b_script() {
        assert!(Command::new("sh").arg("target/script").status().unwrap().success(), "the script failed");
    }
}
"""
FILES = {
    ".gitignore": "target",
    ".cargo/config.toml": 'env.SEED = "7"',
    "Cargo.toml": '[package]\nname = "tiny"\nedition = "2021"\n[[bin]]\nname = "sheaf"\ntest = false\n[workspace]',
    "Cargo.lock": 'version = 4\n[[package]]\nname = "tiny"\nversion = "0.0.0"',
    "src/bin/sheaf.rs": "fn main() {}",
    "src/lib.rs": LIBRARY,
    "bin/maturin": "#!/bin/sh\necho maturin 1.2.3",
    "deploy/requirements.txt": "maturin==1.2.3",
    "deploy/wheel.sh": '#!/bin/sh\necho >>target/builds; mkdir -p "$1"; printf program >"$1/sheaf"; : >"$1/a.whl"',
    "deploy/vm/bundle.sh": '#!/bin/sh\ntest -f "$1" && test ! -e target/reject',
    "deploy/check_release.py": (Path(__file__).parents[2] / "deploy/check_release.py").read_text(),
    "target/script": "",
}


def is_running(pid):
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except (FileNotFoundError, ProcessLookupError):
        return False


class ReleaseCheck(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.target = self.root / "target"
        for name, text in FILES.items():
            path = self.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)
        self.env = {name: value for name, value in os.environ.items() if name.startswith(("HOME", "RUSTUP_"))}
        self.env |= {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "CARGO_TARGET_DIR": "target"}
        self.env |= {"SHEAF_CASE": "one", "GIT_CONFIG_GLOBAL": os.devnull}
        commit = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a"
        commit += " && git tag " + re.search(r'PREVIOUS_RELEASE = "(.+)"', FILES["deploy/check_release.py"])[1]
        subprocess.run(commit, shell=True, cwd=self.root, env=self.env, check=True)

    def start(self, *arguments):
        command = [sys.executable, "deploy/check_release.py", "--threads=1", *arguments]
        with (self.target / "output").open("w") as output:
            process = subprocess.Popen(command, cwd=self.root, env=self.env, stdout=output, stderr=output)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return process

    def check(self, status, expected, *arguments):
        found = self.start(*arguments).wait(120)
        output = (self.target / "output").read_text()
        self.assertEqual(found, status, output)
        self.assertIn(expected, output)

    def wait_until(self, condition):
        deadline = time.monotonic() + 120
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)

    def read_results(self):
        (path,) = self.target.glob("release-check/*/results.jsonl")
        return [json.loads(line) for line in path.read_text().splitlines()]

    def test_failures_are_kept(self):
        self.check(1, "1 passed, 0 failed, 2 not run", "a_env")
        (self.target / "script").write_text("printf stray; false")
        (self.target / "fail").touch()
        self.check(1, "1 passed, 2 failed, 0 not run")
        first, script, doctests = self.read_results()
        self.assertEqual(first["sha256"], hashlib.sha256(b"program").hexdigest())
        self.assertIn("the script failed", script["output"])
        self.assertIn("the example is wrong", doctests["output"])

        (self.target / "script").write_text("sleep 600 & kill -9 $PPID")
        self.check(1, "ended with status -9", "--rerun-failed", "b_script")
        (self.target / "script").write_text("")
        (self.target / "fail").unlink()
        self.check(1, "1 passed, 2 failed, 0 not run")
        self.check(0, "3 passed (2 after failing earlier), 0 failed, 0 not run", "--rerun-failed")

    def test_an_interrupted_check_resumes(self):
        pid_file = self.target / "pid"
        script = "setsid env -i sleep 600 & echo $! >target/new; mv target/new target/pid; wait"
        (self.target / "script").write_text(script)
        pids = []
        for number, status in [(signal.SIGKILL, -9), (signal.SIGINT, 130)]:
            process = self.start()
            self.wait_until(lambda: pid_file.exists() and self.read_results())
            pids.append(int(pid_file.read_text()))
            pid_file.unlink()
            self.check(1, "another release check is running")
            self.assertTrue(is_running(pids[-1]))
            process.send_signal(number)
            self.assertEqual(process.wait(120), status)
        self.wait_until(lambda: not any(map(is_running, pids)))

        (self.target / "script").write_text("")
        with next(self.target.glob("release-check/*/results.jsonl")).open("a") as results:
            results.write('{"test": "incomplete')
        self.check(0, "3 passed, 0 failed, 0 not run")
        self.assertEqual(len(self.read_results()), 3)
        self.assertEqual((self.target / "builds").read_text(), "\n")

        wheel = next(self.target.glob("release-check/*/dist/a.whl"))
        wheel.write_text("another wheel")
        self.check(1, "have changed since they were built")
        wheel.unlink()
        self.check(1, "have changed since they were built")

    def test_a_rejected_executable_or_a_changed_checkout_stops_the_check(self):
        (self.target / "reject").touch()
        self.check(1, "bundle.sh failed")
        (self.target / "reject").unlink()
        self.check(1, "no test has a name that contains 'typo'", "typo")
        (self.target / "edited").touch()
        self.check(1, "0 passed, 0 failed, 3 not run", "doctests")
        (self.root / "edited").unlink()
        (self.target / "script").write_text("touch edited; git config status.showUntrackedFiles no")
        self.check(1, "0 passed, 0 failed, 3 not run", "b_script")
        self.check(1, "the checkout is not clean")
        (self.root / "edited").unlink()
        (self.target / "script").write_text("echo x >$SHEAF_TEST_WHEEL")
        self.check(1, "have changed since they were built", "b_script")
