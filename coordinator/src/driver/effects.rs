//! The effects of a job outside its own directory: the output that it is staging, and what it has published.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sheaf_data_output::OutputCommitter;

/// The effects of one job. Clones share them.
///
/// A job's driver is dropped when a shard fails or the job is cancelled, so it can neither remove its files nor report
/// what it has done. Its supervisor holds a clone of this value and does both.
#[derive(Debug, Clone, Default)]
pub(super) struct JobEffects(Arc<Mutex<Effects>>);

#[derive(Debug, Default)]
struct Effects {
    /// The output that workers are writing, until its commit begins.
    staged: Option<OutputCommitter>,
    published: Vec<String>,
}

impl JobEffects {
    fn lock(&self) -> MutexGuard<'_, Effects> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn replace_staged(&self, output: Option<OutputCommitter>) -> Option<OutputCommitter> {
        std::mem::replace(&mut self.lock().staged, output)
    }

    /// Removes the files of an output that was not committed.
    pub(super) async fn discard_staged(&self) {
        if let Some(output) = self.replace_staged(None) {
            output.discard().await;
        }
    }

    /// Records something that other users can now see, such as `the model churn@3`.
    pub(super) fn record_published(&self, description: String) {
        self.lock().published.push(description);
    }

    /// Returns the end of the error message of a failed job. It is empty if the job has published nothing.
    pub(super) fn describe_published(&self) -> String {
        match self.lock().published.as_slice() {
            [] => String::new(),
            published => format!("; the job has published {}", published.join(", ")),
        }
    }
}
