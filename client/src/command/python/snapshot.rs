//! Snapshots of a job's Python code, lock file and pretrained models, which workers read from the store.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::Value;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExitReason, JobError};
use sheaf_job_spec::features::pretrained::{HUB_FILES, inspect_model};
use sheaf_job_spec::python::{PinnedModel, PretrainedSource, PythonPins};
use sheaf_job_spec::{FeatureStep, Job};
use sheaf_model_spec::user_code::FileBundle;

use super::files::{self, NamedFiles};
use super::hub::HubName;
use crate::command::remote::RemoteCluster;
use crate::command::setup::LoadedJobFile;
use crate::error::CommandError;

const MAX_CODE_BYTES: u64 = 64 << 20;
const MAX_MODEL_BYTES: u64 = 2 << 30;

/// The bundles of a job. It is empty for a job without Python.
#[derive(Default)]
pub struct CodeSnapshot {
    /// The bundles that the job was pinned to, if it uses Python.
    pub pins: Option<PythonPins>,
    documents: BTreeMap<String, Bytes>,
    code_files: NamedFiles,
}

/// Reads the files that a job's Python code needs, and ties the job to their hashes. It runs no code.
pub async fn pin_job(loaded: &LoadedJobFile, job: &mut Job) -> Result<CodeSnapshot, CommandError> {
    let mut snapshot = CodeSnapshot::default();
    if job.uses_python() {
        let pins = Box::pin(snapshot.add_job(loaded, job))
            .await
            .map_err(|error| loaded.report_job_errors(&[error], ExitReason::Usage))?;
        job.pin_python(&pins);
        snapshot.pins = Some(pins);
    }
    Ok(snapshot)
}

impl CodeSnapshot {
    /// Writes the bundles to a store.
    pub async fn store(self, store: &DocumentStore) -> Result<(), CommandError> {
        for (hash, bytes) in self.documents {
            store.put_bytes(&hash, bytes).await?;
        }
        Ok(())
    }

    /// Sends the bundles to a cluster. The code must be in one of `roots`, so that a job file from someone else cannot
    /// upload an arbitrary directory.
    pub async fn upload(self, cluster: &RemoteCluster, roots: &[PathBuf]) -> Result<(), CommandError> {
        let roots: Vec<PathBuf> = roots.iter().filter_map(|root| root.canonicalize().ok()).collect();
        for (_, path) in &self.code_files {
            let path = path.canonicalize().map_err(|error| CommandError::usage(format!("{}: {error}", path.display())))?;
            if !roots.iter().any(|root| path.starts_with(root)) {
                return Err(CommandError::usage(format!(
                    "python.code: {} is outside the job file's directory; to upload it, allow its directory with `--allow-root DIR`",
                    path.display()
                )));
            }
        }
        for (hash, bytes) in &self.documents {
            cluster.upload_document(hash, bytes).await?;
        }
        Ok(())
    }

    async fn add_job(&mut self, loaded: &LoadedJobFile, job: &Job) -> Result<PythonPins, JobError> {
        let section = job.python.as_deref().cloned().unwrap_or_default();
        let mut pins = PythonPins { environment: section.environment, models: Vec::new() };
        if let Some(path) = &section.code {
            let to_error = |message: String| JobError::at("python.code", message);
            let code_files = files::list_code(Path::new(path), &list_other_paths(loaded, job)).map_err(to_error)?;
            pins.environment.code = Some(self.add_bundle(&code_files, MAX_CODE_BYTES).map_err(to_error)?);
            self.code_files = code_files;
        }
        if let Some(path) = &section.lock {
            let bundle = files::list_lock(Path::new(path)).and_then(|files| self.add_bundle(&files, MAX_CODE_BYTES));
            pins.environment.lock = Some(bundle.map_err(|message| JobError::at("python.lock", message))?);
        }
        for (key_path, source) in job.pretrained_sources() {
            let to_error = |message: String| JobError::at(&key_path, format!("cannot use `{}`: {message}", source.location()));
            let (files, settings) = resolve_model(&source, &loaded.directory).await.map_err(to_error)?;
            let files = self.add_bundle(&files, MAX_MODEL_BYTES).map_err(to_error)?;
            pins.models.push(PinnedModel { source, files, settings });
        }
        Ok(pins)
    }

    fn add_bundle(&mut self, files: &[(String, PathBuf)], max_bytes: u64) -> Result<FileBundle, String> {
        files::check_size(files, max_bytes)?;
        let (bundle, documents) = sheaf_python_host::bundle::pack(files).map_err(|error| error.to_string())?;
        self.documents.extend(documents);
        Ok(bundle)
    }
}

/// Returns the canonical paths of the job file and of its tables, outputs and models, which are never part of its code.
fn list_other_paths(loaded: &LoadedJobFile, job: &Job) -> Vec<PathBuf> {
    let outputs = job.predict.iter().map(|section| &section.to).chain(&job.write.prepared).chain(&job.write.features);
    let named = job.all_tables().map(|table| &table.path).chain(outputs).chain([&loaded.source.name]).map(PathBuf::from);
    let models = job.pretrained_sources().into_iter().map(|(_, source)| loaded.directory.join(source.location()));
    named.chain(models).filter_map(|path| path.canonicalize().ok()).collect()
}

/// Returns the files of a pretrained model and, for a step, its settings. A path below `base` wins over a hub name.
async fn resolve_model(source: &PretrainedSource, base: &Path) -> Result<(NamedFiles, Option<Value>), String> {
    let (location, path) = (source.location(), base.join(source.location()));
    if path.exists() {
        return match source {
            PretrainedSource::Step(step) => inspect_step_model(step, &path),
            PretrainedSource::Weights(_) => Ok((files::list_weights(&path)?, None)),
        };
    }
    // A mistyped path such as `models/minilm` must not fetch a stranger's model.
    let name = HubName::parse(location).filter(|name| !base.join(name.owner).exists() && !files::is_model_file(location));
    let name =
        name.ok_or_else(|| format!("{} not found; write a local path, or a hub name as OWNER/NAME[@REVISION]", path.display()))?;
    match source {
        PretrainedSource::Step(step) => {
            let select = |names: Vec<String>| Ok(names.into_iter().filter(|name| HUB_FILES.contains(&name.as_str())).collect());
            inspect_step_model(step, &name.download(select, MAX_MODEL_BYTES).await?.0)
        }
        PretrainedSource::Weights(_) => {
            let (directory, names) = name.download(files::select_weights, MAX_MODEL_BYTES).await?;
            Ok((names.iter().map(|name| (name.clone(), directory.join(name))).collect(), None))
        }
    }
}

/// Inspects the folder or the ONNX file of an embedding step.
fn inspect_step_model(step: &FeatureStep, path: &Path) -> Result<(NamedFiles, Option<Value>), String> {
    let (mut folder, mut graph) = (path, None);
    if path.is_file() {
        folder = path.parent().unwrap_or(path);
        // A hub repository keeps its graphs in `onnx/`, and their configuration one level up.
        if folder.ends_with("onnx") && ["config.json", "tokenizer.json"].iter().all(|name| !folder.join(name).exists()) {
            folder = folder.parent().unwrap_or(folder);
        }
        graph = path.strip_prefix(folder).ok().and_then(Path::to_str);
    }
    let read = |name: &str| match std::fs::read(folder.join(name)) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", folder.join(name).display())),
    };
    let model = inspect_model(step, graph, &read)?;
    Ok((model.files.into_iter().map(|(name, path)| (name, folder.join(path))).collect(), Some(model.settings)))
}
