//! What services and drivers share.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use sheaf_cluster::durable::{Entry, Reply};
use sheaf_cluster::id::{JobId, Millis};
use sheaf_dataflow::stores::Stores;
use sheaf_proto::v1;
use sheaf_query::Queries;
use sheaf_records::documents::Documents;
use sheaf_records::fault::Fault;
use sheaf_records::needs::{NEEDS, Needs};
use sheaf_records::order::{Existing, ModelId, Order};
use sheaf_records::registry::Registry;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::accepted::Plans;
use crate::board::Board;
use crate::consensus::{Consensus, ConsensusError};
use crate::event_loop::LoopHandle;
use crate::feed::Feeds;
use crate::machine::Jobs;
use crate::merge_pool::MergePool;
use crate::metrics::Metrics;

/// Shared by services and drivers; cheap to clone.
#[derive(Clone)]
pub struct Context {
    /// The durable log.
    pub log: Consensus<Jobs>,
    /// Documents of the store.
    pub documents: Documents,
    /// Models.
    pub registry: Registry,
    /// Object stores that jobs may read.
    pub stores: Stores,
    /// The query engine.
    pub queries: Queries,
    /// What runs in it.
    pub board: Board,
    /// Plans of jobs that have not started.
    pub plans: Plans,
    /// Location of the store (registry, job areas).
    pub base: String,
    /// The event loop.
    pub events: LoopHandle,
    /// The threads that merge partials.
    pub merging: MergePool,
    /// What watchers see.
    pub feeds: Feeds,
    /// What is counted.
    pub metrics: Metrics,
    /// Time between checkpoints.
    pub checkpoint_every: Duration,
    /// Its log outlives the process.
    pub is_durable: bool,
    /// Set when the coordinator stops: nothing new is taken, streams end.
    pub closing: CancellationToken,
}

/// What the log points to for a job: the order and the time that `now()` means in it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Spec {
    /// What was ordered.
    pub order: Order,
    /// Pinned time, ns since 1970 UTC.
    pub now_ns: i64,
    /// Fingerprint of the data that the order was checked against.
    pub data: String,
    /// The existing model that the job names, and what the job is with it.
    #[serde(default)]
    pub existing: Option<Existing>,
    /// The model that the job's training goes on from.
    #[serde(default)]
    pub earlier: Option<ModelId>,
    /// Fingerprint of the rows that a job with a `predict` section scores.
    #[serde(default)]
    pub scored: Option<String>,
    /// The job that this one tries again.
    #[serde(default)]
    pub retry_of: Option<String>,
    /// What was expected of it when it was accepted.
    #[serde(default)]
    pub estimate: Estimate,
    /// The trigger that submitted it, and why.
    #[serde(default)]
    pub cause: Option<String>,
}

impl Spec {
    /// An order that has not been checked.
    pub fn of(order: Order) -> Self {
        let (data, estimate) = Default::default();
        Self { order, now_ns: 0, data, existing: None, earlier: None, scored: None, retry_of: None, estimate, cause: None }
    }
}

/// What a job will take, as far as it is known before it starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// Rows before filters.
    pub rows: u64,
    /// Row groups to be read.
    pub units: u64,
    /// Canonical shards.
    pub shards: u64,
    /// Encoded training data over all workers, bytes.
    pub encoded_bytes: u64,
    /// Workers that were there.
    pub workers: u32,
    /// Their memory for encoded data, bytes.
    pub memory_bytes: u64,
}

impl From<&Estimate> for v1::JobEstimate {
    fn from(estimate: &Estimate) -> Self {
        let Estimate { rows, units, shards, encoded_bytes, workers, memory_bytes } = *estimate;
        let spills = workers > 0 && encoded_bytes > memory_bytes;
        v1::JobEstimate { rows, units, shards, encoded_bytes, workers, memory_bytes, spills }
    }
}

/// The leader's clock, as written into the log.
pub fn now() -> Millis {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64);
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let instant = Instant::now();
    Millis(steady(last.get_or_insert((wall, instant)), wall, instant))
}

/// The later of the system's clock and of where it would be by now. Counted from one moment, so that no fractions get lost.
fn steady(last: &mut (u64, Instant), wall: u64, instant: Instant) -> u64 {
    let counted = last.0 + instant.duration_since(last.1).as_millis() as u64;
    if wall > counted {
        *last = (wall, instant);
    }
    wall.max(counted)
}

/// The last time that was taken from the system's clock, and when: where that is set back, time goes on from there, or deadlines
/// and the silence of workers would stand still.
static LAST: Mutex<Option<(u64, Instant)>> = Mutex::new(None);

impl Context {
    /// Proposes an entry; a rejection is a fault of ours. With a log that has stopped it never returns: the
    /// process is about to end, and nothing may go on as if the entry had been refused. An entry that is on
    /// its way is written whether or not its proposer waits for it.
    pub async fn propose(&self, entry: Entry) -> Result<Reply, Fault> {
        let log = self.log.clone();
        let proposed = tokio::spawn(async move { log.propose(entry).await });
        match proposed.await.map_err(|e| Fault::internal(format!("proposing an entry broke off: {e}")))? {
            Ok(Reply::Rejected(reason)) => Err(Fault::internal(format!("the log refused an entry: {reason}"))),
            Ok(reply) => Ok(reply),
            Err(ConsensusError::Stopped { .. }) => std::future::pending().await,
            Err(error) => Err(Fault::internal(error)),
        }
    }

    /// Reads the state behind the log; as [`Context::propose`], it outlives no log.
    pub async fn read<T>(&self, read: impl FnOnce(&Jobs) -> T + Send) -> Result<T, Fault> {
        match self.log.read(read).await {
            Ok(value) => Ok(value),
            Err(ConsensusError::Stopped { .. }) => std::future::pending().await,
            Err(error) => Err(Fault::internal(error)),
        }
    }

    /// Tells cleaners by which documents a job is remembered.
    pub async fn needs(&self, job: &JobId, documents: Vec<String>, ended: bool) -> Result<(), Fault> {
        self.registry.shelf().write(&format!("jobs/{job}/{NEEDS}"), &Needs { documents, ended }).await
    }

    /// Refuses what is new when the coordinator is stopping.
    pub fn accepting(&self) -> Result<(), Status> {
        match self.closing.is_cancelled() {
            true => Err(stopping()),
            false => Ok(()),
        }
    }
}

/// What callers of a coordinator that stops are told; their jobs go on when it is back.
pub fn stopping() -> Status {
    Status::unavailable("the coordinator is stopping; its jobs go on when it is back")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_at_its_pace_when_the_clock_is_set_back() {
        let start = Instant::now();
        let mut last = (5_000_000, start);
        let mut told = |wall: u64, micros: u64| steady(&mut last, wall, start + Duration::from_micros(micros));
        for micros in (0..1_000_000).step_by(1_900) {
            assert_eq!(told(1_400_000 + micros / 1_000, micros), 5_000_000 + micros / 1_000);
        }
        assert_eq!(told(9_000_000, 1_000_000), 9_000_000, "set forward");
        assert_eq!(told(0, 1_007_000), 9_000_007);
    }
}
