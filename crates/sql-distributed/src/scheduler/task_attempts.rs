//! Further attempts of query tasks: speculative execution, and retries after the loss of a worker.
//!
//! Ballista allows one attempt per partition at a time. A speculative attempt is therefore a *twin*: a second running
//! task with the same partitions. When one of the two reports, the other is withdrawn before Ballista sees the report,
//! so Ballista counts each partition once.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use ballista_core::serde::protobuf::task_status::Status;
use ballista_core::serde::protobuf::{FailedTask, ResultLost, TaskStatus, failed_task};
use ballista_core::serde::scheduler::TaskKey;
use ballista_scheduler::state::execution_graph::{ExecutionGraphBox, TaskDescription, create_task_info};
use ballista_scheduler::state::execution_stage::{ExecutionStage, RunningStage, TaskInfo};
use sheaf_errors::DiagnosticCode;

use crate::executor_metadata::placeholder_metadata;
use crate::scheduler::progress::QueryProgressTracker;

/// The number of lost workers at which a task fails its query, as with Spark's `spark.task.maxFailures`.
const MAX_TASK_LOSSES: u32 = 4;

/// Each loss of a worker that ran no task of the query, or only tasks that have succeeded since, raises
/// [`MAX_TASK_LOSSES`] by this much, because it shows that workers die for other reasons too.
const LIMIT_INCREMENT: u32 = 2;

/// The number of lost workers after which a query shares no worker with another such query, so that a task that is only
/// next to the cause is not lost again.
const SUSPECT_LOSSES: u32 = 2;

/// A task is a straggler once it has run this many times as long as the median finished task of its stage.
const STRAGGLER_FACTOR: u128 = 3;

/// The time before which no task is a straggler.
const MIN_STRAGGLER_TIME: Duration = Duration::from_secs(10);

/// The time after which a task is a straggler if no task of its stage has finished.
const FIRST_STRAGGLER_TIME: Duration = Duration::from_secs(30);

/// The stage number and the task ID.
type TaskId = (usize, usize);

/// The attempts of the tasks of one submitted query. It is an extension of the query's session configuration.
#[derive(Debug)]
pub(crate) struct TaskAttempts {
    tracker: QueryProgressTracker,
    state: Mutex<AttemptState>,
}

#[derive(Debug, Default)]
struct AttemptState {
    /// The tasks that get no twin: they have had one, or their report is on its way through Ballista's event loop.
    settled: HashSet<TaskId>,
    /// The tasks whose reports are dropped.
    withdrawn: HashSet<TaskId>,
}

impl TaskAttempts {
    pub(crate) fn new(tracker: QueryProgressTracker) -> Self {
        Self { tracker, state: Mutex::default() }
    }

    pub(crate) fn of(graph: &ExecutionGraphBox) -> Option<Arc<Self>> {
        graph.session_config().get_extension()
    }

    fn lock(&self) -> MutexGuard<'_, AttemptState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the query is suspected of crashing workers.
    pub(crate) fn is_suspect(&self) -> bool {
        self.tracker.lock().losses.most_of_one_partition() >= SUSPECT_LOSSES
    }

