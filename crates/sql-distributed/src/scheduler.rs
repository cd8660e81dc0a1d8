//! The Ballista scheduler embedded in the coordinator.
//!
//! It splits queries into stages, assigns tasks to the workers that poll, and tracks membership. The coordinator
//! reports worker losses to it, so Ballista's own timeouts are disabled.

mod placement;
pub(crate) mod progress;
mod query_ids;
pub(crate) mod scheduler_auth;
pub(crate) mod skipped_stages;
mod task_attempts;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use ballista_core::JobId;
use ballista_core::config::TaskSchedulingPolicy;
use ballista_core::serde::protobuf::scheduler_grpc_server::SchedulerGrpcServer;
use ballista_core::serde::protobuf::{JobStatus, job_status, task_status};
use ballista_core::serde::scheduler::PartitionLocation;
use ballista_scheduler::SessionBuilder;
use ballista_scheduler::cluster::BallistaCluster;
use ballista_scheduler::config::{SchedulerConfig, TaskDistributionPolicy};
use ballista_scheduler::planner::DistributedPlanner;
use ballista_scheduler::scheduler_process::create_scheduler;
use ballista_scheduler::scheduler_server::JobIdGenerator;
use ballista_scheduler::state::execution_graph::{ExecutionGraphBox, StaticExecutionGraph};
use ballista_scheduler::state::execution_stage::ExecutionStage;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::{SessionConfig, SessionContext};
use sheaf_cluster_scheduler::{WorkerCapabilities, WorkerRequirement};
use sheaf_data_shards::query::QueryProgress;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::DiagnosticCode;
use sheaf_sql_core::blocking::run_blocking;
use sheaf_sql_core::settings::QuerySettings;
use sheaf_sql_planner::execution_context::ExecutionContext;
use tokio::sync::{RwLock, broadcast, mpsc, watch};
use tonic::service::Routes;

use super::codec::SheafPhysicalCodec;
use super::config;
use crate::message_limit::MAX_MESSAGE_BYTES;
use crate::protocol::stage_metrics::ReportedMetrics;
use crate::protocol::task_failure::{FailureCause, TaskFailure, convert_planning_error, parse_reported_error};
use crate::query_directory::QueryDirectory;
use crate::scheduler_handle::SchedulerHandle;
use crate::shuffle::file::ShuffleFileId;
use crate::shuffle::replication::{ShuffleReplicas, find_start_time};
use crate::stages::StagePlanner;
use crate::stages::uncut::UncutPlanner;
use crate::stages::wide_unions::UnionRestriction;
use crate::workarounds::graph_submission::{SharedExecutionGraph, submit_graph};
use placement::{TaskPlacement, WorkerOffer};
use progress::graph::task_rows;
use progress::{QueryProgressTracker, StageState};
use query_ids::QueryIdGenerator;
use scheduler_auth::{ExcludedExecutors, GuardedScheduler, QueryWorker, QueryWorkerRegistry, RegisteredWorker};
use task_attempts::TaskAttempts;

/// Capacity of the broadcast channels. A worker that lags behind still finds its tasks by polling.
const CHANNEL_CAPACITY: usize = 1024;
/// Maximum number of attempts for a task that fails with transient errors.
const MAX_TASK_ATTEMPTS: usize = 8;
/// Maximum number of attempts to cancel a query, 100 ms apart.
const MAX_CANCEL_ATTEMPTS: usize = 600;
/// Interval between checks of whether a draining worker is still needed.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A timeout that never expires in practice, because the coordinator reports worker losses explicitly.
const NEVER_SECONDS: u64 = 10 * 365 * 86_400;

/// A notification that is pushed to workers without waiting for their next poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuerySignal {
    /// New tasks may be available.
    TasksAvailable,
    /// The tasks of this query must be canceled.
    Cancel(String),
    /// This query has ended, so its shuffle data can be removed.
    Ended(String),
}

/// The origin of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryKind {
    /// The query of a job, whose driver removes its replicas.
    Job,
    /// An ad-hoc query, which removes its own replicas.
    Adhoc,
}

