//! Model import: `sheaf models import` registers a model from XGBoost, LightGBM, ONNX or another Sheaf registry.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;

use chrono::{SecondsFormat, Utc};
use serde_json::json;
use sheaf_errors::ExitReason;
use sheaf_job_spec::file::is_registry_name;
use sheaf_model_interop::import::{ImportError, ImportOptions};
use sheaf_model_interop::portable::BlobSource;
use sheaf_model_interop::{import as model_import, portable};
use sheaf_model_registry::model_origin::ImportOrigin;
use sheaf_model_registry::models::ModelRecord;
use sheaf_numeric::canonical_json::hash_bytes;

use super::target::CommandTarget;
use super::{print, print_json};
use crate::cli::{ImportArgs, OutputFormat};
use crate::error::CommandError;

/// Maximum size of another library's model file, which is held in memory.
const MAX_FILE_BYTES: u64 = 8 << 30;
const BUFFER_BYTES: usize = 1 << 20;

/// Imports a model file and publishes it as a new version.
pub async fn import(args: ImportArgs) -> Result<ExitReason, CommandError> {
    let path = args.file.display();
    let read_error = |error: std::io::Error| CommandError::usage(format!("{path}: {error}"));
    let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(&args.file).map_err(read_error)?);
    let mut bytes = Vec::new();
    file.by_ref().take(portable::MAGIC_PREFIX.len() as u64).read_to_end(&mut bytes).map_err(read_error)?;
    let name = args.name.clone().unwrap_or_else(|| model_name_from_file(&args.file));
    if !is_registry_name(&name) {
        return Err(CommandError::usage(format!(
            "`{name}` is not a valid model name\n  hint: choose one with --name, using a-z, 0-9, `.`, `_` and `-` and \
             starting with a letter or digit"
        )));
    }
    let target = CommandTarget::open(&args.command_target, &args.store).await?;
    let documents = target.local_registry.documents();
    if bytes == portable::MAGIC_PREFIX {
        let record = portable::unpack(&mut bytes.chain(file), &documents, BlobSource::File).await?;
        let name = args.name.clone().unwrap_or_else(|| record.job.name.clone());
        return print_portable_import(&args, &target.publish(&name, record).await?);
    }

    let size = file.get_ref().metadata().map_err(read_error)?.len();
    if size > MAX_FILE_BYTES {
        return Err(CommandError::usage(format!(
            "{path} is {size} bytes, which exceeds the import limit of {MAX_FILE_BYTES} bytes"
        )));
    }
    file.read_to_end(&mut bytes).map_err(read_error)?;
    let options = read_options(&args)?;
    let import_failure = |error: ImportError| CommandError::usage(format!("{path}: {}\n  hint: {}", error.message, error.hint));
    let imported = model_import::import(&bytes, &name, &options).map_err(import_failure)?;
    let file_name = args.file.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let origin = ImportOrigin {
        library: imported.library.clone(),
        file: file_name,
        sha256: hash_bytes(&bytes),
        columns: imported.inputs.clone(),
    };
    let document = documents.put(&imported.artifact).await?;
    let now = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, /* use_z */ true);
    let record = target.publish(&name, imported.record(origin, document, now)?).await?;
    let pipeline = &imported.artifact.pipeline;
    let version = record.version.unwrap_or_default();
    match args.output {
        OutputFormat::Json => {
            let mut output = json!({
                "name": name, "version": version, "sha256": record.sha256, "library": imported.library,
                "task": imported.artifact.model.task(), "columns": pipeline.inputs, "classes": pipeline.schema.classes,
                "target": pipeline.target.as_ref().map(|target| &target.column), "notes": imported.warnings,
                "matrix_columns": imported.inputs,
            });
            if args.probe_values {
                output["probe_values"] = json!(imported.probe_values);
            }
            print_json(&output)
        }
        OutputFormat::Table => {
            let task = imported.artifact.model.task().name();
            let columns = pipeline.inputs.len();
            let notes: String = imported.warnings.iter().map(|note| format!("note: {note}\n")).collect();
            print(&format!(
                "{name}@{version}: {}, {task}, {columns} columns\n{notes}to predict: sheaf predict {name}@{version} \
                 --input ROWS --to DIR",
                imported.library
            ))
        }
    }
}

/// Combines the metadata file with the command-line options, which take precedence.
fn read_options(args: &ImportArgs) -> Result<ImportOptions, CommandError> {
    let mut options = ImportOptions::default();
    if let Some(file) = &args.metadata {
        let path = file.display();
        let bytes = std::fs::read(file).map_err(|e| CommandError::usage(format!("{path}: {e}")))?;
        options = ImportOptions::from_json(&bytes)
            .map_err(|e| CommandError::usage(format!("{path}: {}\n  hint: {}", e.message, e.hint)))?;
    }
    if !args.columns.is_empty() {
        options.columns.clone_from(&args.columns);
    }
    if !args.classes.is_empty() {
        options.classes.clone_from(&args.classes);
    }
    for (column, names) in &args.categories {
        options.category_types.remove(column);
        options.categories.insert(column.clone(), names.split(',').map(|name| name.trim().to_owned()).collect());
    }
    Ok(ImportOptions { target: args.target.clone(), missing: args.missing, ..options })
}

/// Prints the result of importing a model from another Sheaf registry.
fn print_portable_import(args: &ImportArgs, record: &ModelRecord) -> Result<ExitReason, CommandError> {
    let (name, version) = (record.name.clone().unwrap_or_default(), record.version.unwrap_or_default());
    if record.has_imported_code {
        eprintln!("note: the model contains Python code, which was not run; commands that run it need `--allow-python`");
    }
    match args.output {
        OutputFormat::Json => print_json(&json!({"name": name, "version": version, "sha256": record.sha256, "library": "Sheaf"})),
        OutputFormat::Table => print(&format!("{name}@{version}: imported unchanged, with its job and metrics")),
    }
}

/// Derives a valid model name from a file name.
fn model_name_from_file(file: &Path) -> String {
    let stem = file.file_stem().map(|stem| stem.to_string_lossy().to_lowercase()).unwrap_or_default();
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
    stem.chars().map(sanitize).collect::<String>().trim_start_matches(['.', '_', '-']).to_owned()
}
