//! Snapshots of a job's Python code, lock file and pretrained models, which workers read from the store.
//!
//! A model can be larger than memory, so its files are read twice: for their hashes, and for the parts that the store lacks.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExitReason, JobError};
use sheaf_job_spec::features::pretrained::{HUB_FILES, inspect_model};
use sheaf_job_spec::python::{PinnedModel, PretrainedSource, PythonPins};
use sheaf_job_spec::{FeatureStep, Job};
use sheaf_model_report::format;
use sheaf_model_spec::user_code::FileBundle;
use sheaf_python_host::bundle;

use super::files::{self, NamedFiles};
use super::hub::HubName;
use crate::command::remote::RemoteCluster;
use crate::command::setup::LoadedJobFile;
use crate::error::CommandError;
use crate::render::escape::escape_value;

const MAX_CODE_BYTES: u64 = 64 << 20;
/// The number of parts that are looked up or written at once. A coordinator accepts this many from one namespace.
const CONCURRENT_PARTS: usize = 3;
/// The number of missing parts from which their transfer is announced.
const NOTICE_PARTS: usize = 8;

/// The bundles of a job. It is empty for a job without Python.
#[derive(Default)]
pub struct CodeSnapshot {
    /// The bundles that the job was pinned to, if it uses Python.
    pub pins: Option<PythonPins>,
    bundles: Vec<LocalBundle>,
}

/// A bundle whose files have been hashed.
struct LocalBundle {
    /// The key of the job file that names the files.
    key_path: String,
    files: NamedFiles,
    parts: Vec<String>,
    /// Whether the files could be anything, so that they are uploaded only from the allowed directories.
    is_confined: bool,
}

/// The place to which bundles are written.
#[derive(Clone, Copy)]
enum Destination<'a> {
    Store(&'a DocumentStore),
    Cluster(&'a RemoteCluster),
}

impl Destination<'_> {
    /// Returns the hash unless the part is already there.
    async fn find_missing(self, hash: String) -> Result<Option<String>, CommandError> {
        let is_stored = match self {
            Self::Store(store) => store.reuse(&hash).await?,
            Self::Cluster(cluster) => cluster.reuse_document(&hash).await?,
        };
        Ok((!is_stored).then_some(hash))
    }

    async fn write(self, hash: String, part: Bytes) -> Result<(), CommandError> {
        match self {
            Self::Store(store) => Ok(store.put_bytes(&hash, part).await?),
            Self::Cluster(cluster) => cluster.upload_document(&part).await,
        }
    }
}

impl LocalBundle {
    /// Writes the parts that the destination lacks.
    async fn send(self, destination: Destination<'_>) -> Result<(), CommandError> {
        let lookups = stream::iter(self.parts.clone()).map(|hash| destination.find_missing(hash)).buffered(CONCURRENT_PARTS);
        let mut missing: BTreeSet<String> = lookups.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
        if missing.is_empty() {
            return Ok(());
        }
        if missing.len() >= NOTICE_PARTS {
            let [count, total] = [missing.len(), self.parts.len()].map(|count| format::count(count as u64));
            eprintln!("storing {count} of the {total} parts of {}", escape_value(&self.key_path));
        }

        let to_error = |cause: String| CommandError::usage(format!("{}: {cause}", self.key_path));
        let parts = bundle::pack(&self.files).map_err(|error| to_error(error.to_string()))?;
        let new_parts = parts.zip(self.parts.clone()).filter_map(|(part, pinned_hash)| match part {
            Ok((hash, part)) if hash == pinned_hash => missing.remove(&hash).then_some(Ok((hash, part))),
            Ok(_) => Some(Err(to_error("the files changed while they were read; try again when they are complete".to_owned()))),
            Err(error) => Some(Err(to_error(error.to_string()))),
        });
        let writes = stream::iter(new_parts).map_ok(|(hash, part)| destination.write(hash, part));
        writes.try_buffer_unordered(CONCURRENT_PARTS).try_collect().await
    }

