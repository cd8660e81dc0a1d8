//! Converts Ballista's execution graph into per-stage progress.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use ballista_core::serde::protobuf::task_status::Status;
use ballista_scheduler::state::execution_graph::ExecutionGraphBox;
use ballista_scheduler::state::execution_stage::ExecutionStage;

use super::{ExecutorSpan, QueryStageProgress, StageState, TaskMetricSummary, describe};
use crate::protocol::stage_metrics::{ReportedMetrics, StageMetrics};
use crate::scheduler::skipped_stages::is_skipped;

/// Returns the progress of a query's stages, sorted by stage number. Skipped stages are left out.
pub(crate) fn collect_stage_progress(graph: &ExecutionGraphBox) -> Vec<QueryStageProgress> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let reported = graph.session_config().get_extension::<ReportedMetrics>().unwrap_or_default();
    let shown = graph.stages().iter().filter(|(_, stage)| !is_skipped(stage));
    let mut stages: Vec<_> = shown.map(|(number, stage)| stage_progress(*number, stage, reported.get(*number), now_ms)).collect();
    stages.sort_by_key(|stage| stage.stage);
    for stage in &mut stages {
        stage.consumers.retain(|consumer| graph.stages().get(&(*consumer as usize)).is_some_and(|stage| !is_skipped(stage)));
    }
    stages
}

/// Summarizes the tasks of one stage. `now_ms` is the current Unix time in milliseconds.
fn stage_progress(stage_number: usize, stage: &ExecutionStage, mut metrics: StageMetrics, now_ms: u128) -> QueryStageProgress {
    // The files of the last stage are the result.
    if stage.output_links().is_empty() {
        metrics.shuffled_bytes = 0;
    }
    let (state, tasks) = match stage {
        ExecutionStage::UnResolved(_) => (StageState::Waiting, 0),
        ExecutionStage::Resolved(stage) => (StageState::Running, stage.partitions),
        ExecutionStage::Running(stage) => (StageState::Running, stage.partitions),
        ExecutionStage::Successful(stage) => (StageState::Done, stage.partitions),
        ExecutionStage::Failed(stage) => (StageState::Stopped, stage.partitions),
    };
    let labels = describe::describe_plan(stage.plan());
    // The shard writer outputs one row per bucket, so report its input rows instead.
    let writes_shards = labels.iter().any(|label| label == describe::WRITE_LABEL);
    let (mut rows, mut durations_ms, mut running_executors, mut running_durations_ms) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let mut finished_partitions = 0;
    for task in stage.task_infos().unwrap_or_default() {
        match &task.task_status {
            Status::Successful(_) => {
                finished_partitions += task.global_input_partition_ids.len();
                rows.push(match writes_shards {
                    true => metrics.task_writer_rows.get(&task.task_id).copied().unwrap_or(0),
                    false => task_rows(&task.task_status),
                });
                durations_ms.push(task.end_exec_time.saturating_sub(task.start_exec_time) as u64);
            }
            Status::Running(running_task) => {
                running_executors.push(running_task.executor_id.clone());
                running_durations_ms.push(now_ms.saturating_sub(task.scheduled_time) as u64);
            }
            Status::Failed(_) => {}
        }
    }
    let (busy_ms, max_finished_ms) = (durations_ms.iter().sum(), durations_ms.iter().copied().max());
    // A running task counts only once it has taken longer than all finished ones.
    durations_ms.extend(running_durations_ms.into_iter().filter(|elapsed_ms| Some(*elapsed_ms) > max_finished_ms));
    QueryStageProgress {
        stage: stage_number as u32,
        description: labels.join("; "),
        consumers: stage.output_links().iter().map(|number| *number as u32).collect(),
        state,
        tasks: tasks as u32,
        // One task may cover all partitions of its stage.
        tasks_done: if state == StageState::Done { tasks } else { finished_partitions } as u32,
        running_executors,
        rows: if writes_shards { metrics.writer_rows } else { rows.iter().sum() },
        busy_ms,
        task_rows: TaskMetricSummary::from_values(rows),
        task_ms: TaskMetricSummary::from_values(durations_ms),
        metrics,
        executors: collect_executor_spans(stage, now_ms),
    }
}

fn collect_executor_spans(stage: &ExecutionStage, now_ms: u128) -> BTreeMap<String, ExecutorSpan> {
    let mut spans = BTreeMap::new();
    for task in stage.task_infos().unwrap_or_default() {
        let (executor, end_ms) = match &task.task_status {
            Status::Successful(status) => (&status.executor_id, task.finish_time as u64),
            Status::Running(status) => (&status.executor_id, now_ms as u64),
            Status::Failed(_) => continue,
        };
        let start_ms = task.scheduled_time as u64;
        let span = spans.entry(executor.clone()).or_insert(ExecutorSpan { start_ms, end_ms, busy_ms: 0 });
        (span.start_ms, span.end_ms) = (span.start_ms.min(start_ms), span.end_ms.max(end_ms));
        span.busy_ms += end_ms.saturating_sub(start_ms);
    }
    spans
}

/// Returns the number of rows that a task wrote, or 0 if it has not succeeded.
pub(crate) fn task_rows(status: &Status) -> u64 {
    match status {
        Status::Successful(task) => task.partitions.iter().map(|partition| partition.num_rows).sum(),
        Status::Running(_) | Status::Failed(_) => 0,
    }
}
