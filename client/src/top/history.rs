//! Time series accumulated across snapshots: the loss curve of each job and the recent timings of each worker.

use std::collections::{BTreeMap, VecDeque};

use super::snapshot::{ActivityTimes, ClusterSnapshot};

/// Maximum number of loss values that are retained per job.
const MAX_LOSSES: usize = 240;

/// Number of snapshots in the sliding window of worker timings, which covers about five seconds.
const WINDOW_SNAPSHOTS: usize = 10;

/// Values accumulated since the dashboard was opened.
#[derive(Debug, Clone, Default)]
pub struct SnapshotHistory {
    /// The `(step, loss)` pairs of each job, by job ID.
    losses: BTreeMap<String, Vec<(u64, f64)>>,
    /// The cumulative activity times in the latest snapshots, oldest first, by worker number.
    worker_times: BTreeMap<u64, VecDeque<ActivityTimes>>,
}

impl SnapshotHistory {
    /// Records a snapshot, and forgets the jobs and workers that are no longer in it.
    pub fn record(&mut self, snapshot: &ClusterSnapshot) {
        self.losses.retain(|job, _| snapshot.jobs.iter().any(|row| row.job == *job));
        self.worker_times.retain(|worker, _| snapshot.workers.iter().any(|row| row.worker == *worker));
        for job in &snapshot.jobs {
            let (Some(step), Some(loss)) = (job.step, job.loss) else { continue };
            let losses = self.losses.entry(job.job.clone()).or_default();
            if losses.last().is_none_or(|(last, _)| *last != step) {
                losses.push((step, loss));
            }
            if losses.len() > MAX_LOSSES {
                // Drop every second value, so that the curve still spans the whole run.
                let mut keep = false;
                losses.retain(|_| {
                    keep = !keep;
                    keep
                });
            }
        }
        for worker in &snapshot.workers {
            let window = self.worker_times.entry(worker.worker).or_default();
            window.push_back(worker.activity_times);
            if window.len() > WINDOW_SNAPSHOTS {
                window.pop_front();
            }
        }
    }

    /// Returns the losses of a job in step order.
    pub fn losses(&self, job: &str) -> Vec<f64> {
        self.losses.get(job).map(|losses| losses.iter().map(|(_, loss)| *loss).collect()).unwrap_or_default()
    }

    /// Returns how a worker spent the last few seconds, or its totals since joining if there is only one snapshot.
    pub fn recent_times(&self, worker: u64) -> ActivityTimes {
        let window = self.worker_times.get(&worker);
        let (first, last) = (window.and_then(VecDeque::front), window.and_then(VecDeque::back));
        match (first, last) {
            (Some(totals), _) if window.is_some_and(|window| window.len() == 1) => *totals,
            (Some(first), Some(last)) => last.since(first),
            _ => ActivityTimes::default(),
        }
    }
}
