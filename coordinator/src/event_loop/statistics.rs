//! Statistics kept by the event loop: step clocks, stage timings, and per-worker activity.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_cluster_scheduler::id::{JobId, StageId, Step, WorkerId};
use sheaf_proto::v1;

use super::{EventLoop, StageEntry};
use crate::stages::stage_timings::{StageTimings, StepClock, WorkerStageTimings};

/// The window over which a worker's throughput is measured.
const RATE_WINDOW: Duration = Duration::from_secs(10);

/// The number of ended jobs whose timings are retained.
const MAX_ENDED_JOBS: usize = 100;

/// The activity of a worker since it joined.
#[derive(Debug, Default)]
pub(super) struct WorkerActivity {
    totals: WorkerStageTimings,
    last_heartbeat: v1::Heartbeat,
    last_heartbeat_at: Option<Instant>,
    /// The mean number of cores in use between the last two heartbeats.
    cpu_cores: Option<f64>,
    /// Recent row counts, each with the time at which it was reported.
    recent_row_counts: VecDeque<(Instant, u64)>,
}

impl WorkerActivity {
    fn record_heartbeat(&mut self, heartbeat: &v1::Heartbeat, now: Instant) {
        let elapsed_ms = self.last_heartbeat_at.replace(now).map(|last| now.saturating_duration_since(last).as_millis().max(1));
        let used_ms = heartbeat.cpu_ms.zip(self.last_heartbeat.cpu_ms).map(|(total, earlier)| total.saturating_sub(earlier));
        self.cpu_cores = used_ms.zip(elapsed_ms).map(|(used, elapsed)| used as f64 / elapsed as f64);
        self.last_heartbeat = *heartbeat;
    }

    fn record_times(&mut self, times: &v1::Spent, now: Instant) {
        self.totals.read_ns += times.read_ns;
        self.totals.compute_ns += times.compute_ns;
        self.totals.merge_ns += times.merge_ns;
        self.totals.rows += times.rows;
        self.totals.bytes_read += times.bytes_read;
        self.recent_row_counts.push_back((now, times.rows));
        self.evict_old_reports(now);
    }

    fn evict_old_reports(&mut self, now: Instant) {
        while self
            .recent_row_counts
            .front()
            .is_some_and(|(reported_at, _)| now.saturating_duration_since(*reported_at) > RATE_WINDOW)
        {
            self.recent_row_counts.pop_front();
        }
    }

    /// Returns the recent throughput in rows per second. It falls to 0 if the worker stops reporting.
    fn rows_per_second(&self, now: Instant) -> f64 {
        let recent = || {
            self.recent_row_counts.iter().filter(|(reported_at, _)| now.saturating_duration_since(*reported_at) <= RATE_WINDOW)
        };
        let Some((first_report_at, _)) = recent().next() else { return 0.0 };
        // Use at least one second, so that a single recent report does not give an extreme rate.
        let seconds = now.saturating_duration_since(*first_report_at).as_secs_f64().max(1.0);
        recent().map(|(_, rows)| *rows).sum::<u64>() as f64 / seconds
    }
}

impl StageEntry {
    /// Returns the stage's timings up to now.
    pub(super) fn current_timings(&self) -> StageTimings {
        StageTimings { wall_ns: self.opened_at.elapsed().as_nanos() as u64, ..self.timings.clone() }
    }
}

impl EventLoop {
    /// Returns the clock of a stage's current step.
    pub(super) fn step_clock(&mut self, stage: &StageId) -> Option<&mut StepClock> {
        self.stages.get_mut(stage)?.clock.as_mut()
    }

