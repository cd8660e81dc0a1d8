//! Worker timelines and learning curves of running jobs, recorded from the reports that workers send anyway.

mod histogram;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_storage::stores::meter::RequestCounts;
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_model_registry::job_history::{
    JobActivity, SqlStageSummary, TrainingStatus, WorkerLane, WorkerTimeline, abbreviate, thin_curve,
};
use sheaf_model_registry::job_result::QueryStageMetrics;
use sheaf_proto::v1;
use sheaf_sql_distributed::{QueryProgressSnapshot, QueryProgressTracker, QueryWorker, TaskMetricSummary};

use self::histogram::{ActivityHistogram, LaneKey};
use crate::clock::now;

const MAX_WORKER_NAME_CHARS: usize = 64;
const MAX_DESCRIPTION_CHARS: usize = 300;
const MAX_QUERIES: usize = 100;

/// The recordings of all running jobs. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct JobTimelines(Arc<Mutex<TimelineState>>);

#[derive(Debug, Default)]
struct TimelineState {
    jobs: BTreeMap<JobId, JobRecording>,
    /// The names of the connected workers.
    worker_names: BTreeMap<u64, String>,
    /// The time at which each connected worker joined.
    joined_ms: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone)]
struct JobRecording {
    histogram: ActivityHistogram,
    /// The workers that left during the job, without their intervals.
    departed: BTreeMap<LaneKey, WorkerLane>,
    /// The learning curve, and the SQL stages that ran under earlier leaders.
    activity: JobActivity,
    /// The job's queries under this leader. The query registry may forget them before the job ends.
    queries: Vec<QueryProgressTracker>,
}

impl JobRecording {
    fn new(start_ms: u64) -> Self {
        Self {
            histogram: ActivityHistogram::new(start_ms),
            departed: BTreeMap::new(),
            activity: JobActivity::default(),
            queries: Vec::new(),
        }
    }

    fn add_query(&mut self, progress: QueryProgressSnapshot) {
        let query = self.activity.stages.last().map_or(1, |stage| stage.query + 1);
        let to_array = |TaskMetricSummary { min, median, max }| [min, median, max];
        for stage in progress.stages {
            for (executor, span) in &stage.executors {
                let Some(worker) = QueryWorker::parse_worker_id(executor) else { continue };
                let span_us = span.end_ms.saturating_sub(span.start_ms) * 1000;
                self.histogram.add(LaneKey::Worker(worker), span.end_ms, span_us, [0, 0, 0, 0, span_us.min(span.busy_ms * 1000)]);
            }
            self.activity.stages.push(SqlStageSummary {
                query,
                stage: stage.stage,
                description: abbreviate(&stage.description, MAX_DESCRIPTION_CHARS),
                state: stage.state.name().to_owned(),
                tasks: stage.tasks,
                tasks_done: stage.tasks_done,
                rows: stage.rows,
                seconds: stage.seconds(),
                peak_memory_bytes: stage.metrics.peak_memory_bytes,
                scanned_bytes: stage.metrics.scanned_bytes,
                shuffled_bytes: stage.metrics.shuffled_bytes,
                spilled_bytes: stage.metrics.spilled_bytes,
                replicated_bytes: stage.metrics.replicated_bytes,
                task_rows: stage.task_rows.map(to_array),
                task_ms: stage.task_ms.map(to_array),
            });
        }
    }
}

impl JobTimelines {
    fn lock(&self) -> MutexGuard<'_, TimelineState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to record a job, unless its recording was restored.
    pub fn start(&self, job: &JobId) {
        self.lock().jobs.entry(job.clone()).or_insert_with(|| JobRecording::new(now().0));
    }

