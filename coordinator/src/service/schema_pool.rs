//! Sends schema inference tasks, which read input files to determine their columns and types, to workers over one
//! `InferSchemas` stream per worker.
//!
//! Inference happens before a job exists and has no side effects, so it bypasses the Raft log and the scheduler. A task
//! goes to the least loaded worker, or to the one that will probably get the shards of its input. If that worker is lost or
//! cannot read the file, the task goes to another one.
//!
//! The inspection tasks of remote clients have no side effects either, and use the same streams. So do the
//! extractions of database tables, in which each attempt writes to its own directory.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sheaf_cluster_requests::inspection_task::INSPECTION_TASK_KIND;
use sheaf_cluster_scheduler::WorkerCapabilities;
use sheaf_cluster_scheduler::id::WorkerId;
use sheaf_data_formats::inference::schema_tasks::TASK_PROTOCOL;
use sheaf_data_formats::inference::schema_workers::SchemaWorkers;
use sheaf_errors::DiagnosticCode;
use sheaf_proto::v1;
use sheaf_proto::v1::infer_schemas_request::Report;
use sheaf_proto::v1::infer_schemas_response::Command;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use tonic::{Status, Streaming};
use tracing::warn;

use crate::monitoring::fleet_status::FleetHandle;
use crate::monitoring::metrics::schema_inference::SchemaMetrics;

/// The longest wait for workers that have been started and have not connected yet.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of workers lost while running one task at which the task fails, because its file is the likely cause.
const MAX_LOSSES: usize = 3;
/// The number of workers on which a task may fail for a reason that is not specific to the worker.
const MAX_FAILURES: usize = 2;

/// The sending half of a worker's `InferSchemas` response stream.
type CommandSender = mpsc::UnboundedSender<Result<v1::InferSchemasResponse, Status>>;

/// The workers that accept schema inference tasks.
pub struct SchemaPool {
    state: Mutex<PoolState>,
    /// Notified whenever a worker connects.
    connected: Notify,
    metrics: SchemaMetrics,
    fleet: FleetHandle,
}

#[derive(Default)]
struct PoolState {
    workers: BTreeMap<u64, PoolWorker>,
    /// The most recently assigned id. Workers and tasks share this counter.
    last_id: u64,
    /// The number of workers that are starting, and the time until which they are awaited.
    expected_workers: Option<(usize, Instant)>,
}

impl PoolState {
    /// Returns the time until which to wait, if some expected workers have not connected.
    fn find_startup_deadline(&self) -> Option<Instant> {
        let (expected, deadline) = self.expected_workers?;
        (self.workers.len() < expected).then_some(deadline)
    }

    /// Returns the worker at a position from 0 to 1, if the workers divide that range as the scheduler divides shards: in
    /// the order of their IDs, and in proportion to their sizes.
    fn find_worker_at(&self, position: f64) -> Option<u64> {
        let mut workers: Vec<(&u64, &PoolWorker)> = self.workers.iter().collect();
        workers.sort_by_key(|(_, worker)| worker.scheduler_id);
        let slot = (position * workers.iter().map(|(_, worker)| worker.slots).sum::<usize>() as f64) as usize;
        let mut slots_so_far = 0;
        workers.into_iter().find_map(|(id, worker)| {
            slots_so_far += worker.slots;
            (slot < slots_so_far).then_some(*id)
        })
    }
}

struct PoolWorker {
    scheduler_id: WorkerId,
    name: String,
    /// The number of tasks that the worker can run concurrently.
    slots: usize,
    capabilities: WorkerCapabilities,
    commands: CommandSender,
    /// The tasks that were sent and not answered. Dropping a sender reports the loss of the worker.
    pending: HashMap<u64, oneshot::Sender<v1::SchemaTaskResult>>,
    /// Whether a failure of this worker has been logged. Later failures are only counted.
    has_failed: bool,
}

