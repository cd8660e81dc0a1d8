//! Store outages: a job that fails while one of its stores is unavailable waits for it, and then resumes from its journal.
//!
//! A failure is due to an outage if its error has the code `store_unavailable`. A library or the user's code may have
//! replaced that error, so the job's stores are also probed while it runs, and any failure after a failed probe counts too.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::JobRecord;
use sheaf_data_storage::stores::{bucket_root, is_remote};
use sheaf_errors::ErrorCode;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;

use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::monitoring::store_health::{PROBE_INTERVAL, probe_store};

/// The number of times that a job resumes after an outage that no probe has seen. A store that answers the probes may be
/// rejecting some requests for good.
const MAX_UNCONFIRMED_OUTAGES: u32 = 10;

/// The number of times that each unfinished job has resumed after an outage that no probe has seen. Clones share them.
#[derive(Clone, Default)]
pub(super) struct UnconfirmedOutages(Arc<Mutex<BTreeMap<JobId, u32>>>);

impl UnconfirmedOutages {
    /// Counts an outage, and returns whether the job may resume.
    fn add(&self, job: &JobId) -> bool {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(job.clone()).or_default();
        *count += 1;
        *count <= MAX_UNCONFIRMED_OUTAGES
    }

    pub(super) fn remove(&self, job: &JobId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(job);
    }
}

/// Watches the object stores of one job for as long as its driver runs.
pub(super) struct OutageWatch {
    context: CoordinatorContext,
    job: JobId,
    /// An allowed prefix in each bucket that the job uses.
    locations: Mutex<Vec<String>>,
    has_seen_outage: AtomicBool,
}

impl OutageWatch {
    pub(super) fn new(context: &CoordinatorContext, job: &JobId) -> Self {
        let locations = Mutex::new(is_remote(&context.store_root).then(|| context.store_root.clone()).into_iter().collect());
        Self { context: context.clone(), job: job.clone(), locations, has_seen_outage: false.into() }
    }

    /// Also watches the buckets of a request's tables and outputs. `scope` is the context of the job's namespace.
    pub(super) fn add_request(&self, scope: &CoordinatorContext, request: &JobRequest) {
        let job = request.job();
        let mut paths: Vec<&String> = job.tables.iter().map(|table| &table.path).collect();
        paths.extend(job.write.prepared.iter().chain(&job.write.features).chain(job.predict.as_ref().map(|section| &section.to)));
        if let JobRequest::Predict(request) = request {
            paths.push(&request.destination);
        }
        let stores = &scope.execution.stores;
        let mut locations = self.locations.lock().unwrap_or_else(PoisonError::into_inner);
        // Web servers are read-only, and are not waited for.
        for prefix in stores
            .list_allowed_locations()
            .into_iter()
            .filter(|prefix| is_remote(prefix) && stores.check_writable(prefix).is_ok())
        {
            let is_in_bucket = |location: &String| bucket_root(location) == bucket_root(&prefix);
            if paths.iter().copied().any(is_in_bucket) && !locations.iter().any(is_in_bucket) {
                locations.push(prefix);
            }
        }
    }

    /// Probes the stores once, reports a change to the job's watchers, and returns whether one is unavailable.
    async fn probe(&self) -> bool {
        let locations = self.locations.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut outage = None;
        for location in &locations {
            outage = outage.or(probe_store(&self.context.execution.stores, location).await);
        }
        if self.context.store_health.set_job_outage(&self.job, outage.clone()) {
            let text = outage
                .as_ref()
                .map_or("the store is available again".to_owned(), |outage| format!("the job waits for the store: {outage}"));
            let feed = self.context.feeds.for_job(&self.job);
            feed.send(WatchEvent::Note(v1::Note { text }));
        }
        self.has_seen_outage.fetch_or(outage.is_some(), Ordering::Relaxed);
        outage.is_some()
    }

    /// Probes the stores periodically.
    pub(super) async fn run(&self) -> Infallible {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            self.probe().await;
        }
    }

    /// Returns whether a job that has failed with `code` was interrupted by an outage. If so, it first waits until the stores
    /// are available again, or until the job must be stopped.
    pub(super) async fn wait_if_interrupted(&self, code: Option<ErrorCode>, unconfirmed: &UnconfirmedOutages) -> bool {
        // An embedded cluster has no log to resume from, and its user is waiting.
        if !self.context.is_durable {
            return false;
        }
        let must_stop = |record: &JobRecord| {
            !record.is_committing() && (record.cancel_requested || record.deadline.is_some_and(|deadline| deadline <= now()))
        };
        while self.probe().await
            && self.context.read(|jobs| !jobs.0.jobs.get(&self.job).is_none_or(must_stop)).await.unwrap_or(false)
        {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        if self.has_seen_outage.load(Ordering::Relaxed) {
            return true;
        }

        let may_resume = code == Some(ErrorCode::StoreUnavailable) && unconfirmed.add(&self.job);
        if may_resume {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        may_resume
    }
}

impl Drop for OutageWatch {
    fn drop(&mut self) {
        self.context.store_health.set_job_outage(&self.job, None);
    }
}