/// Schedules the tasks of distributed queries on workers. Cheap to clone.
#[derive(Clone)]
pub struct QueryScheduler {
    pub(super) server: SchedulerHandle,
    workers: QueryWorkerRegistry,
    pub(super) placement: Arc<TaskPlacement>,
    /// The number of workers to plan for, by pool.
    expected_workers: Arc<Mutex<BTreeMap<String, usize>>>,
    query_ids: Arc<QueryIdGenerator>,
    queries: QueryDirectory,
    /// The workers that get no tasks for a while after a worker-local failure.
    excluded: Arc<ExcludedExecutors>,
    signals: broadcast::Sender<QuerySignal>,
    /// A counter that is incremented on every membership change.
    membership_changes: watch::Sender<u64>,
    /// Broadcasts the executor ID of each lost worker.
    losses: broadcast::Sender<String>,
    replicas: ShuffleReplicas,
    /// The execution graphs of the queries whose shuffle data is never replicated, by query ID.
    unreplicated_queries: Arc<Mutex<BTreeMap<String, SharedExecutionGraph>>>,
}

impl QueryScheduler {
    /// Starts the scheduler, initially without workers.
    pub(crate) async fn start(execution: &ExecutionContext, replicas: ShuffleReplicas) -> Result<Self, DataError> {
        let (signals, _) = broadcast::channel(CHANNEL_CAPACITY);
        let sender = signals.clone();
        let session_execution = execution.clone();
        let session_builder: SessionBuilder = Arc::new(move |config| Ok(config::session_state(&session_execution, config, 0)));
        let placement = Arc::new(TaskPlacement::default());
        let query_ids = Arc::new(QueryIdGenerator::new());
        let queries = QueryDirectory::default();
        let codec = SheafPhysicalCodec::for_scheduler(&execution.create_session(0), queries.clone());
        let settings = SchedulerConfig {
            scheduling_policy: TaskSchedulingPolicy::PullStaged,
            executor_timeout_seconds: NEVER_SECONDS,
            no_executors_grace_period_seconds: NEVER_SECONDS,
            expire_dead_executor_interval_seconds: 3600,
            finished_job_data_clean_up_interval_seconds: 0,
            finished_job_state_clean_up_interval_seconds: 60,
            task_distribution: TaskDistributionPolicy::Custom(Arc::<TaskPlacement>::clone(&placement)),
            grpc_server_max_decoding_message_size: MAX_MESSAGE_BYTES as u32,
            grpc_server_max_encoding_message_size: MAX_MESSAGE_BYTES as u32,
            task_max_failures: MAX_TASK_ATTEMPTS,
            override_physical_codec: Some(Arc::new(codec)),
            partition_sliceable_resolver: Some(Arc::new(UnionRestriction)),
            override_config_producer: Some(Arc::new(config::base_config)),
            override_session_builder: Some(Arc::clone(&session_builder)),
            job_id_generator: Some(Arc::<QueryIdGenerator>::clone(&query_ids)),
            // Sending fails while there is no worker to receive the signal, which is harmless.
            on_work_available: Some(Arc::new(move |_| drop(sender.send(QuerySignal::TasksAvailable)))),
            ..SchedulerConfig::default()
        };
        let settings = Arc::new(settings);
        let cluster = BallistaCluster::new_memory(settings.scheduler_id.clone(), session_builder, Arc::new(config::base_config));
        let server = create_scheduler(cluster, settings).await.map_err(|e| DataError::internal("query engine", e))?;
        Ok(Self {
            server: SchedulerHandle::new(server),
            workers: Arc::new(RwLock::new(BTreeMap::new())),
            placement,
            expected_workers: Arc::default(),
            query_ids,
            queries,
            excluded: Arc::default(),
            signals,
            membership_changes: watch::Sender::new(0),
            losses: broadcast::channel(CHANNEL_CAPACITY).0,
            replicas,
            unreplicated_queries: Arc::default(),
        })
    }

    /// Returns the gRPC routes that the coordinator serves to workers.
    pub fn routes(&self) -> Routes {
        let guarded = GuardedScheduler {
            server: self.server.clone(),
            workers: Arc::clone(&self.workers),
            placement: Arc::clone(&self.placement),
            excluded: Arc::clone(&self.excluded),
        };
        let service = SchedulerGrpcServer::new(guarded)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Routes::new(service)
    }

