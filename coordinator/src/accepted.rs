//! Plans of the jobs that were accepted last, until these start: a query is planned once where its tables have stayed what they were.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use sheaf_dataflow::plan::Planned;
use sheaf_job::Job;

/// Plans that are kept. A job that waits behind so many others is planned anew.
const MOST: usize = 4;

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Plans(Arc<Mutex<VecDeque<(Job, Planned)>>>);

impl Plans {
    /// Keeps a plan in the place of the oldest.
    pub fn keep(&self, job: Job, planned: Planned) {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        plans.push_front((job, planned));
        plans.truncate(MOST);
    }

    /// The plan of the same job at the same time, once.
    pub fn take(&self, job: &Job, now_ns: i64) -> Option<Planned> {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = plans.iter().position(|(own, planned)| planned.now_ns == now_ns && own == job)?;
        plans.remove(at).map(|(_, planned)| planned)
    }
}
