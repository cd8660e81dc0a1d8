//! Registry of running and recently finished SQL queries: ad-hoc queries and the `prepare` queries of jobs.
//!
//! The registry is held only in the leader's memory. An ad-hoc query does not survive a coordinator restart, and the
//! stages of a job's query are also written to the job log.

mod counts;
mod wire;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sheaf_cluster::id::JobId;
use sheaf_proto::v1;
use sheaf_query::Sight;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub use self::counts::Counts;
pub use self::wire::Asking;
use crate::context::now;

/// The number of finished queries that are retained, separately for ad-hoc queries and job queries.
const REMEMBERED: usize = 100;

/// The number of characters in a query id after the leading `Q`.
const ID_LETTERS: usize = 9;

/// The running and recently finished queries. It is cheap to clone.
#[derive(Clone)]
pub struct Board {
    /// Running queries are in start order. A query moves to the back when it finishes.
    entries: Arc<Mutex<Vec<Entry>>>,
    counts: Counts,
}

/// The final state of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The query succeeded with this number of rows.
    Succeeded(u64),
    /// The query failed with this error.
    Failed(String),
    /// A user cancelled the query, or its client disconnected.
    Cancelled,
}

/// A handle to a registered query. Dropping it before [`Self::end`] marks the query as cancelled.
pub struct Posted {
    /// The query id.
    pub id: String,
    /// The tracker to which the query engine reports progress.
    pub sight: Sight,
    /// Triggered when the query is cancelled.
    pub cancel: CancellationToken,
    board: Board,
}

struct Entry {
    id: String,
    owner: Owner,
    sight: Sight,
    cancel: CancellationToken,
    started_ms: u64,
    /// The end time in milliseconds and the final state, once the query has finished.
    end: Option<(u64, Outcome)>,
}

/// The origin of a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Owner {
    /// An ad-hoc query whose client is waiting for the rows.
    Question(Asking),
    /// The `prepare` query of a job.
    Job(JobId),
}

/// Returns whether an id or id prefix refers to an ad-hoc query. Job ids start with a digit.
pub fn names_question(id: &str) -> bool {
    id.starts_with(['Q', 'q'])
}

impl Board {
    /// Creates an empty registry.
    pub fn new(counts: Counts) -> Self {
        Self { entries: Arc::default(), counts }
    }

    /// Registers a query that is starting.
    pub fn post(&self, owner: Owner) -> Posted {
        // The end of a ULID is its random part.
        let id = format!("Q{}", &ulid::Ulid::new().to_string()[ulid::ULID_LEN - ID_LETTERS..]);
        let (sight, cancel) = (Sight::default(), CancellationToken::new());
        let posted = Posted { id: id.clone(), sight: sight.clone(), cancel: cancel.clone(), board: self.clone() };
        self.counts.started(owner.kind());
        self.entries().push(Entry { id, owner, sight, cancel, started_ms: now().0, end: None });
        posted
    }

    /// Returns the ad-hoc queries in `state`, newest first. An empty `state` matches all of them.
    pub fn questions(&self, state: &str) -> Vec<v1::QuestionSummary> {
        let fits = |entry: &&Entry| state.is_empty() || entry.state() == state;
        let mut questions: Vec<_> = self.entries().iter().filter(fits).filter_map(wire::question).collect();
        questions.sort_by_key(|question| std::cmp::Reverse(question.started_ms));
        questions
    }

    /// Returns the ad-hoc query with the given id or unique id prefix.
    pub fn question(&self, text: &str) -> Result<v1::QuestionSummary, Status> {
        let (prefix, entries) = (text.to_ascii_uppercase(), self.entries());
        let mut found = entries.iter().filter(|entry| entry.id.starts_with(&prefix)).filter_map(wire::question);
        let message = match (found.next(), found.next()) {
            (Some(question), None) => return Ok(question),
            (Some(_), Some(_)) => format!("id prefix {text} matches several queries; use a longer prefix"),
            (None, _) => format!("query {text:.64} not found; run `sheaf jobs list --queries` to list recent queries"),
        };
        Err(Status::not_found(message))
    }

    /// Cancels an ad-hoc query and returns its summary from before the cancellation.
    pub fn cancel(&self, text: &str) -> Result<v1::QuestionSummary, Status> {
        let question = self.question(text)?;
        self.end(&question.question, Outcome::Cancelled);
        Ok(question)
    }

