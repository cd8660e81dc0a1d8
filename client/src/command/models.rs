//! Model registry commands: `sheaf models list`, `show`, `card` and `export`. They read the store directly and need no
//! coordinator.

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Value, json};
use sheaf_records::artifact::Artifact;
use sheaf_records::documents::Documents;
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_records::observation::History;
use sheaf_records::profile::TrainingProfile;
use sheaf_records::registry::{Record, Registry, name_of};
use sheaf_records::{onnx, portable};

use super::{print, print_json, setup};
use crate::cli::{CardArgs, ExportArgs, Format, ListArgs, ShowArgs, StoreArgs};
use crate::failure::Failure;
use crate::render::{Look, model_card, models_table};

/// Opens the registry of a store.
pub fn registry(args: &StoreArgs) -> Result<Registry, Failure> {
    let store = setup::store(args)?;
    let stores = setup::stores(setup::store_options(&store, &[])?)?;
    Ok(Registry::new(stores, store))
}

/// Lists all models.
pub async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let registry = registry(&args.store)?;
    let mut models = Vec::new();
    for record in registry.list().await? {
        let aliases = registry.aliases(record.name.as_deref().unwrap_or_default()).await?;
        let own: Vec<&String> = aliases.iter().filter(|(_, v)| Some(**v) == record.version).map(|(a, _)| a).collect();
        let mut manifest = manifest(&record)?;
        manifest["aliases"] = json!(own);
        models.push(manifest);
    }
    match args.output {
        Format::Json => print_json(&Value::Array(models)),
        Format::Table => print(&models_table(&models, &Look::stdout())),
    }
}

/// Shows one model.
pub async fn show(args: ShowArgs) -> Result<Exit, Failure> {
    let registry = registry(&args.store)?;
    let record = registry.resolve(&args.model).await?;
    super::show(args.output, &described(&registry, &record).await?, |manifest, look| model_card(manifest, &record.result, look))
}

/// Writes an HTML model card.
pub async fn card(args: CardArgs) -> Result<Exit, Failure> {
    let registry = registry(&args.store)?;
    let record = registry.resolve(&args.model).await?;
    let (mut manifest, model) = (described(&registry, &record).await?, record.pinned());
    manifest["inputs"] = json!(Artifact::load(&registry.documents(), &record.artifact, &record.sha256).await?.pipeline.inputs);
    let mut seen = History::of(registry.shelf(), name_of(&model)).newest(super::monitor::DRAWN).await?;
    seen.retain(|seen| seen.model == model);
    write_whole(&args.out, crate::report::card(&model, &manifest, &record.result, &seen).as_bytes())
        .map_err(|e| Failure::new(Exit::Failed, format!("failed to write {}: {e}; choose another file with `--out`", args.out.display())))?;
    print(&format!("wrote the model card of {model} to {}", args.out.display()))
}

/// Returns the model's manifest, extended with its training profile, aliases, alias history and parent models.
async fn described(registry: &Registry, record: &Record) -> Result<Value, Failure> {
    let mut manifest = manifest(record)?;
    if let Some(document) = &record.training_profile {
        let mut profile: TrainingProfile = registry.documents().get(document).await?;
        profile.columns.iter_mut().chain(&mut profile.predictions).for_each(|column| column.spread = None);
        manifest["profile"] = json!(profile);
    }
    let mut parents: Vec<Value> =
        record.warm_start.iter().map(|parent| json!({"model": parent.pinned(), "how": "continues"})).collect();
    if let (Some(name), Some(version)) = (&record.name, record.version) {
        manifest["aliases"] =
            registry.aliases(name).await?.into_iter().filter(|(_, own)| *own == version).map(|(alias, _)| alias).collect();
        let mut changes = registry.history(name).await?;
        changes.retain(|change| change.version == version || change.before == Some(version));
        let taken = changes.iter().filter(|change| change.version == version && !change.reason.rollback);
        parents.extend(taken.filter_map(|change| {
            Some(json!({"model": format!("{name}@{}", change.before?), "how": "replaces", "alias": change.alias}))
        }));
        manifest["history"] = json!(changes);
    }
    manifest["parents"] = parents.into();
    Ok(manifest)
}

/// Exports a model as ONNX or in Sheaf's portable format. The file is written atomically.
pub async fn export(args: ExportArgs) -> Result<Exit, Failure> {
    let store = setup::store(&args.store)?;
    let stores = setup::stores(setup::store_options(&store, &[])?)?;
    let record = Registry::new(stores.clone(), &store).resolve(&args.model).await?;
    let documents = Documents::new(stores, &store);
    let bytes = match args.format.as_str() {
        "sheaf" => portable::pack(&record, &documents).await?,
        _ => {
            let artifact = Artifact::load(&documents, &record.artifact, &record.sha256).await?;
            onnx::export(&artifact).map_err(Fault::from)?
        }
    };
    write_whole(&args.out, &bytes)
        .map_err(|e| Failure::new(Exit::Failed, format!("failed to write {}: {e}; choose another file with `--out`", args.out.display())))?;
    let (file, size) = (args.out.display().to_string(), bytes.len());
    match args.output {
        Format::Json => print_json(&json!({
            "model": args.model, "name": record.name, "version": record.version, "sha256": record.sha256,
            "format": args.format, "file": file, "bytes": size,
        })),
        Format::Table => print(&format!("wrote {} as {} to {file} ({size} bytes)", args.model, args.format)),
    }
}

/// Writes a file atomically, by renaming a temporary file in the same directory.
fn write_whole(out: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let folder = out.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut builder = tempfile::Builder::new();
    let mut file = builder.prefix(".sheaf-").permissions(Permissions::from_mode(0o666)).tempfile_in(folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(out)?;
    Ok(())
}

/// Returns a model record as JSON, with its metrics, row counts, algorithm and parameters at the top level.
fn manifest(record: &Record) -> Result<Value, Failure> {
    let mut value = serde_json::to_value(record).map_err(|e| Failure::new(Exit::Failed, e.to_string()))?;
    let result = &record.result;
    value["metrics"] = json!(result.metrics);
    value["rows"] = json!(result.rows);
    if !result.classes.is_empty() {
        value["classes"] = json!(result.classes);
    }
    if let Some(confusion) = &result.confusion {
        value["confusion"] = json!(confusion);
    }
    let trained = record.job.train.as_ref().map(|t| t.algorithm.as_str());
    value["algorithm"] = json!(trained.or(record.imported.as_ref().map(|origin| origin.library.as_str())));
    value["parameters"] = json!(record.job.train.as_ref().map(|t| &t.params));
    Ok(value)
}
