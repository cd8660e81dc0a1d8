//! Baseline models, which metric thresholds and promotions compare against.

use sheaf_job::{Job, JobError};
use sheaf_records::artifact::Artifact;
use sheaf_records::documents::Documents;
use sheaf_records::fault::Fault;
use sheaf_records::order::ModelId;
use sheaf_records::registry::{Registry, RegistryError};

const PLACE: &str = "evaluate.limits";

/// Returns the full reference of a baseline. A name without `@` is an alias of the model that the job publishes or
/// evaluates.
pub fn reference(job: &Job, name: &str) -> String {
    let published = job.publish.as_ref().and_then(|publish| publish.model.as_deref());
    let own = published.or_else(|| job.model.as_ref()?.split('@').next()).unwrap_or(&job.name);
    if name.contains('@') { name.to_owned() } else { format!("{own}@{name}") }
}

/// Loads a baseline model.
///
/// Returns `None` if an alias of the job's own model does not exist yet, because the first version has nothing to
/// compare against.
pub async fn find(
    registry: &Registry,
    documents: &Documents,
    job: &Job,
    name: &str,
) -> Result<Option<(ModelId, Artifact)>, Fault> {
    let reference = reference(job, name);
    match registry.resolve(&reference).await {
        Ok(record) => {
            Ok(Some((ModelId::of(&reference, &record), Artifact::load(documents, &record.artifact, &record.sha256).await?)))
        }
        Err(RegistryError::NotFound(_)) if reference != name => Ok(None),
        Err(RegistryError::Store(fault)) => Err(fault),
        Err(other) => Err(JobError::at(PLACE, other.to_string()).into()),
    }
}

/// Checks that a baseline has the same classes as the job's model, or their indices, as imported models do.
pub fn alike(model: &ModelId, theirs: &[String], own: &[String]) -> Result<(), JobError> {
    if theirs == own || theirs.iter().cloned().eq((0..own.len()).map(|class| class.to_string())) {
        return Ok(());
    }
    let message = format!("{} has the classes {}, but this model has {}", model.pinned(), theirs.join(", "), own.join(", "));
    Err(JobError::at(PLACE, message).hint("use a numeric limit instead"))
}
