//! Caches the plans of recently accepted jobs until they start, so that a job lists its tables and plans its query once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use sheaf_dataflow::error::DataError;
use sheaf_dataflow::plan::{Planned, plan, plan_again};
use sheaf_dataflow::stores::Stores;
use sheaf_job::Job;

/// The number of cached plans. A job that waits behind more jobs is planned again.
const MOST: usize = 4;

/// A job that has waited longer lists its tables again, so that it fails before any work if they have changed meanwhile. Reads
/// check the pinned files in either case.
const LISTING_MAX_AGE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct CachedPlan {
    job: Job,
    planned: Planned,
    accepted: Instant,
}

/// A cache of job plans. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Plans(Arc<Mutex<VecDeque<CachedPlan>>>);

impl Plans {
    /// Caches a plan, and evicts the oldest if there are too many.
    pub fn keep(&self, job: Job, planned: Planned) {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        plans.push_front(CachedPlan { job, planned, accepted: Instant::now() });
        plans.truncate(MOST);
    }

    /// Returns the plan of a job that starts, and removes it from the cache.
    pub async fn take_or_plan(&self, job: &Job, stores: &Stores, now_ns: i64) -> Result<Planned, DataError> {
        match self.take(job, now_ns) {
            Some(cached) if cached.accepted.elapsed() <= LISTING_MAX_AGE => Ok(cached.planned),
            Some(cached) => plan_again(job, stores, cached.planned).await,
            None => plan(job, stores, now_ns).await,
        }
    }

    fn take(&self, job: &Job, now_ns: i64) -> Option<CachedPlan> {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = plans.iter().position(|cached| cached.planned.now_ns == now_ns && cached.job == *job)?;
        plans.remove(at)
    }
}
