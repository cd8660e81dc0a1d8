//! Routes for the running and recent ad-hoc queries of a cluster. The job routes cancel them.

use serde_json::{Value, json};
use sheaf_model_registry::job_history::abbreviate;
use sheaf_proto::v1;

use super::budget::limit_list;
use crate::backend::DataBackend;
use crate::error::{ApiError, ApiResult};

const MAX_QUERIES: u32 = 100;
const MAX_PREVIEW_CHARS: usize = 200;

/// Lists the unfinished queries, followed by those that ended recently.
pub async fn list(backend: &DataBackend) -> ApiResult<Value> {
    let mut queries: Vec<v1::QuestionSummary> = Vec::new();
    // An old query that still runs may not be among the newest ones.
    for state in ["running", "queued", ""] {
        let request =
            v1::ListJobsRequest { state: state.to_owned(), limit: MAX_QUERIES, ended_questions: true, ..Default::default() };
        let mut found = backend.job_client()?.list_jobs(request).await?.into_inner().questions;
        found.retain(|query| queries.iter().all(|listed| listed.question != query.question));
        queries.extend(found);
    }
    Ok(limit_list(400, queries.iter().map(summarize).collect()))
}

pub async fn describe(backend: &DataBackend, id: &str) -> ApiResult<Value> {
    let response = backend.job_client()?.get_job(v1::GetJobRequest { job: id.to_owned() }).await?.into_inner();
    let query = response.question.ok_or_else(|| ApiError::not_found(format!("`{id:.40}` is a job, not a query")))?;
    let stages = limit_list(400, query.stages.iter().map(describe_stage).collect());
    Ok(json!({"query": summarize(&query), "sql": query.sql, "error": query.error, "stages": stages}))
}

fn summarize(query: &v1::QuestionSummary) -> Value {
    json!({
        "id": query.question, "owner": query.asker, "state": query.state, "waiting": query.waiting,
        "namespace": if query.namespace.is_empty() { "default" } else { &query.namespace },
        "program": query.origin.as_ref().map(|origin| &origin.program),
        "action": query.origin.as_ref().map(|origin| &origin.action),
        "preview": abbreviate(&query.sql, MAX_PREVIEW_CHARS), "rows": query.rows,
        "started_ms": query.started_ms, "ended_ms": (query.ended_ms > 0).then_some(query.ended_ms),
        "tasks": query.stages.iter().map(|stage| stage.tasks).sum::<u32>(),
        "tasks_done": query.stages.iter().map(|stage| stage.tasks_done).sum::<u32>(),
    })
}

fn describe_stage(stage: &v1::QueryStage) -> Value {
    let to_list = |spread: &v1::Spread| [spread.min, spread.median, spread.max];
    json!({
        "stage": stage.stage, "consumers": stage.consumers, "description": stage.does, "state": stage.state,
        "tasks": stage.tasks, "tasks_done": stage.tasks_done, "tasks_running": stage.tasks_running, "rows": stage.rows,
        "seconds": stage.busy_ms as f64 / 1e3, "peak_memory_bytes": stage.peak_memory_bytes,
        "scanned_bytes": stage.scanned_bytes, "shuffled_bytes": stage.shuffled_bytes,
        "spilled_bytes": stage.spilled_bytes, "replicated_bytes": stage.replicated_bytes,
        "task_rows": stage.task_rows.as_ref().map(to_list), "task_ms": stage.task_ms.as_ref().map(to_list),
    })
}
