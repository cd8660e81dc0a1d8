//! The Python wheel in `SHEAF_TEST_WHEEL`: it is installed in a clean virtual environment, and used outside the
//! repository to run the demo, the README's examples and the notebooks.
#![expect(clippy::unwrap_used, reason = "tests")]

#[cfg(target_os = "linux")]
mod glibc;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use sheaf_tests::python::{LOCK_FILE, notebook_python};
use sheaf_tests::tools::report_skip;

/// Runs a command and checks that it succeeds.
fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{command:?}\n{}\n{}", to_text(&output.stdout), to_text(&output.stderr));
    output
}

#[test]
#[ignore = "full tier"]
fn the_wheel_runs_the_demo_and_the_notebooks() {
    let Some(wheel) = std::env::var_os("SHEAF_TEST_WHEEL").map(PathBuf::from) else {
        report_skip("needs the absolute path of a wheel in SHEAF_TEST_WHEEL; deploy/check_release.py builds and tests one");
        return;
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (home, work) = (folder.path().join("env"), folder.path().join("work"));
    std::fs::create_dir(&work).unwrap();
    // The distribution named `sheaf` on PyPI is another project, and models logged to MLflow require this one by name.
    let file_name = wheel.file_name().unwrap().to_string_lossy().into_owned();
    assert!(file_name.starts_with(concat!("sheaf_ml-", env!("CARGO_PKG_VERSION"), "-")), "{file_name}");
    let listing = run(Command::new("python3").args(["-m", "zipfile", "--list"]).arg(&wheel));
    assert!(!String::from_utf8_lossy(&listing.stdout).contains(".pyc"), "the wheel contains bytecode from the checkout");
    run(Command::new("python3").args(["-m", "venv"]).arg(&home));
    let python = home.join("bin/python");
    // Install only the wheel and its dependencies.
    run(Command::new(&python).args(["-m", "pip", "install", "--quiet", "--no-compile", "--constraint", LOCK_FILE]).arg(&wheel));

    let path = std::env::join_paths([home.join("bin"), "/usr/bin".into(), "/bin".into()]).unwrap();
    let user = |program: &Path| {
        let mut command = Command::new(program);
        command.current_dir(&work).env_clear().env("PATH", &path).env("HOME", &work);
        command
    };
    let demo = run(user(&home.join("bin/sheaf")).args(["demo", "card-fraud", "--rows", "20000"]));
    assert!(String::from_utf8_lossy(&demo.stdout).contains("card-fraud"));
    let script = "import sheaf; print(sheaf.sql('SELECT 6 * 7 AS answer').to_pylist(), sheaf.__version__)";
    let output = run(user(&python).args(["-c", script]));
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), format!("[{{'answer': 42}}] {}", env!("CARGO_PKG_VERSION")));

    // The examples and notebooks need pandas and other packages, which come from the tests' own environment.
    let site = "import sysconfig; print(sysconfig.get_path('purelib'))";
    let others = String::from_utf8(run(Command::new(notebook_python()).args(["-c", site])).stdout).unwrap();
    run(user(&python).env("PYTHONPATH", others.trim()).arg(root.join("tests/python/readme_examples.py")));
    let execute = "import sys, nbformat, nbclient; nbclient.NotebookClient(nbformat.read(sys.argv[1], 4), timeout=900).execute()";
    for entry in std::fs::read_dir(root.join("examples/notebooks")).unwrap() {
        let notebook = entry.unwrap().path();
        run(user(&python).env("PYTHONPATH", others.trim()).args(["-c", execute]).arg(&notebook));
    }
    assert!(work.join("churn.yaml").exists(), "the notebook saves its job");
}
