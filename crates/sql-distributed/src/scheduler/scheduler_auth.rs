//! Access control for Ballista's scheduler gRPC service.
//!
//! Only current cluster members may poll for tasks, and all other methods of Ballista's protocol are disabled. Workers
//! that are draining, or excluded after a worker-local failure (one that other workers may not have, such as an
//! unreadable file or a full disk), can report task results but get no new tasks.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ballista_core::serde::protobuf::failed_task::FailedReason;
use ballista_core::serde::protobuf::scheduler_grpc_server::SchedulerGrpc;
use ballista_core::serde::protobuf::task_status::Status;
use ballista_core::serde::protobuf::{
    CancelJobParams, CancelJobResult, CleanJobDataParams, CleanJobDataResult, CreateUpdateSessionParams,
    CreateUpdateSessionResult, ExecuteQueryParams, ExecuteQueryResult, ExecutionError, ExecutorStoppedParams,
    ExecutorStoppedResult, GetJobMetricsParams, GetJobMetricsResult, GetJobStatusParams, GetJobStatusResult, HeartBeatParams,
    HeartBeatResult, PollWorkParams, PollWorkResult, RegisterExecutorParams, RegisterExecutorResult, RemoveSessionParams,
    RemoveSessionResult, TaskStatus, UpdateTaskStatusParams, UpdateTaskStatusResult,
};
use futures::Stream;
use sheaf_cluster_runtime::hold;
use sheaf_errors::DiagnosticCode;
use tokio::sync::RwLock;
use tonic::{Request, Response};

use crate::protocol::idle_polling::IDLE_HEADER;
use crate::protocol::stage_metrics::ReportedMetrics;
use crate::protocol::task_failure::{FailureCause, TaskFailure, parse_reported_error};
use crate::query_directory::record_block_sizes;
use crate::scheduler::placement::{TaskPlacement, find_requirement};
use crate::scheduler::task_attempts::{TaskAttempts, describe_worker};
use crate::scheduler_handle::SchedulerHandle;

/// Time for which a worker gets no tasks after a worker-local failure.
const EXCLUSION_PERIOD: Duration = Duration::from_secs(60);

/// The resources of a worker, as used for planning queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryWorker {
    /// The worker's number of threads.
    pub threads: u32,
    /// The worker's total memory budget in bytes.
    pub memory: u64,
}

impl QueryWorker {
    /// Returns the executor ID for one session of a worker. `instance` is the random ID of the worker's process.
    pub fn executor_id(instance: u64, worker: u64, session: u64) -> String {
        format!("{instance:016x}-{worker}-{session}")
    }

    /// Parses the worker ID from an executor ID.
    pub fn parse_worker_id(executor_id: &str) -> Option<u64> {
        executor_id.split('-').nth(1)?.parse().ok()
    }
}

/// A registered worker. It gets no new tasks while it is draining.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RegisteredWorker {
    pub(crate) worker: QueryWorker,
    pub(crate) draining: bool,
}

/// The registered workers by executor ID.
pub(crate) type QueryWorkerRegistry = Arc<RwLock<BTreeMap<String, RegisteredWorker>>>;

/// Wraps Ballista's scheduler service with membership checks.
pub(crate) struct GuardedScheduler {
    pub(crate) server: SchedulerHandle,
    pub(crate) workers: QueryWorkerRegistry,
    pub(crate) placement: Arc<TaskPlacement>,
    pub(crate) excluded: Arc<ExcludedExecutors>,
}

impl GuardedScheduler {
    /// Drops the reports of tasks whose speculative twins count instead, and records the metrics and sizes of the others.
    async fn admit_reports(&self, reports: Vec<TaskStatus>) -> Vec<TaskStatus> {
        let mut admitted = Vec::new();
        for mut report in reports {
            let queries = self.server.state.task_manager.get_running_job_cache();
            if let Some((_, query)) = queries.iter().find(|(id, _)| id.as_str() == report.job_id) {
                let mut graph = query.execution_graph.write().await;
                if TaskAttempts::of(&graph).is_some_and(|attempts| !attempts.admit_report(&mut graph, &report)) {
                    continue;
                }
                graph.session_config().get_extension::<ReportedMetrics>().unwrap_or_default().take_from(&mut report);
                record_block_sizes(&graph, &mut report);
            }
            admitted.push(report);
        }
        admitted
    }

    /// Returns the workers that may repeat the failed tasks among `statuses`, or `None` if all may.
    async fn find_substitutes(
        &self,
        executor_id: &str,
        workers: &BTreeMap<String, RegisteredWorker>,
        statuses: &[TaskStatus],
    ) -> Option<BTreeMap<String, RegisteredWorker>> {
        let mut substitutes: Option<BTreeMap<String, RegisteredWorker>> = None;
        // An excluded worker gets tasks again if its pool has no other worker.
        if !self.excluded.reasons().is_empty() {
            substitutes.insert(workers.clone()).retain(|worker, _| self.placement.share_pool(executor_id, worker));
        }
        let queries = self.server.state.task_manager.get_running_job_cache();
        for (id, query) in queries.iter() {
            let has_failed =
                statuses.iter().any(|task| task.job_id == id.as_str() && matches!(task.status, Some(Status::Failed(_))));
            if has_failed {
                let requirement = find_requirement(query).await;
                substitutes
                    .get_or_insert_with(|| workers.clone())
                    .retain(|worker, _| self.placement.satisfies(worker, &requirement));
            }
        }
        substitutes
    }

