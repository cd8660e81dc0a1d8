//! Model import: `sheaf models import` registers a model from XGBoost, LightGBM, ONNX or another Sheaf registry.

use std::path::Path;

use chrono::{SecondsFormat, Utc};
use serde_json::json;
use sheaf_job::file::is_registry_name;
use sheaf_records::canonical::hash_bytes;
use sheaf_records::documents::Documents;
use sheaf_records::exit::Exit;
use sheaf_records::foreign::{self, ImportError, Origin, Said};
use sheaf_records::portable;
use sheaf_records::registry::{Record, Registry};

use super::{print, print_json, setup};
use crate::cli::{Format, ImportArgs};
use crate::failure::Failure;

/// Maximum size of a model file.
const MOST_BYTES: u64 = 8 << 30;

/// Imports a model file and publishes it as a new version.
pub async fn import(args: ImportArgs) -> Result<Exit, Failure> {
    let shown = args.file.display();
    let size = std::fs::metadata(&args.file).map_err(|e| Failure::usage(format!("{shown}: {e}")))?.len();
    if size > MOST_BYTES {
        return Err(Failure::usage(format!("{shown} is {size} bytes, which exceeds the import limit of {MOST_BYTES} bytes")));
    }
    let bytes = std::fs::read(&args.file).map_err(|e| Failure::usage(format!("{shown}: {e}")))?;
    let name = args.name.clone().unwrap_or_else(|| named(&args.file));
    if !is_registry_name(&name) {
        return Err(Failure::usage(format!(
            "`{name}` is not a valid model name\n  hint: choose one with --name, using a-z, 0-9, `.`, `_` and `-` and starting with a letter or digit"
        )));
    }
    let store = setup::store(&args.store)?;
    let stores = setup::stores(setup::store_options(&store, &[])?)?;
    let (documents, registry) = (Documents::new(stores.clone(), &store), Registry::new(stores, &store));
    if bytes.starts_with(portable::BEGIN) {
        let record = portable::unpack(&bytes, &documents).await?;
        let name = args.name.clone().unwrap_or_else(|| record.job.name.clone());
        return taken(&args, &registry.publish(&name, record).await?);
    }
    let said = read_options(&args)?;
    let refused = |error: ImportError| Failure::usage(format!("{shown}: {}\n  hint: {}", error.message, error.hint));
    let imported = foreign::import(&bytes, &name, &said).map_err(refused)?;
    let file = args.file.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let origin = Origin { library: imported.library.clone(), file, sha256: hash_bytes(&bytes), columns: imported.inputs.clone() };
    let document = documents.put(&imported.artifact).await?;
    let now = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
    let record = registry.publish(&name, imported.record(origin, document, now)?).await?;
    let pipeline = &imported.artifact.pipeline;
    let version = record.version.unwrap_or_default();
    match args.output {
        Format::Json => {
            let mut output = json!({
                "name": name, "version": version, "sha256": record.sha256, "library": imported.library,
                "task": imported.artifact.model.task(), "columns": pipeline.inputs, "classes": pipeline.schema.classes,
                "target": pipeline.target.as_ref().map(|target| &target.column), "notes": imported.notes,
                "matrix_columns": imported.inputs,
            });
            if args.probe_values {
                output["probe_values"] = json!(imported.probe_values);
            }
            print_json(&output)
        }
        Format::Table => {
            let task = imported.artifact.model.task().name();
            let columns = pipeline.inputs.len();
            let notes: String = imported.notes.iter().map(|note| format!("note: {note}\n")).collect();
            print(&format!(
                "{name}@{version}: {}, {task}, {columns} columns\n{notes}to predict: sheaf predict {name}@{version} --input ROWS --to DIR",
                imported.library
            ))
        }
    }
}

/// Combines the metadata file with the command-line options, which take precedence.
fn read_options(args: &ImportArgs) -> Result<Said, Failure> {
    let mut said = Said::default();
    if let Some(file) = &args.metadata {
        let shown = file.display();
        let bytes = std::fs::read(file).map_err(|e| Failure::usage(format!("{shown}: {e}")))?;
        said = Said::from_json(&bytes).map_err(|e| Failure::usage(format!("{shown}: {}\n  hint: {}", e.message, e.hint)))?;
    }
    if !args.columns.is_empty() {
        said.columns.clone_from(&args.columns);
    }
    if !args.classes.is_empty() {
        said.classes.clone_from(&args.classes);
    }
    for (column, names) in &args.categories {
        said.category_types.remove(column);
        said.categories.insert(column.clone(), names.split(',').map(|name| name.trim().to_owned()).collect());
    }
    Ok(Said { target: args.target.clone(), missing: args.missing, ..said })
}

/// Prints the result of importing a model from another Sheaf registry.
fn taken(args: &ImportArgs, record: &Record) -> Result<Exit, Failure> {
    let (name, version) = (record.name.clone().unwrap_or_default(), record.version.unwrap_or_default());
    match args.output {
        Format::Json => print_json(&json!({"name": name, "version": version, "sha256": record.sha256, "library": "Sheaf"})),
        Format::Table => print(&format!("{name}@{version}: imported unchanged, with its job and metrics")),
    }
}

/// Derives a valid model name from a file name.
fn named(file: &Path) -> String {
    let stem = file.file_stem().map(|stem| stem.to_string_lossy().to_lowercase()).unwrap_or_default();
    let allowed = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
    stem.chars().map(allowed).collect::<String>().trim_start_matches(['.', '_', '-']).to_owned()
}