    /// Returns the stages of a job's most recent query.
    pub fn stages(&self, job: &JobId) -> Vec<v1::QueryStage> {
        let entries = self.entries();
        let latest = entries.iter().rfind(|entry| matches!(&entry.owner, Owner::Job(owner) if owner == job));
        latest.map(|entry| wire::stages(entry.sight.seen())).unwrap_or_default()
    }

    /// Returns the number of running query tasks, by worker id.
    pub fn tasks(&self) -> BTreeMap<u64, u32> {
        let (mut tasks, entries) = (BTreeMap::new(), self.entries());
        let stages = entries.iter().filter(|entry| entry.end.is_none()).flat_map(|entry| entry.sight.seen().stages);
        for worker in stages.flat_map(|stage| stage.running).filter_map(|member| sheaf_query::Member::worker(&member)) {
            *tasks.entry(worker).or_default() += 1;
        }
        tasks
    }

    /// Refreshes the gauge of pending work.
    pub fn observe(&self) {
        let waiting = |entry: &Entry| {
            let seen = entry.sight.seen();
            // Jobs that are waiting for a worker are already counted from the scheduler state machine.
            seen.open_tasks() + u64::from(seen.waits_for_worker && matches!(entry.owner, Owner::Question(_)))
        };
        self.counts.observe_queries(self.entries().iter().filter(|entry| entry.end.is_none()).map(waiting).sum());
    }

    /// Marks a query as finished. Does nothing if it has already finished.
    fn end(&self, id: &str, outcome: Outcome) {
        let mut entries = self.entries();
        let Some(at) = entries.iter().position(|entry| entry.id == id && entry.end.is_none()) else { return };
        let entry = entries.remove(at);
        let (kind, ended_ms) = (entry.owner.kind(), now().0);
        self.counts.ended(kind, outcome.name(), ended_ms.saturating_sub(entry.started_ms), &entry.sight.seen());
        if outcome == Outcome::Cancelled {
            entry.cancel.cancel();
        }
        entries.push(Entry { end: Some((ended_ms, outcome)), ..entry });
        // Evict the oldest finished query of this kind if there are too many.
        let mut ended = (0..entries.len()).filter(|at| entries[*at].end.is_some() && entries[*at].owner.kind() == kind);
        if let Some(oldest) = ended.nth_back(REMEMBERED) {
            entries.remove(oldest);
        }
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Posted {
    /// Records the final state of the query.
    pub fn end(self, outcome: Outcome) {
        self.board.end(&self.id, outcome);
    }
}

impl Drop for Posted {
    fn drop(&mut self) {
        self.board.end(&self.id, Outcome::Cancelled);
    }
}

impl Entry {
    fn state(&self) -> &'static str {
        self.end.as_ref().map_or("running", |(_, outcome)| outcome.name())
    }
}

impl Owner {
    fn kind(&self) -> &'static str {
        match self {
            Self::Question(_) => "question",
            Self::Job(_) => "prepare",
        }
    }
}

impl Outcome {
    fn name(&self) -> &'static str {
        match self {
            Self::Succeeded(_) => "succeeded",
            Self::Failed(_) => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    fn ask(board: &Board) -> Posted {
        board.post(Owner::Question(Asking::default()))
    }

    #[test]
    fn a_question_ends_once() {
        let metrics = Metrics::new();
        let board = Board::new(metrics.queries());
        let (one, other, of_job) = (ask(&board), ask(&board), board.post(Owner::Job("a".into())));
        assert!(board.cancel("Q").unwrap_err().message().contains("several"));
        assert!(board.cancel(&of_job.id).is_err());
        assert_eq!(board.cancel(&one.id[..9].to_lowercase()).unwrap().state, "running");
        assert!(one.cancel.is_cancelled() && !other.cancel.is_cancelled());
        one.end(Outcome::Succeeded(1));
        drop(other);
        assert_eq!(board.questions("cancelled").len(), 2);
        let text = metrics.text().unwrap();
        assert!(text.contains("sheaf_queries_ended_total{outcome=\"cancelled\"} 2\n"), "{text}");
        assert!(text.contains("sheaf_queries_running{kind=\"question\"} 0\n"), "{text}");
    }

    #[test]
    fn what_ended_longest_ago_is_forgotten() {
        let board = Board::new(Metrics::new().queries());
        let long = ask(&board);
        (0..2 * REMEMBERED).for_each(|_| ask(&board).end(Outcome::Succeeded(0)));
        assert_eq!(board.questions("").len(), REMEMBERED + 1);
        long.end(Outcome::Failed("no".into()));
        assert_eq!((board.questions("").len(), board.questions("failed").len()), (REMEMBERED, 1));
    }
}