    /// Waits while a fault test holds the query whose task was just assigned to a worker.
    async fn wait_while_held(&self, query_id: &str, executor_id: &str) -> Result<(), tonic::Status> {
        let queries = self.server.state.task_manager.get_running_job_cache();
        let Some((_, query)) = queries.iter().find(|(id, _)| id.as_str() == query_id) else { return Ok(()) };
        let completed_stages = query.execution_graph.read().await.completed_stages() as u64;
        tracing::debug!(worker = QueryWorker::parse_worker_id(executor_id), completed_stages, "query task assigned");
        let result = tokio::task::spawn_blocking(move || hold::wait_while_held("query", completed_stages)).await;
        let result = result.map_err(|error| tonic::Status::internal(error.to_string()))?;
        result.map(drop).map_err(|error| tonic::Status::internal(error.to_string()))
    }
}

/// The workers that are excluded after a worker-local failure, by executor ID, with the time and the error.
#[derive(Default)]
pub(crate) struct ExcludedExecutors(Mutex<BTreeMap<String, (Instant, String)>>);

impl ExcludedExecutors {
    /// Returns the error that caused each current exclusion, by worker ID.
    pub(crate) fn reasons(&self) -> BTreeMap<u64, String> {
        let excluded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let active_exclusions = excluded.iter().filter(|(_, (since, _))| since.elapsed() < EXCLUSION_PERIOD);
        active_exclusions
            .filter_map(|(executor_id, (_, reason))| Some((QueryWorker::parse_worker_id(executor_id)?, reason.clone())))
            .collect()
    }

    /// Checks a worker's finished tasks for worker-local failures, and returns whether it may get new tasks.
    ///
    /// After such a failure, the worker is excluded for [`EXCLUSION_PERIOD`] if another worker is available. Otherwise
    /// the failure is made non-retryable, which fails the query.
    fn process_task_statuses(
        &self,
        executor_id: &str,
        workers: &BTreeMap<String, RegisteredWorker>,
        statuses: &mut [TaskStatus],
    ) -> bool {
        let mut excluded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        excluded.retain(|_, (since, _)| since.elapsed() < EXCLUSION_PERIOD);
        let has_other_worker = workers
            .iter()
            .any(|(other, registered)| other != executor_id && !registered.draining && !excluded.contains_key(other));
        for status in statuses {
            let Some(Status::Failed(failure)) = &mut status.status else { continue };
            let Some(mut local) = TaskFailure::parse(&failure.error).filter(|failure| failure.cause.is_worker_local()) else {
                continue;
            };
            failure.count_to_failures = false;
            if has_other_worker {
                tracing::warn!(
                    code = %DiagnosticCode::WorkerExcluded,
                    worker = executor_id,
                    error = local.message,
                    "worker excluded from queries; its tasks are reassigned to other workers"
                );
                excluded.insert(executor_id.to_owned(), (Instant::now(), parse_reported_error(&failure.error).to_string()));
            } else {
                if local.cause == FailureCause::Disk {
                    local.message = format!("{}: {}", describe_worker(executor_id), local.message);
                    failure.error = format!("{local:?}");
                }
                failure.retryable = false;
                failure.failed_reason = Some(FailedReason::ExecutionError(ExecutionError {}));
            }
        }
        // An excluded worker still gets tasks if no other worker is available.
        !(has_other_worker && excluded.contains_key(executor_id))
    }
}

type GrpcResult<T> = Result<Response<T>, tonic::Status>;

fn method_disabled<T>() -> GrpcResult<T> {
    Err(tonic::Status::unimplemented("Ballista's scheduler API is disabled; submit queries through Sheaf's own services"))
}

#[tonic::async_trait]
impl SchedulerGrpc for GuardedScheduler {
    type ExecuteQueryPushStream = Pin<Box<dyn Stream<Item = Result<GetJobStatusResult, tonic::Status>> + Send>>;

