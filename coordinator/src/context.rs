//! Shared state of the coordinator's services and job drivers, and the accepted form of a job.

mod scopes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sheaf_cluster_consensus::{ConsensusError, ConsensusLog, Leadership};
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_runtime::leader::not_leader_status;
use sheaf_cluster_scheduler::ShareClaim;
use sheaf_cluster_scheduler::autoscale::{CPU_SECONDS_PER_ROW, PYTHON_CPU_SECONDS_PER_ROW, ParallelismLimit, WorkloadDemand};
use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, LogEntryReply};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::gc_roots::{JobGcRoots, ROOTS_FILE};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::stores::meter::RequestCounts;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_model_registry::models::{ModelId, ModelRegistry};
use sheaf_model_score::existing_model_job::ExistingModelJob;
use sheaf_model_spec::user_code::ComputeDevice;
use sheaf_proto::v1;
use sheaf_sql_distributed::DistributedQueryRunner;
use sheaf_sql_planner::execution_context::ExecutionContext;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub use self::scopes::NamespaceScopes;
pub(crate) use self::scopes::NamespaceStore;
use crate::catalog::outputs::TableOutput;
use crate::catalog::shared::{ForeignChange, SharedRead};
use crate::event_loop::LoopHandle;
use crate::job_events::JobFeeds;
use crate::memory_guard::MemoryGuard;
use crate::monitoring::fleet_status::FleetHandle;
use crate::monitoring::metrics::CoordinatorMetrics;
use crate::monitoring::program_usage::ProgramAction;
use crate::monitoring::query_registry::QueryRegistry;
use crate::monitoring::store_health::StoreHealth;
use crate::plan_cache::JobPlanCache;
use crate::replicated_state::ReplicatedJobs;
use crate::stages::merge_pool::MergePool;

/// The most input rows of a short statement.
const MAX_SHORT_STATEMENT_ROWS: u64 = 1_000_000;

/// The state shared by services and drivers during one leadership term. It is cheap to clone.
///
/// A context is either cluster-wide or scoped to a created namespace. The documents, registry, stores, queries, plans
/// and store root of a scoped context are those of its namespace.
#[derive(Clone)]
pub struct CoordinatorContext {
    /// The Raft log. Proposals and reads fail once the term has ended.
    pub log: ConsensusLog<ReplicatedJobs>,
    /// The leader's lease.
    pub leadership: Leadership,
    /// The number of this term in the replicated state. It grows with every leader, and is part of the names of the
    /// objects that only this leader may overwrite or delete.
    pub epoch: u64,
    /// The content-addressed documents in the store.
    pub documents: DocumentStore,
    /// The model registry.
    pub registry: ModelRegistry,
    /// The stores, and the services of queries.
    pub execution: ExecutionContext,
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
    /// The outages of the stores.
    pub(crate) store_health: StoreHealth,
    /// The usage accounts and the status of the autoscaler.
    pub(crate) fleet: FleetHandle,
    /// The memory that each job and query takes in this process.
    pub(crate) memory: MemoryGuard,
    /// The fair-share weights of the namespaces that do not have the default of 1.
    pub namespace_weights: Arc<BTreeMap<String, u32>>,
    /// Time between checkpoints.
    pub checkpoint_interval: Duration,
    /// Whether the Raft log outlives the process. It does not in an embedded cluster.
    pub is_durable: bool,
    /// The `id` in the cluster file, by which `sheaf cluster down` finds this cluster's jobs in the store.
    pub cluster_id: Option<String>,
    /// The URL of the web UI that this process serves, for links to jobs.
    pub ui_url: Option<String>,
    /// Triggered when the coordinator steps down or shuts down: new requests are rejected and streams end.
    pub closing: CancellationToken,
    /// The scope of this context, and the stores of the created namespaces.
    pub scopes: NamespaceScopes,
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
    /// The id of the first job in the chain of retries. Older releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_job: Option<String>,
    /// The size estimate made at submission.
    #[serde(default)]
    pub estimate: JobSizeEstimate,
    /// The trigger that submitted the job, and the reason why it fired.
    #[serde(default)]
    pub cause: Option<String>,
    /// The user who submitted the job, or who added its trigger. Older releases did not record one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_by: Option<String>,
    /// The action of a client's program that submitted the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<ProgramAction>,
    /// The epoch of the leader that accepted the job.
    #[serde(default)]
    pub accepted_epoch: u64,
    /// The device that the workers need, if the job or a model that it refers to runs Python code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python_device: Option<ComputeDevice>,
    /// The request as it was sent, if resolving its tables has changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unresolved: Option<Box<JobRequest>>,
    /// The tables that the job changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) table_outputs: Vec<TableOutput>,
    /// The tables of other namespaces that the job changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) foreign_changes: Vec<ForeignChange>,
    /// The grants that the job uses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared_reads: Vec<SharedRead>,
    /// The requests that validation has sent to object stores.
    #[serde(default)]
    pub validation_requests: RequestCounts,
    /// Whether the job completes a SQL statement.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_statement: bool,
}

impl AcceptedJobSpec {
    /// Wraps a request that has not been validated yet.
    pub fn unvalidated(request: JobRequest, submitted_by: &str) -> Self {
        let (data_fingerprint, estimate) = Default::default();
        Self {
            request,
            now_ns: 0,
            data_fingerprint,
            existing: None,
            warm_start_model: None,
            scoring_fingerprint: None,
            retry_of: None,
            first_job: None,
            estimate,
            cause: None,
            origin: None,
            submitted_by: Some(submitted_by.to_owned()),
            accepted_epoch: 0,
            python_device: None,
            unresolved: None,
            table_outputs: Vec::new(),
            foreign_changes: Vec::new(),
            shared_reads: Vec::new(),
            validation_requests: RequestCounts::default(),
            is_statement: false,
        }
    }