/// A task on a worker. Dropping it cancels the task unless it has been answered.
struct TaskAttempt<'a> {
    pool: &'a SchemaPool,
    worker: u64,
    task: u64,
    result: oneshot::Receiver<v1::SchemaTaskResult>,
}

impl Drop for TaskAttempt<'_> {
    fn drop(&mut self) {
        if let Some(worker) = self.pool.lock().workers.get_mut(&self.worker)
            && worker.pending.remove(&self.task).is_some()
        {
            worker.send(Command::Cancel(self.task));
        }
    }
}

impl PoolWorker {
    fn send(&self, command: Command) {
        // If the stream is closed, its reader removes the worker.
        let _ = self.commands.send(Ok(v1::InferSchemasResponse { command: Some(command) }));
    }
}

impl fmt::Debug for SchemaPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SchemaPool").finish_non_exhaustive()
    }
}

impl SchemaPool {
    pub(crate) fn new(metrics: SchemaMetrics, fleet: FleetHandle) -> Self {
        Self { state: Mutex::default(), connected: Notify::new(), metrics, fleet }
    }

    /// Makes large inputs wait briefly for workers that are starting, instead of being read by the coordinator.
    pub(crate) fn expect_workers(&self, count: usize) {
        self.lock().expected_workers = Some((count, Instant::now() + STARTUP_TIMEOUT));
    }

    /// Adds the worker of a new stream until the stream ends. Its tasks are sent to `commands`.
    pub(crate) async fn accept(
        self: Arc<Self>,
        mut reports: Streaming<v1::InferSchemasRequest>,
        commands: CommandSender,
    ) -> Result<(), Status> {
        // The first message, called an offer in the protocol, states the worker's name, protocol version and
        // concurrency.
        let Some(Report::Offer(offer)) = reports.message().await?.and_then(|request| request.report) else {
            return Err(Status::invalid_argument("the first message must be an offer"));
        };
        if offer.protocol != TASK_PROTOCOL {
            let message = format!(
                "the worker uses version {} of the schema inference protocol, but the coordinator uses version {TASK_PROTOCOL}",
                offer.protocol
            );
            return Err(Status::failed_precondition(format!("{message}; use the same release")));
        }
        let (slots, capabilities) = (offer.slots.max(1) as usize, offer.python.unwrap_or_default().into());
        let id = self.add_worker(PoolWorker {
            scheduler_id: WorkerId(offer.worker),
            name: offer.name,
            slots,
            capabilities,
            commands,
            pending: HashMap::new(),
            has_failed: false,
        });
        tokio::spawn(async move {
            while let Ok(Some(v1::InferSchemasRequest { report: Some(Report::Finished(result)) })) = reports.message().await {
                self.finish_task(id, result);
            }
            self.remove_worker(id);
        });
        Ok(())
    }

    /// Runs an inspection task on a worker and returns its report. If that worker is lost, another one takes over.
    ///
    /// The coordinator does not parse the task, so it prefers the workers that could run the code of `python_namespace`.
    pub(crate) async fn run_inspection(
        &self,
        task: Bytes,
        namespace: &str,
        python_namespace: Option<&str>,
    ) -> Result<Bytes, Status> {
        self.run_subprocess(INSPECTION_TASK_KIND, task, Some(namespace), python_namespace, STARTUP_TIMEOUT).await
    }

