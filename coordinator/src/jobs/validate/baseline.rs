//! Resolves and loads baseline models: registered models against which a job's metric thresholds (`evaluate.limits`)
//! and promotion rule compare its own model.

use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_model_registry::models::{ModelId, ModelRegistry, RegistryError};

/// The job-file path to which baseline errors are attributed.
const ERROR_PATH: &str = "evaluate.limits";

/// Returns the full reference of a baseline. A name without `@` is an alias of the model that the job publishes or
/// evaluates.
pub fn qualified_reference(job: &Job, name: &str) -> String {
    let published_name = job.publish.as_ref().and_then(|publish| publish.model.as_deref());
    let model_name = published_name.or_else(|| job.model.as_ref()?.split('@').next()).unwrap_or(&job.name);
    if name.contains('@') { name.to_owned() } else { format!("{model_name}@{name}") }
}

/// Loads a baseline model.
///
/// Returns `None` if an alias of the job's own model does not exist yet, because the first version has nothing to
/// compare against.
pub async fn load_baseline(
    registry: &ModelRegistry,
    documents: &DocumentStore,
    job: &Job,
    name: &str,
) -> Result<Option<(ModelId, ModelArtifact)>, ExecutionError> {
    let reference = qualified_reference(job, name);
    match registry.resolve(&reference).await {
        Ok(record) => Ok(Some((
            ModelId::from_record(&reference, &record),
            ModelArtifact::load(documents, &record.artifact, &record.sha256).await?,
        ))),
        // `reference` differs from `name` only if `name` is an alias of the job's own model.
        Err(RegistryError::NotFound(_)) if reference != name => Ok(None),
        Err(RegistryError::Store(error)) => Err(error),
        Err(other) => Err(JobError::at(ERROR_PATH, other.to_string()).into()),
    }
}

/// Checks that a baseline has the same classes as the job's model. The class indices `0`, `1`, ... are accepted too,
/// because imported models use them as names.
pub fn check_same_classes(model: &ModelId, baseline_classes: &[String], classes: &[String]) -> Result<(), JobError> {
    if baseline_classes == classes || baseline_classes.iter().cloned().eq((0..classes.len()).map(|class| class.to_string())) {
        return Ok(());
    }
    let message = format!(
        "{} has the classes {}, but this model has {}",
        model.pinned_reference(),
        baseline_classes.join(", "),
        classes.join(", ")
    );
    Err(JobError::at(ERROR_PATH, message).hint("use a numeric limit instead"))
}
