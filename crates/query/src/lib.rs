//! Distributed SQL execution with an embedded Apache DataFusion Ballista.
//!
//! The coordinator runs Ballista's scheduler, and each worker runs an executor. Their calls use Sheaf's own channels,
//! so Ballista's protocol is not exposed. No other crate depends on Ballista directly.
//!
//! | Module | Purpose |
//! |---|---|
//! | `prepare`, `single_task` | run a job's query and write the result as canonical shards |
//! | `adhoc` | runs an ad-hoc query and streams its result |
//! | `config` | session settings shared by planners, the scheduler and executors |
//! | `partition_count`, `estimate` | choose the number of shuffle partitions from the data size |
//! | `joins`, `semi_join_reduction` | join strategy selection and semi-join reduction |
//! | `reset_properties_after_shuffle`, `broadcast_join_fallback` | workarounds for unsafe plan rewrites |
//! | `codec`, `deep_plans`, `plan_roundtrip_check` | plan serialization and its verification |
//! | `scheduler`, `scheduler_auth` | the coordinator's side: membership, query submission and worker loss |
//! | `executor`, `task_runner`, `cancellable_exec` | a worker's side: polling, retries and cancellation |
//! | `task_memory`, `large_blocks` | task memory, and streaming of large shuffle blocks |
//! | `server`, `fetch_proxy`, `local_read` | serve and fetch shuffle data |
//! | `replication`, `cleanup` | replicate shuffle data to the object store, and remove it |
//! | `bucket`, `shard_writer`, `commit_markers` | the shard writer |
//! | `bucket_spill`, `external_sort`, `spill_file` | buckets that do not fit in memory |
//! | `progress` | progress and statistics of a query's stages |
//!
//! # Fault tolerance
//!
//! A draining worker gets no new tasks, finishes its running ones, and stays until no ad-hoc query needs its shuffle
//! data.
//!
//! When a worker is lost, only its running tasks are repeated. A job's query copies each task's shuffle output to the
//! object store before the task counts as done, so no stage is ever rolled back. This matters because Ballista 55.0.0
//! returns duplicate rows after a rollback. Ad-hoc queries are not replicated, and restart if they lose shuffle data.

mod alone;
mod blocks;
mod bucket;
mod codec;
mod config;
mod deep_plans;
mod depot;
mod estimate;
mod exchanged;
mod executor;
mod external_sort;
mod gate;
mod joins;
mod large_blocks;
mod leftovers;
mod neighbours;
mod notes;
mod polite;
mod prepare;
mod reduction;
mod relay;
mod runs;
mod scheduler;
mod select;
mod serving;
mod settled;
mod shards;
mod sight;
mod spill_file;
mod stage;
mod task_memory;
mod travel;
mod tuning;

use std::sync::Arc;

use tokio::runtime::Handle;
use tonic::service::Routes;

pub use crate::task_memory::QueryMemory;
pub use executor::{ExecutorOptions, QueryExecutor};
pub use gate::Member;
pub use prepare::Preparing;
use relay::Relays;
pub use relay::{Peer, Peers, peer};
pub use scheduler::{Scheduler, Signal};
use sheaf_job::JobError;
pub use sight::{Seen, Sight, Spread, StageState, StageView};

use sheaf_dataflow::error::DataError;
use sheaf_dataflow::query::{CHANGED, JOB_PATH};
use sheaf_dataflow::scratch::Scratch;
use sheaf_dataflow::sql;
use sheaf_dataflow::stores::Stores;

/// The coordinator's entry point for running distributed queries. Cheap to clone.
#[derive(Clone)]
pub struct Queries {
    scheduler: Scheduler,
    stores: Stores,
    relays: Relays,
    sight: Sight,
    _copies: Arc<Scratch>,
}

impl Queries {
    /// Starts the query scheduler, initially without workers.
    pub async fn start(stores: Stores, peers: Arc<dyn Peers>) -> Result<Self, DataError> {
        let spill = |source| DataError::Spill { action: "create a directory", source };
        let copies = Scratch::new(None, "sheaf-copies-").map_err(spill)?;
        let depot = depot::Depot::new(stores.clone(), copies.path().to_owned());
        let relays = Relays::new(peers, depot, Handle::current()).map_err(spill)?;
        Ok(Self {
            scheduler: Scheduler::start(&stores).await?,
            stores,
            relays,
            sight: Sight::default(),
            _copies: Arc::new(copies),
        })
    }

    /// Returns a handle to the same scheduler that reports the progress of one query to `tracker`.
    pub fn seen_in(&self, sight: &Sight) -> Self {
        Self { sight: sight.clone(), ..self.clone() }
    }

    /// Returns the gRPC routes that the coordinator serves to workers.
    pub fn routes(&self) -> Routes {
        self.scheduler.routes()
    }

