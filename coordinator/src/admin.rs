//! Admin endpoints of the coordinator: metrics, liveness and readiness.

use std::time::Duration;

use sheaf_runtime::admin::{AdminEndpoints, ReadinessState};
use tokio::sync::oneshot;

use crate::context::CoordinatorContext;
use crate::event_loop::LoopInput;

/// The event loop is considered stuck if it does not respond within this time.
const LOOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Implements [`AdminEndpoints`] using the Raft log and the event loop.
pub struct CoordinatorPages {
    /// The coordinator's shared state.
    pub context: CoordinatorContext,
    /// Whether the coordinator accepts work.
    pub readiness: ReadinessState,
}

impl CoordinatorPages {
    /// Asks the event loop to refresh the gauges. A reply also proves that the loop is responsive.
    async fn refresh_gauges(&self) -> Result<(), String> {
        let (reply, response) = oneshot::channel();
        self.context.events.send(LoopInput::RefreshGauges(reply));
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
            tracing::warn!(reason, "metrics may be out of date");
        }
        self.context.query_registry.refresh_gauges();
        self.context.metrics.set_log_index(self.context.log.last_index());
        self.context.metrics.render()
    }

    async fn check_liveness(&self) -> Result<(), String> {
        let liveness = self.refresh_gauges().await;
        // A coordinator that is shutting down has already stopped its event loop. Report it as live, because a restart
        // would interrupt its final writes.
        if self.readiness.check().is_err() { Ok(()) } else { liveness }
    }

    async fn check_readiness(&self) -> Result<(), String> {
        self.readiness.check()?;
        self.context.log.health()
    }
}
