//! Alert delivery to a webhook, using an outbox in the Raft log.
//!
//! An alert is logged atomically with its cause, and removed once the webhook has accepted it, so delivery is at least
//! once and in order. An alert that the webhook rejects permanently is logged and dropped, so that it does not block
//! later alerts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sheaf_data_storage::stores::{ObjectEntry, is_remote};
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_model_alerts::alert::WebhookAlert;
use sheaf_model_alerts::webhook::DeliveryError;
use sheaf_model_registry::observation::{ObservationLog, list_observed_models};
use tokio::sync::Mutex;
use tracing::{error, info};

use super::{BackgroundTaskOptions, key_value};
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::tenancy;

/// The key prefix of queued alerts in the log.
const QUEUE_PREFIX: &str = "alert/";
/// The key prefix of the last processed observation of each model.
const LAST_READ_PREFIX: &str = "read/";
/// The maximum number of queued alerts. Beyond it, the oldest undeliverable alerts are dropped.
const MAX_QUEUED_ALERTS: usize = 1000;
/// The longest pause between two attempts to deliver an alert.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);
/// The number of recent observations that are read when a model is first polled.
const INITIAL_OBSERVATIONS: u64 = 8;

/// Logs an alert, and returns the change that queues it for delivery if a webhook is configured.
pub fn prepare_alert(
    options: &BackgroundTaskOptions,
    alert: &WebhookAlert,
) -> Result<Option<key_value::KeyValueChange>, ExecutionError> {
    info!(event = alert.event, subject = alert.subject, "{}", alert.text);
    // The zero-padded timestamp makes the keys sort in chronological order.
    options.alerts.as_ref().map(|_| key_value::set(format!("{QUEUE_PREFIX}{:015}-{}", now().0, alert.id), alert)).transpose()
}

/// Delivers queued alerts, and doubles the pause after each failed attempt.
#[derive(Default)]
pub struct AlertSender {
    /// The last failure, unless an attempt has succeeded since.
    failure: Mutex<Option<FailedAttempt>>,
}

/// A failed delivery, and the pause before the next attempt.
struct FailedAttempt {
    failed_at: Instant,
    pause: Duration,
    error: ExecutionError,
}

impl AlertSender {
    /// Sends the queued alerts. During the pause after a failure, it returns that failure without sending.
    pub async fn send(&self, context: &CoordinatorContext, options: &BackgroundTaskOptions) -> Result<(), ExecutionError> {
        let mut failure = self.failure.lock().await;
        if let Some(last) = failure.as_ref().filter(|last| last.failed_at.elapsed() < last.pause) {
            return Err(last.error.clone());
        }
        let pause = failure.take().map_or(options.poll_interval, |last| last.pause * 2).min(MAX_RETRY_PAUSE);
        let outcome = send_queued(context, options).await;
        *failure = outcome.clone().err().map(|error| FailedAttempt { failed_at: Instant::now(), pause, error });
        outcome
    }
}

/// Delivers the queued alerts in order, and stops at the first transient failure unless the queue is full.
async fn send_queued(context: &CoordinatorContext, options: &BackgroundTaskOptions) -> Result<(), ExecutionError> {
    let Some(webhook) = &options.alerts else { return Ok(()) };
    let [sent, failed] = ["sent", "failed"].map(|outcome| context.metrics.background().alerts.with_labels([outcome]));
    let mut queued: BTreeMap<String, WebhookAlert> = key_value::scan_prefix(context, QUEUE_PREFIX).await?;
    while let Some((key, alert)) = queued.pop_first() {
        let delivery = webhook.send(&alert).await;
        if delivery.is_ok() { &sent } else { &failed }.inc();
        match delivery {
            Ok(()) => {}
            Err(DeliveryError::Transient(reason)) if queued.len() < MAX_QUEUED_ALERTS => {
                return Err(ExecutionError::internal(reason));
            }
            Err(error) => error!(code = %DiagnosticCode::AlertNotDelivered, %error, text = alert.text, "an alert was dropped"),
        }
        key_value::commit(context, vec![(format!("{QUEUE_PREFIX}{key}"), None)]).await?;
    }
    Ok(())
}

