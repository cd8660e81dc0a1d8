//! Access control for Ballista's scheduler gRPC service.
//!
//! Only current cluster members may poll for tasks, and all other methods of Ballista's protocol are disabled. Workers
//! that are draining, or excluded after a worker-local failure, can report task results but get no new tasks.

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
use ballista_scheduler::scheduler_server::SchedulerServer;
use datafusion_proto::protobuf::{LogicalPlanNode, PhysicalPlanNode};
use futures::Stream;
use tokio::sync::RwLock;
use tonic::{Request, Response};

use super::{ELSEWHERE, failure};

/// Ballista's scheduler with the standard protobuf plan types.
pub(crate) type Server = SchedulerServer<LogicalPlanNode, PhysicalPlanNode>;

/// Time for which a worker gets no tasks after a worker-local failure.
const ASIDE: Duration = Duration::from_secs(60);

/// The resources of a worker, as used for planning queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The number of its threads.
    pub threads: u32,
    /// The worker's total memory budget in bytes.
    pub memory: u64,
}

impl Member {
    /// Returns the executor ID for one session of a worker. `instance` is the random ID of the worker's process.
    pub fn name(instance: u64, worker: u64, stay: u64) -> String {
        format!("{instance:016x}-{worker}-{stay}")
    }

    /// Parses the worker ID from an executor ID.
    pub fn worker(name: &str) -> Option<u64> {
        name.split('-').nth(1)?.parse().ok()
    }
}

/// A registered worker. It gets no new tasks while it is draining.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seat {
    pub(super) member: Member,
    pub(super) leaving: bool,
}

/// The registered workers by executor ID.
pub(super) type Members = Arc<RwLock<BTreeMap<String, Seat>>>;

/// Wraps Ballista's scheduler service with membership checks.
pub(super) struct Gate {
    pub(super) server: Server,
    pub(super) members: Members,
    pub(super) aside: Arc<Aside>,
}

/// The workers that are excluded after a worker-local failure, by executor ID, with the time and the error.
#[derive(Default)]
pub(super) struct Aside(Mutex<BTreeMap<String, (Instant, String)>>);

impl Aside {
    /// Returns the error that caused each current exclusion, by worker ID.
    pub(super) fn reasons(&self) -> BTreeMap<u64, String> {
        let aside = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let still = aside.iter().filter(|(_, (since, _))| since.elapsed() < ASIDE);
        still.filter_map(|(name, (_, why))| Some((Member::worker(name)?, why.clone()))).collect()
    }

    /// Checks a worker's finished tasks for worker-local failures, and returns whether it may get new tasks.
    ///
    /// After such a failure, the worker is excluded for [`EXCLUSION_PERIOD`] if another worker is available. Otherwise
    /// the failure is made non-retryable, which fails the query.
    fn judge(&self, name: &str, members: &BTreeMap<String, Seat>, ended: &mut [TaskStatus]) -> bool {
        let mut aside = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        aside.retain(|_, (since, _)| since.elapsed() < ASIDE);
        let others = members.iter().any(|(other, seat)| other != name && !seat.leaving && !aside.contains_key(other));
        for status in ended {
            let Some(Status::Failed(failed)) = &mut status.status else { continue };
            if !failed.error.contains(ELSEWHERE) {
                continue;
            }
            failed.count_to_failures = false;
            if others {
                tracing::warn!(worker = name, error = failed.error, "worker excluded from queries; its tasks are reassigned to other workers");
                aside.insert(name.to_owned(), (Instant::now(), failure(&failed.error).to_string()));
            } else {
                failed.retryable = false;
                failed.failed_reason = Some(FailedReason::ExecutionError(ExecutionError {}));
            }
        }
        !(others && aside.contains_key(name))
    }
}

type Never<T> = Result<Response<T>, tonic::Status>;

fn closed<T>() -> Never<T> {
    Err(tonic::Status::unimplemented("Ballista's scheduler API is disabled; submit queries through Sheaf's own services"))
}

#[tonic::async_trait]
impl SchedulerGrpc for Gate {
    type ExecuteQueryPushStream = Pin<Box<dyn Stream<Item = Result<GetJobStatusResult, tonic::Status>> + Send>>;

