//! Store outages: a job that fails while one of its stores is unavailable waits for it, and then resumes from its journal.
//!
//! The errors of workers arrive as text, and may have any form. Whether a failure is due to an outage is therefore decided
//! by probing the job's stores while it runs.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use sheaf_cluster::id::JobId;
use sheaf_cluster::replicated_state::JobRecord;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use sheaf_requests::job_request::JobRequest;
use sheaf_storage::stores::{bucket_root, is_remote};

use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::store_health::{PROBE_INTERVAL, probe_store};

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

    /// Returns `false` if the job's stores have been available all the time. Otherwise waits until they are available again,
    /// or until the job must be stopped.
    pub(super) async fn wait_if_interrupted(&self) -> bool {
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
        self.has_seen_outage.load(Ordering::Relaxed)
    }
}

impl Drop for OutageWatch {
    fn drop(&mut self) {
        self.context.store_health.set_job_outage(&self.job, None);
    }
}
