//! What a coordinator does unasked: it starts the jobs of triggers, reads what is seen of models at work, sends alerts, and
//! cleans the store. How far each has come is in the log.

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

/// Time between two rounds of the triggers, and between two cleanings.
const TICK: Duration = Duration::from_secs(1);
const CLEAN_EVERY: Duration = Duration::from_secs(3600);

/// What is wanted.
#[derive(Debug, Clone)]
pub struct DutyOptions {
    /// Time between two looks into a store: for new files, for observations.
    pub poll_every: Duration,
    /// Where alerts go.
    pub alerts: Option<Webhook>,
    /// What the store keeps; absent: it is not cleaned.
    pub retention: Option<Retention>,
}

impl Default for DutyOptions {
    fn default() -> Self {
        Self { poll_every: Duration::from_secs(10), alerts: None, retention: None }
    }
}

/// What is counted here.
pub struct DutyMetrics {
    firings: Named<Count, 2>,
    alerts: Named<Count, 1>,
    figures: Figures,
}

impl DutyMetrics {
    /// Nothing so far.
    pub fn new(e: &mut Exposition) -> Self {
        Self {
            firings: e.named("trigger_firings", "Times that the cause of a trigger came", ["trigger", "outcome"]),
            alerts: e.named("alerts", "Calls to the webhook", ["outcome"]),
            figures: Figures::new(e),
        }
    }
}

/// Does all of it until it is dropped. The coordinator of one run has no duties but its triggers.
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
        never = every(TICK.min(poll), "triggers do not get on", || triggers.round()) => never,
        never = every(poll, "observations cannot be read", || news.read(context, options)), if context.is_durable => never,
        never = every(poll, "alerts do not arrive, and are kept", || sender.send(context, options)) => never,
        never = every(CLEAN_EVERY, "the store was not cleaned", cleaning) => never,
    }
}

/// Again and again; the same trouble is told once.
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
