"""The release check and CI's rotating part, on a tiny Cargo project whose build script only writes a wheel."""

import json
import re
import shutil
import signal
import subprocess

from tiny_project import HANG, ProjectCase, create_module

LIBRARY = """
//! ```
//! assert!(!std::path::Path::new("target/fail").exists(), "the example is wrong");
//! ```
#[cfg(test)]
mod tests {
    use std::{env::var, fs::read_to_string, path::Path, process::Command};
    #[test]
    fn a_environment() {
        assert_eq!(read_to_string(var("SHEAF_TEST_PROGRAM").unwrap()).unwrap(), "program");
        assert!(Path::new(&var("SHEAF_TEST_WHEEL").unwrap()).exists() && var("SHEAF_BLESS").is_err());
        assert_eq!(["SHEAF_REQUIRE_TOOLS", "SEED"].map(|name| var(name).unwrap()), ["1", "7"]);
    }
    #[test]
    #[ignore]
    fn b_script() {
        assert!(Command::new("sh").arg("target/script").status().unwrap().success(), "the script failed");
    }
}
"""
MANIFEST = """
package = {name = "tiny", edition = "2021"}
lib = {path = "client/src/lib.rs"}
bin = [{name = "sheaf", path = "client/src/main.rs", test = false}]
[workspace]
"""
END_TO_END = """
[[test]]
name = "end_to_end"
path = "tests/tests/main.rs"
"""
BUILD = """#!/bin/sh -e
echo "$@" >>target/builds
for directory; do :; done
mkdir -p target/a.data/scripts
printf program >target/a.data/scripts/sheaf
python3 -m zipfile --create "$directory/a.whl" target/a.data
sh target/script
"""
FILES = {
    ".cargo/config.toml": 'env.SEED = "7"',
    "Cargo.toml": MANIFEST,
    "Cargo.lock": 'version = 4\n[[package]]\nname = "tiny"\nversion = "0.0.0"',
    "client/src/main.rs": "fn main() {}",
    "client/src/lib.rs": LIBRARY,
    "deploy/build.sh": BUILD,
    "deploy/check-glibc.sh": "#!/bin/sh\ntest ! -e target/new-glibc",
    "deploy/vm/bundle.sh": '#!/bin/sh\ntest ! -e target/reject && cp "$1" "$2"',
    "docs/guide.md": "",
    "tests/python/test_a.py": create_module(
        ["def test_program(self): assert open(os.environ['SHEAF_PROGRAM']).read() == 'program'"]
    ),
    "tests/python/test_page.py": create_module(["def test_page(self): pass"], 'PAGE = "docs/guide.md"'),
    "tests/python/test_upgrade_full.py": create_module(
        ["def test_old(self): subprocess.run(os.environ['SHEAF_TEST_OLD_PROGRAM'], check=True)"]
    ),
}
CHECK = "deploy/check_release.py"
RUST = f"{CHECK} run --only rust --jobs 1"
RESULTS = "release.jsonl"


class ReleaseCase(ProjectCase):
    def setUp(self):
        super().setUp()
        self.write(FILES)
        self.append("tests/runner/modules.py", "NEED_PREVIOUS_RELEASE = ['test_upgrade_full']\n")
        self.env["SHEAF_BLESS"] = "1"

    def commit(self):
        script = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a"
        subprocess.run(script, shell=True, cwd=self.root, env=self.env, check=True)


