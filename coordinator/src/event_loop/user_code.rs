//! Messages about Python code on the workers: its output, its optimizer steps, and the end of its job.

use sheaf_cluster_scheduler::id::{JobId, StageId, WorkerId};
use sheaf_learn_core::algorithm::{BatchProgress, ProgressMetric};
use sheaf_proto::v1::{self, join_cluster_response::Command as WireCommand};

use super::EventLoop;

impl EventLoop {
    fn runs_python(&self, job: &JobId) -> bool {
        self.scheduler.requirement(job).is_some_and(|requirement| requirement.python.is_some())
    }

    /// Appends a printed line to the log of its job. The line may contain a namespace's data, so it stays out of the process
    /// log.
    pub(super) fn log_job_output(&self, worker: WorkerId, output: v1::JobOutput) {
        self.feeds.record_printed_line(&JobId(output.job), worker.0, &output.text);
    }

    /// Moves the optimizer step of a module, if there is one, from a stage's report to the job's watchers.
    pub(super) fn show_batch(&self, stage: &StageId, report: &mut Vec<ProgressMetric>) {
        let Some(BatchProgress { step, total_steps, epoch, rows, loss }) = BatchProgress::take_from(report) else { return };
        if self.stages.get(stage).is_some_and(|entry| !entry.launch.is_concurrent) {
            let progress = v1::TrainingProgress {
                step,
                total_steps: Some(total_steps),
                epoch: Some(epoch.into()),
                loss,
                ..Default::default()
            };
            self.feeds.record_optimizer_step(&stage.job, progress, rows);
        }
    }

    /// Tells the workers that a job with Python code has ended. Closing its stages does not interrupt a call that hangs.
    pub(super) fn stop_python_calls(&self, job: &JobId) {
        if self.runs_python(job) {
            self.send_end_to_python_workers(job);
        }
    }

    pub(super) fn send_end_to_python_workers(&self, job: &JobId) {
        for (worker, _) in self.workers.iter().filter(|(_, entry)| entry.summary.python.is_some()) {
            self.send_to_worker(*worker, WireCommand::EndJob(v1::EndJob { job: job.0.clone() }));
        }
    }
}