    async fn poll_work(&self, mut request: Request<PollWorkParams>) -> GrpcResult<PollWorkResult> {
        // Keep the lock until the tasks are assigned, so that a removed worker can neither report results nor receive
        // tasks afterward.
        let workers = self.workers.read().await;
        let executor_id = request.get_ref().metadata.as_ref().map(|m| m.id.clone()).unwrap_or_default();
        let Some(registered) = workers.get(&executor_id) else {
            return Err(tonic::Status::failed_precondition(format!(
                "worker `{executor_id}` is not a member of this cluster; it must join again"
            )));
        };
        request.get_mut().task_status = self.admit_reports(std::mem::take(&mut request.get_mut().task_status)).await;
        let substitutes = self.find_substitutes(&executor_id, &workers, &request.get_ref().task_status).await;
        let candidates = substitutes.as_ref().unwrap_or(&*workers);
        let is_eligible = self.excluded.process_task_statuses(&executor_id, candidates, &mut request.get_mut().task_status);
        // Reporting no free cores keeps the scheduler from assigning tasks, while it still accepts the results.
        if registered.draining || !is_eligible {
            request.get_mut().num_free_vcores = 0;
        }
        let mut response = self.server.poll_work(request).await?;
        if response.get_ref().tasks.is_empty() && self.server.state.task_manager.get_running_job_cache().is_empty() {
            response.metadata_mut().insert(IDLE_HEADER, 1.into());
        }
        drop(workers);
        if hold::is_enabled()
            && let Some(query_id) = response.get_ref().tasks.first().map(|task| task.job_id.clone())
        {
            self.wait_while_held(&query_id, &executor_id).await?;
        }
        Ok(response)
    }

    async fn register_executor(&self, _: Request<RegisterExecutorParams>) -> GrpcResult<RegisterExecutorResult> {
        method_disabled()
    }
    async fn heart_beat_from_executor(&self, _: Request<HeartBeatParams>) -> GrpcResult<HeartBeatResult> {
        method_disabled()
    }
    async fn update_task_status(&self, _: Request<UpdateTaskStatusParams>) -> GrpcResult<UpdateTaskStatusResult> {
        method_disabled()
    }
    async fn create_update_session(&self, _: Request<CreateUpdateSessionParams>) -> GrpcResult<CreateUpdateSessionResult> {
        method_disabled()
    }
    async fn remove_session(&self, _: Request<RemoveSessionParams>) -> GrpcResult<RemoveSessionResult> {
        method_disabled()
    }
    async fn execute_query_push(&self, _: Request<ExecuteQueryParams>) -> GrpcResult<Self::ExecuteQueryPushStream> {
        method_disabled()
    }
    async fn execute_query(&self, _: Request<ExecuteQueryParams>) -> GrpcResult<ExecuteQueryResult> {
        method_disabled()
    }
    async fn get_job_status(&self, _: Request<GetJobStatusParams>) -> GrpcResult<GetJobStatusResult> {
        method_disabled()
    }
    async fn get_job_metrics(&self, _: Request<GetJobMetricsParams>) -> GrpcResult<GetJobMetricsResult> {
        method_disabled()
    }
    async fn executor_stopped(&self, _: Request<ExecutorStoppedParams>) -> GrpcResult<ExecutorStoppedResult> {
        method_disabled()
    }
    async fn cancel_job(&self, _: Request<CancelJobParams>) -> GrpcResult<CancelJobResult> {
        method_disabled()
    }
    async fn clean_job_data(&self, _: Request<CleanJobDataParams>) -> GrpcResult<CleanJobDataResult> {
        method_disabled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballista_core::serde::protobuf::FailedTask;

    fn failed_statuses(error: &str) -> Vec<TaskStatus> {
        let failed = FailedTask { error: error.to_owned(), retryable: true, count_to_failures: true, failed_reason: None };
        vec![TaskStatus { status: Some(Status::Failed(failed)), ..TaskStatus::default() }]
    }

    fn is_retryable(statuses: &[TaskStatus]) -> bool {
        let Some(Status::Failed(failed)) = &statuses[0].status else { panic!("{statuses:?}") };
        failed.retryable
    }

    #[test]
    fn a_worker_local_failure_excludes_the_worker_while_others_are_available() {
        let registered = RegisteredWorker { worker: QueryWorker { threads: 1, memory: 0 }, draining: false };
        let members = BTreeMap::from(["a", "b"].map(|name| (name.to_owned(), registered)));
        let excluded = ExcludedExecutors::default();
        let mut statuses = failed_statuses("connection reset");
        assert!(excluded.process_task_statuses("a", &members, &mut statuses) && is_retryable(&statuses));
        let failure = TaskFailure { cause: FailureCause::Access, message: "outside the allowed folders".to_owned() };
        let mut statuses = failed_statuses(&format!("IO error: {failure:?}"));
        assert!(!excluded.process_task_statuses("a", &members, &mut statuses) && is_retryable(&statuses));
        assert!(
            !excluded.process_task_statuses("a", &members, &mut []) && excluded.process_task_statuses("b", &members, &mut [])
        );
        // No other worker is available, so the failure is not retried and the query fails.
        assert!(excluded.process_task_statuses("b", &members, &mut statuses) && !is_retryable(&statuses));
        let single_member = members.into_iter().filter(|(name, _)| name == "a").collect();
        assert!(excluded.process_task_statuses("a", &single_member, &mut []));
    }
}
