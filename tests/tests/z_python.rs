//! Runs the tests that are written in Python with `tests/run_python.py`, which prints each case as it finishes.
//!
//! The runner runs as many modules at once as this binary runs tests. Tests start in alphabetical order, so the name of this
//! module makes the runner take over the cores while the last Rust tests end, instead of competing with all of them.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::process::Command;
use std::sync::Mutex;

use sheaf_tests::python::find_target_directory;

fn run_tier(tier: &str) {
    // Two runners at once would double the load.
    static RUNNER: Mutex<()> = Mutex::new(());

    let mut command = Command::new(std::env::var_os("SHEAF_PYTHON").unwrap_or_else(|| "python3".into()));
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/run_python.py")).args(["--tier", tier, "--program", crate::program()]);
    // Unlike Python, Rust knows the CPU limit of a container.
    if std::env::var_os("RUST_TEST_THREADS").is_none() {
        command.arg(format!("--jobs={}", std::thread::available_parallelism().unwrap()));
    }
    command.env("CARGO_TARGET_DIR", find_target_directory());

    let status = {
        let _guard = RUNNER.lock().unwrap();
        command.status()
    };
    let status = status.unwrap_or_else(|error| panic!("{command:?} needs Python 3.11 or later: {error}"));
    assert!(status.success(), "{command:?} failed; its output above names the cases");
}

#[test]
fn default_tier() {
    run_tier("default");
}

#[test]
#[ignore = "full tier"]
fn full_tier() {
    run_tier("full");
}
