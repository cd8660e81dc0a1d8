//! Hot reloading of a served model when its reference, such as an alias, moves to another version.
//!
//! Each request uses the version that was current when it started. A new version is swapped in only after it has been
//! loaded. If the model is monitored, a background task also stores *observations*, which compare the recently scored
//! rows with the training data to detect drift.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_model_alerts::alert::WebhookAlert;
use sheaf_model_registry::models::{ModelRegistry, model_name};
use sheaf_model_score::drift_monitor;
use sheaf_model_score::model::LoadedModel;
use sheaf_numeric::partial::MergeablePartial as _;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::{ServeOptions, ServerState};

/// Interval for polling whether requests still hold a replaced version.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The minimum time between two log entries with the warnings of a model's requests.
const WARNING_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A model reference and the version that it currently resolves to.
pub struct ServedModel {
    /// The reference that the server was started with, such as `NAME@ALIAS`.
    pub reference: String,
    /// Limits the requests that wait for this model's Python code, so that they take no permits from other models.
    pub python_permits: Arc<Semaphore>,
    current: RwLock<Arc<LoadedModel>>,
    warnings_logged_at: Mutex<Option<Instant>>,
}

/// Loads the version that a reference points to, and starts its Python code.
async fn load(registry: &ModelRegistry, reference: &str, options: &ServeOptions) -> Result<LoadedModel, ExecutionError> {
    let model = LoadedModel::open(registry, &options.user_code, registry.resolve(reference).await?, options.monitor).await?;
    if !model.uses_python {
        return Ok(model);
    }
    tokio::task::spawn_blocking(move || model.warm_up().map(|()| model)).await.map_err(ExecutionError::internal)?
}

impl ServedModel {
    /// Resolves `reference` and loads the model.
    pub async fn open(registry: &ModelRegistry, reference: &str, options: &ServeOptions) -> Result<Self, ExecutionError> {
        let current = RwLock::new(Arc::new(load(registry, reference, options).await?));
        let python_permits = Arc::new(Semaphore::new(options.threads));
        Ok(Self { reference: reference.to_owned(), python_permits, current, warnings_logged_at: Mutex::default() })
    }

