//! Pythons with what tests compare with or talk to. The tests make an environment beside what they are built into, the first
//! time that they need it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// What an environment has in it. Another list makes another folder.
struct Set {
    name: &'static str,
    packages: &'static [&'static str],
    /// What can be imported then.
    modules: &'static [&'static str],
}

/// Other judges: onnxruntime for exported models, DuckDB for queries.
const JUDGES: Set =
    Set { name: "judges", packages: &["onnxruntime==1.32.0", "duckdb==2.0.1"], modules: &["onnxruntime", "duckdb"] };

/// What people have in their notebooks, for the Python package; and what builds its wheel.
const NOTEBOOK: Set = Set {
    name: "notebook",
    packages: &[
        "pyarrow",
        "pandas",
        "polars",
        "scikit-learn",
        "pyyaml",
        "lightgbm",
        "fairlearn",
        "mlflow",
        "nbclient",
        "ipykernel",
        "maturin>=1.9,<2",
    ],
    modules: &[
        "pyarrow",
        "pandas",
        "polars",
        "sklearn",
        "yaml",
        "lightgbm",
        "fairlearn",
        "mlflow",
        "nbclient",
        "ipykernel",
        "maturin",
    ],
};

/// The interpreter with other judges: `SHEAF_PYTHON`, or one of the tests' own.
///
/// # Panics
/// If there is none and none can be made: with what to install.
pub fn python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| JUDGES.interpreter())
}

/// The interpreter with frames and scikit-learn: `SHEAF_PYTHON`, or one of the tests' own.
///
/// # Panics
/// As [`python`].
pub fn notebook() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| NOTEBOOK.interpreter())
}

impl Set {
    fn interpreter(&self) -> PathBuf {
        let Some(named) = std::env::var_os("SHEAF_PYTHON").map(PathBuf::from) else { return self.own() };
        assert!(self.is_in(&named), "SHEAF_PYTHON is {}, which lacks one of {:?}", named.display(), self.packages);
        named
    }

    fn is_in(&self, python: &Path) -> bool {
        let there = "import sys, importlib.util as u; sys.exit(any(u.find_spec(name) is None for name in sys.argv[1:]))";
        Command::new(python).args(["-c", there]).args(self.modules).output().is_ok_and(|output| output.status.success())
    }

    /// The environment beside the build, made by whoever comes first.
    fn own(&self) -> PathBuf {
        let exe = std::env::current_exe().unwrap();
        // `target/debug/deps/NAME`: cargo marks `target`, unless somebody else made it.
        let marked = exe.ancestors().find(|folder| folder.join("CACHEDIR.TAG").exists());
        let built = marked.or_else(|| exe.ancestors().nth(3)).unwrap_or(Path::new("target"));
        let versions = self.packages.iter().filter_map(|package| package.split_once("==")).map(|(_, version)| version);
        let home = built.join(["python", self.name].into_iter().chain(versions).collect::<Vec<_>>().join("-"));
        let python = home.join("bin/python");
        let lock = File::create(built.join("python.lock")).unwrap();
        lock.lock().unwrap();
        if !self.is_in(&python) {
            run(Command::new("python3").args(["-m", "venv"]).arg(&home), "needs Python 3 with venv (Debian: python3-venv)");
            let mut install = Command::new(&python);
            // What is not imported need not be compiled.
            install.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]).args(self.packages);
            run(&mut install, "needs PyPI; without it name a Python that has them in SHEAF_PYTHON");
        }
        python
    }
}

fn run(command: &mut Command, needs: &str) {
    let said = match command.output() {
        Ok(output) if output.status.success() => return,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    panic!("tests need a Python of their own; {command:?} {needs}:\n{said}");
}
