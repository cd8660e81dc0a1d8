//! Driver discovery: finds the shared library of an ADBC driver by its path, its manifest or its Python wheel.

use std::path::{Path, PathBuf};
use std::process::Command;

use adbc_core::options::AdbcVersion;
use adbc_core::{LOAD_FLAG_SEARCH_ENV, LOAD_FLAG_SEARCH_SYSTEM, LOAD_FLAG_SEARCH_USER};
use adbc_driver_manager::ManagedDriver;

use crate::error::ExtractError;

/// The drivers that Apache Arrow publishes as `adbc-driver-NAME` on PyPI.
const WHEELS: [&str; 5] = ["postgresql", "sqlite", "snowflake", "bigquery", "flightsql"];

/// Prints the directory of a package without importing it, and without searching the current directory.
const FIND_PACKAGE: &str = "import sys; sys.path = [entry for entry in sys.path if entry]; import importlib.util; \
     print(importlib.util.find_spec(sys.argv[1]).submodule_search_locations[0], end='')";

/// Loads the driver with this name or absolute path.
pub fn load(name: &str) -> Result<ManagedDriver, ExtractError> {
    let flags = LOAD_FLAG_SEARCH_ENV | LOAD_FLAG_SEARCH_USER | LOAD_FLAG_SEARCH_SYSTEM;
    let open = |name: &Path| ManagedDriver::load_from_name(name, None, AdbcVersion::V110, flags, None);
    let error = match open(Path::new(name)) {
        Ok(driver) => return Ok(driver),
        Err(error) => error,
    };
    if !WHEELS.contains(&name) {
        return Err(ExtractError::Invalid(format!(
            "cannot load the ADBC driver `{name}` ({}); set `driver` to one of {}, to the name of an installed driver manifest, or \
             to the absolute path of a driver's library",
            error.message,
            WHEELS.join(", ")
        )));
    }

    let package = format!("adbc_driver_{name}");
    let python = find_interpreter();
    match Command::new(&python).args(["-c", FIND_PACKAGE, package.as_str()]).output() {
        Ok(output) if output.status.success() => {
            Ok(open(Path::new(&format!("{}/lib{package}.so", String::from_utf8_lossy(&output.stdout))))?)
        }
        // Without a wheel, the system may still have the library.
        _ => open(Path::new(&package)).map_err(|_| {
            ExtractError::Invalid(format!(
                "the ADBC driver `{name}` is not installed; run `{} -m pip install adbc-driver-{name}` on every worker",
                python.display()
            ))
        }),
    }
}

/// Returns the interpreter of the workers, or else that of the environment in which Sheaf is installed.
fn find_interpreter() -> PathBuf {
    let configured = std::env::var_os("SHEAF_WORKER_PYTHON").filter(|path| !path.is_empty()).map(PathBuf::from);
    let sibling = std::env::current_exe().ok().map(|program| program.with_file_name("python3")).filter(|path| path.exists());
    configured.or(sibling).unwrap_or_else(|| PathBuf::from("python3"))
}
