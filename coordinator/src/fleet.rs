//! The fleet task of the leader: samples the load of the workers, accounts for their time, and scales their number.
//!
//! | File | Purpose |
//! |---|---|
//! | `fleet/workloads.rs` | the running jobs and queries, with their workers and their demand |
//! | `fleet/meter.rs` | usage accounts in the Raft log |
//! | `fleet/budgets.rs` | applies the budgets of namespaces to running work |
//! | `fleet/history.rs` | the recent load and departures, for the web UI |
//! | `fleet/autoscaler.rs` | executes the decisions of one pool's autoscaler state machine |
//! | `fleet/launch_ids.rs` | the pool and the revision in a launch ID |
//! | `fleet/provider_text.rs` | shortens and redacts the messages and logs of machines |
//! | `fleet/options.rs` | the settings, and the command line and credentials of a launched worker |

mod autoscaler;
mod budgets;
mod history;
mod launch_ids;
mod meter;
mod options;
mod provider_text;
mod workloads;

use std::convert::Infallible;
use std::time::Duration;

use sheaf_cluster_scheduler::id::JobId;
use sheaf_errors::{DiagnosticCode, ExecutionError, record_format};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use self::autoscaler::FleetAutoscaler;
use self::budgets::BudgetWatch;
use self::history::HistoryRecorder;
use self::meter::UsageMeter;
pub(crate) use self::options::LaunchTemplate;
pub use self::options::{AutoscaleOptions, FleetOptions};
use self::workloads::WorkloadTracker;
use crate::background_tasks::key_value::{self, KeyValueChange};
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::event_loop::LoopInput;
use crate::monitoring::fleet_status::{FleetMessage, job_account};

/// The time between two samples, which is the resolution of the accounts.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The number of changes in one log entry, which keeps it below the size limit.
const MAX_CHANGES_PER_ENTRY: usize = 16;

/// The fleet task of one term.
pub(crate) struct FleetManager {
    context: CoordinatorContext,
    inbox: mpsc::UnboundedReceiver<FleetMessage>,
    workloads: WorkloadTracker,
    meter: UsageMeter,
    budgets: BudgetWatch,
    is_limit_reached: bool,
    history: HistoryRecorder,
    /// One for each pool of the cluster file.
    autoscalers: Vec<FleetAutoscaler>,
}