    /// Starts a twin of the query's oldest straggler on an idle worker, if it has a straggler.
    pub(crate) fn speculate(&self, graph: &mut ExecutionGraphBox, executor_id: &str, vcores: u32) -> Option<TaskDescription> {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let mut state = self.lock();
        let mut stragglers = Vec::new();
        for (stage_id, stage) in graph.stages() {
            let ExecutionStage::Running(stage) = stage else { continue };
            let limit_ms = find_straggler_time(&stage.task_infos);
            let is_straggler = |task: &&TaskInfo| {
                matches!(task.task_status, Status::Running(_))
                    && task.scheduled_time + limit_ms < now_ms
                    && !state.settled.contains(&(*stage_id, task.task_id))
            };
            stragglers.extend(stage.task_infos.iter().filter(is_straggler).map(|task| (*stage_id, task.clone())));
        }
        let (stage_id, original) = stragglers.into_iter().min_by_key(|(_, task)| task.scheduled_time)?;
        let (job_id, session_id) = (graph.job_id().clone(), graph.session_id().to_owned());
        // The graph gives mutable access to a stage only while it has pending tasks, so withdraw the task and put it back.
        let stage = withdraw(graph, (stage_id, original.task_id))?;
        let (task_id, partitions) = (stage.task_infos.len(), original.global_input_partition_ids.clone());
        let (vcores_consumed, twin) = (original.vcores_consumed.min(vcores), create_task_info(executor_id.to_owned(), task_id));
        stage.task_infos.push(TaskInfo { global_input_partition_ids: partitions.clone(), vcores_consumed, ..twin });
        stage.task_infos[original.task_id] = original.clone();
        state.settled.extend([(stage_id, original.task_id), (stage_id, task_id)]);
        let worker = describe_worker(executor_id);
        self.tracker.lock().events.push(format!("stage {stage_id}: task {} is slow, so {worker} also runs it", partitions[0]));
        Some(TaskDescription {
            session_id,
            key: TaskKey { job_id, stage_id, task_id },
            stage_attempt_num: stage.stage_attempt_num,
            task_attempt: 1,
            global_input_partition_ids: partitions,
            vcores_consumed,
            plan: Arc::clone(&stage.plan),
            session_config: Arc::clone(&stage.session_config),
        })
    }

    /// Returns whether Ballista may see the report of a task. Of two twins, the first success counts, or the last failure.
    pub(crate) fn admit_report(&self, graph: &mut ExecutionGraphBox, report: &TaskStatus) -> bool {
        let (task, mut state) = ((report.stage_id as usize, report.task_id as usize), self.lock());
        if let (Some(Status::Successful(_)), Some((_, info))) = (&report.status, find_task(graph, task)) {
            let mut progress = self.tracker.lock();
            info.global_input_partition_ids.iter().for_each(|partition| progress.losses.clear((task.0, *partition)));
        }
        let may_have_twin = !state.settled.insert(task);
        if may_have_twin
            && !state.withdrawn.contains(&task)
            && let Some(twin) = find_twin(graph, task)
        {
            let loser = if matches!(report.status, Some(Status::Successful(_))) { twin } else { task };
            withdraw(graph, loser);
            state.withdrawn.insert(loser);
        }
        !state.withdrawn.contains(&task)
    }

    /// Reassigns the tasks that a lost worker was running, and fails the query if one of them keeps losing its worker.
    pub(crate) fn handle_lost_worker(&self, graph: &mut ExecutionGraphBox, executor_id: &str) {
        let running = graph.running_tasks().into_iter().filter(|task| task.executor_id == executor_id);
        let tasks: Vec<TaskId> = running.map(|task| (task.stage_id, task.task_id)).collect();
        let mut lost_partitions = Vec::new();
        for task in &tasks {
            let partitions = find_task(graph, *task).map(|(_, info)| info.global_input_partition_ids.clone());
            lost_partitions.push((task.0, partitions.unwrap_or_default()));
            match find_twin(graph, *task) {
                Some(_) => drop(withdraw(graph, *task)),
                None => report_lost(graph, *task),
            }
        }
        let (mut progress, worker) = (self.tracker.lock(), describe_worker(executor_id));
        progress.losses.add(lost_partitions.iter().flat_map(|(stage, partitions)| partitions.iter().map(|task| (*stage, *task))));
        let limit = (MAX_TASK_LOSSES + LIMIT_INCREMENT * progress.losses.count_unrelated()).min(10 * MAX_TASK_LOSSES);
        for (stage, partitions) in lost_partitions {
            let Some((count, task)) = partitions.into_iter().map(|task| (progress.losses.count((stage, task)), task)).max()
            else {
                continue;
            };
            progress.events.push(format!("stage {stage}: task {task} was lost with {worker} (attempt {count} of {limit})"));
            if count >= limit {
                progress.losses.failure = Some(format!(
                    "task {task} of stage {stage} was running on each of {count} workers that were lost, and probably crashes \
                     them; check the workers' logs, and look for expressions with very large results"
                ));
            }
        }
    }