class ReleaseCheck(ReleaseCase):
    def test_parts_run_on_two_machines_with_a_docs_commit_between_them(self):
        self.commit()
        tag = re.search(r'PREVIOUS_RELEASE = "(.+)"', self.read(CHECK))[1]
        subprocess.run(["git", "tag", tag], cwd=self.root, env=self.env, check=True)
        self.check(f"{CHECK} build --dist ../dist", 0)
        self.assertRegex(self.read("target/builds"), r"\A--publish --wheel \S+\n\Z")
        self.check(f"{CHECK} run --dist ../dist --part 1/3", 0, "3 passed, 0 failed")
        self.check(f"{CHECK} run --dist ../dist --part 2/3", 0, "needs the previous release", "1 passed, 0 failed")
        self.check(f"{CHECK} summary", 1, "NOT RUN test_a (1)", "4 passed, 0 failed, 2 not run")

        subprocess.run(["git", "clone", "-q", "first", "second"], cwd=self.folder, env=self.env, check=True)
        self.root = self.folder / "second"
        self.write({"docs/other.md": "new", "README.md": "new"})
        self.commit()
        (self.folder / "dist/sheaf").chmod(0o644)
        self.check(f"{CHECK} run --dist ../dist --part 3/3", 0, "2 passed, 0 failed")
        self.check(f"{CHECK} summary", 1, "NOT RUN all Rust tests")
        for _ in range(2):
            self.check(f"{CHECK} summary ../first/test-results/{RESULTS}", 0, "\n6 passed, 0 failed\n")
        self.assertEqual(len(self.read_results(RESULTS)), 6)
        self.assertFalse((self.root / "target").exists(), "nothing needs a build on this machine")
        self.check(f"{CHECK} summary --incremental", 1, "0 passed")

        self.write({"docs/guide.md": "new"})
        self.check(f"{CHECK} summary", 1, "NOT RUN test_page (1)", "5 passed, 0 failed, 1 not run")
        self.write({"python/README.md": "The wheel contains this page."})
        self.check(f"{CHECK} summary", 1, "5 passed")
        self.check(f"{CHECK} run --dist ../dist test_page", 1, "was built from other sources")
        self.append("client/src/main.rs", "// changed")
        self.check(f"{CHECK} summary", 1, "0 passed")
        self.check(f"{CHECK} summary --any-sources", 0, "6 passed")

        self.write({"tests/durations.json": '{"test_deleted": 1}'})
        self.check(f"{CHECK} durations", 0, "refreshed 6 entries")
        rust = {"doctests", "tiny/tiny", "tiny/tiny tests::b_script"}
        python = {"test_a", "test_page", "test_upgrade_full.Cases.test_old"}
        self.assertEqual(set(json.loads(self.read("tests/durations.json"))), rust | python)

    def test_parts_are_balanced_and_keep_the_time_limit(self):
        minutes = {"test_1": 30, "test_2": 30, "test_3": 30, "test_4": 30, "tiny/tiny": 30, "doctests": 30}
        self.write({f"tests/python/test_{number}.py": FILES["tests/python/test_a.py"] for number in "1234"})
        self.write({"tests/durations.json": json.dumps({name: 60 * value for name, value in minutes.items()})})
        plan = self.check(f"{CHECK} parts", 0)
        expected = [("rust", "42"), ("rust", "42"), ("python", "24"), ("python", "35"), ("python", "35")]
        self.assertEqual(re.findall(r"(rust|python) +about (\d+)", plan), expected)
        self.check(f"{CHECK} run --list --part 4/4", 1, "4 parts are too few to keep each within 45 minutes; use 5")
        self.check(f"{CHECK} run --part 6/5", 2, "expected I/N")
        listed = [self.check(f"{CHECK} run --list --part {number}/5", 0) for number in range(1, 6)]
        names = re.findall(r"^(?:default|full) +(.+)", "".join(listed), re.MULTILINE)
        self.assertEqual((len(names), len(set(names))), (10, 10))

    def test_failures_are_kept(self):
        self.check(f"{CHECK} build --incremental", 0)
        self.assertRegex(self.read("target/builds"), r"\A--wheel \S+\n\Z")
        self.check(f"{CHECK} run a_env", 0, "1 passed, 0 failed")
        self.write({"target/script": "printf stray; false", "target/fail": ""})
        self.check(RUST, 1, "1 passed, 2 failed")
        first, script, doctests = self.read_results(RESULTS)
        self.assertEqual(first["build"], "incremental")
        self.assertIn("the script failed", script["output"])
        self.assertIn("the example is wrong", doctests["output"])

        self.write({"target/script": "sleep 600 & kill -9 $PPID"})
        self.check(f"{RUST} --rerun-failed b_script", 1, "ended with status -9")
        self.write({"target/script": ""})
        (self.root / "target/fail").unlink()
        self.check(RUST, 1, "1 passed, 2 failed")
        previous = shutil.which("true")
        self.check(f"{CHECK} run --rerun-failed --previous {previous}", 0, "6 passed (2 after failing earlier)")
        self.check(f"{CHECK} summary --incremental", 0, "FAILED EARLIER doctests")

    def test_an_interrupted_check_resumes(self):
        self.check(f"{CHECK} build", 0)
        self.write({"target/script": HANG})
        for number, status in [(signal.SIGKILL, -9), (signal.SIGINT, 130)]:
            self.interrupt(RUST, number, status, lambda: self.read_results(RESULTS))

        self.write({"target/script": ""})
        self.append(f"test-results/{RESULTS}", '{"test": "incomplete')
        self.check(RUST, 0, "3 passed, 0 failed")
        self.assertEqual(len(self.read_results(RESULTS)), 3)

    def test_a_rejected_or_changed_build_does_not_count(self):
        for name, script in {"new-glibc": "wheel.sh", "reject": "bundle.sh"}.items():
            self.write({f"target/{name}": ""})
            self.check(f"{CHECK} build", 1, f"{script} failed")
            (self.root / "target" / name).unlink()
        self.write({"target/script": "echo >>client/src/main.rs"})
        self.check(f"{CHECK} build", 1, "have changed during the build")
        self.check(RUST, 1, "has no build.json")

        self.write({"target/script": "", "tests/data/rows.csv": ""})
        self.check(f"{CHECK} build", 0)
        self.check(f"{RUST} typo", 1, "contains 'typo'")
        for file in ["tests/data/rows.csv", "$SHEAF_TEST_WHEEL"]:
            self.write({"target/script": f"echo x >{file}"})
            self.check(f"{RUST} b_script", 0, "have changed during the run")
            self.write({"tests/data/rows.csv": ""})
            self.check(f"{CHECK} summary", 1, "0 passed")
        self.check(RUST, 1, "a.whl has changed since it was built")