    /// Continues the recording that an earlier leader stored.
    pub fn restore(&self, job: &JobId, mut activity: JobActivity) {
        let WorkerTimeline { start_ms, interval_ms, lanes, truncated } = std::mem::take(&mut activity.timeline);
        if lanes.is_empty() {
            return;
        }
        let mut recording = JobRecording::new(start_ms);
        recording.histogram.is_truncated = truncated;
        for (position, mut lane) in lanes.into_iter().enumerate() {
            for (percentages, count) in std::mem::take(&mut lane.intervals).into_iter().zip(1u64..) {
                let times = percentages.map(|percentage| u64::from(percentage) * interval_ms * 10);
                recording.histogram.add(LaneKey::Restored(position), start_ms + count * interval_ms, interval_ms * 1000, times);
            }
            if lane.left_ms.is_none() {
                (lane.left_ms, lane.left_reason) = (Some(activity.updated_ms), Some("failover".to_owned()));
            }
            recording.departed.insert(LaneKey::Restored(position), lane);
        }
        activity.stages.retain(|stage| stage.state == "done");
        self.lock().jobs.insert(job.clone(), JobRecording { activity, ..recording });
    }

    /// Drops the recording of a job that has ended.
    pub fn remove(&self, job: &JobId) {
        self.lock().jobs.remove(job);
    }

    /// Returns the jobs that are being recorded.
    pub fn list_jobs(&self) -> Vec<JobId> {
        self.lock().jobs.keys().cloned().collect()
    }

    /// Records a new worker.
    pub fn record_join(&self, worker: u64, name: &str) {
        let mut state = self.lock();
        state.joined_ms.insert(worker, now().0);
        state.worker_names.insert(worker, abbreviate(name, MAX_WORKER_NAME_CHARS));
    }

    /// Marks a worker's departure in every running job, because it may have had work that it never reported.
    pub fn record_departure(&self, worker: u64, is_drained: bool) {
        let (mut state, key, now_ms) = (self.lock(), LaneKey::Worker(worker), now().0);
        state.joined_ms.remove(&worker);
        let Some(name) = state.worker_names.remove(&worker) else { return };
        let left_reason = Some(if is_drained { "drained" } else { "lost" }.to_owned());
        let lane = WorkerLane { worker, name, left_ms: Some(now_ms), left_reason, intervals: Vec::new() };
        for recording in state.jobs.values_mut() {
            recording.histogram.add(key, now_ms, 0, [0; 5]);
            if recording.histogram.lanes.contains_key(&key) {
                recording.departed.insert(key, lane.clone());
            }
        }
    }

    /// Follows the progress of a query that a job is starting.
    pub fn record_query(&self, job: &JobId, progress: &QueryProgressTracker) {
        if let Some(recording) = self.lock().jobs.get_mut(job).filter(|recording| recording.queries.len() < MAX_QUERIES) {
            recording.queries.push(progress.clone());
        }
    }

    /// Returns the requests that the tasks of a job's queries have sent to object stores under this leader.
    pub fn count_query_requests(&self, job: &JobId) -> RequestCounts {
        let trackers = self.lock().jobs.get(job).map(|recording| recording.queries.clone()).unwrap_or_default();
        let mut total = RequestCounts::default();
        trackers
            .iter()
            .flat_map(|tracker| tracker.snapshot().stages)
            .for_each(|stage| total.add_later(stage.metrics.store_requests));
        total
    }

    /// Returns the metrics of the query stages that a job has run under this leader.
    pub fn list_query_stages(&self, job: &JobId) -> Vec<QueryStageMetrics> {
        let trackers = self.lock().jobs.get(job).map(|recording| recording.queries.clone()).unwrap_or_default();
        let mut stages = Vec::new();
        for (tracker, query) in trackers.iter().zip(1..) {
            stages.extend(tracker.snapshot().stages.into_iter().map(|stage| QueryStageMetrics {
                query,
                stage: stage.stage,
                tasks: stage.tasks,
                rows: stage.rows,
                seconds: stage.seconds(),
                peak_memory_bytes: stage.metrics.peak_memory_bytes,
                scanned_bytes: stage.metrics.scanned_bytes,
                shuffled_bytes: stage.metrics.shuffled_bytes,
                spilled_bytes: stage.metrics.spilled_bytes,
                replicated_bytes: stage.metrics.replicated_bytes,
                plan: stage.metrics.plan,
            }));
        }
        stages
    }

