//! The door to the scheduler: workers that are members may poll for tasks, and nothing of the engine's own protocol is
//! open to anyone else.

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

/// The engine's scheduler as we use it.
pub(crate) type Server = SchedulerServer<LogicalPlanNode, PhysicalPlanNode>;

/// For how long a worker is set aside.
const ASIDE: Duration = Duration::from_secs(60);

/// A worker as queries see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The number of its threads.
    pub threads: u32,
    /// Bytes of memory that it has in all.
    pub memory: u64,
}

impl Member {
    /// The name of one stay of a worker, whose process drew `instance`.
    pub fn name(instance: u64, worker: u64, stay: u64) -> String {
        format!("{instance:016x}-{worker}-{stay}")
    }

    /// The worker's number in such a name.
    pub fn worker(name: &str) -> Option<u64> {
        name.split('-').nth(1)?.parse().ok()
    }
}

/// A member, and whether it wants to leave: then it gets no more tasks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seat {
    pub(super) member: Member,
    pub(super) leaving: bool,
}

/// Members by the name of their stay.
pub(super) type Members = Arc<RwLock<BTreeMap<String, Seat>>>;

/// The scheduler behind its door.
pub(super) struct Gate {
    pub(super) server: Server,
    pub(super) members: Members,
    pub(super) aside: Arc<Aside>,
}

/// Workers that could not read what others may be able to: since when, and why.
#[derive(Default)]
pub(super) struct Aside(Mutex<BTreeMap<String, (Instant, String)>>);

impl Aside {
    /// Why workers get no tasks just now, by their numbers.
    pub(super) fn reasons(&self) -> BTreeMap<u64, String> {
        let aside = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let still = aside.iter().filter(|(_, (since, _))| since.elapsed() < ASIDE);
        still.filter_map(|(name, (_, why))| Some((Member::worker(name)?, why.clone()))).collect()
    }

    /// Takes in how tasks ended, and says whether their worker gets others. One that could not read a file gets none for a while,
    /// as long as somebody else is there; if nobody is, that was the end of the query.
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
                tracing::warn!(worker = name, error = failed.error, "a worker is set aside: others get its tasks of queries");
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
    Err(tonic::Status::unimplemented("queries are run through this cluster's own services"))
}

#[tonic::async_trait]
impl SchedulerGrpc for Gate {
    type ExecuteQueryPushStream = Pin<Box<dyn Stream<Item = Result<GetJobStatusResult, tonic::Status>> + Send>>;

    async fn poll_work(&self, mut request: Request<PollWorkParams>) -> Never<PollWorkResult> {
        // Held through the call: a worker that is taken out has had its last word, and gets no task after it.
        let members = self.members.read().await;
        let name = request.get_ref().metadata.as_ref().map(|m| m.id.clone()).unwrap_or_default();
        let Some(seat) = members.get(&name) else {
            return Err(tonic::Status::failed_precondition(format!("`{name}` is no member of this cluster; join again")));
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
        // Nobody else is left: the query ends with the reason.
        assert!(aside.judge("b", &members, &mut ended) && !retryable(&ended));
        let alone = members.into_iter().filter(|(name, _)| name == "a").collect();
        assert!(aside.judge("a", &alone, &mut []));
    }
}