    async fn poll_work(&self, mut request: Request<PollWorkParams>) -> Never<PollWorkResult> {
        // Hold the lock for the whole call, so that a removed worker can neither report results nor receive tasks
        // afterward.
        let members = self.members.read().await;
        let name = request.get_ref().metadata.as_ref().map(|m| m.id.clone()).unwrap_or_default();
        let Some(seat) = members.get(&name) else {
            return Err(tonic::Status::failed_precondition(format!("worker `{name}` is not a member of this cluster; it must join again")));
        };
        let fit = self.aside.judge(&name, &members, &mut request.get_mut().task_status);
        if seat.leaving || !fit {
            request.get_mut().num_free_vcores = 0;
        }
        self.server.poll_work(request).await
    }

    async fn register_executor(&self, _: Request<RegisterExecutorParams>) -> Never<RegisterExecutorResult> {
        closed()
    }
    async fn heart_beat_from_executor(&self, _: Request<HeartBeatParams>) -> Never<HeartBeatResult> {
        closed()
    }
    async fn update_task_status(&self, _: Request<UpdateTaskStatusParams>) -> Never<UpdateTaskStatusResult> {
        closed()
    }
    async fn create_update_session(&self, _: Request<CreateUpdateSessionParams>) -> Never<CreateUpdateSessionResult> {
        closed()
    }
    async fn remove_session(&self, _: Request<RemoveSessionParams>) -> Never<RemoveSessionResult> {
        closed()
    }
    async fn execute_query_push(&self, _: Request<ExecuteQueryParams>) -> Never<Self::ExecuteQueryPushStream> {
        closed()
    }
    async fn execute_query(&self, _: Request<ExecuteQueryParams>) -> Never<ExecuteQueryResult> {
        closed()
    }
    async fn get_job_status(&self, _: Request<GetJobStatusParams>) -> Never<GetJobStatusResult> {
        closed()
    }
    async fn get_job_metrics(&self, _: Request<GetJobMetricsParams>) -> Never<GetJobMetricsResult> {
        closed()
    }
    async fn executor_stopped(&self, _: Request<ExecutorStoppedParams>) -> Never<ExecutorStoppedResult> {
        closed()
    }
    async fn cancel_job(&self, _: Request<CancelJobParams>) -> Never<CancelJobResult> {
        closed()
    }
    async fn clean_job_data(&self, _: Request<CleanJobDataParams>) -> Never<CleanJobDataResult> {
        closed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballista_core::serde::protobuf::FailedTask;

    fn failed(error: &str) -> Vec<TaskStatus> {
        let failed = FailedTask { error: error.to_owned(), retryable: true, count_to_failures: true, failed_reason: None };
        vec![TaskStatus { status: Some(Status::Failed(failed)), ..TaskStatus::default() }]
    }

    fn retryable(ended: &[TaskStatus]) -> bool {
        let Some(Status::Failed(failed)) = &ended[0].status else { panic!("{ended:?}") };
        failed.retryable
    }

    #[test]
    fn who_cannot_read_is_set_aside_as_long_as_others_are_there() {
        let seat = Seat { member: Member { threads: 1, memory: 0 }, leaving: false };
        let members = BTreeMap::from(["a", "b"].map(|name| (name.to_owned(), seat)));
        let aside = Aside::default();
        let mut ended = failed("disk full");
        assert!(aside.judge("a", &members, &mut ended) && retryable(&ended));
        let mut ended = failed(&format!("IO error: {ELSEWHERE}outside the allowed folders"));
        assert!(!aside.judge("a", &members, &mut ended) && retryable(&ended));
        assert!(!aside.judge("a", &members, &mut []) && aside.judge("b", &members, &mut []));
        // No other worker is available, so the failure is not retried and the query fails.
        assert!(aside.judge("b", &members, &mut ended) && !retryable(&ended));
        let alone = members.into_iter().filter(|(name, _)| name == "a").collect();
        assert!(aside.judge("a", &alone, &mut []));
    }
}
