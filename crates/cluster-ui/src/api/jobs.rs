//! Job routes.

use serde_json::{Value, json};
use sheaf_model_registry::job_history::{JobSearch, abbreviate};
use sheaf_model_registry::job_result::TrialResult;
use sheaf_proto::v1;

use super::budget::limit_list;
use super::runs::summarize_run;
use super::{QueryParameters, offer_document};
use crate::backend::{DataBackend, JobDetails, JobLogLine};
use crate::error::{ApiError, ApiResult};
use crate::host::HostRequest;
use crate::state::UiState;

const LEVELS: [&str; 4] = ["debug", "info", "warn", "error"];
const MAX_MESSAGE_CHARS: usize = 8_000;

pub async fn search(backend: &DataBackend, search: JobSearch) -> ApiResult<Value> {
    Ok(serde_json::to_value(backend.search_jobs(&search).await?)?)
}

pub async fn describe(backend: &DataBackend, job: &str) -> ApiResult<Value> {
    let JobDetails { mut activity, settings, result } = backend.read_job(job).await?;
    activity.overview.error = activity.overview.error.map(|error| abbreviate(&error, MAX_MESSAGE_CHARS));
    let (has_report, result) = (result.is_some(), result.unwrap_or_default());
    Ok(json!({
        "job": activity.overview,
        "updated_ms": activity.updated_ms,
        "phases": activity.phases,
        "training": activity.training,
        "has_report": has_report,
        "has_trials": result.tune.is_some(),
        "run": summarize_run(&settings, &result, activity.curve),
    }))
}

pub async fn describe_execution(backend: &DataBackend, job: &str) -> ApiResult<Value> {
    let activity = backend.read_job(job).await?.activity;
    Ok(
        json!({"timeline": activity.timeline, "stages": limit_list(80, activity.stages.iter().map(|stage| json!(stage)).collect())}),
    )
}

pub async fn list_trials(backend: &DataBackend, job: &str) -> ApiResult<Value> {
    let tune = backend.read_job(job).await?.result.and_then(|result| result.tune);
    let tune = tune.ok_or_else(|| ApiError::not_found("this job has no trials; they appear when a job with `tune` has ended"))?;
    let describe = |trial: &TrialResult| {
        let metric = trial.metrics.get(&tune.metric);
        json!({
            "rank": trial.rank, "trial": trial.trial, "state": trial.state, "algorithm": trial.algorithm,
            "note": trial.error.as_ref().or(trial.after.as_ref()).map(|note| abbreviate(note, 200)),
            "settings": trial.settings, "seconds": trial.seconds,
            "value": metric.and_then(|metric| metric.mean), "std": metric.and_then(|metric| metric.std),
        })
    };
    let trials = limit_list(350, tune.trials.iter().map(describe).collect());
    Ok(json!({"metric": tune.metric, "maximize": tune.maximize, "trials": trials}))
}

/// Returns the matching lines, newest first.
pub async fn read_log(backend: &DataBackend, job: &str, query: &QueryParameters) -> ApiResult<Value> {
    let level = query.level.as_deref().unwrap_or("info");
    let Some(lowest) = LEVELS.iter().position(|known| *known == level) else {
        return Err(ApiError::invalid(format!("unknown level `{level:.40}`; use one of: {}", LEVELS.join(", "))));
    };
    let (mut lines, search) = (backend.read_log(job).await?, query.search.to_lowercase());
    lines.retain(|line| LEVELS[lowest..].contains(&line.level.as_str()) && line.text.to_lowercase().contains(&search));
    lines.retain(|line| line.printed || !query.printed);
    let shorten = |line: JobLogLine| json!(JobLogLine { text: abbreviate(&line.text, MAX_MESSAGE_CHARS), ..line });
    Ok(limit_list(250, lines.into_iter().rev().map(shorten).collect()))
}

pub async fn render_report(state: &UiState, backend: &DataBackend, job: &str) -> ApiResult<Value> {
    let result = backend.read_job(job).await?.result;
    let result = result.ok_or_else(|| ApiError::not_found("this job has no result, and so no report; see its log"))?;
    offer_document(state, state.call_host(|reply| HostRequest::RenderReport(Box::new(result), reply)).await?)
}

pub async fn cancel(backend: &DataBackend, job: &str) -> ApiResult<Value> {
    let response = backend.job_client()?.cancel_job(v1::CancelJobRequest { job: job.to_owned() }).await?.into_inner();
    Ok(json!({"id": response.job}))
}

pub async fn retry(backend: &DataBackend, job: &str) -> ApiResult<Value> {
    // The channel repeats the call after a failover, and the key keeps that from starting a second job.
    let request = v1::RetryJobRequest { job: job.to_owned(), idempotency_key: format!("once-{}", ulid::Ulid::generate()) };
    let response = backend.job_client()?.retry_job(request).await?.into_inner();
    match response.errors.first() {
        Some(error) => Err(ApiError::invalid(format!("{}: {}\n{}", error.path, error.message, error.hint).trim_end())),
        None => Ok(json!({"id": response.job})),
    }
}
