//! Caches the plans of recently accepted jobs until they start, so that a job lists its tables and plans its query once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use sheaf_dataflow::plan::{DatasetPlan, plan, replan};
use sheaf_job::Job;
use sheaf_storage::error::DataError;
use sheaf_storage::stores::StoreRegistry;

/// The number of cached plans. A job that waits behind more jobs is planned again.
const MAX_CACHED_PLANS: usize = 4;

/// A job that has waited longer lists its tables again, so that it fails before any work if they have changed meanwhile. Reads
/// check the pinned files in either case.
const LISTING_MAX_AGE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct CachedPlan {
    job: Job,
    plan: DatasetPlan,
    accepted_at: Instant,
}

/// A cache of job plans. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct JobPlanCache(Arc<Mutex<VecDeque<CachedPlan>>>);

impl JobPlanCache {
    /// Caches a plan, and evicts the oldest if there are too many.
    pub fn insert(&self, job: Job, dataset_plan: DatasetPlan) {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        plans.push_front(CachedPlan { job, plan: dataset_plan, accepted_at: Instant::now() });
        plans.truncate(MAX_CACHED_PLANS);
    }

    /// Returns the plan of a job that starts, and removes it from the cache.
    pub async fn take_or_plan(&self, job: &Job, stores: &StoreRegistry, now_ns: i64) -> Result<DatasetPlan, DataError> {
        match self.take(job, now_ns) {
            Some(cached) if cached.accepted_at.elapsed() <= LISTING_MAX_AGE => Ok(cached.plan),
            Some(cached) => replan(job, stores, cached.plan).await,
            None => plan(job, stores, now_ns).await,
        }
    }

    fn take(&self, job: &Job, now_ns: i64) -> Option<CachedPlan> {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = plans.iter().position(|cached| cached.plan.now_ns == now_ns && cached.job == *job)?;
        plans.remove(index)
    }
}