    /// Returns whether the job is a statement that reads so few rows that it needs no job slot.
    pub fn is_short_statement(&self) -> bool {
        self.is_statement && self.estimate.rows <= MAX_SHORT_STATEMENT_ROWS && self.python_device.is_none()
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

impl JobSizeEstimate {
    /// Returns the job's demand for workers before anything about it has been measured.
    pub(crate) fn to_demand(&self, uses_python: bool) -> WorkloadDemand {
        WorkloadDemand {
            estimated_cpu_seconds: self.rows as f64 * if uses_python { PYTHON_CPU_SECONDS_PER_ROW } else { CPU_SECONDS_PER_ROW },
            parallelism: ParallelismLimit::independent(self.shards as u32),
            memory_bytes: self.encoded_bytes,
            ..WorkloadDemand::default()
        }
    }
}

impl From<&JobSizeEstimate> for v1::JobEstimate {
    fn from(estimate: &JobSizeEstimate) -> Self {
        let JobSizeEstimate { rows, row_groups: units, shards, encoded_bytes, workers, memory_bytes } = *estimate;
        let spills = workers > 0 && encoded_bytes > memory_bytes;
        v1::JobEstimate { rows, units, shards, encoded_bytes, workers, memory_bytes, spills }
    }
}

impl CoordinatorContext {
    /// Returns a context that plans and runs queries with `execution`.
    pub(crate) fn with_execution(&self, execution: ExecutionContext) -> Self {
        Self { queries: self.queries.with_execution_context(execution.clone()), execution, ..self.clone() }
    }

    /// Returns the claim of a job or a query to a share of the workers.
    pub(crate) fn claim_share(&self, namespace: &str, priority: i32) -> ShareClaim {
        let weight = self.namespace_weights.get(namespace).copied().unwrap_or(1).max(1);
        ShareClaim { namespace: namespace.to_owned(), weight, priority }
    }

    /// Like [`Self::with_execution`], for another handle to the same stores.
    pub fn with_stores(&self, stores: StoreRegistry) -> Self {
        self.with_execution(ExecutionContext { stores, ..self.execution.clone() })
    }

    /// Proposes an entry to the log. A rejected entry is an internal error.
    ///
    /// If the log has stopped, this never returns: the process is about to exit, and the caller must not proceed as if
    /// the entry had been rejected. The entry is written even if the returned future is dropped. If the call fails
    /// because the term has ended, the next leader may still commit the entry.
    pub async fn propose(&self, entry: ClusterLogEntry) -> Result<LogEntryReply, ExecutionError> {
        match self.try_propose(entry).await? {
            LogEntryReply::Rejected(reason) => Err(ExecutionError::internal(format!("the log rejected an entry: {reason}"))),
            reply => Ok(reply),
        }
    }

    /// Like [`Self::propose`], but returns a rejection as a reply.
    pub async fn try_propose(&self, entry: ClusterLogEntry) -> Result<LogEntryReply, ExecutionError> {
        let log = self.log.clone();
        let proposal = tokio::spawn(async move { log.propose(entry).await });
        match proposal.await.map_err(|e| ExecutionError::internal(format!("the task that proposes a log entry failed: {e}")))? {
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
        self.registry
            .json_store()
            .write(
                &format!("jobs/{job}/{ROOTS_FILE}"),
                &JobGcRoots { documents, finished: ended, cluster: self.cluster_id.clone() },
            )
            .await
    }

    /// Returns whether this coordinator has stepped down or is shutting down, which is final for this context.
    ///
    /// The end of a term can surface as any error. Code that is about to report an error, or to act on one, therefore
    /// asks this first.
    pub async fn has_term_ended(&self) -> bool {
        self.closing.is_cancelled() || self.leadership.ensure_lease().await.is_err()
    }

    /// Logs the failure of a task that is not essential, unless it is due to the end of the term.
    pub async fn warn_unless_term_ended(
        &self,
        job: &JobId,
        code: DiagnosticCode,
        message: &str,
        result: Result<(), ExecutionError>,
    ) {
        if let Err(error) = result
            && !self.has_term_ended().await
        {
            tracing::warn!(%code, %job, %error, "{message}");
        }
    }

    /// Returns an error if the coordinator has stepped down or is shutting down.
    pub fn check_accepting(&self) -> Result<(), Status> {
        match self.closing.is_cancelled() {
            true => Err(self.step_down_status()),
            false => Ok(()),
        }
    }

    /// Runs a call that only the leader may answer. If the term ends first, the client is redirected instead of
    /// receiving whatever error that caused.
    pub async fn serve_as_leader<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        if self.has_term_ended().await {
            return Err(self.step_down_status());
        }
        let result = tokio::select! {
            biased;
            result = call => result,
            () = self.closing.cancelled() => Err(self.step_down_status()),
        };
        match result {
            Err(status) => Err(if self.has_term_ended().await { self.step_down_status() } else { status }),
            Ok(response) => Ok(response),
        }
    }

    /// Returns the not-leader status with which calls and streams end when the term does.
    pub fn step_down_status(&self) -> Status {
        self.leadership.leader_address().map_or_else(stopping_status, |leader| not_leader_status(Some(&leader)))
    }
}

/// Returns the not-leader status of a coordinator that does not know its successor, with a message that also fits a
/// group of one.
pub fn stopping_status() -> Status {
    let status = not_leader_status(None);
    let message = "the coordinator is stopping or is no longer the leader; its jobs resume when a coordinator takes over";
    Status::with_metadata(status.code(), message, status.metadata().clone())
}
