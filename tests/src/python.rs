//! Python environments for the tests. Each is created in the target directory on first use, with the versions that
//! `tests/requirements.lock` pins.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The versions of all Python packages. It is passed to pip as a constraints file.
pub const LOCK_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/requirements.lock");

/// The packages of one environment.
struct PythonEnvironment {
    name: &'static str,
    packages: &'static [&'static str],
    /// The import names of the packages.
    modules: &'static [&'static str],
}

/// Reference implementations: ONNX Runtime for exported models and DuckDB for queries.
const REFERENCE_ENVIRONMENT: PythonEnvironment =
    PythonEnvironment { name: "judges", packages: &["onnxruntime", "duckdb"], modules: &["onnxruntime", "duckdb"] };

/// The libraries of a typical notebook, for testing the Python package, and `maturin` for building its wheel.
const NOTEBOOK_ENVIRONMENT: PythonEnvironment = PythonEnvironment {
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
        "jsonschema",
        "ipykernel",
        "maturin",
        "deltalake",
        "duckdb",
        "onnxruntime",
        "skl2onnx",
        "tokenizers",
        "statsmodels",
        "clarabel",
        "lifelines",
        "openpyxl",
        "xlwt",
        if cfg!(target_os = "linux") { "xgboost-cpu" } else { "xgboost" },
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
        "jsonschema",
        "ipykernel",
        "maturin",
        "deltalake",
        "duckdb",
        "onnxruntime",
        "skl2onnx",
        "tokenizers",
        "statsmodels",
        "clarabel",
        "lifelines",
        "openpyxl",
        "xlwt",
        "xgboost",
    ],
};

/// Spark and other large reference implementations, which only the full tier needs. Spark also needs Java.
const SPARK_ENVIRONMENT: PythonEnvironment = PythonEnvironment {
    name: "spark",
    packages: &[
        "pyspark",
        "implicit",
        "pyarrow",
        "pandas",
        "polars",
        "scikit-learn",
        "statsmodels",
        "clarabel",
        "networkx",
        "gensim",
        "duckdb",
    ],
    modules: &[
        "pyspark",
        "implicit",
        "pyarrow",
        "pandas",
        "polars",
        "sklearn",
        "statsmodels",
        "clarabel",
        "networkx",
        "gensim",
        "duckdb",
    ],
};

/// The browser tests of the web UI, which also need Chromium.
const BROWSER_ENVIRONMENT: PythonEnvironment = PythonEnvironment {
    name: "browser",
    packages: &["playwright", "jsonschema", "pandas", "pyarrow"],
    modules: &["playwright", "jsonschema", "pandas", "pyarrow"],
};

/// Returns a Python interpreter that has ONNX Runtime and DuckDB. It is `SHEAF_PYTHON` if that is set, and otherwise a
/// virtual environment that the tests create.
///
/// # Panics
/// If the packages are missing and cannot be installed. The message explains what is required.
pub fn reference_python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| REFERENCE_ENVIRONMENT.interpreter())
}

/// Like [`reference_python`], but the interpreter has pandas, Polars, scikit-learn and other notebook libraries.
///
/// # Panics
/// If the packages are missing and cannot be installed.
pub fn notebook_python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| NOTEBOOK_ENVIRONMENT.interpreter())
}

/// Like [`reference_python`], but the interpreter has PySpark.
///
/// # Panics
/// If the packages are missing and cannot be installed.
pub fn spark_python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| SPARK_ENVIRONMENT.interpreter())
}

/// Like [`reference_python`], but the interpreter has Playwright.
///
/// # Panics
/// If the packages are missing and cannot be installed.
pub fn browser_python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| BROWSER_ENVIRONMENT.interpreter())
}

impl PythonEnvironment {
    fn interpreter(&self) -> PathBuf {
        let Some(configured) = std::env::var_os("SHEAF_PYTHON").map(PathBuf::from) else { return self.ensure_virtualenv() };
        assert!(
            self.is_installed_in(&configured),
            "SHEAF_PYTHON is {}, which lacks one of {:?}",
            configured.display(),
            self.packages
        );
        configured
    }

    fn is_installed_in(&self, python: &Path) -> bool {
        let check_script = "import sys, importlib.util as u; sys.exit(any(u.find_spec(name) is None for name in sys.argv[1:]))";
        Command::new(python).args(["-c", check_script]).args(self.modules).output().is_ok_and(|output| output.status.success())
    }

    /// Returns the interpreter of the environment in the target directory. The first caller creates the environment, or
    /// replaces it if the packages or the lock file have changed.
    fn ensure_virtualenv(&self) -> PathBuf {
        let exe = std::env::current_exe().unwrap();
        // The executable is `target/debug/deps/NAME`. Cargo puts `CACHEDIR.TAG` in `target`, unless the directory
        // already existed.
        let tagged = exe.ancestors().find(|folder| folder.join("CACHEDIR.TAG").exists());
        let target_dir = tagged.or_else(|| exe.ancestors().nth(3)).unwrap_or(Path::new("target"));
        let venv = target_dir.join(format!("python-{}", self.name));
        let (python, stamp) = (venv.join("bin/python"), venv.join("installed.txt"));
        let expected_stamp = format!("{:?}\n{}", self.packages, std::fs::read_to_string(LOCK_FILE).unwrap());
        let lock = File::create(target_dir.join(format!("python-{}.lock", self.name))).unwrap();
        lock.lock().unwrap();
        if !(std::fs::read_to_string(&stamp).is_ok_and(|installed| installed == expected_stamp) && self.is_installed_in(&python))
        {
            let requirement = "needs Python 3.11 or later with venv (Debian: python3-venv)";
            run_setup_command(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&venv), requirement);
            let mut install = Command::new(&python);
            // Only the modules that a test imports get compiled, on their first import.
            install.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]);
            install.args(["--constraint", LOCK_FILE]).args(self.packages);
            run_setup_command(
                &mut install,
                "needs PyPI and Python 3.11 or later; or set SHEAF_PYTHON to an interpreter that has these packages",
            );
            // The stamp is written last, so that an interrupted installation is repeated.
            std::fs::write(&stamp, expected_stamp).unwrap();
        }
        python
    }
}

fn run_setup_command(command: &mut Command, requirement: &str) {
    let error_text = match command.output() {
        Ok(output) if output.status.success() => return,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    panic!("failed to create the tests' Python environment; {command:?} {requirement}:\n{error_text}");
}
