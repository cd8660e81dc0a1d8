//! Job lookup by id or unique id prefix, and filtering for job listings.

use std::cmp::Reverse;

use sheaf_cluster::durable::{JobRecord, JobState, Outcome};
use sheaf_cluster::id::{JobId, Millis};
use sheaf_proto::v1;
use tonic::Status;

use super::unavailable;
use crate::board::names_question;
use crate::context::Context;

/// The maximum number of jobs listed in the error for an ambiguous prefix.
const NAMED: usize = 5;

/// The valid values of the state filter.
const STATES: &[&str] = &["queued", "running", "succeeded", "failed", "cancelled"];

/// Returns the job with the given id or unique id prefix.
pub async fn find(context: &Context, text: &str) -> Result<(JobId, JobRecord), Status> {
    if text.is_empty() || text.len() > 64 {
        return Err(Status::not_found(format!("invalid job id `{text}`; pass a job id or a prefix of one")));
    }
    if names_question(text) && context.board.question(text).is_ok() {
        return Err(Status::invalid_argument(format!("{text} is a query, not a job; queries can only be shown or cancelled")));
    }
    let prefix = text.to_ascii_uppercase();
    let begin = JobId(prefix.clone());
    let found = context.log.read(move |jobs| {
        let jobs = jobs.0.jobs.range(begin..).take_while(|(id, _)| id.0.starts_with(&prefix)).take(NAMED + 1);
        jobs.map(|(id, record)| (id.clone(), record.clone())).collect::<Vec<_>>()
    });
    let mut found = found.await.map_err(unavailable)?;
    match found.len() {
        0 => Err(Status::not_found(format!("job {text} not found; run `sheaf jobs list` to list the jobs"))),
        1 => Ok(found.remove(0)),
        more => {
            let mut names: Vec<&str> = found.iter().take(NAMED).map(|(id, _)| id.0.as_str()).collect();
            if more > NAMED {
                names.push("…");
            }
            Err(Status::not_found(format!("id prefix {text} matches several jobs ({}); use a longer prefix", names.join(", "))))
        }
    }
}

/// Returns the newest jobs that match a list request, and the total number of matches.
pub async fn matching(context: &Context, request: v1::ListJobsRequest) -> Result<(Vec<(JobId, JobRecord)>, u32), Status> {
    let v1::ListJobsRequest { state, namespace, limit, .. } = request;
    if !state.is_empty() && !STATES.contains(&state.as_str()) {
        return Err(Status::invalid_argument(format!("unknown job state `{state}`; expected one of: {}", STATES.join(", "))));
    }
    let limit = if limit == 0 { usize::MAX } else { limit as usize };
    let read = context.log.read(move |jobs| {
        let fits = |record: &JobRecord| {
            (state.is_empty() || name(&record.state) == state) && (namespace.is_empty() || record.namespace == namespace)
        };
        let mut found: Vec<(Reverse<Millis>, Reverse<&JobId>, &JobRecord)> = Vec::new();
        found.extend(jobs.0.jobs.iter().filter(|(_, r)| fits(r)).map(|(id, r)| (Reverse(r.submitted), Reverse(id), r)));
        found.sort_by_key(|(submitted, id, _)| (*submitted, *id));
        let shown = found.iter().take(limit).map(|(_, id, record)| (id.0.clone(), (*record).clone())).collect();
        (shown, found.len() as u32)
    });
    read.await.map_err(unavailable)
}

/// Returns the newest ad-hoc queries that match a list request.
pub fn questions(context: &Context, request: &v1::ListJobsRequest) -> Vec<v1::QuestionSummary> {
    let mut questions = match request.state.as_str() {
        _ if !request.namespace.is_empty() => Vec::new(),
        state if request.ended_questions => context.board.questions(state),
        "" | "running" => context.board.questions("running"),
        _ => Vec::new(),
    };
    if request.limit > 0 {
        questions.truncate(request.limit as usize);
    }
    questions
}

/// Returns the name of a job state, as shown in the API.
pub fn name(state: &JobState) -> &'static str {
    match state {
        JobState::Queued => "queued",
        JobState::Running => "running",
        JobState::Ended(Outcome::Succeeded { .. }) => "succeeded",
        JobState::Ended(Outcome::Failed { .. }) => "failed",
        JobState::Ended(Outcome::Cancelled) => "cancelled",
    }
}
