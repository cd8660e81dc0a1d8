//! Skipped stages: the scheduler itself completes a stage that was adapted to have no rows, so that it needs no task.

use ballista_core::serde::protobuf::task_status::Status;
use ballista_core::serde::protobuf::{SuccessfulTask, TaskStatus};
use ballista_scheduler::state::execution_graph::{ExecutionGraphBox, create_task_info};
use ballista_scheduler::state::execution_stage::{ExecutionStage, TaskInfo};
use datafusion::physical_plan::empty::EmptyExec;

use crate::executor_metadata::placeholder_metadata;

/// Returns whether a stage has no rows. The last stage always runs, because only Ballista can end a query.
pub(crate) fn is_skipped(stage: &ExecutionStage) -> bool {
    !stage.output_links().is_empty() && stage.plan().children().iter().all(|input| input.is::<EmptyExec>())
}

/// Completes the skipped stages that are ready, and those that become ready through them.
pub(super) fn complete_skipped_stages(graph: &mut ExecutionGraphBox) -> ballista_core::error::Result<()> {
    loop {
        let other_stages: Vec<usize> = graph.stages().iter().filter(|(_, stage)| !is_skipped(stage)).map(|(id, _)| *id).collect();
        let job_id = graph.job_id().to_string();
        let Some(stage) = graph.fetch_running_stage(&other_stages) else { return Ok(()) };
        let task_id = stage.task_infos.len();
        let global_input_partition_ids = stage.pending.next_slice(usize::MAX);
        stage.task_infos.push(TaskInfo { global_input_partition_ids, ..create_task_info(String::new(), task_id) });
        let report = TaskStatus {
            task_id: task_id as u32,
            job_id,
            stage_id: stage.stage_id as u32,
            stage_attempt_num: stage.stage_attempt_num as u32,
            status: Some(Status::Successful(SuccessfulTask::default())),
            ..TaskStatus::default()
        };
        graph.update_task_status(&placeholder_metadata(""), vec![report], usize::MAX, usize::MAX)?;
    }
}
