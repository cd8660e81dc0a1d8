//! Background tasks of the coordinator: firing triggers, polling monitoring observations, sending alerts, and garbage
//! collection.
//!
//! The progress of triggers and alerts is stored in the Raft log.

mod alerts;
mod causes;
mod kept;
mod schedule;
mod triggers;

use std::convert::Infallible;
use std::time::Duration;

use sheaf_records::clean::{Retention, clean};
use sheaf_records::fault::Fault;
use sheaf_runtime::metrics::{Count, Exposition, Figures, Named};
use sheaf_runtime::webhook::Webhook;
use tracing::{info, warn};

pub use triggers::Triggers;

use crate::context::Context;

/// The time between two evaluations of the triggers.
const TICK: Duration = Duration::from_secs(1);
/// The time between two garbage collections of the store.
const CLEAN_EVERY: Duration = Duration::from_secs(3600);

/// Options of the background tasks.
#[derive(Debug, Clone)]
pub struct DutyOptions {
    /// The interval at which stores are polled for new files and observations.
    pub poll_every: Duration,
    /// The webhook that receives alerts.
    pub alerts: Option<Webhook>,
    /// The retention policy of the store. `None` disables garbage collection.
    pub retention: Option<Retention>,
}

impl Default for DutyOptions {
    fn default() -> Self {
        Self { poll_every: Duration::from_secs(10), alerts: None, retention: None }
    }
}

/// The metrics of triggers, alerts and monitored models.
pub struct DutyMetrics {
    firings: Named<Count, 2>,
    alerts: Named<Count, 1>,
    figures: Figures,
}

impl DutyMetrics {
    /// Registers the metrics.
    pub fn new(e: &mut Exposition) -> Self {
        Self {
            firings: e.named("trigger_firings", "Number of trigger firings", ["trigger", "outcome"]),
            alerts: e.named("alerts", "Number of alert deliveries attempted to the webhook", ["outcome"]),
            figures: Figures::new(e),
        }
    }
}

/// Runs the background tasks until the future is dropped. Observations are polled only by a coordinator with a durable
/// log.
pub async fn run(context: &Context, options: &DutyOptions, triggers: &Triggers) -> Infallible {
    let (news, poll) = (alerts::News::default(), options.poll_every);
    let sender = alerts::AlertSender::default();
    let cleaning = || async {
        let Some(retention) = &options.retention else { return Ok(()) };
        let cleaned = clean(&context.registry, retention).await?;
        info!(files = cleaned.files, bytes = cleaned.bytes, held_by = cleaned.held_by, "store cleaned");
        Ok(())
    };
    tokio::select! {
        never = every(TICK.min(poll), "could not evaluate triggers", || triggers.round()) => never,
        never = every(poll, "could not read monitoring observations", || news.read(context, options)), if context.is_durable => never,
        never = every(poll, "could not deliver alerts; they remain queued", || sender.send(context, options)) => never,
        never = every(CLEAN_EVERY, "garbage collection of the store failed", cleaning) => never,
    }
}

/// Runs `task` forever with a pause between runs. Consecutive identical errors are logged once.
async fn every<F: Future<Output = Result<(), Fault>>>(pause: Duration, what: &str, work: impl Fn() -> F) -> Infallible {
    let mut told = None;
    loop {
        let trouble = work().await.err();
        if let Some(error) = trouble.as_ref().filter(|_| trouble != told) {
            warn!(%error, "{what}");
        }
        told = trouble;
        tokio::time::sleep(pause).await;
    }
}