    /// Runs a task in a subprocess of a worker. Fails if there is no worker for longer than `timeout`.
    async fn run_subprocess(
        &self,
        kind: &str,
        task: Bytes,
        charged_namespace: Option<&str>,
        python_namespace: Option<&str>,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let _reservation = self.fleet.reserve_worker();
        for _ in 0..MAX_LOSSES {
            self.wait_for_launch().await.map_err(|reason| Status::aborted(format!("this command {reason}")))?;
            // The workers may still be connecting after a failover.
            let assign = async {
                loop {
                    let connected = self.connected.notified();
                    let avoided = python_namespace.map(|namespace| self.list_workers_to_avoid(namespace)).unwrap_or_default();
                    match self.assign(kind, &task, &avoided, None) {
                        Some(attempt) => return attempt,
                        None => connected.await,
                    }
                }
            };
            let mut attempt = tokio::time::timeout(timeout, assign).await.map_err(|_| {
                Status::aborted(
                    "this command needs a worker of the coordinator's release, but the default pool has none; see `sheaf cluster status`",
                )
            })?;
            let worker = self.lock().workers.get(&attempt.worker).map(|worker| worker.scheduler_id);
            let _meter = charged_namespace.zip(worker).map(|(namespace, worker)| self.fleet.meter_preview(namespace, worker));
            if let Ok(result) = (&mut attempt.result).await {
                return result
                    .error
                    .map_or(Ok(result.output), |error| Err(Status::aborted(format!("the command failed on a worker: {error}"))));
            }
        }
        Err(Status::aborted(format!("{MAX_LOSSES} workers were lost while they ran this command; check their logs")))
    }

    /// Has an empty elastic cluster launch a worker, and waits for it. Returns the reason if none has joined in time.
    async fn wait_for_launch(&self) -> Result<(), String> {
        let Some(timeout) = self.fleet.join_timeout else { return Ok(()) };
        let _reservation = self.fleet.reserve_worker();
        let start = Instant::now();
        loop {
            let connected = self.connected.notified();
            let has_worker = !self.lock().workers.is_empty();
            if has_worker || tokio::time::timeout(STARTUP_TIMEOUT, connected).await.is_ok() {
                return Ok(());
            }
            if start.elapsed() >= timeout || self.fleet.is_blocked() {
                return self.fleet.describe_wait(/* pool */ "").map_or(Ok(()), Err);
            }
        }
    }

    /// Returns the workers that do not run the Python code of a namespace, unless no other worker does either.
    fn list_workers_to_avoid(&self, namespace: &str) -> Vec<u64> {
        let state = self.lock();
        let incapable = state.workers.iter().filter(|(_, worker)| !worker.capabilities.allows_python(namespace));
        let ids: Vec<u64> = incapable.map(|(id, _)| *id).collect();
        if ids.len() < state.workers.len() { ids } else { Vec::new() }
    }

    fn add_worker(&self, worker: PoolWorker) -> u64 {
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.workers.insert(id, worker);
        self.metrics.workers.set(state.workers.len() as i64);
        self.connected.notify_waiters();
        id
    }

    fn remove_worker(&self, worker: u64) {
        let mut state = self.lock();
        state.workers.remove(&worker);
        self.metrics.workers.set(state.workers.len() as i64);
    }

    /// Delivers a worker's result to the caller that is waiting for it.
    fn finish_task(&self, worker: u64, result: v1::SchemaTaskResult) {
        self.metrics.bytes.inc_by(result.bytes_read);
        let mut state = self.lock();
        let Some(worker) = state.workers.get_mut(&worker) else { return };
        if let Some(reply) = worker.pending.remove(&result.id) {
            // The task may have been cancelled in the meantime.
            let _ = reply.send(result);
        }
    }

    /// Logs the failure of a schema inference task, unless the worker has failed before.
    fn log_first_failure(&self, worker: u64, result: &v1::SchemaTaskResult) {
        if let Some(worker) = self.lock().workers.get_mut(&worker)
            && !std::mem::replace(&mut worker.has_failed, true)
        {
            warn!(
                code = %DiagnosticCode::SchemaReadMoved,
                worker = worker.name,
                error = result.error.as_deref(),
                "a worker could not read a file to infer its schema; the file will be read on another worker or on the coordinator"
            );
        }
    }

