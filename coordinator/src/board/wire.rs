//! Conversions between query registry entries and protobuf messages.

use sheaf_proto::v1;
use sheaf_query::{Seen, Spread, StageView};
use sheaf_runtime::auth::{Origin, Peer};
use tonic::Request;

use super::{Entry, Outcome, Owner};

/// The maximum number of characters shown of a SQL statement or an error.
const TEXT_LETTERS: usize = 4_000;
/// The maximum number of characters shown of a user name.
const NAME_LETTERS: usize = 64;

/// The client and the SQL statement of an ad-hoc query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Asking {
    /// The name of the authenticated peer.
    asker: String,
    /// The user name that the client reported.
    user: String,
    address: String,
    sql: String,
}

impl Asking {
    /// Extracts the details from an authenticated request.
    pub fn of(request: &Request<v1::RunQueryRequest>) -> Self {
        Self {
            asker: request.extensions().get::<Peer>().map(|peer| peer.name.clone()).unwrap_or_default(),
            user: shown(&request.get_ref().user, NAME_LETTERS).replace('\n', " "),
            address: request.extensions().get::<Origin>().map(|origin| origin.address.clone()).unwrap_or_default(),
            sql: shown(&request.get_ref().sql, TEXT_LETTERS),
        }
    }
}

/// Returns the summary of an ad-hoc query, or `None` for the query of a job.
pub(super) fn question(entry: &Entry) -> Option<v1::QuestionSummary> {
    let Owner::Question(asking) = &entry.owner else { return None };
    let (Asking { asker, user, address, sql }, seen) = (asking.clone(), entry.sight.seen());
    let (rows, error) = match &entry.end {
        Some((_, Outcome::Succeeded(rows))) => (Some(*rows), String::new()),
        Some((_, Outcome::Failed(error))) => (None, shown(error, TEXT_LETTERS)),
        Some((_, Outcome::Cancelled)) | None => (None, String::new()),
    };
    Some(v1::QuestionSummary {
        question: entry.id.clone(),
        asker,
        user,
        address,
        sql,
        state: entry.state().to_owned(),
        waiting: if seen.waits_for_worker && entry.end.is_none() { "waiting for a worker" } else { "" }.to_owned(),
        started_ms: entry.started_ms,
        ended_ms: entry.end.as_ref().map_or(0, |(at, _)| *at),
        rows,
        error,
        stages: stages(seen),
    })
}

pub(super) fn stages(seen: Seen) -> Vec<v1::QueryStage> {
    let spread = |Spread { min, median, max }| v1::Spread { min, median, max };
    let stage = |view: StageView| v1::QueryStage {
        stage: view.stage,
        does: view.does,
        state: view.state.name().to_owned(),
        tasks: view.tasks,
        tasks_done: view.tasks_done,
        tasks_running: view.running.len() as u32,
        rows: view.rows,
        task_rows: view.task_rows.map(spread),
        task_ms: view.task_ms.map(spread),
    };
    seen.stages.into_iter().map(stage).collect()
}

/// Truncates user-supplied text and replaces control characters, so that it is safe to print on another user's
/// terminal.
fn shown(text: &str, most: usize) -> String {
    let mut letters = text.trim().chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c });
    let mut shown: String = letters.by_ref().take(most).collect();
    shown.extend(letters.next().map(|_| '…'));
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_short_and_steer_no_terminal() {
        assert_eq!(shown(" a\u{1b}[2J\nb ", 9), "a [2J\nb");
        assert_eq!(shown("ééé", 2), "éé…");
    }
}
