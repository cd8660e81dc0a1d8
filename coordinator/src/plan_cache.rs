//! Caches the plans of recently accepted jobs until they start, so that a job lists its input files and plans its query
//! only once.
//!
//! A plan is inserted when a submitted job is validated, and removed when the job starts.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use sheaf_data_features::plan::{plan, replan};
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::error::DataError;
use sheaf_job_spec::Job;
use sheaf_sql_planner::execution_context::ExecutionContext;

/// The maximum number of cached plans. A job whose plan was evicted is planned again when it starts.
const MAX_CACHED_PLANS: usize = 4;

/// The maximum age of a cached file listing.
///
/// A job that has waited longer lists its input files again, so that it fails early if they have changed. In either
/// case, reads check that each file still has the version that the plan recorded.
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

    /// Returns the plan of a job that is starting: the cached plan, which is removed from the cache, or else a new one.
    ///
    /// `now_ns` is the job's fixed current time. A cached plan is used only if it was made for the same time.
    pub async fn take_or_plan(&self, job: &Job, execution: &ExecutionContext, now_ns: i64) -> Result<DatasetPlan, DataError> {
        match self.take(job, now_ns) {
            Some(cached) if cached.accepted_at.elapsed() <= LISTING_MAX_AGE => Ok(cached.plan),
            Some(cached) => replan(job, execution, cached.plan).await,
            None => plan(job, execution, now_ns).await,
        }
    }

    fn take(&self, job: &Job, now_ns: i64) -> Option<CachedPlan> {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = plans.iter().position(|cached| cached.plan.now_ns == now_ns && cached.job == *job)?;
        plans.remove(index)
    }
}
