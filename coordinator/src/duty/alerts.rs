//! Alert delivery to a webhook, using an outbox in the Raft log.
//!
//! An alert is logged atomically with its cause, and removed once the webhook has accepted it, so delivery is at least
//! once and in order. An alert that the webhook rejects permanently is logged and dropped, so that it does not block
//! later alerts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sheaf_records::alert::Alert;
use sheaf_records::fault::Fault;
use sheaf_records::observation::History;
use sheaf_runtime::webhook::DeliveryError;
use tokio::sync::Mutex;
use tracing::{error, info};

use super::{DutyOptions, kept};
use crate::context::{Context, now};

/// The key prefix of queued alerts in the log.
const WAITING: &str = "alert/";
/// The key prefix of the last processed observation of each model.
const READ: &str = "read/";
/// The maximum number of queued alerts. Beyond it, the oldest undeliverable alerts are dropped.
const MOST_WAITING: usize = 1000;
/// The longest pause between two attempts to deliver an alert.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);
/// The number of recent observations that are read when a model is first polled.
const RECENT: u64 = 8;

/// Logs an alert, and returns the change that queues it for delivery if a webhook is configured.
pub fn post(options: &DutyOptions, alert: &Alert) -> Result<Option<kept::Change>, Fault> {
    info!(event = alert.event, subject = alert.subject, "{}", alert.text);
    options.alerts.as_ref().map(|_| kept::set(format!("{WAITING}{:015}-{}", now().0, alert.id), alert)).transpose()
}

/// Delivers queued alerts, and doubles the pause after each failed attempt.
#[derive(Default)]
pub struct AlertSender {
    /// The last failure, unless an attempt has succeeded since.
    failure: Mutex<Option<FailedAttempt>>,
}

struct FailedAttempt {
    at: Instant,
    pause: Duration,
    fault: Fault,
}

impl AlertSender {
    /// Sends the queued alerts. During the pause after a failure, it returns that failure without sending.
    pub async fn send(&self, context: &Context, options: &DutyOptions) -> Result<(), Fault> {
        let mut failure = self.failure.lock().await;
        if let Some(last) = failure.as_ref().filter(|last| last.at.elapsed() < last.pause) {
            return Err(last.fault.clone());
        }
        let pause = failure.take().map_or(options.poll_every, |last| last.pause * 2).min(MAX_RETRY_PAUSE);
        let outcome = send_queued(context, options).await;
        *failure = outcome.clone().err().map(|fault| FailedAttempt { at: Instant::now(), pause, fault });
        outcome
    }
}

async fn send_queued(context: &Context, options: &DutyOptions) -> Result<(), Fault> {
    let Some(webhook) = &options.alerts else { return Ok(()) };
    let [sent, failed] = ["sent", "failed"].map(|outcome| context.metrics.duty().alerts.of([outcome]));
    let mut waiting: BTreeMap<String, Alert> = kept::all(context, WAITING).await?;
    while let Some((name, alert)) = waiting.pop_first() {
        let arrived = webhook.send(&alert).await;
        if arrived.is_ok() { &sent } else { &failed }.inc();
        match arrived {
            Ok(()) => {}
            Err(DeliveryError::Transient(why)) if waiting.len() < MOST_WAITING => return Err(Fault::internal(why)),
            Err(error) => error!(%error, text = alert.text, "an alert was dropped"),
        }
        kept::commit(context, vec![(format!("{WAITING}{name}"), None)]).await?;
    }
    Ok(())
}

/// Polls monitoring observations. Holds the number of the last observation that this process exported for each model.
#[derive(Default)]
pub struct News(Mutex<BTreeMap<String, u64>>);

impl News {
    /// Exports new observations as metrics and queues their alerts. An unreadable history of one model does not block
    /// the others.
    pub async fn read(&self, context: &Context, options: &DutyOptions) -> Result<(), Fault> {
        let (read, mut shown, mut outcome) = (kept::all::<u64>(context, READ).await?, self.0.lock().await, Ok(()));
        for name in context.registry.names().await? {
            outcome = outcome
                .and(of_model(context, options, &name, read.get(&name).copied(), shown.entry(name.clone()).or_default()).await);
        }
        outcome
    }
}

async fn of_model(context: &Context, options: &DutyOptions, name: &str, read: Option<u64>, shown: &mut u64) -> Result<(), Fault> {
    let history = History::of(context.registry.shelf(), name);
    let last = history.last().await?;
    let recent = last.saturating_sub(RECENT);
    let read = read.unwrap_or(recent);
    for number in read.min(recent).max(*shown) + 1..=last {
        let Some(seen) = history.get(number).await? else { continue };
        context.metrics.duty().figures.show(name, &seen);
        if number > read {
            let alert = Alert::of(&seen).map(|alert| post(options, &alert)).transpose()?.flatten();
            kept::commit(context, alert.into_iter().chain([kept::set(format!("{READ}{name}"), &number)?]).collect()).await?;
        }
        *shown = number;
    }
    Ok(())
}