    /// Adds a worker's reported times to the stage's timings and, if they belong to the current step, to the step
    /// clock.
    pub(super) fn record_worker_times(&mut self, worker: WorkerId, stage: &StageId, step: Step, times: &v1::Spent) {
        let Some(entry) = self.stages.get_mut(stage) else { return };
        // The last argument is true during the first step that this leader runs.
        entry.timings.record_worker_times(worker.0, times, entry.completed_steps == entry.resumed_steps);
        if let Some(clock) = entry.clock.as_mut().filter(|_| entry.step == step) {
            clock.record_worker_times(worker.0, times);
        }
        self.metrics.record_worker_times(times);
        self.load.record_work(&stage.job, worker);
        self.feeds.timelines.record_work(&stage.job, worker.0, times);
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.activity.record_times(times, Instant::now());
        }
    }

    /// Stops the clock of the current step, if there is one, and records its timings.
    pub(super) fn end_step(&mut self, stage: &StageId) {
        let Some(entry) = self.stages.get_mut(stage) else { return };
        let Some(step_timings) = entry.clock.take().and_then(|clock| clock.end(Instant::now(), &mut entry.timings)) else {
            return;
        };
        self.metrics.record_step(&step_timings.totals);
        self.feeds.timelines.record_step(&stage.job, step_timings.idle_ns.keys().copied(), step_timings.totals.wall_ns);
        for (worker, ns) in step_timings.idle_ns {
            if let Some(worker) = self.workers.get_mut(&WorkerId(worker)) {
                worker.activity.totals.wait_ns += ns;
            }
        }
    }

    /// Records that a worker has left, so that it is no longer counted as idle. `label` is the kind of departure.
    pub(super) fn record_worker_left(&mut self, worker: WorkerId, label: &str, reason: &str) {
        let is_lost = label != "drained";
        self.metrics.worker_left(label);
        self.feeds.timelines.record_departure(worker.0, !is_lost);
        let name = self.workers.get(&worker).map(|entry| entry.summary.name.clone()).unwrap_or_default();
        let time_ms = crate::clock::now().0;
        self.load.departures.push(v1::WorkerDeparture { time_ms, worker: worker.0, name, is_lost, reason: reason.to_owned() });
        for clock in self.stages.values_mut().filter_map(|entry| entry.clock.as_mut()) {
            clock.record_worker_loss(worker.0);
        }
    }

    /// Records a worker's heartbeat.
    pub(super) fn record_heartbeat(&mut self, worker: WorkerId, heartbeat: &v1::Heartbeat) {
        if let Some(entry) = self.workers.get_mut(&worker) {
            entry.activity.record_heartbeat(heartbeat, Instant::now());
        }
        self.dispatch(SchedulerEvent::Heartbeat { worker });
    }

    /// Records and returns the timings of a stage that has finished or been abandoned.
    pub(super) fn record_stage_timings(&mut self, stage: &StageId) -> StageTimings {
        let Some(entry) = self.stages.get(stage) else { return StageTimings::default() };
        let timings = entry.current_timings();
        self.finished_timings.entry(stage.job.clone()).or_default().push((entry.launch.phase.clone(), timings.clone()));
        timings
    }

    /// Retains the timings of an ended job, and evicts those of the oldest ended jobs.
    pub(super) fn retain_job_timings(&mut self, job: &JobId) {
        if self.finished_timings.contains_key(job) && !self.ended_jobs.contains(job) {
            self.ended_jobs.push_back(job.clone());
        }
        while self.ended_jobs.len() > MAX_ENDED_JOBS {
            if let Some(oldest) = self.ended_jobs.pop_front() {
                self.finished_timings.remove(&oldest);
            }
        }
    }

    /// Returns the timings of a job's stages so far, finished stages first.
    pub(super) fn job_timings(&self, job: &JobId) -> Vec<(String, StageTimings)> {
        let mut timings = self.finished_timings.get(job).cloned().unwrap_or_default();
        let open_stages = self.stages.iter().filter(|(stage, _)| stage.job == *job);
        timings.extend(open_stages.map(|(_, entry)| (entry.launch.phase.clone(), entry.current_timings())));
        timings
    }

    /// Returns the status of every connected worker.
    pub(super) fn worker_summaries(&self) -> Vec<v1::WorkerSummary> {
        let now = Instant::now();
        let statuses = self.scheduler.workers();
        let status = |worker: WorkerId| statuses.iter().find(|status| status.worker == worker);
        let summary = |(worker, entry): (&WorkerId, &super::WorkerEntry)| {
            let (totals, heartbeat) = (&entry.activity.totals, &entry.activity.last_heartbeat);
            let mut summary = entry.summary.clone();
            summary.cache_bytes = heartbeat.cache_bytes;
            summary.spilled_bytes = heartbeat.spilled_bytes;
            summary.cpu_cores = entry.activity.cpu_cores;
            summary.resident_bytes = heartbeat.resident_bytes;
            summary.bytes_sent = heartbeat.bytes_sent;
            summary.bytes_read = totals.bytes_read;
            summary.rows = totals.rows;
            summary.read_ns = totals.read_ns;
            summary.compute_ns = totals.compute_ns;
            summary.merge_ns = totals.merge_ns;
            summary.wait_ns = totals.wait_ns;
            summary.rows_per_second = entry.activity.rows_per_second(now);
            if let Some(status) = status(*worker) {
                summary.owed_shards = u64::from(status.outstanding_shards);
                summary.seen_ms = status.last_seen.0;
                summary.state = if status.draining { "draining" } else { "ready" }.into();
            }
            summary
        };
        self.workers.iter().map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_falls_to_zero_when_a_worker_stops_reporting() {
        let start = Instant::now();
        let mut activity = WorkerActivity::default();
        let at = |seconds| start + Duration::from_secs(seconds);
        for second in 0..30 {
            activity.record_times(&v1::Spent { rows: 100, ..Default::default() }, at(second));
        }
        assert_eq!(activity.rows_per_second(at(30)), 100.0);
        assert!(activity.recent_row_counts.len() <= 11);
        assert_eq!(activity.rows_per_second(at(60)), 0.0);
        assert_eq!(activity.totals.rows, 3000);
    }
}
