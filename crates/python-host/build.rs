//! Lists the files of the runner package, which the program embeds.

use std::path::Path;

const PACKAGE: &str = "runner/sheaf_runner";
/// The part of the Python package that a training script imports. Workers need not have the package.
const SCRIPT_API: &str = "../../python/sheaf/_script.py";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed={PACKAGE}");
    println!("cargo::rerun-if-changed={SCRIPT_API}");
    let mut entries = vec![format!(r#"("script_api.py", include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/{SCRIPT_API}")))"#)];
    for entry in std::fs::read_dir(PACKAGE)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".py") {
            entries.push(format!(r#"("{name}", include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/{PACKAGE}/{name}")))"#));
        }
    }
    entries.sort();
    Ok(std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("runner_files.rs"), format!("&[{}]", entries.join(",\n")))?)
}