impl FleetManager {
    /// Loads the accounts and the launches from the log.
    pub(crate) async fn load(
        context: CoordinatorContext,
        inbox: mpsc::UnboundedReceiver<FleetMessage>,
        worker_price: Option<f64>,
        templates: Vec<LaunchTemplate>,
    ) -> Result<Self, ExecutionError> {
        let meter = UsageMeter::load(&context, worker_price).await?;
        let autoscalers = FleetAutoscaler::load(&context, templates).await?;
        Ok(Self {
            context,
            inbox,
            workloads: WorkloadTracker::default(),
            meter,
            budgets: BudgetWatch::default(),
            is_limit_reached: false,
            history: HistoryRecorder::default(),
            autoscalers,
        })
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(mut self) -> Infallible {
        loop {
            match tokio::time::timeout(SAMPLE_INTERVAL, self.inbox.recv()).await {
                Ok(Some(FleetMessage::JobStarted { job, namespace, origin, demand })) => {
                    self.workloads.start_job(job, namespace, origin, demand);
                    self.sample().await;
                }
                Ok(Some(FleetMessage::JobEnding { job, reply })) => {
                    self.end_job(&job).await;
                    // The driver is gone if the term has ended.
                    let _ = reply.send(());
                }
                Ok(None) | Err(_) => self.sample().await,
            }
        }
    }

    async fn sample(&mut self) {
        let (reply, load) = oneshot::channel();
        self.context.events.send(LoopInput::TakeLoad(reply));
        // The event loop ends with the term.
        let Ok(load) = load.await else { return };
        self.context.fleet.lock().lacks_workers = load.workers.is_empty();
        let now = now();
        let mut workloads = self.workloads.collect(&self.context, &load, now);
        let launched = self.autoscalers.iter().flat_map(FleetAutoscaler::list_machines).collect();
        self.meter.charge(&self.context, launched, &load.workers, &mut workloads, now);
        self.history.record(&self.context.fleet, &load, &workloads, now);
        let is_reserved = self.context.fleet.poll_reservations();
        self.budgets.apply(&self.context, &mut workloads).await;
        let waiting_jobs = load.jobs.keys().filter(|job| self.context.store_health.describe_wait(job).is_some()).count();
        self.context.metrics.fleet().jobs_waiting_for_store.set(waiting_jobs as i64);

        let refusal = self.context.fleet.describe_spending_limit();
        let was_limit_reached = std::mem::replace(&mut self.is_limit_reached, refusal.is_some());
        if let Some(refusal) = refusal.filter(|_| !was_limit_reached) {
            warn!(code = %DiagnosticCode::SpendingLimitReached, "{refusal}");
            // The next leader must not launch the workers again.
            self.meter.save(&self.context).await;
            for job in load.jobs.keys() {
                send_note(&self.context, job, format!("the launched workers stop, because {refusal}"));
            }
        }

        let drained_workers = std::mem::take(&mut self.context.fleet.lock().drained_workers);
        for autoscaler in &mut self.autoscalers {
            autoscaler.record_drains(&drained_workers);
            autoscaler.scale(&self.context, &load.workers, &workloads, is_reserved).await;
        }
        let has_client = is_reserved || workloads.iter().any(|workload| workload.job.is_none());
        let has_work = has_client || load.jobs.keys().any(|job| self.can_run(job, &load.workers));
        let has_machines = self.autoscalers.iter().any(FleetAutoscaler::has_machines);
        if let Some(autoscaler) = self.autoscalers.first_mut() {
            autoscaler.shut_down_if_idle(&self.context, &load, has_work, has_machines).await;
        }
        self.meter.save_periodically(&self.context).await;
    }

    /// Returns whether a job can advance without an operator's help.
    fn can_run(&self, job: &JobId, workers: &[v1::WorkerSummary]) -> bool {
        let pool = self.context.fleet.find_pool(job);
        match self.autoscalers.iter().find(|autoscaler| autoscaler.pool() == pool) {
            Some(autoscaler) => autoscaler.can_run(&self.context, job, workers),
            None => workers.iter().any(|worker| worker.pool == pool),
        }
    }

    async fn end_job(&mut self, job: &JobId) {
        self.sample().await;
        self.workloads.end_job(job);
        self.meter.save(&self.context).await;
        if let Some(v1::WorkerUsage { worker_seconds, cost: Some(cost) }) = self.context.fleet.find_usage(&job_account(job)) {
            send_note(&self.context, job, format!("used {:.4} worker-hours, which cost {cost:.4}", worker_seconds / 3600.0));
        }
    }
}

/// Sends a message to a job's log and its watchers.
fn send_note(context: &CoordinatorContext, job: &JobId, text: String) {
    context.feeds.for_job(job).send(WatchEvent::Note(v1::Note { text }));
}

/// Writes changes to the log, and retries until that succeeds. It does not return once the term has ended.
async fn commit(context: &CoordinatorContext, changes: Vec<KeyValueChange>) {
    for chunk in changes.chunks(MAX_CHANGES_PER_ENTRY) {
        while let Err(error) = key_value::commit(context, chunk.to_vec()).await {
            if !context.has_term_ended().await {
                warn!(code = %DiagnosticCode::RaftWriteFailed, %error, "could not write usage or launches to the log; retrying");
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }
}

/// Returns the change that sets a key, or deletes it for `None`.
fn encode_change(key: String, value: Option<impl serde::Serialize>) -> KeyValueChange {
    (key, value.map(|value| record_format::encode(&value).expect("plain data always serializes")))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Asserts that a record is written back as it was read, with a version.
    fn check_round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(released: &str) {
        let record: T = record_format::decode("key", released.as_bytes()).unwrap();
        let stored = encode_change(String::new(), Some(record)).1.unwrap();
        let mut expected: Value = serde_json::from_str(released).unwrap();
        expected["format_version"] = 1.into();
        assert_eq!(serde_json::from_str::<Value>(&stored).unwrap(), expected);
        assert!(record_format::decode::<T>("key", stored.as_bytes()).is_ok());
    }

    #[test]
    fn launches_and_usage_of_release_0_4_are_read() {
        check_round_trip::<sheaf_cluster_scheduler::usage::WorkerUsage>(r#"{"worker_seconds":1.513,"cost":0.01513}"#);
        check_round_trip::<sheaf_cluster_scheduler::autoscale::LaunchRecord>(
            r#"{"state":"draining","reason":"work is waiting for a worker","end_reason":"it was no longer needed",
            "machine":"local process","price_per_hour":36.0,"size":{"threads":1,"memory_bytes":536870912},
            "requested":1798853477926,"created":1798853478181,"joined":1798853478181,"ended":null}"#,
        );
    }
}
