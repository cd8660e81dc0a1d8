//! Holding a job in a query or in training, so that a fault does not have to race it. See [`sheaf_cluster_runtime::hold`].

use std::path::PathBuf;

use super::{FollowedJob, TestCluster};

impl TestCluster {
    /// Keeps training from going beyond `step`. This replaces an earlier hold, and outlasts restarts of the coordinator.
    pub fn hold_training_at(&self, step: u64) {
        self.hold_at(&format!("train {step}"));
    }

    /// Like [`Self::hold_training_at`], but sends no tasks of a query that has completed this many stages.
    pub fn hold_query_at(&self, completed_stages: u64) {
        self.hold_at(&format!("query {completed_stages}"));
    }

    /// Keeps workers from fetching the specification of a stage.
    pub fn hold_stage_fetches(&self) {
        self.hold_at("fetch 0");
    }

    /// Keeps the query tasks that workers have started from running.
    pub fn hold_query_tasks(&self) {
        self.hold_at("task 0");
    }

    /// Holds the members of a step loop in the middle of their lease, once they have run `steps` steps of it.
    pub fn hold_loop_at(&self, steps: u64) {
        self.hold_at(&format!("loop {steps}"));
    }

    /// Holds the members of a step loop after this many hops of an exchange.
    pub fn hold_exchange_at(&self, hops: u64) {
        self.hold_at(&format!("hop {hops}"));
    }

    /// Like [`Self::hold_query_at`], but also holds the upload of finished tasks' shuffle files, as its first point.
    pub fn hold_query_and_replicas_at(&self, completed_stages: u64) {
        self.hold_at(&format!("replica 0\nquery {completed_stages}"));
    }

    /// Lets a training job begin its next step, and waits until a worker is held before computing it. The lease of that
    /// step does not go beyond `last_step`.
    pub fn hold_within_step(&mut self, job: &FollowedJob, last_step: u64) {
        self.hold_at(&format!("compute 0\ntrain {last_step}"));
        self.wait_held(job);
    }

    /// Submits `job.yaml`, and waits until it is held after `step` steps of training.
    pub fn submit_and_hold(&mut self, step: u64) -> FollowedJob {
        self.hold_training_at(step);
        let job = self.submit("job.yaml", &[]);
        self.wait_held(&job);
        job
    }

    /// Submits `job.yaml` and waits until it has trained for `step` steps. It then trains on up to `last_step`, so that a
    /// fault can hit a running step, and the job cannot end before it is released.
    pub fn submit_and_train(&mut self, step: u64, last_step: u64) -> FollowedJob {
        let job = self.submit_and_hold(step);
        self.hold_training_at(last_step);
        self.wait_step(&job, step + 1);
        job
    }

    fn hold_at(&self, point: &str) {
        // A coordinator must never read a partly written file.
        let staged = self.write("hold.new", point);
        std::fs::rename(staged, self.hold_file()).unwrap();
    }

    /// Waits until the job has stopped at the hold's first point.
    pub fn wait_held(&mut self, job: &FollowedJob) {
        let points = std::fs::read_to_string(self.hold_file()).unwrap();
        let point = points.lines().next().unwrap();
        let reached = self.hold_file().with_extension("reached");
        self.wait_until(&format!("the job to be held at `{point}`"), |cluster| {
            if let Some(end) = job.end_message() {
                panic!("the job ended before `{point}`: {end}\n{}", cluster.logs());
            }
            std::fs::read_to_string(&reached).is_ok_and(|text| text.lines().any(|line| line == point)).then_some(())
        });
        std::fs::remove_file(reached).unwrap();
    }

    /// Lets the job run to its end.
    pub fn release_hold(&self) {
        std::fs::remove_file(self.hold_file()).unwrap();
    }

    pub(super) fn hold_file(&self) -> PathBuf {
        self.folder().join("hold")
    }
}