    /// Returns the workers that are temporarily excluded after a worker-local failure, with the error of each, by
    /// worker ID.
    pub fn excluded_workers(&self) -> BTreeMap<u64, String> {
        self.excluded.reasons()
    }

    /// Subscribes to future signals.
    pub fn subscribe_signals(&self) -> broadcast::Receiver<QuerySignal> {
        self.signals.subscribe()
    }

    /// Registers a worker under an executor ID that no earlier session has used.
    pub async fn add_worker_with_capabilities(&self, executor_id: &str, worker: QueryWorker, capabilities: WorkerCapabilities) {
        self.placement.lock().insert(executor_id.to_owned(), WorkerOffer { capabilities, slots: worker.task_slots() as u32 });
        self.workers.write().await.insert(executor_id.to_owned(), RegisteredWorker { worker, draining: false });
        self.membership_changes.send_modify(|n| *n += 1);
    }

    /// Stops assigning tasks to a worker, and waits until it runs none and no query needs data that cannot be replicated.
    ///
    /// Once the worker has uploaded its other data, it can be removed without any recomputation.
    pub async fn drain_worker(&self, executor_id: &str) {
        // Polls hold this lock while they assign tasks, so the worker gets no task after this point.
        match self.workers.write().await.get_mut(executor_id) {
            Some(registered) => registered.draining = true,
            None => return,
        }
        self.membership_changes.send_modify(|n| *n += 1);
        while self.is_worker_needed(executor_id).await {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Returns whether the worker runs a task or holds unreplicated shuffle data that a query still needs.
    ///
    /// If all workers of its pool are draining, an unfinished query cannot continue anyway, so only the data of finished queries
    /// counts.
    async fn is_worker_needed(&self, executor_id: &str) -> bool {
        for job in self.server.state.task_manager.get_running_job_cache().values() {
            let graph = job.execution_graph.read().await;
            if graph.running_tasks().iter().any(|task| task.executor_id == executor_id) {
                return true;
            }
        }
        let has_active_worker = self
            .workers
            .read()
            .await
            .iter()
            .any(|(other, registered)| !registered.draining && self.placement.share_pool(executor_id, other));
        let graphs: Vec<SharedExecutionGraph> = self.lock_unreplicated_queries().values().cloned().collect();
        for graph in graphs {
            let graph = graph.read().await;
            if !list_needed_files(&graph, executor_id).is_empty() && (has_active_worker || all_stages_succeeded(&graph)) {
                return true;
            }
        }
        false
    }

    fn lock_unreplicated_queries(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, SharedExecutionGraph>> {
        self.unreplicated_queries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes a worker. Its later polls are rejected, and its running tasks are reassigned.
    pub async fn remove_worker(&self, executor_id: &str) {
        let mut workers = self.workers.write().await;
        if workers.remove(executor_id).is_none() {
            return;
        }
        self.placement.lock().remove(executor_id);
        self.requeue_running_tasks(executor_id).await;
        drop(workers);
        let result =
            self.server.state.executor_manager.remove_executor(executor_id, Some("the worker left the cluster".to_owned())).await;
        if let Err(error) = result {
            tracing::debug!(%error, worker = executor_id, "a worker left before it had polled for query tasks");
        }
        self.membership_changes.send_modify(|n| *n += 1);
        // Sending fails if there is no subscriber, which is harmless.
        drop(self.losses.send(executor_id.to_owned()));
        drop(self.signals.send(QuerySignal::TasksAvailable));
    }

    /// Subscribes to the executor IDs of workers that are lost from now on.
    pub(super) fn subscribe_losses(&self) -> broadcast::Receiver<String> {
        self.losses.subscribe()
    }

    /// Returns the current workers of the required pool, excluding those that are draining.
    pub async fn active_workers(&self, requirement: &WorkerRequirement) -> Vec<QueryWorker> {
        let workers = self.workers.read().await;
        let offers = self.placement.lock();
        let is_in_pool = |id: &str| offers.get(id).is_some_and(|offer| requirement.allows_pool(&offer.capabilities.pool));
        workers
            .iter()
            .filter(|(id, registered)| !registered.draining && is_in_pool(id.as_str()))
            .map(|(_, registered)| registered.worker)
            .collect()
    }

    /// Plans the queries of a pool for this many workers, even while fewer are connected.
    pub fn expect_workers(&self, pool: &str, count: usize) {
        self.expected_workers.lock().unwrap_or_else(PoisonError::into_inner).insert(pool.to_owned(), count);
    }

    /// Returns the number of workers to which the required pool may grow during a query, or 0.
    pub(super) fn expected_workers(&self, requirement: &WorkerRequirement) -> usize {
        let counts = self.expected_workers.lock().unwrap_or_else(PoisonError::into_inner);
        counts.get(requirement.pool_or_default()).copied().unwrap_or(0)
    }

    /// Subscribes to membership changes.
    pub(super) fn subscribe_membership(&self) -> watch::Receiver<u64> {
        self.membership_changes.subscribe()
    }

    /// Marks the tasks that a worker was running for retry.
    ///
    /// Its finished tasks are not repeated: their output is read from the replica, or the whole query restarts.
    async fn requeue_running_tasks(&self, executor_id: &str) {
        for query in self.server.state.task_manager.get_running_job_cache().values() {
            let mut graph = query.execution_graph.write().await;
            if let Some(attempts) = TaskAttempts::of(&graph) {
                attempts.handle_lost_worker(&mut graph, executor_id);
            }
        }
    }

    /// Removes the replicas that the ad-hoc queries of earlier schedulers have left in a directory.
    pub(super) async fn delete_stale_replicas(&self, stores: &StoreRegistry, directory: &str) -> Result<(), DataError> {
        for name in stores.list_subdirectories(directory).await? {
            if self.query_ids.is_foreign_id(&name) {
                stores.delete_directory(&join(directory, &name)).await?;
            }
        }
        Ok(())
    }

    /// Returns whether no query is running.
    pub(super) fn is_idle(&self) -> bool {
        self.server.state.task_manager.get_running_job_cache().is_empty()
    }

    /// Starts one attempt at running a plan.
    pub(super) async fn start_attempt(
        &self,
        kind: QueryKind,
        context: SessionContext,
        config: SessionConfig,
        plan: Arc<dyn ExecutionPlan>,
        tracker: &QueryProgressTracker,
    ) -> Result<QueryAttempt, DataError> {
        let id = JobId::from(self.query_ids.next_id().await);
        let settings = config::query_settings(&config);
        let config = config.with_extension(Arc::new(TaskAttempts::new(tracker.clone())));
        let state = self.queries.add(id.as_str());
        let mut stage_planner = StagePlanner(Arc::clone(&state.sizes));
        let config = Arc::new(config.with_extension(state).with_extension(Arc::new(ReportedMetrics::default())));
        let graph = run_blocking(|| {
            let planner: &mut dyn DistributedPlanner = if settings.uncut { &mut UncutPlanner } else { &mut stage_planner };
            let (scheduler, session) = (&self.server.scheduler_id, context.session_id());
            let name = if kind == QueryKind::Job { "prepare" } else { "ad hoc" };
            StaticExecutionGraph::new(scheduler, &id, name, &session, plan, /* queued_at */ 0, config, planner, None)
                .map_err(convert_planning_error)
        })?;
        // Planning may not have awaited anything. A query that was stopped meanwhile, perhaps for its memory, ends here,
        // because the scheduler copies a submitted plan many times.
        tokio::task::yield_now().await;
        let (sender, statuses) = mpsc::channel(16);
        let (scheduler, tracker) = (self.clone(), tracker.clone());
        // The submission is a task of its own, so that a canceled caller cannot leave a query without a handle.
        let submission = tokio::spawn(async move {
            // Polls hold this lock while they assign tasks.
            let workers = scheduler.workers.write().await;
            let graph = submit_graph(&scheduler.server, Box::new(graph), context, sender).await;
            let graph = graph.map_err(|e| DataError::internal("query engine", e))?;
            if settings.replica_dir.is_empty() {
                scheduler.lock_unreplicated_queries().insert(id.to_string(), Arc::clone(&graph));
            }
            scheduler.replicas.register_query(id.as_str(), &settings);
            drop(workers);
            // Sending fails while there is no worker to receive the signal, which is harmless.
            drop(scheduler.signals.send(QuerySignal::TasksAvailable));
            let membership = scheduler.subscribe_membership();
            Ok(QueryAttempt {
                id,
                kind,
                settings,
                statuses,
                scheduler,
                graph,
                tracker,
                membership,
                outcome: None,
                has_ended: false,
                has_failed_fetch: false,
            })
        });
        submission.await.map_err(|e| DataError::internal("query engine", e))?
    }
}

/// Returns the shuffle files of a worker that hold the query's result, or the input of a stage that has not succeeded.
fn list_needed_files(graph: &ExecutionGraphBox, executor_id: &str) -> Vec<ShuffleFileId> {
    let has_succeeded = |stage_id: &usize| matches!(graph.stages().get(stage_id), Some(ExecutionStage::Successful(_)));
    let mut files = Vec::new();
    for (stage_id, stage) in graph.stages() {
        let readers = stage.output_links();
        if !readers.is_empty() && readers.iter().all(has_succeeded) {
            continue;
        }
        for task in stage.task_infos().unwrap_or_default() {
            if let task_status::Status::Successful(success) = &task.task_status
                && success.executor_id == executor_id
                && !success.partitions.is_empty()
            {
                files.push(ShuffleFileId { query: graph.job_id().to_string(), stage: *stage_id, task: task.task_id as u64 });
            }
        }
    }
    files
}

/// Returns whether all stages of a query have succeeded.
fn all_stages_succeeded(graph: &ExecutionGraphBox) -> bool {
    graph.stages().values().all(|stage| matches!(stage, ExecutionStage::Successful(_)))
}

/// A handle to one attempt at a query. Dropping it cancels the attempt and removes its shuffle data.
pub(super) struct QueryAttempt {
    /// Ballista's job ID for the query.
    id: JobId,
    kind: QueryKind,
    pub(super) settings: QuerySettings,
    statuses: mpsc::Receiver<JobStatus>,
    scheduler: QueryScheduler,
    graph: SharedExecutionGraph,
    tracker: QueryProgressTracker,
    /// Tells whether a worker has joined, drained or left since the start.
    membership: watch::Receiver<u64>,
    /// The locations of the final stage's output, or the error, once the query has ended.
    outcome: Option<Result<Vec<PartitionLocation>, DataError>>,
    /// Whether the query has succeeded or failed, so that it need not be canceled on drop.
    has_ended: bool,
    /// Whether it has failed because a task could not read shuffle data.
    pub(super) has_failed_fetch: bool,
}

impl QueryAttempt {
    /// Waits for the query to end, calling `progress` periodically, and returns the locations of the final stage's
    /// output.
    ///
    /// This method is cancel safe: it can be called again after its future was dropped.
    pub(super) async fn wait(
        &mut self,
        mut progress: impl FnMut(QueryProgress) + Send,
    ) -> Result<Vec<PartitionLocation>, DataError> {
        let mut ticks = tokio::time::interval(Duration::from_millis(200));
        loop {
            if let Some(outcome) = self.outcome.take() {
                return outcome;
            }
            tokio::select! {
                status = self.statuses.recv() => match status.and_then(|s| s.status) {
                    Some(job_status::Status::Successful(done)) => {
                        self.has_ended = true;
                        let locations = done.partition_location.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
                        let failed = |e: ballista_core::error::BallistaError| DataError::internal("query engine", e);
                        self.outcome = Some(locations.map_err(failed));
                        progress(self.update_progress().await);
                    }
                    Some(job_status::Status::Failed(failed)) => {
                        self.has_ended = true;
                        let cause = TaskFailure::parse(&failed.error).map(|failure| failure.cause);
                        self.has_failed_fetch = cause == Some(FailureCause::Fetch);
                        self.outcome = Some(Err(parse_reported_error(&failed.error)));
                        self.update_progress().await;
                    }
                    Some(_) => {}
                    None => return Err(DataError::internal("query engine", "the scheduler dropped the query without reporting a result")),
                },
                _ = ticks.tick() => {
                    progress(self.update_progress().await);
                    self.tracker.lock().losses.check()?;
                }
            }
        }
    }

    /// Returns whether the query can go on without a worker, because all that it needs of its shuffle data has replicas.
    pub(super) async fn survives_loss_of(&self, executor_id: &str) -> Result<bool, DataError> {
        let files = list_needed_files(&*self.graph.read().await, executor_id);
        self.scheduler.replicas.contains_all(files).await
    }

    /// Returns the query's current progress, and publishes its stages to the progress tracker.
    async fn update_progress(&self) -> QueryProgress {
        let stages = progress::collect_stage_progress(&*self.graph.read().await);
        let progress = QueryProgress {
            stages: stages.len() as u32,
            stages_done: stages.iter().filter(|stage| stage.state == StageState::Done).count() as u32,
            tasks: stages.iter().map(|stage| stage.tasks).sum(),
            tasks_done: stages.iter().map(|stage| stage.tasks_done).sum(),
        };
        self.tracker.lock().set_stages(stages);
        progress
    }

    /// Returns the number of rows that were shuffled into the final stage. The query must have succeeded.
    pub(super) async fn final_stage_input_rows(&self) -> Result<u64, DataError> {
        let missing = || DataError::internal("query engine", "the stages of a finished query are not known");
        let graph = self.graph.read().await;
        if self.settings.uncut {
            let metrics = graph.session_config().get_extension::<ReportedMetrics>().ok_or_else(missing)?;
            return Ok(metrics.get(1).writer_rows);
        }
        let final_stage = graph.stages().values().find(|stage| stage.output_links().is_empty()).ok_or_else(missing)?;
        let ExecutionStage::Successful(final_stage) = final_stage else { return Err(missing()) };
        let mut rows = 0;
        for input in final_stage.inputs.keys() {
            let Some(ExecutionStage::Successful(stage)) = graph.stages().get(input) else { return Err(missing()) };
            rows += stage.task_infos.iter().map(|task| task_rows(&task.task_status)).sum::<u64>();
        }
        Ok(rows)
    }
}

impl Drop for QueryAttempt {
    fn drop(&mut self) {
        let (id, scheduler, has_ended) = (self.id.clone(), self.scheduler.clone(), self.has_ended);
        // A short query on an unchanged cluster has no replicas, and should not pay for a request to the store.
        let may_have_replicas =
            find_start_time(&self.settings) <= SystemTime::now() || self.membership.has_changed().unwrap_or(true);
        let deletes_replicas = self.kind == QueryKind::Adhoc && may_have_replicas;
        self.tracker.lock().stop();
        scheduler.lock_unreplicated_queries().remove(id.as_str());
        // Sending fails if there is no worker, in which case there is nothing to cancel.
        drop(scheduler.signals.send(QuerySignal::Cancel(id.to_string())));
        tokio::spawn(async move {
            // Cancellation is asynchronous, and a task may start in the meantime, so repeat it until the query has ended.
            for _ in 0..if has_ended { 0 } else { MAX_CANCEL_ATTEMPTS } {
                if let Err(error) = scheduler.server.cancel_job(id.clone()).await {
                    tracing::warn!(code = %DiagnosticCode::QueryControlFailed, %error, query = %id, "failed to cancel a query");
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
                drop(scheduler.signals.send(QuerySignal::Cancel(id.to_string())));
                let status = scheduler.server.state.task_manager.get_job_status(&id).await.ok().flatten().and_then(|s| s.status);
                if matches!(status, Some(job_status::Status::Failed(_) | job_status::Status::Successful(_))) {
                    break;
                }
            }
            drop(scheduler.signals.send(QuerySignal::Ended(id.to_string())));
            if deletes_replicas {
                scheduler.replicas.delete_replicas(id.as_str()).await;
            }
            scheduler.replicas.remove_query(id.as_str()).await;
        });
    }
}
