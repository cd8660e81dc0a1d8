//! Admin endpoints of the coordinator: metrics, liveness and readiness.

use std::sync::Arc;
use std::time::Duration;

use sheaf_cluster_consensus::RaftNode;
use sheaf_cluster_runtime::admin::AdminEndpoints;
use sheaf_errors::DiagnosticCode;
use tokio::sync::{oneshot, watch};

use crate::event_loop::{LoopHandle, LoopInput};
use crate::monitoring::health::CoordinatorHealth;
use crate::monitoring::metrics::CoordinatorMetrics;
use crate::monitoring::query_registry::QueryRegistry;
use crate::replicated_state::ReplicatedJobs;
use crate::service::schema_pool::SchemaPool;

/// The event loop is considered stuck if it does not respond within this time.
const LOOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The parts of the leader's current term that are used from outside it.
#[derive(Clone)]
pub(crate) struct TermHandles {
    pub(crate) events: LoopHandle,
    pub(crate) query_registry: QueryRegistry,
    pub(crate) query_scheduler: sheaf_sql_distributed::QueryScheduler,
    pub(crate) schema_pool: Arc<SchemaPool>,
}

/// Implements [`AdminEndpoints`] using the Raft node and, on the leader, the event loop.
pub(crate) struct CoordinatorPages {
    pub(crate) node: RaftNode<ReplicatedJobs>,
    pub(crate) metrics: CoordinatorMetrics,
    /// The current term, while this coordinator leads.
    pub(crate) term: watch::Receiver<Option<TermHandles>>,
    pub(crate) health: CoordinatorHealth,
}

impl CoordinatorPages {
    /// Refreshes the leader's gauges, which also proves that its event loop is responsive. A follower has neither.
    async fn refresh_gauges(&self) -> Result<(), String> {
        let mut terms = self.term.clone();
        let Some(term) = terms.borrow_and_update().clone() else { return Ok(()) };
        let result = term.ask_event_loop().await;
        // A leader that steps down or shuts down stops its event loop, which is no reason to restart the process.
        if terms.has_changed().unwrap_or(true) {
            return Ok(());
        }
        term.query_registry.refresh_gauges();
        result
    }
}

impl TermHandles {
    async fn ask_event_loop(&self) -> Result<(), String> {
        let (reply, response) = oneshot::channel();
        self.events.send(LoopInput::RefreshGauges(reply));
        match tokio::time::timeout(LOOP_TIMEOUT, response).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err("the event loop has stopped".to_owned()),
            Err(_) => Err(format!("the event loop did not respond within {} s", LOOP_TIMEOUT.as_secs())),
        }
    }
}

#[tonic::async_trait]
impl AdminEndpoints for CoordinatorPages {
    async fn metrics(&self) -> Result<String, String> {
        // Stale metrics are more useful than none when the event loop is stuck.
        if let Err(reason) = self.refresh_gauges().await {
            tracing::warn!(code = %DiagnosticCode::TelemetryIncomplete, reason, "metrics may be out of date");
        }
        self.metrics.set_raft_statistics(self.node.statistics());
        self.metrics.set_store_available(self.health.store.find_outage().is_none());
        self.metrics.render()
    }

    async fn check_liveness(&self) -> Result<(), String> {
        self.refresh_gauges().await
    }

    async fn check_readiness(&self) -> Result<(), String> {
        self.health.stop_reason().map_or_else(|| self.node.health(), |reason| Err(reason.to_owned()))
    }

    async fn check_store(&self) -> Result<(), String> {
        self.health.store.find_outage().map_or(Ok(()), Err)
    }
}
