//! Folder models, which a training script has written: their description, and their export as files.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use serde_json::{Value, json};
use sheaf_data_features::script::folder::FolderArtifact;
use sheaf_data_storage::scratch::ScratchDir;
use sheaf_errors::ExitReason;
use sheaf_model_registry::models::ModelRecord;

use super::target::CommandTarget;
use crate::error::CommandError;
use crate::render::escape::escape_value;

const MAX_LISTED_FILES: usize = 20;

/// Loads and verifies the artifact of a model.
pub(super) async fn load(target: &CommandTarget, record: &ModelRecord) -> Result<FolderArtifact, CommandError> {
    if record.job.script.is_none() {
        let reference = record.pinned_reference();
        return Err(CommandError::usage(format!("{reference} is not the output of a script; choose another `--format`")));
    }
    let documents = target.fetch_documents(record, [&record.artifact]).await?.documents();
    Ok(FolderArtifact::load(&documents, &record.artifact, &record.sha256).await?)
}

/// Returns the size of each file, by its name.
pub(super) fn list_files(artifact: &FolderArtifact) -> Value {
    artifact.folder.0.iter().map(|(name, file)| (name.clone(), json!(file.bytes))).collect()
}

/// Returns the lines that `models show` adds for the result of [`list_files`].
pub(super) fn describe_files(files: &Value, reference: &str) -> String {
    let sizes = files.as_object().into_iter().flatten();
    let lines = sizes.clone().take(MAX_LISTED_FILES).map(|(name, bytes)| format!("  {} ({bytes} bytes)\n", escape_value(name)));
    let command = format!("sheaf models export {reference} --format folder --out DIR");
    format!("\nfiles: {}\n{}  write them with `{command}`\n", sizes.count(), lines.collect::<String>())
}

/// Creates the directory `out` with all files of a model, in one step. Returns their size.
pub(super) async fn export(target: &CommandTarget, record: &ModelRecord, out: &Path) -> Result<u64, CommandError> {
    let FolderArtifact { folder, .. } = load(target, record).await?;
    let to_error = |error: io::Error| {
        let message = format!("failed to write {}: {error}; choose a new or empty directory with `--out`", out.display());
        CommandError::new(ExitReason::Failed, message)
    };
    if out.exists() && fs::read_dir(out).map_err(to_error)?.next().is_some() {
        return Err(to_error(io::Error::other("it is not empty")));
    }

    let out = std::path::absolute(out).map_err(to_error)?;
    let staging = ScratchDir::new(out.parent(), ".sheaf-file-").map_err(to_error)?;
    let root = staging.path().join("content");
    for (name, stored) in &folder.0 {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&root)).map_err(to_error)?;
        let mut file = File::create_new(path).map_err(to_error)?;
        for hash in &stored.parts {
            let part = target.fetch_documents(record, [hash]).await?.documents().get_bytes(hash).await?;
            file.write_all(&part).map_err(to_error)?;
        }
        file.sync_all().map_err(to_error)?;
    }
    fs::rename(&root, &out).map_err(to_error)?;
    Ok(folder.measure())
}
