//! Holding a job at a step of its training, so that a fault does not have to race it. See [`sheaf_runtime::hold`].

use std::path::PathBuf;

use super::{FollowedJob, TestCluster};

impl TestCluster {
    /// Keeps training from going beyond `step`. This replaces an earlier hold, and outlasts restarts of the coordinator.
    pub fn hold_training_at(&self, step: u64) {
        // A coordinator must never read a partly written file.
        let staged = self.write("hold.new", &format!("train {step}"));
        std::fs::rename(staged, self.hold_file()).unwrap();
    }

    /// Waits until training has stopped at the hold.
    pub fn wait_held(&mut self, job: &FollowedJob) {
        let point = std::fs::read_to_string(self.hold_file()).unwrap();
        let reached = self.hold_file().with_extension("reached");
        self.wait_until(&format!("the job to be held at `{point}`"), |cluster| {
            if let Some(end) = job.end_message() {
                panic!("the job ended before `{point}`: {end}\n{}", cluster.logs());
            }
            std::fs::read_to_string(&reached).is_ok_and(|text| text == point).then_some(())
        });
        std::fs::remove_file(reached).unwrap();
    }

    /// Lets training run to its end.
    pub fn release_training(&self) {
        std::fs::remove_file(self.hold_file()).unwrap();
    }

    pub(super) fn hold_file(&self) -> PathBuf {
        self.folder().join("hold")
    }
}
