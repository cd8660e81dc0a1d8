//! Validation of requests that run Python code, which is either the job's own or that of a model that it refers to.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_features::pipeline::artifact::PythonProvenance;
use sheaf_data_storage::pin::MAX_CONCURRENT_LOOKUPS;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_model_registry::models::ModelId;
use sheaf_model_score::existing_model_job::ExistingModelJob;
use sheaf_model_spec::user_code::ComputeDevice;

use super::baseline::load_baseline;
use crate::context::CoordinatorContext;
use crate::tenancy::check_python_permission;

/// The part of a model artifact that tells whether it runs code. Parsing it skips the model's parameters.
#[derive(Deserialize)]
struct ArtifactCode {
    python: Option<PythonProvenance>,
}

/// Checks that a job may run its own code, and that the client has stored that code.
pub async fn check_job_code(context: &CoordinatorContext, job: &Job) -> Result<(), ExecutionError> {
    if !job.uses_python() {
        return Ok(());
    }
    check_python_permission(context, "python").await?;
    let reject = |message: String| JobError::at("python", message).hint("submit the job file again with `sheaf submit`");
    if let Some(section) = &job.python
        && (section.code.is_some() && section.environment.code.is_none()
            || section.lock.is_some() && section.environment.lock.is_none())
    {
        return Err(reject("the request names local files, but has no snapshot of them".to_owned()).into());
    }
    let check = |hash: String| async move {
        if !is_content_hash(&hash) || !context.documents.contains(&hash).await? {
            return Err(reject(format!("document {hash:.64} of the job's code or pretrained model is not in the store")).into());
        }
        Ok(())
    };
    stream::iter(job.python_documents()).map(check).buffered(MAX_CONCURRENT_LOOKUPS).boxed().try_collect().await
}

/// Returns whether a client's text can name a document.
pub fn is_content_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the device that the workers of a validated request need, or `None` if it runs no code. Fails if it runs code
/// without the permission.
pub async fn authorize_request(
    context: &CoordinatorContext,
    request: &JobRequest,
    existing: Option<&ExistingModelJob>,
    warm_start_model: Option<&ModelId>,
) -> Result<Option<ComputeDevice>, ExecutionError> {
    let job: &Job = existing.map_or(request.job(), |existing| &existing.job);
    // Each source of code has its path in the job file and its device.
    let mut sources = Vec::new();
    let model = match request {
        JobRequest::Predict(prediction) => Some(&prediction.artifact),
        JobRequest::Run { .. } => existing.map(|existing| &existing.model.artifact),
    };
    for (path, artifact) in [("model", model), ("train.warm_start", warm_start_model.map(|model| &model.artifact))] {
        let Some(artifact) = artifact else { continue };
        let code: ArtifactCode = context.documents.get(artifact).await?;
        sources.extend(code.python.map(|python| (path, python.environment.device)));
    }
    if matches!(request, JobRequest::Run { .. }) {
        for name in job.evaluate.baselines() {
            let Some((_, artifact)) = load_baseline(&context.registry, &context.documents, job, name).await? else { continue };
            let is_champion = job.evaluate.promotion.as_ref().is_some_and(|rule| rule.alias == *name);
            let path = if is_champion { "publish.promote" } else { "evaluate.limits" };
            sources.extend(artifact.python.map(|python| (path, python.environment.device)));
        }
    }
    sources.extend(job.uses_python().then(|| ("python", job.python_device())));
    let Some((path, _)) = sources.first() else { return Ok(None) };
    check_python_permission(context, path).await?;
    let needs_gpu = sources.iter().any(|(_, device)| *device == ComputeDevice::Cuda);
    Ok(Some(if needs_gpu { ComputeDevice::Cuda } else { ComputeDevice::Cpu }))
}