    /// Records work that a worker has just finished.
    pub fn record_work(&self, job: &JobId, worker: u64, spent: &v1::Spent) {
        if let Some(recording) = self.lock().jobs.get_mut(job) {
            let times = [spent.read_ns, spent.compute_ns, spent.merge_ns + spent.fetch_ns, 0, 0].map(|ns| ns / 1000);
            recording.histogram.add(LaneKey::Worker(worker), now().0, times.iter().sum(), times);
        }
    }

    /// Marks a step that has just ended as waiting time of its workers. Their work takes precedence, so only the gaps show.
    pub fn record_step(&self, job: &JobId, workers: impl Iterator<Item = u64>, wall_ns: u64) {
        let (mut state, now_ms) = (self.lock(), now().0);
        let TimelineState { jobs, joined_ms, .. } = &mut *state;
        let Some(recording) = jobs.get_mut(job) else { return };
        for worker in workers {
            let connected_us = joined_ms.get(&worker).map_or(0, |joined| now_ms.saturating_sub(*joined) * 1000);
            let span_us = connected_us.min(wall_ns / 1000);
            recording.histogram.add(LaneKey::Worker(worker), now_ms, span_us, [0, 0, 0, span_us, 0]);
        }
    }

    /// Adds the last of a stage's reports to the learning curve.
    pub fn record_loss(&self, job: &JobId, reports: &[Vec<ProgressMetric>]) {
        let find = |name: &str| reports.last()?.iter().find(|metric| metric.name == name).map(|metric| metric.value);
        let Some(loss) = find("loss") else { return };
        let iteration = find("trees").map_or(reports.len() as u64, |rounds| rounds as u64);
        if let Some(recording) = self.lock().jobs.get_mut(job) {
            let curve = &mut recording.activity.curve;
            // A round can take several steps, and a new stage or a resumed one goes back to an earlier iteration.
            curve.truncate(curve.partition_point(|point| point.0 < iteration));
            curve.push((iteration, Some(loss as f32), find("validation_loss").map(|loss| loss as f32)));
            thin_curve(curve);
        }
    }

    /// Records the latest optimizer step, and adds its loss to the curve of the steps.
    pub fn record_optimizer_step(&self, job: &JobId, progress: v1::TrainingProgress) {
        let v1::TrainingProgress { step, total_steps, epoch, loss, steps_per_second, rows_per_second } = progress;
        if let Some(recording) = self.lock().jobs.get_mut(job) {
            let loss = loss.is_finite().then_some(loss as f32);
            let mut curve = recording.activity.training.take().map(|training| training.curve).unwrap_or_default();
            curve.truncate(curve.partition_point(|point| point.0 < step));
            curve.push((step, loss, None));
            thin_curve(&mut curve);
            recording.activity.training =
                Some(TrainingStatus { step, total_steps, epoch, loss, steps_per_second, rows_per_second, curve });
        }
    }

    /// Returns the curve, timeline and SQL stages of a job that is being recorded.
    pub fn snapshot(&self, job: &JobId) -> Option<JobActivity> {
        // Work on a copy, because the event loop needs the lock.
        let (mut recording, mut names) = {
            let state = self.lock();
            (state.jobs.get(job)?.clone(), state.worker_names.clone())
        };
        for query in std::mem::take(&mut recording.queries) {
            recording.add_query(query.snapshot());
        }
        let JobRecording { mut histogram, mut departed, activity, .. } = recording;
        histogram.limit_size();
        let mut lanes = Vec::new();
        for (key, cells) in &histogram.lanes {
            let lane = match (departed.remove(key), *key) {
                (None, LaneKey::Worker(worker)) => {
                    WorkerLane { worker, name: names.remove(&worker).unwrap_or_default(), ..WorkerLane::default() }
                }
                (lane, _) => lane.unwrap_or_default(),
            };
            lanes.push(WorkerLane { intervals: cells.iter().map(|cell| histogram.to_percentages(*cell)).collect(), ..lane });
        }
        let (start_ms, interval_ms) = (histogram.start_ms, histogram.interval_us / 1000);
        Some(JobActivity {
            timeline: WorkerTimeline { start_ms, interval_ms, lanes, truncated: histogram.is_truncated },
            ..activity
        })
    }
}
