//! Messages about Python code on the workers: its output, and the end of its job.

use sheaf_cluster_scheduler::id::{JobId, WorkerId};
use sheaf_proto::v1::{self, join_cluster_response::Command as WireCommand, watch_job_response::Event as WatchEvent};

use super::EventLoop;

impl EventLoop {
    fn runs_python(&self, job: &JobId) -> bool {
        self.scheduler.requirement(job).is_some_and(|requirement| requirement.python.is_some())
    }

    /// Appends a printed line to the log of its job, if that is still running. The line may contain a namespace's data, so
    /// it stays out of the process log.
    pub(super) fn log_job_output(&self, worker: WorkerId, output: v1::JobOutput) {
        let job = JobId(output.job);
        if self.runs_python(&job) {
            let line = v1::LogLine { level: "info".to_owned(), worker: Some(worker.0), text: output.text, ..Default::default() };
            self.feeds.for_job(&job).send(WatchEvent::Log(line));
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