    /// Returns the scheduler, which tracks workers and sends them signals.
    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }
}

/// Prefix of task errors that may be local to one worker, such as a file that other workers can still read.
const ELSEWHERE: &str = "on this worker: ";

/// Converts an error that Ballista reports as a string back into a [`DataError`] of the appropriate kind.
fn failure(text: &str) -> DataError {
    /// The `Display` form of an out-of-memory error, and the `Debug` form used when several streams share the error.
    const EXHAUSTED: [&str; 2] = ["Resources exhausted", "ResourcesExhausted("];
    let text = text.trim();
    if let Some((_, file)) = text.split_once(CHANGED) {
        let file = file.lines().next().unwrap_or(file).trim_end_matches(['"', ')', '}']);
        return DataError::InputChanged { file: file.to_owned() };
    }
    let text = plain(unsent(text));
    if let Some(what) = text.strip_prefix("This feature is not implemented: ") {
        return JobError::at(JOB_PATH, sql::in_our_words(what)).into();
    }
    match EXHAUSTED.iter().any(|exhausted| text.contains(exhausted)) {
        true => DataError::Memory { what: "query".to_owned(), message: said(&text) },
        false => DataError::input("query", said(&text)),
    }
}

/// Extracts the unescaped message from a `Debug`-formatted error such as `DataFusionError(Shared(Execution("…")))`.
/// Other strings are returned unchanged.
fn said(text: &str) -> String {
    let written = || {
        let made = &text[text.find("DataFusionError(")?..];
        let (from, to) = (made.find('"')? + 1, made.rfind('"')?);
        made.get(from..to)
    };
    let Some(inner) = written() else { return text.to_owned() };
    let mut out = String::with_capacity(inner.len());
    let mut escaped = false;
    for c in inner.chars() {
        match (escaped, c) {
            (false, '\\') => {
                escaped = true;
                continue;
            }
            (true, 'n') => out.push('\n'),
            (true, 't') => out.push('\t'),
            _ => out.push(c),
        }
        escaped = false;
    }
    out.trim_start_matches(ELSEWHERE).to_owned()
}

/// Extracts the cause from a plan serialization error, dropping the printed plan. Other strings are returned unchanged.
fn unsent(text: &str) -> &str {
    let why = text.split_once("extension codec failed with [").map(|(_, why)| why);
    why.map_or(text, |why| why.split_once("]. Plan: ").map_or(why, |(why, _)| why))
}

/// Removes the prefixes that Ballista, DataFusion and Arrow add to an error message.
fn plain(text: &str) -> String {
    let layers = ["Job failed due to stage ", "DataFusion error: ", "Execution error: ", "Arrow error: ", "External error: "];
    let mut rest = text;
    loop {
        let cut = layers.iter().find_map(|layer| rest.strip_prefix(layer).map(|rest| (*layer, rest)));
        rest = match cut {
            Some(("Job failed due to stage ", after)) => after.split_once("failed: ").map_or(after, |(_, reason)| reason),
            Some((_, after)) => after,
            None => return rest.trim().trim_end_matches('.').to_owned(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_tasks_are_read_again() {
        let text = "Job failed due to stage 2 failed: DataFusion error: Arrow error: Divide by zero error\n";
        assert_eq!(failure(text).to_string(), "query: Divide by zero error");
        let changed = failure("Job failed due to stage 1 failed: External error: input changed: /a/b.parquet\n");
        assert!(matches!(changed, DataError::InputChanged { file } if file == "/a/b.parquet"));
        let said = failure("Job failed due to stage 3 failed: Resources exhausted: Failed to allocate 2.0 MB");
        assert!(matches!(said, DataError::Memory { .. }), "{said}");
        let shared =
            "Task failed due to runtime execution error: DataFusionError(Shared(ResourcesExhausted(\"Failed to allocate\")))";
        assert!(matches!(failure(shared), DataError::Memory { .. }));
        let made = "Task failed due to runtime execution error: DataFusionError(Shared(External(DataFusionError(Execution(\"cast \\\"a\\\"\")))))";
        assert_eq!(failure(made).to_string(), "query: cast \"a\"");
        let unplanned =
            "This feature is not implemented: Physical plan does not support logical expression ScalarSubquery(<subquery>)";
        let unsent =
            "Internal error: Unsupported plan and extension codec failed with [Execution error: no]. Plan: X { a: [1] }.";
        assert_eq!(failure(unsent).to_string(), "query: no");
        let unplanned = failure(unplanned);
        let expected = "sql: a subquery that refers to the outer query in this way is not supported yet";
        assert!(unplanned.is_job() && unplanned.to_string().starts_with(expected), "{unplanned}");
    }
}