    /// Fails unless the files are in one of the canonical `roots`.
    fn check_roots(&self, roots: &[PathBuf]) -> Result<(), CommandError> {
        for (_, path) in &self.files {
            let path = path.canonicalize().map_err(|error| CommandError::usage(format!("{}: {error}", path.display())))?;
            if !roots.iter().any(|root| path.starts_with(root)) {
                return Err(CommandError::usage(format!(
                    "{}: {} is outside the job file's directory; to upload it, allow its directory with `--allow-root DIR`",
                    self.key_path,
                    path.display()
                )));
            }
        }
        Ok(())
    }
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
        self.send(Destination::Store(store)).await
    }

    /// Sends the bundles to a cluster. The code, and a model without a file of weights, must be in one of `roots`, so that
    /// a job file from someone else cannot upload an arbitrary directory.
    pub async fn upload(self, cluster: &RemoteCluster, roots: &[PathBuf]) -> Result<(), CommandError> {
        let roots: Vec<PathBuf> = roots.iter().filter_map(|root| root.canonicalize().ok()).collect();
        self.bundles.iter().filter(|bundle| bundle.is_confined).try_for_each(|bundle| bundle.check_roots(&roots))?;
        self.send(Destination::Cluster(cluster)).await
    }

    async fn send(self, destination: Destination<'_>) -> Result<(), CommandError> {
        for bundle in self.bundles {
            Box::pin(bundle.send(destination)).await?;
        }
        Ok(())
    }

    async fn add_job(&mut self, loaded: &LoadedJobFile, job: &Job) -> Result<PythonPins, JobError> {
        let section = job.python.as_deref().cloned().unwrap_or_default();
        let mut pins = PythonPins { environment: section.environment, models: Vec::new() };
        if let Some(path) = &section.code {
            let files = files::list_code(Path::new(path), &list_other_paths(loaded, job));
            if let (Some(script), Ok(files)) = (&job.script, &files)
                && !files.iter().any(|(name, _)| *name == script.file)
            {
                let message = format!("`{}` is not in `python.code`", script.file);
                return Err(JobError::at("script.file", message).hint("write a path that is relative to that folder"));
            }
            pins.environment.code = Some(self.add_code("python.code", files, /* is_confined */ true)?);
        }
        if let Some(path) = &section.lock {
            let files = files::list_lock(Path::new(path));
            pins.environment.lock = Some(self.add_code("python.lock", files, /* is_confined */ false)?);
        }
        for (key_path, source) in job.pretrained_sources() {
            // Several functions may name one model, which is then read once.
            if pins.models.iter().any(|model| model.source == source) {
                continue;
            }
            let to_error = |message: String| JobError::at(&key_path, format!("cannot use `{}`: {message}", source.location()));
            let (files, settings) = resolve_model(&source, &loaded.directory).await.map_err(to_error)?;
            let is_local = matches!(source, PretrainedSource::Weights(_)) && loaded.directory.join(source.location()).exists();
            let has_weights = files.iter().any(|(name, _)| !name.contains('/') && files::is_model_file(name));
            let files = self.add_bundle(&key_path, files, is_local && !has_weights).map_err(to_error)?;
            pins.models.push(PinnedModel { source, files, settings });
        }
        Ok(pins)
    }

    fn add_code(&mut self, key_path: &str, files: Result<NamedFiles, String>, is_confined: bool) -> Result<FileBundle, JobError> {
        let bundle = files.and_then(|files| {
            files::check_size(&files, MAX_CODE_BYTES)?;
            self.add_bundle(key_path, files, is_confined)
        });
        bundle.map_err(|message| JobError::at(key_path, message))
    }

    fn add_bundle(&mut self, key_path: &str, files: NamedFiles, is_confined: bool) -> Result<FileBundle, String> {
        let hashes = bundle::pack(&files).and_then(|parts| parts.map(|part| Ok(part?.0)).collect());
        let parts: Vec<String> = hashes.map_err(|error| error.to_string())?;
        self.bundles.push(LocalBundle { key_path: key_path.to_owned(), files, parts: parts.clone(), is_confined });
        Ok(FileBundle { parts })
    }
}

/// Returns the canonical paths of the job file and of its tables, outputs and models, which are never part of its code.
fn list_other_paths(loaded: &LoadedJobFile, job: &Job) -> Vec<PathBuf> {
    let outputs = job.predict.iter().map(|section| &section.to).chain(&job.write.prepared).chain(&job.write.features);
    let named = job.all_tables().map(|table| &table.path).chain(outputs).chain([&loaded.source.name]).map(PathBuf::from);
    let models = job.pretrained_sources().into_iter().map(|(_, source)| loaded.directory.join(source.location()));
    // A run outside Sheaf may have left a checkpoint, from which the script would resume.
    let written = job.script.iter().flat_map(|script| [&script.checkpoints, &script.output]);
    let written = written.filter_map(|path| Some(Path::new(job.python.as_ref()?.code.as_ref()?).join(path)));
    named.chain(models).chain(written).filter_map(|path| path.canonicalize().ok()).collect()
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
            let select = |names: Vec<String>| names.into_iter().filter(|name| HUB_FILES.contains(&name.as_str())).collect();
            inspect_step_model(step, &name.download(select).await?.0)
        }
        PretrainedSource::Weights(_) => {
            let (directory, names) = name.download(files::select_one_format).await?;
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
