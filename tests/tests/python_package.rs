//! The Python package, by its own tests: `python/tests`, over the program that is built here.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::process::Command;

use sheaf_tests::python::notebook;

fn passes(module: &str) {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("python");
    let mut tests = Command::new(notebook());
    tests.args(["-m", "unittest", module]).current_dir(package.join("tests"));
    // Bytecode is cached outside the source tree. Without a cache, every test would compile pandas and scikit-learn again.
    let bytecode = Path::new(env!("CARGO_TARGET_TMPDIR")).join("pycache");
    tests.env("PYTHONPATH", &package).env("PYTHONPYCACHEPREFIX", bytecode).env_remove("PYTHONDONTWRITEBYTECODE");
    tests.env("SHEAF_PROGRAM", env!("CARGO_BIN_EXE_sheaf-under-test"));
    let output = tests.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert!(said.contains("\nOK"), "{said}");
}

#[test]
fn frames_jobs_models_and_questions() {
    passes("test_sheaf");
}

#[test]
fn the_page_word_for_word() {
    passes("test_pages");
}

#[test]
fn served_to_the_clients_of_others() {
    passes("test_serving");
}

#[test]
fn drift_beside_scipy() {
    passes("test_monitoring");
}

#[test]
fn runs_in_mlflow() {
    passes("test_mlflow");
}

#[test]
fn estimators_among_those_of_scikit_learn() {
    passes("test_estimators");
}

#[test]
fn searches_beside_scikit_learn() {
    passes("test_tuning");
}

#[test]
fn decisions_slices_and_intervals_beside_scikit_learn_fairlearn_and_scipy() {
    passes("test_evaluation");
}
