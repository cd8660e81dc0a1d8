//! Adds stage timings, the time that each worker spent reading, computing, merging and waiting, to a job summary.
//!
//! The event loop holds the timings of running and recently ended jobs.

use serde_json::json;
use sheaf_cluster_scheduler::id::JobId;
use sheaf_proto::v1;
use tokio::sync::oneshot;
use tonic::Status;

use crate::context::{CoordinatorContext, stopping_status};
use crate::driver::timing_report::summarize_timings;
use crate::event_loop::LoopInput;
use crate::stages::stage_timings::StageTimings;

/// Fills in the protobuf fields `times` (per phase and worker) and `work` (a JSON summary of the timings).
///
/// For a job that ended long ago, the timings are available only in its result.
pub async fn add_timings(context: &CoordinatorContext, job: &JobId, summary: &mut v1::JobSummary) -> Result<(), Status> {
    let (reply, timings) = oneshot::channel();
    context.events.send(LoopInput::GetTimings(job.clone(), reply));
    let timings = timings.await.map_err(|_| stopping_status())?;
    summary.times = timings.iter().flat_map(|(phase, stage_timings)| to_time_splits(phase, stage_timings)).collect();
    if !timings.is_empty() {
        summary.work = json!(summarize_timings(&timings)).to_string();
    }
    Ok(())
}

/// Returns one breakdown of the time spent in a phase for each worker.
fn to_time_splits(phase: &str, timings: &StageTimings) -> Vec<v1::TimeSplit> {
    let split = |(worker, worker_timings): (&u64, &crate::stages::stage_timings::WorkerStageTimings)| v1::TimeSplit {
        phase: phase.to_owned(),
        worker: *worker,
        read_ns: worker_timings.read_ns,
        compute_ns: worker_timings.compute_ns,
        merge_ns: worker_timings.merge_ns,
        wait_ns: worker_timings.wait_ns,
        rows: worker_timings.rows,
        bytes: worker_timings.bytes_read,
        shards: worker_timings.shards,
    };
    timings.workers.iter().map(split).collect()
}
