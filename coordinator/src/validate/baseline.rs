//! The other models that limits compare with.

use sheaf_job::{Job, JobError};
use sheaf_records::artifact::Artifact;
use sheaf_records::documents::Documents;
use sheaf_records::fault::Fault;
use sheaf_records::order::ModelId;
use sheaf_records::registry::{Registry, RegistryError};

const PLACE: &str = "evaluate.limits";

/// A word alone is an alias of the model that the job publishes or measures.
pub fn reference(job: &Job, name: &str) -> String {
    let published = job.publish.as_ref().and_then(|publish| publish.model.as_deref());
    let own = published.or_else(|| job.model.as_ref()?.split('@').next()).unwrap_or(&job.name);
    if name.contains('@') { name.to_owned() } else { format!("{own}@{name}") }
}

/// The model that a limit names. An alias of the job's own need not be there: the first model has nothing to be compared with.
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

/// Its classes must be those of the job, or their numbers, as imported models have them.
pub fn alike(model: &ModelId, theirs: &[String], own: &[String]) -> Result<(), JobError> {
    if theirs == own || theirs.iter().cloned().eq((0..own.len()).map(|class| class.to_string())) {
        return Ok(());
    }
    let message = format!("{} has the classes {}, this model {}", model.pinned(), theirs.join(", "), own.join(", "));
    Err(JobError::at(PLACE, message).hint("set the limit by a number"))
}
