//! The threads, caches and connections that the stages of a worker share.

use std::sync::Arc;

use sheaf_cluster_runtime::lanes::{WorkerLane, WorkerLanes};
use sheaf_cluster_scheduler::ShareClaim;
use sheaf_errors::ExecutionError;
use sheaf_model_spec::user_code::{UserCodeRunner, UserCodeScope};
use sheaf_numeric::simd::SimdLevel;
use sheaf_proto::PIECE_BYTES;
use sheaf_sql_planner::execution_context::ExecutionContext;
use tokio_util::sync::CancellationToken;

use crate::cache::ShardCache;
use crate::exchange::ExchangeEndpoint;
use crate::inspection::InspectionRunner;
use crate::metrics::WorkerMetrics;
use crate::user_code::{StageCalls, WorkerPython};

/// The resources that all stages of a worker share.
#[derive(Clone)]
pub struct WorkerResources {
    /// The stores, and the services of queries.
    pub execution: ExecutionContext,
    /// The cache of encoded shards.
    pub cache: ShardCache,
    /// The thread pools of all namespaces.
    pub lanes: WorkerLanes,
    /// The lane for which work is charged.
    pub lane: WorkerLane,
    /// Threads that compute partials.
    pub pool: Arc<rayon::ThreadPool>,
    /// The runtime that reads and encodes shards.
    pub io_runtime: tokio::runtime::Handle,
    /// The runtime of the data connections to the coordinator and to other workers.
    pub network_runtime: tokio::runtime::Handle,
    /// The partials and broadcasts that other workers may fetch.
    pub exchange: ExchangeEndpoint,
    /// The number of threads for reading and computing.
    pub threads: usize,
    /// Checks determinism by computing every partial a second time from empty per-shard state, and failing if the
    /// results differ.
    pub paranoid: bool,
    /// The SIMD instruction set of the kernels.
    pub instruction_set: SimdLevel,
    /// The runner of remote clients' inspection tasks.
    pub inspections: Arc<InspectionRunner>,
    /// The Python subprocesses.
    pub(crate) python: Arc<WorkerPython>,
    /// The worker's metrics.
    pub metrics: WorkerMetrics,
}

impl WorkerResources {
    /// Returns the resources with the threads of a claim.
    pub(crate) fn in_lane(&self, claim: &ShareClaim) -> std::io::Result<Self> {
        let lane = self.lanes.open(claim)?;
        Ok(Self { pool: Arc::clone(&lane.compute), io_runtime: lane.reading.clone(), lane, ..self.clone() })
    }

    /// Returns the resources of a stage that may run Python code in a scope, given as JSON, until it is closed.
    pub(crate) fn with_user_code(&self, scope: &str, closed: CancellationToken) -> Result<Self, ExecutionError> {
        let scope: UserCodeScope = serde_json::from_slice(scope.as_bytes())
            .map_err(|e| ExecutionError::internal(format!("parse the scope of the stage: {e}")))?;
        let pool = self.python.open_pool(scope.job.as_deref().unwrap_or_default(), self.threads)?;
        let host = Arc::new(StageCalls { host: self.python.clone(), closed });
        let user_code = UserCodeRunner { host: Some(host), scope: Arc::new(scope) };
        Ok(Self { execution: ExecutionContext { user_code, ..self.execution.clone() }, pool, ..self.clone() })
    }

    /// Returns the size of the pieces in which large values are transferred. Paranoid mode uses small pieces to
    /// exercise chunking.
    pub fn piece_bytes(&self) -> usize {
        if self.paranoid { 64 << 10 } else { PIECE_BYTES }
    }

    /// Returns the size of the pieces in which partials are sent. A receiver buffers one per sender before it can apply
    /// backpressure.
    pub(crate) fn upload_bytes(&self) -> usize {
        self.piece_bytes().min(4 << 20)
    }
}
