//! Shared state of the coordinator's services and job drivers, and the accepted form of a job.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sheaf_cluster::id::JobId;
use sheaf_cluster::replicated_state::{ClusterLogEntry, LogEntryReply};
use sheaf_proto::v1;
use sheaf_query::DistributedQueryRunner;
use sheaf_records::documents::DocumentStore;
use sheaf_records::error::ExecutionError;
use sheaf_records::gc_roots::{JobGcRoots, ROOTS_FILE};
use sheaf_records::job_request::{ExistingModelJob, JobRequest, ModelId};
use sheaf_records::registry::ModelRegistry;
use sheaf_storage::stores::StoreRegistry;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::consensus::{ConsensusError, ConsensusLog};
use crate::event_loop::LoopHandle;
use crate::job_events::JobFeeds;
use crate::merge_pool::MergePool;
use crate::metrics::CoordinatorMetrics;
use crate::plan_cache::JobPlanCache;
use crate::query_registry::QueryRegistry;
use crate::replicated_state::ReplicatedJobs;

/// The state shared by services and drivers. It is cheap to clone.
#[derive(Clone)]
pub struct CoordinatorContext {
    /// The Raft log.
    pub log: ConsensusLog<ReplicatedJobs>,
    /// The content-addressed documents in the store.
    pub documents: DocumentStore,
    /// The model registry.
    pub registry: ModelRegistry,
    /// Object stores that jobs may read.
    pub stores: StoreRegistry,
    /// The distributed query engine.
    pub queries: DistributedQueryRunner,
    /// The running and recently finished queries.
    pub query_registry: QueryRegistry,
    /// Plans of jobs that have not started.
    pub plans: JobPlanCache,
    /// The root location of the store, which holds the model registry and the job directories.
    pub store_root: String,
    /// The handle for sending inputs to the event loop.
    pub events: LoopHandle,
    /// The threads that merge the workers' partial results.
    pub merge_pool: MergePool,
    /// The event feeds of jobs, for clients that watch them.
    pub feeds: JobFeeds,
    /// The Prometheus metrics.
    pub metrics: CoordinatorMetrics,
    /// Time between checkpoints.
    pub checkpoint_interval: Duration,
    /// Whether the Raft log outlives the process. It does not in an embedded cluster.
    pub is_durable: bool,
    /// Triggered when the coordinator shuts down: new requests are rejected and streams end.
    pub closing: CancellationToken,
}

/// An accepted job: the request and everything that was resolved at submission. The Raft log points to this document.
///
/// The document is stored as JSON, so renamed fields keep their original keys for compatibility.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AcceptedJobSpec {
    /// The job request.
    #[serde(rename = "order")]
    pub request: JobRequest,
    /// The value of `now()` in this job, in nanoseconds since the Unix epoch.
    pub now_ns: i64,
    /// The fingerprint of the data that the request was validated against.
    #[serde(rename = "data")]
    pub data_fingerprint: String,
    /// The existing model that the job refers to, and the job merged with that model's settings.
    #[serde(default)]
    pub existing: Option<ExistingModelJob>,
    /// The model that training continues from (warm start).
    #[serde(default)]
    #[serde(rename = "earlier")]
    pub warm_start_model: Option<ModelId>,
    /// Fingerprint of the rows that a job with a `predict` section scores.
    #[serde(default)]
    #[serde(rename = "scored")]
    pub scoring_fingerprint: Option<String>,
    /// The id of the job that this one retries.
    #[serde(default)]
    pub retry_of: Option<String>,
    /// The size estimate made at submission.
    #[serde(default)]
    pub estimate: JobSizeEstimate,
    /// The trigger that submitted the job, and the reason why it fired.
    #[serde(default)]
    pub cause: Option<String>,
}

impl AcceptedJobSpec {
    /// Wraps a request that has not been validated yet.
    pub fn unvalidated(request: JobRequest) -> Self {
        let (data_fingerprint, estimate) = Default::default();
        Self {
            request,
            now_ns: 0,
            data_fingerprint,
            existing: None,
            warm_start_model: None,
            scoring_fingerprint: None,
            retry_of: None,
            estimate,
            cause: None,
        }
    }
}

/// The estimated size of a job before it starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSizeEstimate {
    /// The number of rows before filters.
    pub rows: u64,
    /// The number of row groups to read.
    #[serde(rename = "units")]
    pub row_groups: u64,
    /// The number of shards, the fixed ranges of rows that are assigned to workers.
    pub shards: u64,
    /// The size of the encoded training data over all workers, in bytes.
    pub encoded_bytes: u64,
    /// The number of workers connected at submission.
    pub workers: u32,
    /// The total memory of those workers, in bytes.
    pub memory_bytes: u64,
}

impl From<&JobSizeEstimate> for v1::JobEstimate {
    fn from(estimate: &JobSizeEstimate) -> Self {
        let JobSizeEstimate { rows, row_groups: units, shards, encoded_bytes, workers, memory_bytes } = *estimate;
        let spills = workers > 0 && encoded_bytes > memory_bytes;
        v1::JobEstimate { rows, units, shards, encoded_bytes, workers, memory_bytes, spills }
    }
}

impl CoordinatorContext {
    /// Proposes an entry to the log. A rejected entry is an internal error.
    ///
    /// If the log has stopped, this never returns: the process is about to exit, and the caller must not proceed as if
    /// the entry had been rejected. The entry is written even if the returned future is dropped.
    pub async fn propose(&self, entry: ClusterLogEntry) -> Result<LogEntryReply, ExecutionError> {
        let log = self.log.clone();
        let proposal = tokio::spawn(async move { log.propose(entry).await });
        match proposal.await.map_err(|e| ExecutionError::internal(format!("the task that proposes a log entry failed: {e}")))? {
            Ok(LogEntryReply::Rejected(reason)) => Err(ExecutionError::internal(format!("the log rejected an entry: {reason}"))),
            Ok(reply) => Ok(reply),
            Err(ConsensusError::Stopped { .. }) => std::future::pending().await,
            Err(error) => Err(ExecutionError::internal(error)),
        }
    }

    /// Reads the replicated state. Like [`Self::propose`], it never returns if the log has stopped.
    pub async fn read<T>(&self, read: impl FnOnce(&ReplicatedJobs) -> T + Send) -> Result<T, ExecutionError> {
        match self.log.read(read).await {
            Ok(value) => Ok(value),
            Err(ConsensusError::Stopped { .. }) => std::future::pending().await,
            Err(error) => Err(ExecutionError::internal(error)),
        }
    }

    /// Records the documents that garbage collection must retain for a job.
    pub async fn write_gc_roots(&self, job: &JobId, documents: Vec<String>, ended: bool) -> Result<(), ExecutionError> {
        self.registry.json_store().write(&format!("jobs/{job}/{ROOTS_FILE}"), &JobGcRoots { documents, finished: ended }).await
    }

    /// Returns an error if the coordinator is shutting down.
    pub fn check_accepting(&self) -> Result<(), Status> {
        match self.closing.is_cancelled() {
            true => Err(stopping_status()),
            false => Ok(()),
        }
    }
}

/// Returns the status that clients receive while the coordinator is shutting down.
pub fn stopping_status() -> Status {
    Status::unavailable("the coordinator is stopping; its jobs will resume when it restarts")
}