/// Polls monitoring observations, with a number of requests that does not depend on the number of models.
#[derive(Default)]
pub struct ObservationPoller(Mutex<PollerState>);

#[derive(Default)]
struct PollerState {
    /// The number of the last observation that this process exported for each model.
    exported: BTreeMap<String, u64>,
    /// The update file of each model before its observations were last read.
    updates: BTreeMap<String, Option<ObjectEntry>>,
    polls: usize,
}

impl ObservationPoller {
    /// Exports new observations as metrics and queues their alerts. An unreadable history of one model does not block
    /// the others.
    pub async fn poll(&self, context: &CoordinatorContext, options: &BackgroundTaskOptions) -> Result<(), ExecutionError> {
        let last_read = key_value::scan_prefix::<u64>(context, LAST_READ_PREFIX).await?;
        let (state, mut outcome) = (&mut *self.0.lock().await, Ok(()));
        state.polls += 1;
        for store in tenancy::list_stores(context).await {
            outcome = outcome.and(async { state.poll_store(&store?, options, &last_read).await }.await);
        }
        outcome
    }
}

impl PollerState {
    async fn poll_store(
        &mut self,
        context: &CoordinatorContext,
        options: &BackgroundTaskOptions,
        last_read: &BTreeMap<String, u64>,
    ) -> Result<(), ExecutionError> {
        let models = list_observed_models(context.registry.json_store()).await?;
        // A writer may die before it rewrites the update file, or be of an older release. Each poll therefore reads one more model.
        let (turn, mut outcome) = (self.polls.checked_rem(models.len()), Ok(()));
        for (index, (name, update)) in models.into_iter().enumerate() {
            let key = qualify_name(context.namespace(), &name);
            if is_remote(&context.store_root) && self.updates.get(&key) == Some(&update) && turn != Some(index) {
                continue;
            }
            let poll = async {
                // A model that is not published has no metrics or alerts.
                if context.registry.versions(&name).await?.is_empty() {
                    return Ok(());
                }
                poll_model(context, options, &name, last_read.get(&key).copied(), self.exported.entry(key.clone()).or_default())
                    .await
            };
            match poll.await {
                Ok(()) => drop(self.updates.insert(key, update)),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}

/// Returns the name of a model or a trigger in cluster-wide keys and metric labels: `NAMESPACE/NAME` in a created
/// namespace, and otherwise `NAME`.
pub fn qualify_name(namespace: Option<&str>, name: &str) -> String {
    namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"))
}

/// Exports the new observations of one model in the registry of `context`, and queues their alerts.
///
/// `last_read` is the last observation that any process has checked for alerts, as stored in the log. `last_exported`
/// is the last one that this process has exported as metrics.
async fn poll_model(
    context: &CoordinatorContext,
    options: &BackgroundTaskOptions,
    model_name: &str,
    last_read: Option<u64>,
    last_exported: &mut u64,
) -> Result<(), ExecutionError> {
    let history = ObservationLog::for_model(context.registry.json_store(), model_name);
    let last = history.latest_number().await?;
    let recent = last.saturating_sub(INITIAL_OBSERVATIONS);
    let qualified_name = qualify_name(context.namespace(), model_name);
    let (cursor_key, mut stored_cursor) = (format!("{LAST_READ_PREFIX}{qualified_name}"), last_read);
    let last_read = last_read.unwrap_or(recent);
    // Export recent observations even if they were processed before a restart, but queue alerts only for new ones.
    for number in last_read.min(recent).max(*last_exported) + 1..=last {
        let Some(observation) = history.get(number).await? else { continue };
        context.metrics.background().monitoring.export(&qualified_name, &observation);
        if number > last_read {
            let alert = WebhookAlert::from_observation(&observation).map(|alert| alert.in_namespace(context.namespace()));
            let alert = alert.map(|alert| prepare_alert(options, &alert)).transpose()?.flatten();
            let changes = alert.into_iter().chain([key_value::set(cursor_key.clone(), &number)?]).collect();
            let expected = (cursor_key.clone(), stored_cursor.map(|number| number.to_string()));
            key_value::compare_and_set(context, vec![expected], changes).await?;
            stored_cursor = Some(number);
        }
        *last_exported = number;
    }
    Ok(())
}