class RotatingPart(ReleaseCase):
    def test_the_sources_choose_among_short_tests_with_a_duration(self):
        self.replace("Cargo.toml", 'name = "sheaf"', 'name = "sheaf-under-test"')
        self.append("Cargo.toml", END_TO_END)
        modules = ["mod slow { #[test] #[ignore] fn case() {} }", "mod z_python { #[test] #[ignore] fn case() {} }"]
        self.write({"tests/tests/main.rs": "\n".join(modules), "tests/python/deep_learning.py": ""})
        case = "def test_case(self): assert os.environ['SHEAF_PROGRAM'].endswith('debug/sheaf-under-test')"
        short = [f"test_{number}_full" for number in range(6)]
        for name in [*short, "test_long_full", "test_new_full", "test_power_failure_full"]:
            self.write({f"tests/python/{name}.py": create_module([case])})
        self.write({"tests/python/test_torch_full.py": create_module([case], "import deep_learning")})
        rotate = ".ci/rotating_tests.py"
        self.check(rotate, 1, "no test of the full tier has a short recorded duration")

        seconds = {f"{name}.Cases.test_case": 25 for name in [*short, "test_torch_full", "test_power_failure_full"]}
        seconds |= {"test_long_full.Cases.test_case": 31, "test_upgrade_full.Cases.test_old": 1, "test_a": 1}
        seconds |= {"tiny/tiny tests::b_script": 200, "tiny/end_to_end slow::case": 31}
        self.write({"tests/durations.json": json.dumps(seconds | {"tiny/end_to_end z_python::case": 1})})
        outputs = [self.check(f"{rotate} --part {number}", 0, f"part {number} of 2") for number in (1, 2)]
        expected = [*(f"{name}.Cases.test_case" for name in short), "tiny/tiny tests::b_script"]
        self.assertEqual(sorted(re.findall(r"^passed .* s  (.+)", "".join(outputs), re.MULTILINE)), expected)

        def choose():
            return re.search(r"to repeat it, run: \S+ --part (\d)", self.check(f"{rotate} --list", 0))[1]

        first = choose()
        self.write({"docs/guide.md": "new"})
        self.assertEqual(choose(), first)
        # Each change moves to the other part with a probability of one half.
        for _ in range(40):
            self.append("tests/python/test_a.py", "\n")
            if choose() != first:
                return
        self.fail("the part does not depend on the sources")
