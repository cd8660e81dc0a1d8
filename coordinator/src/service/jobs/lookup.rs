//! Job lookup by id or unique id prefix, and filtering for job listings.
//!
//! Jobs and queries that the caller cannot see are treated as if they did not exist.

use std::cmp::Reverse;

use sheaf_cluster_scheduler::id::{JobId, Millis};
use sheaf_cluster_scheduler::replicated_state::JobRecord;
use sheaf_proto::v1;
use tonic::Status;

use super::unavailable_status;
use crate::access::Caller;
use crate::context::CoordinatorContext;
use crate::jobs::job_activity::state_name;
use crate::monitoring::query_registry::is_query_id;
use crate::tenancy::can_view;

/// The maximum number of jobs listed in the error for an ambiguous prefix.
const MAX_LISTED_MATCHES: usize = 5;

/// The valid values of the state filter.
const STATES: &[&str] = &["queued", "running", "succeeded", "failed", "cancelled"];

/// Returns the job with the given id or unique id prefix.
pub async fn find_job(context: &CoordinatorContext, caller: &Caller, id_prefix: &str) -> Result<(JobId, JobRecord), Status> {
    if id_prefix.is_empty() || id_prefix.len() > 64 {
        return Err(Status::not_found(format!("invalid job id `{id_prefix}`; pass a job id or a prefix of one")));
    }
    if is_query_id(id_prefix) && find_query(context, caller, id_prefix).is_ok() {
        return Err(Status::invalid_argument(format!(
            "{id_prefix} is a query, not a job; queries can only be shown or cancelled"
        )));
    }
    let prefix = id_prefix.to_ascii_uppercase();
    let range_start = JobId(prefix.clone());
    let candidates = context.log.read(move |jobs| {
        let jobs = jobs.0.jobs.range(range_start..).take_while(|(id, _)| id.0.starts_with(&prefix));
        let jobs = jobs.filter(|(_, record)| can_view(caller, &record.namespace)).take(MAX_LISTED_MATCHES + 1);
        jobs.map(|(id, record)| (id.clone(), record.clone())).collect::<Vec<_>>()
    });
    let mut candidates = candidates.await.map_err(unavailable_status)?;
    match candidates.len() {
        0 => Err(Status::not_found(format!("job {id_prefix} not found; run `sheaf jobs list` to list the jobs"))),
        1 => Ok(candidates.remove(0)),
        match_count => {
            let mut names: Vec<&str> = candidates.iter().take(MAX_LISTED_MATCHES).map(|(id, _)| id.0.as_str()).collect();
            if match_count > MAX_LISTED_MATCHES {
                names.push("…");
            }
            Err(Status::not_found(format!(
                "id prefix {id_prefix} matches several jobs ({}); use a longer prefix",
                names.join(", ")
            )))
        }
    }
}

/// Returns the ad-hoc query with the given id or unique id prefix.
pub fn find_query(context: &CoordinatorContext, caller: &Caller, id_prefix: &str) -> Result<v1::QuestionSummary, Status> {
    context.query_registry.find_query(id_prefix, |namespace| can_view(caller, namespace))
}

/// Returns the newest jobs that match a list request, and the total number of matches.
pub async fn list_jobs(
    context: &CoordinatorContext,
    caller: &Caller,
    request: v1::ListJobsRequest,
) -> Result<(Vec<(JobId, JobRecord)>, u32), Status> {
    let v1::ListJobsRequest { state, namespace, limit, .. } = request;
    if !state.is_empty() && !STATES.contains(&state.as_str()) {
        return Err(Status::invalid_argument(format!("unknown job state `{state}`; expected one of: {}", STATES.join(", "))));
    }
    let limit = if limit == 0 { usize::MAX } else { limit as usize };
    let read = context.log.read(move |jobs| {
        let is_match = |record: &JobRecord| {
            (state.is_empty() || state_name(&record.state) == state)
                && (namespace.is_empty() || record.namespace == namespace)
                && can_view(caller, &record.namespace)
        };
        let mut matching_jobs: Vec<(Reverse<Millis>, Reverse<&JobId>, &JobRecord)> = Vec::new();
        matching_jobs
            .extend(jobs.0.jobs.iter().filter(|(_, r)| is_match(r)).map(|(id, r)| (Reverse(r.submitted), Reverse(id), r)));
        matching_jobs.sort_by_key(|(submitted, id, _)| (*submitted, *id));
        let listed_jobs = matching_jobs.iter().take(limit).map(|(_, id, record)| (id.0.clone(), (*record).clone())).collect();
        (listed_jobs, matching_jobs.len() as u32)
    });
    read.await.map_err(unavailable_status)
}

/// Returns the newest ad-hoc queries that match a list request.
pub fn list_queries(context: &CoordinatorContext, caller: &Caller, request: &v1::ListJobsRequest) -> Vec<v1::QuestionSummary> {
    // Finished queries are listed only on request.
    let mut queries = match request.state.as_str() {
        state if request.ended_questions => context.query_registry.list_queries(state),
        state @ ("" | "queued" | "running") => {
            context.query_registry.list_queries(state).into_iter().filter(|query| query.ended_ms == 0).collect()
        }
        _ => Vec::new(),
    };
    // Only the queries of created namespaces have a namespace.
    queries.retain(|query| {
        (request.namespace.is_empty() || query.namespace == request.namespace) && can_view(caller, &query.namespace)
    });
    if request.limit > 0 {
        queries.truncate(request.limit as usize);
    }
    queries
}
