//! Task placement: gives a worker's free slots to the queries that [fair sharing](sheaf_cluster_scheduler::fair_share) chooses.
//!
//! Tasks go only to workers of their pool that may run their Python code. A query's requirement is an extension of its
//! session configuration, so it exists before the first task does. The policy also keeps queries that may crash workers
//! apart, and gives stragglers to idle workers.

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
use ballista_scheduler::state::execution_stage::ExecutionStage;
use ballista_scheduler::state::task_manager::JobInfoCache;
use datafusion::common::{DataFusionError, Result};
use sheaf_cluster_scheduler::fair_share::{LONG_TASK_TIME, SlotRequest, allocate_slots, count_spare_slots};
use sheaf_cluster_scheduler::{WorkerCapabilities, WorkerRequirement};

use crate::config::{query_settings, read_claim};
use crate::executor_metadata::placeholder_metadata;
use crate::scheduler::skipped_stages::complete_skipped_stages;
use crate::scheduler::task_attempts::TaskAttempts;

/// The capabilities of a worker, and its number of regular task slots.
#[derive(Debug)]
pub(crate) struct WorkerOffer {
    pub(crate) capabilities: WorkerCapabilities,
    pub(crate) slots: u32,
}

/// The offers of the workers by executor ID, as a task distribution policy.
#[derive(Debug, Default)]
pub(crate) struct TaskPlacement {
    offers: Mutex<HashMap<String, WorkerOffer>>,
    is_speculation_disabled: AtomicBool,
}

impl TaskPlacement {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<String, WorkerOffer>> {
        self.offers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn disable_speculation(&self) {
        self.is_speculation_disabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn satisfies(&self, executor_id: &str, requirement: &WorkerRequirement) -> bool {
        self.lock().get(executor_id).is_some_and(|offer| offer.capabilities.satisfies(requirement))
    }

    /// Returns whether a worker is connected whose pool is not the required one.
    pub(crate) fn has_other_pools(&self, requirement: &WorkerRequirement) -> bool {
        self.lock().values().any(|offer| !requirement.allows_pool(&offer.capabilities.pool))
    }

    /// Returns whether two workers are in the same pool.
    pub(crate) fn share_pool(&self, first: &str, second: &str) -> bool {
        let offers = self.lock();
        offers
            .get(first)
            .zip(offers.get(second))
            .is_some_and(|(first, second)| first.capabilities.pool == second.capabilities.pool)
    }
}

/// Returns the requirement of a running query.
pub(crate) async fn find_requirement(query: &JobInfoCache) -> Arc<WorkerRequirement> {
    query.execution_graph.read().await.session_config().get_extension::<WorkerRequirement>().unwrap_or_default()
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
            let slots = self.lock().get(&budget.executor_id).map(|offer| offer.slots);
            let Some(slots) = slots.filter(|_| budget.vcores > 0 && !running_jobs.is_empty()) else { continue };
            let mut queries = Vec::new();
            for (id, query) in select_harmless_queries(&running_jobs, &budget.executor_id).await {
                let requirement = find_requirement(query).await;
                if self.satisfies(&budget.executor_id, &requirement) {
                    queries.push((id, query));
                }
            }
            let bound = bind_fair_shares(budget, slots, queries).await.map_err(|e| DataFusionError::External(Box::new(e)))?;

            let regular_slots = budget.vcores.saturating_sub(count_spare_slots(slots));
            if bound.is_empty() && regular_slots > 0 && !self.is_speculation_disabled.load(Ordering::Relaxed) {
                tasks.extend(bind_straggler(self, &budget.executor_id, regular_slots, &running_jobs).await);
            }
            tasks.extend(bound);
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
async fn bind_straggler(
    placement: &TaskPlacement,
    executor_id: &str,
    slots: u32,
    queries: &HashMap<JobId, JobInfoCache>,
) -> Option<BoundTask> {
    for query in queries.values() {
        if has_task_on(query, executor_id).await {
            return None;
        }
    }
    for query in queries.values() {
        let requirement = find_requirement(query).await;
        if requirement.python.is_some() || !placement.satisfies(executor_id, &requirement) {
            continue;
        }
        let mut graph = query.execution_graph.write().await;
        let attempts = TaskAttempts::of(&graph).filter(|attempts| !attempts.is_suspect());
        if let Some(task) = attempts.and_then(|attempts| attempts.speculate(&mut graph, executor_id, slots)) {
            return Some((executor_id.to_owned(), task));
        }
    }
    None
}

/// Assigns tasks of the queries to a worker with this many regular slots.
async fn bind_fair_shares(
    budget: &mut AvailableVcores,
    slots: u32,
    mut queries: Vec<(&JobId, &JobInfoCache)>,
) -> ballista_core::error::Result<Vec<BoundTask>> {
    queries.sort_by(|left, right| left.0.as_str().cmp(right.0.as_str()));
    let mut requests = Vec::new();
    for (_, query) in &queries {
        requests.push(describe_request(query, &budget.executor_id).await);
    }

    // Only Ballista knows how many tasks a query has. The slots that one leaves are allocated again without it.
    let mut tasks = Vec::new();
    let mut has_leftovers = true;
    while std::mem::take(&mut has_leftovers) {
        let granted = allocate_slots(slots, budget.vcores, &requests);
        for (index, vcores) in granted.into_iter().enumerate().filter(|(_, vcores)| *vcores > 0) {
            let (id, query) = queries[index];
            let share = AvailableVcores { vcores, executor_id: budget.executor_id.clone() };
            let bound = bind_round_robin(&share, HashMap::from([(id.clone(), query.clone())])).await?;
            let used: u32 = bound.iter().map(|(_, task)| task.vcores_consumed).sum();
            budget.vcores -= used;
            tasks.extend(bound);

            let request = &mut requests[index];
            request.running += used;
            request.has_short_task |= used > 0;
            request.wants_more = used == vcores;
            has_leftovers |= used < vcores;
        }
    }
    Ok(tasks)
}

/// Returns the claim of a query, and its tasks on a worker.
async fn describe_request(query: &JobInfoCache, executor_id: &str) -> SlotRequest {
    let threshold_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().saturating_sub(LONG_TASK_TIME.0.into());
    let graph = query.execution_graph.read().await;
    let claim = read_claim(&query_settings(&graph.session_config()));
    let mut request = SlotRequest { claim, running: 0, has_short_task: false, wants_more: true };
    let running_stages = graph.stages().values().filter(|stage| matches!(stage, ExecutionStage::Running(_)));
    for task in running_stages.flat_map(|stage| stage.task_infos().unwrap_or_default()) {
        if matches!(&task.task_status, Status::Running(running) if running.executor_id == executor_id) {
            request.running += task.vcores_consumed;
            request.has_short_task |= task.scheduled_time > threshold_ms;
        }
    }
    request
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