    /// Logs the warnings of a request, unless those of another one were logged recently.
    pub fn log_warnings(&self, warnings: &[String]) {
        let mut logged_at = self.warnings_logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|time| time.elapsed() >= WARNING_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            drop(logged_at);
            warnings.iter().for_each(|warning| info!(model = %self.reference, %warning, "a response has a warning"));
        }
    }

    /// Returns the version that new requests use.
    pub fn current(&self) -> Arc<LoadedModel> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the current version if `name` is the model's name, its reference, or its name and version number.
    pub fn current_if_named(&self, name: &str) -> Option<Arc<LoadedModel>> {
        Some(self.current()).filter(|model| {
            name == model_name(&self.reference) || name == self.reference || name == model.record.pinned_reference()
        })
    }

    /// Returns a one-line description of the current version and the kind of rows that it takes.
    pub fn describe(&self) -> String {
        let model = self.current();
        let input_kind =
            model.prepared_only_reason().map_or_else(|| "raw table rows".to_owned(), |reason| format!("prepared rows: {reason}"));
        let monitoring_suffix = if model.monitoring.is_some() { ", monitored" } else { "" };
        format!("{} is {}{monitoring_suffix}; it takes {input_kind}", self.reference, model.record.pinned_reference())
    }

    /// Reloads the reference and stores drift observations until `drained` is cancelled. The two run concurrently, so a
    /// slow webhook does not delay a rollback.
    pub async fn run_background_tasks(&self, state: &ServerState, drained: &CancellationToken) {
        let (replaced_sender, mut replaced_receiver) = mpsc::unbounded_channel();
        let reload_loop = drained.run_until_cancelled(async move {
            let mut last_error = None;
            loop {
                sleep(state.options.reload_interval).await;
                // Pass a replaced version to the observation loop. The send cannot fail, because the receiver outlives
                // this loop.
                let failure = self.reload(state).await.map(|old| old.map(|old| replaced_sender.send(old))).err();
                // Log each distinct error once, not at every interval.
                if let Some(error) = failure.as_ref().filter(|_| failure != last_error) {
                    warn!(code = %DiagnosticCode::ServingFailed, model = self.reference, %error, "failed to reload the model; still serving {}", self.current().record.pinned_reference());
                }
                last_error = failure;
            }
        });
        // Observe at every interval, when a version is replaced, and once more at shutdown, when the channel closes.
        let observation_loop = async {
            loop {
                match tokio::time::timeout(state.options.monitor_interval, replaced_receiver.recv()).await {
                    Err(_) => self.observe(state, &self.current(), /* is_last */ false).await,
                    Ok(None) => return self.observe(state, &self.current(), /* is_last */ true).await,
                    Ok(Some(old)) => {
                        // Wait for the requests that still use the replaced version, so that their rows are counted.
                        while Arc::strong_count(&old) > 1 && !drained.is_cancelled() {
                            sleep(DRAIN_POLL_INTERVAL).await;
                        }
                        self.observe(state, &old, /* is_last */ true).await;
                    }
                }
            }
        };
        let _: (Option<()>, ()) = tokio::join!(reload_loop, observation_loop);
    }

    /// Loads the version that the reference now points to, if it or its carried tables changed, and returns the replaced one.
    async fn reload(&self, state: &ServerState) -> Result<Option<Arc<LoadedModel>>, ExecutionError> {
        let current = self.current();
        if state.registry.resolve_version(&self.reference).await? == current.record.version
            && state.registry.find_carried(&current.record).await? == current.record.carried
        {
            return Ok(None);
        }
        let model = load(&state.registry, &self.reference, &state.options).await?;
        if current.differs_in_input_kind(&model) {
            let new_reference = model.record.pinned_reference();
            return Err(ExecutionError::internal(format!(
                "only one of {new_reference} and the previous version takes prepared rows; update the callers and restart the server"
            )));
        }
        let old = std::mem::replace(&mut *self.current.write().unwrap_or_else(PoisonError::into_inner), Arc::new(model));
        info!("{}", self.describe());
        Ok(Some(old))
    }

    /// Stores an observation of the rows counted so far. Fewer than `min_rows` rows are carried over to the next
    /// interval, unless this is the last one.
    async fn observe(&self, state: &ServerState, loaded_model: &LoadedModel, is_last: bool) {
        let Some((drift_monitor, counts)) = &loaded_model.monitoring else { return };
        let counts = || counts.lock().unwrap_or_else(PoisonError::into_inner);
        if counts().rows < if is_last { 1 } else { drift_monitor.spec.effective_min_rows() } {
            return;
        }
        let interval_counts = std::mem::replace(&mut *counts(), drift_monitor.drift_spec.empty_counts());
        let observation = drift_monitor.observe(
            &interval_counts,
            &ulid::Ulid::generate().to_string(),
            "serve",
            sheaf_data_storage::timestamp::now_ns(),
        );
        let observation = match drift_monitor::store_observation(&state.registry, observation).await {
            Ok(observation) => observation,
            Err(error) => {
                // Return the counts, so that the next observation includes them.
                counts().merge(interval_counts);
                return error!(code = %DiagnosticCode::RecordNotSaved, model = self.reference, %error, "failed to store the drift observation");
            }
        };
        state.metrics.monitoring.export(&self.reference, &observation);
        let Some(alert) = WebhookAlert::from_observation(&observation) else { return };
        info!(model = observation.model, event = alert.event, "{}", alert.text);
        if let Some(webhook) = &state.options.alerts
            && let Err(reason) = webhook.send_with_retries(&alert).await
        {
            error!(code = %DiagnosticCode::AlertNotDelivered, reason, "failed to deliver an alert");
        }
    }
}