    /// Returns whether the query has failed because of lost workers, and must get no more tasks.
    pub(crate) fn has_failed(&self) -> bool {
        self.tracker.lock().losses.failure.is_some()
    }
}

pub(crate) fn describe_worker(executor_id: &str) -> String {
    format!("worker {}", executor_id.split('-').nth(1).unwrap_or(executor_id))
}

/// Returns the run time in milliseconds after which one of the tasks of a stage is a straggler.
fn find_straggler_time(tasks: &[TaskInfo]) -> u128 {
    let finished = tasks.iter().filter(|task| matches!(task.task_status, Status::Successful(_)));
    let mut durations: Vec<u128> = finished.map(|task| task.finish_time.saturating_sub(task.scheduled_time)).collect();
    durations.sort_unstable();
    let median = durations.get(durations.len() / 2);
    median.map_or(FIRST_STRAGGLER_TIME.as_millis(), |median| (median * STRAGGLER_FACTOR).max(MIN_STRAGGLER_TIME.as_millis()))
}

fn find_task(graph: &ExecutionGraphBox, (stage_id, task_id): TaskId) -> Option<(&RunningStage, &TaskInfo)> {
    let ExecutionStage::Running(stage) = graph.stages().get(&stage_id)? else { return None };
    Some((stage, stage.task_infos.get(task_id).filter(|task| matches!(task.task_status, Status::Running(_)))?))
}

/// Returns the other running task with the same partitions.
fn find_twin(graph: &ExecutionGraphBox, task: TaskId) -> Option<TaskId> {
    let (stage, info) = find_task(graph, task)?;
    let is_twin = |other: &&TaskInfo| {
        other.task_id != info.task_id
            && matches!(other.task_status, Status::Running(_))
            && other.global_input_partition_ids == info.global_input_partition_ids
    };
    stage.task_infos.iter().find(is_twin).map(|twin| (task.0, twin.task_id))
}

/// Ends a running task, and queues its partitions again. Ballista does not count this toward its own retry limit.
fn report_lost(graph: &mut ExecutionGraphBox, task: TaskId) {
    let Some((stage, _)) = find_task(graph, task) else { return };
    let failed_reason = Some(failed_task::FailedReason::ResultLost(ResultLost {}));
    let failure =
        FailedTask { error: "its worker was lost".to_owned(), retryable: true, count_to_failures: false, failed_reason };
    let status = TaskStatus {
        task_id: task.1 as u32,
        job_id: graph.job_id().to_string(),
        stage_id: task.0 as u32,
        stage_attempt_num: stage.stage_attempt_num as u32,
        status: Some(Status::Failed(failure)),
        ..TaskStatus::default()
    };
    if let Err(error) = graph.update_task_status(&placeholder_metadata(""), vec![status], usize::MAX, usize::MAX) {
        tracing::error!(code = %DiagnosticCode::QueryControlFailed, %error, query = %graph.job_id(), "failed to reassign a query task");
    }
}

/// Ends a running task without queueing its partitions again, and returns its stage.
fn withdraw(graph: &mut ExecutionGraphBox, task: TaskId) -> Option<&mut RunningStage> {
    let partition_count = find_task(graph, task)?.1.global_input_partition_ids.len();
    report_lost(graph, task);
    let other_stages: Vec<usize> = graph.stages().keys().copied().filter(|stage| *stage != task.0).collect();
    let stage = graph.fetch_running_stage(&other_stages)?;
    // They were put at the front of the queue.
    for partition in stage.pending.next_slice(partition_count) {
        stage.task_failure_numbers[partition] -= 1;
    }
    Some(stage)
}
