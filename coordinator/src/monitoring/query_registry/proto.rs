//! Conversions between query registry entries and protobuf messages.
//!
//! The protobuf schema calls an ad-hoc query a `question` and its client the `asker`. These names are kept for
//! compatibility.

use sheaf_cluster_runtime::auth::ConnectionOrigin;
use sheaf_proto::v1;
use sheaf_sql_distributed::{QueryProgressSnapshot, QueryStageProgress, TaskMetricSummary};
use tonic::Request;

use super::{QueryEndState, QueryEntry, QueryOwner, QueryWait, WAITING_FOR_SLOT};
use crate::monitoring::program_usage::ProgramAction;

/// The maximum number of characters shown of a SQL statement or an error.
const MAX_TEXT_CHARS: usize = 4_000;
/// The maximum number of characters shown of a user name.
const MAX_USER_NAME_CHARS: usize = 64;

/// The client and the SQL statement of an ad-hoc query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdHocQueryInfo {
    /// The name of the authenticated caller.
    peer_name: String,
    /// The created namespace in which the query runs. It is empty for any other.
    pub(super) namespace: String,
    /// The namespace that the request names, whether or not it has been created.
    pub(super) requested_namespace: String,
    /// The user name that the client reported.
    user: String,
    address: String,
    sql: String,
    pub(super) origin: Option<ProgramAction>,
    /// The pool that is scaled for the query, if any.
    pub(crate) pool: Option<String>,
}

impl AdHocQueryInfo {
    /// Extracts the details from an authenticated request.
    pub fn from_request(request: &Request<v1::RunQueryRequest>, caller_name: &str, created_namespace: Option<&str>) -> Self {
        Self {
            peer_name: caller_name.to_owned(),
            namespace: created_namespace.unwrap_or_default().to_owned(),
            requested_namespace: sanitize_for_display(&request.get_ref().namespace, MAX_USER_NAME_CHARS),
            user: sanitize_for_display(&request.get_ref().user, MAX_USER_NAME_CHARS).replace('\n', " "),
            address: request.extensions().get::<ConnectionOrigin>().map(|origin| origin.address.clone()).unwrap_or_default(),
            sql: sanitize_for_display(&request.get_ref().sql, MAX_TEXT_CHARS),
            origin: request.get_ref().origin.as_ref().map(ProgramAction::from_proto),
            pool: None,
        }
    }
}

/// Returns the summary of an ad-hoc query, or `None` for the query of a job.
pub(super) fn summarize_query(entry: &QueryEntry) -> Option<v1::QuestionSummary> {
    let QueryOwner::AdHoc(info) = &entry.owner else { return None };
    let (AdHocQueryInfo { peer_name, namespace, user, address, sql, .. }, progress) = (info.clone(), entry.progress.snapshot());
    let (rows, error) = match &entry.end {
        Some((_, QueryEndState::Succeeded(rows))) => (Some(*rows), String::new()),
        Some((_, QueryEndState::Failed(error))) => (None, sanitize_for_display(error, MAX_TEXT_CHARS)),
        Some((_, QueryEndState::Cancelled)) | None => (None, String::new()),
    };
    let waiting = match entry.wait {
        _ if entry.end.is_some() => "",
        Some(QueryWait::Slot) => "waiting for a query slot of its namespace",
        Some(QueryWait::Client) => "waiting for its client to read the rows",
        None if progress.waits_for_worker && progress.has_other_pools => "waiting for a worker of its pool",
        None if progress.waits_for_worker => "waiting for a worker",
        None if progress.waits_for_slot() => WAITING_FOR_SLOT,
        None => "",
    };
    Some(v1::QuestionSummary {
        question: entry.id.clone(),
        asker: peer_name,
        namespace,
        user,
        address,
        sql,
        state: entry.state().to_owned(),
        waiting: waiting.to_owned(),
        started_ms: entry.started_ms,
        ended_ms: entry.end.as_ref().map_or(0, |(ended_ms, _)| *ended_ms),
        rows,
        error,
        stages: summarize_stages(progress),
        origin: info.origin.as_ref().map(ProgramAction::to_proto),
    })
}

/// Converts a query's progress to one protobuf summary per stage.
pub(super) fn summarize_stages(progress: QueryProgressSnapshot) -> Vec<v1::QueryStage> {
    let to_spread = |TaskMetricSummary { min, median, max }| v1::Spread { min, median, max };
    let to_stage = |stage_progress: QueryStageProgress| v1::QueryStage {
        stage: stage_progress.stage,
        // `does` is the protobuf name of the stage's description.
        does: stage_progress.description,
        state: stage_progress.state.name().to_owned(),
        consumers: stage_progress.consumers,
        tasks: stage_progress.tasks,
        tasks_done: stage_progress.tasks_done,
        tasks_running: stage_progress.running_executors.len() as u32,
        rows: stage_progress.rows,
        busy_ms: stage_progress.busy_ms,
        peak_memory_bytes: stage_progress.metrics.peak_memory_bytes,
        scanned_bytes: stage_progress.metrics.scanned_bytes,
        shuffled_bytes: stage_progress.metrics.shuffled_bytes,
        spilled_bytes: stage_progress.metrics.spilled_bytes,
        replicated_bytes: stage_progress.metrics.replicated_bytes,
        task_rows: stage_progress.task_rows.map(to_spread),
        task_ms: stage_progress.task_ms.map(to_spread),
    };
    progress.stages.into_iter().map(to_stage).collect()
}

/// Truncates user-supplied text and replaces control characters, so that it is safe to print on another user's
/// terminal.
fn sanitize_for_display(text: &str, max_chars: usize) -> String {
    let mut chars = text.trim().chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c });
    let mut sanitized: String = chars.by_ref().take(max_chars).collect();
    // Append an ellipsis if any characters were cut off.
    sanitized.extend(chars.next().map(|_| '…'));
    sanitized
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_truncated_and_control_characters_are_removed() {
        assert_eq!(sanitize_for_display(" a\u{1b}[2J\nb ", 9), "a [2J\nb");
        assert_eq!(sanitize_for_display("ééé", 2), "éé…");
    }
}
