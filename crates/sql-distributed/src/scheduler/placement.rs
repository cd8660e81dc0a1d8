//! Task placement constraints: the tasks of a job with Python code go only to workers that may run it.
//!
//! A query's requirement is an extension of its session configuration, so it exists before the first task does. The
//! policy also keeps a query out of the [spare slot](crate::protocol::spare_slots) that its long-running tasks cause, keeps
//! queries that may crash workers apart, and gives stragglers to idle workers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use ballista_core::JobId;
use ballista_core::serde::protobuf::AvailableVcores;
use ballista_core::serde::protobuf::task_status::Status;
use ballista_core::serde::scheduler::ExecutorData;
use ballista_scheduler::cluster::memory::InMemoryClusterState;
use ballista_scheduler::cluster::{BoundTask, ClusterState, DistributionPolicy};
use ballista_scheduler::config::TaskDistributionPolicy;
use ballista_scheduler::state::task_manager::JobInfoCache;
use datafusion::common::{DataFusionError, Result};
use sheaf_cluster_scheduler::{WorkerCapabilities, WorkerRequirement};

use crate::executor_metadata::placeholder_metadata;
use crate::protocol::spare_slots::LONG_TASK_TIME;
use crate::scheduler::skipped_stages::complete_skipped_stages;
use crate::scheduler::task_attempts::TaskAttempts;

/// The capabilities of the workers by executor ID, as a task distribution policy.
#[derive(Debug, Default)]
pub(crate) struct TaskPlacement {
    capabilities: Mutex<HashMap<String, WorkerCapabilities>>,
    is_speculation_disabled: AtomicBool,
}

impl TaskPlacement {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<String, WorkerCapabilities>> {
        self.capabilities.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn disable_speculation(&self) {
        self.is_speculation_disabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn satisfies(&self, executor_id: &str, requirement: &WorkerRequirement) -> bool {
        self.lock().get(executor_id).is_some_and(|capabilities| capabilities.satisfies(requirement))
    }
}

/// Returns the requirement of a running query, if it has one.
pub(crate) async fn find_requirement(query: &JobInfoCache) -> Option<Arc<WorkerRequirement>> {
    query.execution_graph.read().await.session_config().get_extension::<WorkerRequirement>()
}

#[async_trait]
impl DistributionPolicy for TaskPlacement {
    async fn bind_tasks(
        &self,
        budgets: Vec<&mut AvailableVcores>,
        running_jobs: Arc<HashMap<JobId, JobInfoCache>>,
    ) -> Result<Vec<BoundTask>> {
        for query in running_jobs.values() {
            let skipped = complete_skipped_stages(&mut *query.execution_graph.write().await);
            skipped.map_err(|error| DataFusionError::External(Box::new(error)))?;
        }
        let mut tasks = Vec::new();
        for budget in budgets {
            if budget.vcores == 0 || running_jobs.is_empty() {
                continue;
            }
            let (mut queries, mut slow_queries) = (HashMap::new(), HashMap::new());
            let assigned_before = tasks.len();
            for (id, query) in select_harmless_queries(&running_jobs, &budget.executor_id).await {
                let group = match find_requirement(query).await {
                    Some(requirement) if !self.satisfies(&budget.executor_id, &requirement) => continue,
                    Some(_) if has_long_task(query, &budget.executor_id).await => &mut slow_queries,
                    _ => &mut queries,
                };
                group.insert(id.clone(), query.clone());
            }
            for (spare_slots, queries) in [(slow_queries.len() as u32, slow_queries), (0, queries)] {
                if queries.is_empty() || budget.vcores <= spare_slots {
                    continue;
                }
                let usable = AvailableVcores { vcores: budget.vcores - spare_slots, executor_id: budget.executor_id.clone() };
                let bound = bind_round_robin(&usable, queries).await.map_err(|e| DataFusionError::External(Box::new(e)))?;
                budget.vcores -= bound.iter().map(|(_, task)| task.vcores_consumed).sum::<u32>();
                tasks.extend(bound);
            }
            if tasks.len() == assigned_before && !self.is_speculation_disabled.load(Ordering::Relaxed) {
                tasks.extend(bind_straggler(budget, &running_jobs).await);
            }
        }
        Ok(tasks)
    }

    fn name(&self) -> &str {
        "worker_capabilities"
    }
}

async fn has_task_on(query: &JobInfoCache, executor_id: &str) -> bool {
    query.execution_graph.read().await.running_tasks().iter().any(|task| task.executor_id == executor_id)
}

/// Returns the queries that may get tasks on a worker. At most one of them is suspected of crashing workers.
async fn select_harmless_queries<'a>(
    queries: &'a HashMap<JobId, JobInfoCache>,
    executor_id: &str,
) -> Vec<(&'a JobId, &'a JobInfoCache)> {
    let (mut selected, mut suspect) = (Vec::new(), None);
    for (id, query) in queries {
        let attempts = TaskAttempts::of(&*query.execution_graph.read().await);
        match attempts {
            Some(attempts) if attempts.has_failed() => {}
            Some(attempts) if attempts.is_suspect() => {
                let has_pending_tasks = {
                    let graph = query.execution_graph.read().await;
                    graph.available_tasks() > 0 || graph.running_tasks().is_empty()
                };
                if has_task_on(query, executor_id).await || (suspect.is_none() && has_pending_tasks) {
                    suspect = Some((id, query));
                }
            }
            _ => selected.push((id, query)),
        }
    }
    selected.extend(suspect);
    selected
}

/// Gives an idle worker a second attempt of a straggler. Python code is left out, because it has its own timeouts.
async fn bind_straggler(budget: &mut AvailableVcores, queries: &HashMap<JobId, JobInfoCache>) -> Option<BoundTask> {
    for query in queries.values() {
        if has_task_on(query, &budget.executor_id).await {
            return None;
        }
    }
    for query in queries.values() {
        if find_requirement(query).await.is_some() {
            continue;
        }
        let mut graph = query.execution_graph.write().await;
        let attempts = TaskAttempts::of(&graph).filter(|attempts| !attempts.is_suspect());
        if let Some(task) = attempts.and_then(|attempts| attempts.speculate(&mut graph, &budget.executor_id, budget.vcores)) {
            budget.vcores -= task.vcores_consumed;
            return Some((budget.executor_id.clone(), task));
        }
    }
    None
}

/// Returns whether a query has a long-running task on a worker. The time counts from scheduling, so this is true before
/// the worker adds a spare slot.
async fn has_long_task(query: &JobInfoCache, executor_id: &str) -> bool {
    let threshold_ms = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(LONG_TASK_TIME).as_millis();
    let graph = query.execution_graph.read().await;
    graph.stages().values().flat_map(|stage| stage.task_infos().unwrap_or_default()).any(|task| {
        task.scheduled_time <= threshold_ms
            && matches!(&task.task_status, Status::Running(running) if running.executor_id == executor_id)
    })
}

/// Applies Ballista's own policy to one worker. That policy is public only through a cluster state.
async fn bind_round_robin(
    budget: &AvailableVcores,
    queries: HashMap<JobId, JobInfoCache>,
) -> ballista_core::error::Result<Vec<BoundTask>> {
    let cluster = InMemoryClusterState::default();
    let slots =
        ExecutorData { executor_id: budget.executor_id.clone(), total_vcores: budget.vcores, available_vcores: budget.vcores };
    cluster.register_executor(placeholder_metadata(&budget.executor_id), slots).await?;
    cluster.bind_schedulable_tasks(TaskDistributionPolicy::RoundRobin, Arc::new(queries), None).await
}