    /// Sends a task to a worker that has not tried it: the one at `position`, or else the least loaded one.
    fn assign(&self, kind: &str, task: &Bytes, tried_workers: &[u64], position: Option<f64>) -> Option<TaskAttempt<'_>> {
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        let preferred = position.and_then(|position| state.find_worker_at(position)).filter(|id| !tried_workers.contains(id));
        let is_candidate = |worker_id: &u64| preferred.map_or(!tried_workers.contains(worker_id), |id| id == *worker_id);
        let candidates = state.workers.iter_mut().filter(|(worker_id, _)| is_candidate(worker_id));
        // Compare pending tasks per slot, cross-multiplied to avoid a division.
        let (worker_id, worker) =
            candidates.min_by(|(_, a), (_, b)| (a.pending.len() * b.slots).cmp(&(b.pending.len() * a.slots)))?;
        let (reply, result) = oneshot::channel();
        worker.pending.insert(id, reply);
        worker.send(Command::Run(v1::SchemaTask { id, kind: kind.to_owned(), task: task.clone() }));
        Some(TaskAttempt { pool: self, worker: *worker_id, task: id, result })
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[tonic::async_trait]
impl SchemaWorkers for SchemaPool {
    async fn start_worker(&self) {
        if let Err(reason) = self.wait_for_launch().await {
            warn!(code = %DiagnosticCode::SchemaReadMoved, reason, "no worker has started, so the coordinator reads a large table to infer its schema");
        }
    }

    async fn run_on_worker(&self, kind: &'static str, task: Bytes, is_job: bool) -> Result<Bytes, String> {
        let timeout = if is_job { Duration::MAX } else { STARTUP_TIMEOUT };
        self.run_subprocess(kind, task, None, None, timeout).await.map_err(|status| status.message().to_owned())
    }

    async fn count_slots(&self) -> usize {
        loop {
            let connected = self.connected.notified();
            let Some(deadline) = self.lock().find_startup_deadline() else { break };
            if tokio::time::timeout_at(deadline, connected).await.is_err() {
                break;
            }
        }
        self.lock().workers.values().map(|worker| worker.slots).sum()
    }

    async fn run(&self, kind: &'static str, task: Bytes, position: Option<f64>) -> Result<Option<Bytes>, String> {
        let _reservation = self.fleet.reserve_worker();
        let (mut tried_workers, mut losses, mut failures) = (Vec::new(), 0, 0);
        while failures < MAX_FAILURES {
            let Some(mut attempt) = self.assign(kind, &task, &tried_workers, position) else { break };
            tried_workers.push(attempt.worker);
            let Ok(result) = (&mut attempt.result).await else {
                self.metrics.tasks.with_label("lost").inc();
                losses += 1;
                if losses == MAX_LOSSES {
                    return Err(format!(
                        "{MAX_LOSSES} workers were lost while they read this file to infer its schema; check whether they ran \
                         out of memory, and submit again"
                    ));
                }
                continue;
            };
            if result.error.is_none() {
                self.metrics.tasks.with_label("completed").inc();
                return Ok(Some(result.output));
            }
            self.log_first_failure(attempt.worker, &result);
            self.metrics.tasks.with_label("failed").inc();
            // A failure that is specific to one worker does not count toward the limit.
            failures += usize::from(!result.is_worker_specific);
        }
        // No worker could run the task, so the caller reads the file on the coordinator.
        self.metrics.tasks.with_label("local").inc();
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Any other order makes a second worker read the files again. The workers of one host have the same default name.
    #[test]
    fn placement_follows_the_ids_of_the_scheduler() {
        let mut state = PoolState { expected_workers: Some((2, Instant::now())), ..PoolState::default() };
        for (id, scheduler_id) in [(1, WorkerId(8)), (2, WorkerId(7))] {
            assert!(state.find_startup_deadline().is_some(), "worker {id} has not connected");
            let worker = PoolWorker {
                scheduler_id,
                name: "host".to_owned(),
                slots: 1,
                capabilities: WorkerCapabilities::default(),
                commands: mpsc::unbounded_channel().0,
                pending: HashMap::new(),
                has_failed: false,
            };
            state.workers.insert(id, worker);
        }
        assert_eq!(state.find_startup_deadline(), None);
        assert_eq!([0.25, 0.75].map(|position| state.find_worker_at(position)), [Some(2), Some(1)]);
    }
}
