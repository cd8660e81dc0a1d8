//! The distributed query engine: Apache DataFusion Ballista, embedded. The coordinator is its scheduler, workers are its
//! executors; calls between them go over our own channels, so its own protocol is open to nobody. No other room names it.
//!
//! | file | what it does |
//! |---|---|
//! | `config.rs` | sessions and settings that scheduler, executors and planners share |
//! | `blocks.rs`, `estimate.rs` | the number of shuffle partitions, from the estimated size of the data |
//! | `joins.rs` | which joins hash and which sort |
//! | `exchanged.rs` | what planners may not take for known above an exchange |
//! | `codec.rs`, `travel.rs` | our nodes on the wire, and whether every plan arrives as it was |
//! | `deep_plans.rs` | stages that are nested too deeply for one protobuf message |
//! | `scheduler.rs`, `gate.rs` | the coordinator's side: members, queries, tasks of lost workers |
//! | `executor.rs`, `stage.rs`, `polite.rs` | a worker's side: polling, cancelling |
//! | `task_memory.rs`, `large_blocks.rs` | the memory of tasks, and shuffle blocks that are too large to buffer |
//! | `neighbours.rs`, `relay.rs`, `depot.rs` | rows of other workers: of this machine, over the network, and their copies for when a worker is gone |
//! | `leftovers.rs` | removing what a query wrote |
//! | `serving.rs` | this worker's rows for others |
//! | `bucket.rs`, `shards.rs`, `runs.rs`, `notes.rs` | the shard writer |
//! | `external_sort.rs`, `spill_file.rs` | buckets that do not fit into memory |
//! | `prepare.rs` | a job's query to canonical shards |
//! | `select.rs` | a question to rows |
//! | `sight.rs` | what people see of a query's stages |
//!
//! A worker that leaves in order gets no more tasks, finishes those that it has, and stays until no question needs its rows.
//! A lost worker costs the tasks that it was running. What it wrote for later stages of a job's query was copied to the
//! store before the task counted as done, so no stage is ever rolled back: release 55.0.0 gives rows twice after that.
//! Questions are not copied: one that loses rows starts over.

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

/// The coordinator's part of the engine; cheap to clone.
#[derive(Clone)]
pub struct Queries {
    scheduler: Scheduler,
    stores: Stores,
    relays: Relays,
    sight: Sight,
    _copies: Arc<Scratch>,
}

impl Queries {
    /// Starts without workers.
    pub async fn start(stores: Stores, peers: Arc<dyn Peers>) -> Result<Self, DataError> {
        let spill = |source| DataError::Spill { action: "create a folder", source };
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

    /// The same engine for one query, which shows in `sight`.
    pub fn seen_in(&self, sight: &Sight) -> Self {
        Self { sight: sight.clone(), ..self.clone() }
    }

    /// What the coordinator serves to workers.
    pub fn routes(&self) -> Routes {
        self.scheduler.routes()
    }

    /// Who the workers are, and what they are told.
    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }
}

/// How an error of a task begins that may be its worker's fault alone: another worker may be able to read the file.
const ELSEWHERE: &str = "on this worker: ";

/// An error that the engine hands on as text, sorted again by what can be done about it.
fn failure(text: &str) -> DataError {
    /// As it is said, and as it is written down where an error is shared by several streams.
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

/// What an error says that was written down with all that it is made of: `DataFusionError(Shared(Execution("…")))`.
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

/// Of a plan that could not be sent why, without the plan.
fn unsent(text: &str) -> &str {
    let why = text.split_once("extension codec failed with [").map(|(_, why)| why);
    why.map_or(text, |why| why.split_once("]. Plan: ").map_or(why, |(why, _)| why))
}

/// The text without what each layer put before it.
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
