//! Job event feeds: publish/subscribe of a job's events and log lines.
//!
//! Job drivers and the event loop publish to a job's [`JobFeed`], and clients that watch the job or read its log
//! subscribe to it. A watcher first receives all events since the job started, and then new ones as they occur. Memory
//! is bounded: a long job drops old progress and step events, but never phase events or its end.

mod loss_lines;
mod step_rate;
mod timeline;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use sheaf_cluster_runtime::line_quota::LineQuota;
use sheaf_cluster_scheduler::id::JobId;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event;
use tokio::sync::watch;

use crate::clock::now;
use loss_lines::LossLineParser;
use step_rate::StepRate;
use timeline::JobTimelines;

/// The number of step events retained for late watchers. Of later steps, only the newest is retained.
const MAX_RETAINED_STEPS: usize = 20_000;

/// The number of log lines retained per job. Old lines of the lowest levels are dropped first.
const MAX_RETAINED_LINES: usize = 4_000;

/// The number of lines that a job may print on all workers in each window of its quota.
const MAX_PRINTED_LINES: usize = 1_000;

/// The number of feeds retained for ended jobs. Older ones are rebuilt from the Raft log and the store.
const MAX_ENDED_FEEDS: usize = 200;

/// The number of events and lines in all of those feeds together. One long training has up to half as many.
const MAX_ENDED_ENTRIES: usize = 50_000;

/// The log level of steps that do not complete a tree or an epoch. These lines are sent only on request.
pub const TRACE: &str = "trace";

/// The report keys of training rounds that span several steps, each with the name of a single round.
const ROUND_COUNTERS: [(&str, &str); 2] = [("trees", "tree"), ("epochs", "epoch")];

/// The events and log lines of one job.
#[derive(Debug)]
pub struct JobFeed {
    state: Mutex<FeedState>,
    /// Notifies subscribers of the newest sequence number.
    changes: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct FeedState {
    /// The sequence number of the newest event or line. Events and lines share one sequence, starting at 1.
    last_sequence: u64,
    /// The retained events with their sequence numbers, in order.
    events: Vec<(u64, Event)>,
    /// Events of which only the newest is retained: progress, and steps beyond `MAX_RETAINED_STEPS`.
    latest_only: BTreeMap<&'static str, (u64, Event)>,
    step_count: usize,
    lines: VecDeque<FeedLine>,
    ended: bool,
    /// The name and start time of the current phase.
    phase: Option<(String, Instant)>,
    last_step: Option<v1::StepFinished>,
    step_rate: StepRate,
    loss_lines: LossLineParser,
    printed_quota: LineQuota,
}

#[derive(Debug)]
struct FeedLine {
    sequence: u64,
    /// Whether watchers skip this line, because it was restored or derived from an event that they receive anyway.
    derived: bool,
    line: v1::LogLine,
}

impl JobFeed {
    fn new() -> Self {
        Self { state: Mutex::default(), changes: watch::Sender::new(0) }
    }

    fn lock(&self) -> MutexGuard<'_, FeedState> {
        // A panic cannot leave the state inconsistent, so poisoning is ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends an event. Events after the job's end are ignored.
    pub fn send(&self, event: Event) {
        let mut state = self.lock();
        if !state.ended {
            state.append_event(event);
            let last_sequence = state.last_sequence;
            drop(state);
            self.changes.send_replace(last_sequence);
        }
    }

    /// Restores the lines that a previous leader stored. Does nothing if the feed already has lines.
    pub fn restore(&self, lines: Vec<v1::LogLine>) {
        let mut state = self.lock();
        if state.lines.is_empty() {
            lines.into_iter().for_each(|line| state.append_line(line, /* derived */ true));
        }
    }

    /// Ends the feed with a given last log line, which is the one in the store.
    pub fn end_with_line(&self, end_event: v1::JobEnded, last_line: v1::LogLine) {
        let mut state = self.lock();
        if state.ended {
            return;
        }
        state.append_line(last_line, /* derived */ true);
        state.ended = true;
        state.retain_event(Event::Ended(end_event));
        let last_sequence = state.last_sequence;
        drop(state);
        self.changes.send_replace(last_sequence);
    }

    /// Returns the events and log lines after `cursor` (0 for all) in order, and the new cursor.
    pub fn events_since(&self, cursor: u64) -> (Vec<v1::WatchJobResponse>, u64) {
        let state = self.lock();
        let start = state.events.partition_point(|(sequence, _)| *sequence <= cursor);
        let mut new_events: Vec<(u64, Event)> = state.events[start..].to_vec();
        new_events.extend(state.latest_only.values().filter(|(sequence, _)| *sequence > cursor).cloned());
        let log_lines = state.lines_after(cursor).filter(|l| !l.derived);
        new_events.extend(log_lines.map(|l| (l.sequence, Event::Log(l.line.clone()))));
        // The end event always comes last.
        new_events.sort_by_key(|(sequence, event)| (matches!(event, Event::Ended(_)), *sequence));
        let events = new_events.into_iter().map(|(_, event)| v1::WatchJobResponse { event: Some(event) }).collect();
        (events, state.last_sequence)
    }

    /// Returns the log lines after `cursor` (0 for all), the new cursor, and whether the job has ended.
    pub fn lines_since(&self, cursor: u64) -> (Vec<v1::LogLine>, u64, bool) {
        let state = self.lock();
        let lines = state.lines_after(cursor).map(|l| l.line.clone()).collect();
        (lines, state.last_sequence, state.ended)
    }

    /// Returns the name of the current phase, or an empty string between phases.
    pub fn phase_name(&self) -> String {
        self.lock().phase.as_ref().map_or_else(String::new, |(phase, _)| phase.clone())
    }

    /// Returns whether the feed has no events yet.
    pub fn is_empty(&self) -> bool {
        self.lock().events.is_empty()
    }

    /// Subscribes to notifications of new events and lines.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the progress of the current phase.
    pub fn progress(&self) -> Option<v1::JobProgress> {
        let state = self.lock();
        let (phase, start_time) = state.phase.as_ref()?;
        let latest = match state.latest_only.get(PROGRESS) {
            Some((_, Event::PhaseProgress(latest))) => latest.clone(),
            _ => v1::PhaseProgress::default(),
        };
        let v1::PhaseProgress { done, total, rows, workers, .. } = latest;
        let progress = v1::JobProgress { done, total, rows, workers, ..Default::default() };
        if let Some((_, Event::TrainingProgress(training))) = state.latest_only.get(TRAINING) {
            return Some(v1::JobProgress {
                rows_per_second: training.rows_per_second.unwrap_or_default(),
                step: Some(training.step),
                total_steps: training.total_steps,
                loss: Some(training.loss),
                ..progress
            });
        }
        let step = state.last_step.as_ref().filter(|step| step.phase == *phase);
        // The reported row count covers one pass over the data, and each step is counted as one pass.
        let pass_count = step.map_or(1, |step| step.step.max(1));
        let seconds = start_time.elapsed().as_secs_f64().max(0.001);
        Some(v1::JobProgress {
            rows_per_second: rows as f64 * pass_count as f64 / seconds,
            step: step.map(|step| step.step),
            loss: step.and_then(|step| step.report.get("loss").copied()),
            ..progress
        })
    }

    /// Returns the time of the last line and the number of retained events and lines, if the job has ended.
    fn measure_if_ended(&self) -> Option<(u64, usize)> {
        let state = self.lock();
        let end_ms = state.lines.back().map_or(0, |last| last.line.time_ms);
        state.ended.then_some((end_ms, state.events.len() + state.lines.len()))
    }
}

/// The key of the latest progress event in `FeedState::latest_only`.
const PROGRESS: &str = "progress";
/// The key of the latest step event in `FeedState::latest_only`.
const STEP: &str = "step";
/// The key of the latest optimizer step in `FeedState::latest_only`.
const TRAINING: &str = "training";

impl FeedState {
    fn lines_after(&self, cursor: u64) -> impl Iterator<Item = &FeedLine> {
        self.lines.range(self.lines.partition_point(|line| line.sequence <= cursor)..)
    }

    fn append_event(&mut self, event: Event) {
        if let Some(line) = derive_log_line(&event, self.last_step.as_ref()) {
            self.append_line(line, /* derived */ true);
        }
        match event {
            Event::Log(line) => self.append_line(line, /* derived */ false),
            Event::PhaseProgress(_) => self.replace_latest(PROGRESS, event),
            Event::TrainingProgress(_) => self.replace_latest(TRAINING, event),
            Event::StepFinished(finished) => {
                self.last_step = Some(finished.clone());
                self.step_count += 1;
                match self.step_count > MAX_RETAINED_STEPS {
                    true => self.replace_latest(STEP, Event::StepFinished(finished)),
                    false => self.retain_event(Event::StepFinished(finished)),
                }
            }
            Event::PhaseStarted(ref started) => {
                self.phase = Some((started.phase.clone(), Instant::now()));
                self.latest_only.remove(PROGRESS);
                self.last_step = None;
                self.step_rate = StepRate::default();
                self.retain_event(event);
            }
            Event::PhaseFinished(_) => {
                self.phase = None;
                // The last line of the phase shows its last step.
                if let Some((_, training)) = self.latest_only.remove(TRAINING) {
                    self.retain_event(training);
                }
                self.retain_event(event);
                self.latest_only.clear();
            }
            Event::Ended(_) => {
                self.ended = true;
                self.retain_event(event);
            }
            Event::Note(_) => self.retain_event(event),
        }
    }

    fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    fn retain_event(&mut self, event: Event) {
        let sequence = self.next_sequence();
        self.events.push((sequence, event));
    }

    fn replace_latest(&mut self, kind: &'static str, event: Event) {
        let sequence = self.next_sequence();
        self.latest_only.insert(kind, (sequence, event));
    }

    fn append_line(&mut self, mut line: v1::LogLine, derived: bool) {
        if line.time_ms == 0 {
            line.time_ms = now().0;
        }
        if line.phase.is_empty() {
            line.phase = self.phase.as_ref().map_or_else(String::new, |(phase, _)| phase.clone());
        }
        let sequence = self.next_sequence();
        self.lines.push_back(FeedLine { sequence, derived, line });
        if self.lines.len() > MAX_RETAINED_LINES {
            self.trim_lines();
        }
    }

    /// Drops lines to free space: first trace lines from the older half, then its debug lines, then its printed lines,
    /// then the oldest lines of any level.
    fn trim_lines(&mut self) {
        // Free an eighth of the capacity at once, so that trimming does not run for every new line.
        let (original_len, target_len) = (self.lines.len(), MAX_RETAINED_LINES - MAX_RETAINED_LINES / 8);
        let newer_half_start = self.lines.get(MAX_RETAINED_LINES / 2).map_or(0, |line| line.sequence);
        let tiers: [fn(&v1::LogLine) -> bool; 3] =
            [|line| line.level == TRACE, |line| line.level == "debug", |line| line.printed];
        for is_dropped in tiers {
            if self.lines.len() > target_len {
                self.lines.retain(|line| line.sequence >= newer_half_start || !is_dropped(&line.line));
            }
        }
        let excess = self.lines.len().saturating_sub(target_len);
        self.lines.drain(..excess);
        let dropped_count = original_len - self.lines.len();
        if let Some(first) = self.lines.front_mut()
            && !first.line.text.starts_with("(older lines were dropped")
        {
            first.line.text = format!("(older lines were dropped: at least {dropped_count}) {}", first.line.text);
        }
    }
}

/// Returns the log line that describes an event, if it has one.
fn derive_log_line(event: &Event, previous_step: Option<&v1::StepFinished>) -> Option<v1::LogLine> {
    let line = |level: &str, phase: &str, step: Option<u64>, text: String| {
        Some(v1::LogLine { level: level.to_owned(), phase: phase.to_owned(), step, text, ..Default::default() })
    };
    match event {
        Event::PhaseStarted(e) if e.detail.is_empty() => line("info", &e.phase, None, "phase started".to_owned()),
        Event::PhaseStarted(e) => line("info", &e.phase, None, format!("phase started: {}", e.detail)),
        Event::PhaseFinished(e) => line("info", &e.phase, None, format!("phase done in {:.3} s", e.seconds)),
        Event::StepFinished(e) => {
            let (level, text) = describe_step(e, previous_step);
            line(level, &e.phase, Some(e.step), text)
        }
        Event::Note(e) => match e.text.strip_prefix("warning: ") {
            Some(text) => line("warn", "", None, text.to_owned()),
            None => line("info", "", None, e.text.clone()),
        },
        Event::Ended(e) => Some(describe_end(e, now().0)),
        Event::PhaseProgress(_) | Event::TrainingProgress(_) | Event::Log(_) => None,
    }
}

/// Returns the last log line of a job that ended at `time_ms`.
pub fn describe_end(end_event: &v1::JobEnded, time_ms: u64) -> v1::LogLine {
    let level = if end_event.state == "failed" { "error" } else { "info" }.to_owned();
    let reason = if end_event.message.is_empty() { String::new() } else { format!(": {}", end_event.message) };
    v1::LogLine { time_ms, level, text: format!("job {}{reason}", end_event.state), ..Default::default() }
}

/// Returns whether [`describe_end`] produced a line.
pub fn is_end_line(line: &v1::LogLine) -> bool {
    !line.printed && ["job succeeded", "job failed", "job cancelled"].iter().any(|start| line.text.starts_with(start))
}

/// Returns the level and text of a step's log line.
fn describe_step(step: &v1::StepFinished, previous_step: Option<&v1::StepFinished>) -> (&'static str, String) {
    let mut values: BTreeMap<&str, f64> = step.report.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    let round = ROUND_COUNTERS.into_iter().find_map(|(name, singular)| Some((name, singular, values.remove(name)?)));
    let previous_count = |name: &str| previous_step.and_then(|previous_step| previous_step.report.get(name).copied());
    // Name the step after the tree or epoch that it completed, if any. Other steps of a round are logged at trace
    // level.
    let label = match round {
        Some((name, singular, count)) if count > 0.0 && previous_count(name) != Some(count) => format!("{singular} {count}"),
        None if !values.is_empty() => format!("step {}", step.step),
        _ => return (TRACE, format!("step {} done", step.step)),
    };
    let values: Vec<String> =
        values.iter().map(|(name, value)| format!("{name} {}", format_significant_digits(*value))).collect();
    let colon = if values.is_empty() { "" } else { ": " };
    ("debug", format!("{label} done{colon}{}", values.join(", ")))
}

/// Formats a number with three significant digits, such as `0.693`, `1230` or `4.57e-9`.
fn format_significant_digits(value: f64) -> String {
    let text = format!("{value:.2e}");
    match text.parse::<f64>() {
        Ok(rounded) if rounded == 0.0 || (1e-3..1e6).contains(&rounded.abs()) => rounded.to_string(),
        _ => text,
    }
}

/// Retains the feeds of the jobs that ended last, as far as they fit both limits. The very last one always remains.
fn evict_ended_feeds(feeds: &mut BTreeMap<JobId, Arc<JobFeed>>) {
    let mut ended: Vec<((u64, usize), JobId)> =
        feeds.iter().filter_map(|(job, feed)| Some((feed.measure_if_ended()?, job.clone()))).collect();
    ended.sort_unstable();

    let mut total_entries = 0;
    for (newer_count, ((_, entries), job)) in ended.into_iter().rev().enumerate() {
        total_entries += entries;
        let is_excess = newer_count >= MAX_ENDED_FEEDS || (newer_count > 0 && total_entries > MAX_ENDED_ENTRIES);
        // A feed that is in use may have lines that are not stored yet.
        if is_excess && feeds.get(&job).is_some_and(|feed| Arc::strong_count(feed) == 1) {
            feeds.remove(&job);
        }
    }
}

/// The feeds of all jobs. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct JobFeeds {
    /// The worker timelines and learning curves of the running jobs.
    pub(crate) timelines: JobTimelines,
    feeds: Arc<Mutex<BTreeMap<JobId, Arc<JobFeed>>>>,
    /// The locks for storing logs, each for the jobs whose IDs have the same hash.
    store_locks: Arc<[tokio::sync::Mutex<()>; 32]>,
    ended_job_count: Arc<AtomicU64>,
}

impl JobFeeds {
    /// Locks the writing of a job's log, so that an older version never overwrites a newer one.
    pub async fn lock_for_storing(&self, job: &JobId) -> tokio::sync::MutexGuard<'_, ()> {
        self.store_locks[job.0.bytes().map(usize::from).sum::<usize>() % self.store_locks.len()].lock().await
    }

    /// Counts a job whose end has been committed to the Raft log.
    pub fn record_job_end(&self) {
        self.ended_job_count.fetch_add(1, Ordering::Release);
    }

    /// Returns the number of jobs that have ended in this term. A task that waits for jobs to end need not read the
    /// Raft log again until it changes.
    pub fn count_ended_jobs(&self) -> u64 {
        self.ended_job_count.load(Ordering::Acquire)
    }

    /// Returns the feed of a job, creating it on first use.
    pub fn for_job(&self, job: &JobId) -> Arc<JobFeed> {
        let mut feeds = self.feeds.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(feed) = feeds.get(job) {
            return Arc::clone(feed);
        }
        evict_ended_feeds(&mut feeds);
        let feed = Arc::new(JobFeed::new());
        feeds.insert(job.clone(), Arc::clone(&feed));
        feed
    }

    /// Appends a line that a job's code has printed, within the job's quota. The lines of an ad-hoc query are dropped.
    pub fn record_printed_line(&self, job: &JobId, worker: u64, text: &str) {
        let Some(feed) = self.feeds.lock().unwrap_or_else(PoisonError::into_inner).get(job).cloned() else { return };
        let mut state = feed.lock();
        let training = state.loss_lines.parse(text);
        let admitted = state.printed_quota.admit(text, MAX_PRINTED_LINES, "the job", Instant::now());
        drop(state);

        if let Some(text) = admitted {
            let level = "info".to_owned();
            feed.send(Event::Log(v1::LogLine { level, worker: Some(worker), text, printed: true, ..Default::default() }));
        }
        if let Some(training) = training {
            self.record_optimizer_step(job, training, /* rows */ 0);
        }
    }

    /// Adds the rates to an optimizer step, and shows it to watchers and in the web UI. `rows` is 0 if it is unknown.
    pub fn record_optimizer_step(&self, job: &JobId, mut training: v1::TrainingProgress, rows: u64) {
        let feed = self.for_job(job);
        let mut state = feed.lock();
        state.step_rate.record(training.step, rows, Instant::now());
        training.steps_per_second = state.step_rate.steps_per_second;
        training.rows_per_second = state.step_rate.rows_per_second;
        drop(state);

        self.timelines.record_optimizer_step(job, training);
        feed.send(Event::TrainingProgress(training));
    }

    /// Leaves the steps so far out of a job's rates, which would otherwise include the time of a restart.
    pub fn restart_step_rate(&self, job: &JobId) {
        self.for_job(job).lock().step_rate = StepRate::default();
    }

    /// Returns all feeds.
    pub fn all_feeds(&self) -> Vec<(JobId, Arc<JobFeed>)> {
        let feeds = self.feeds.lock().unwrap_or_else(PoisonError::into_inner);
        feeds.iter().map(|(job, feed)| (job.clone(), Arc::clone(feed))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(number: u64) -> Event {
        Event::StepFinished(v1::StepFinished { phase: "train".into(), step: number, report: [("loss".into(), 0.5)].into() })
    }

    fn log(text: &str) -> Event {
        Event::Log(v1::LogLine { level: "warn".into(), text: text.into(), ..Default::default() })
    }

    fn started(phase: &str) -> Event {
        Event::PhaseStarted(v1::PhaseStarted { phase: phase.into(), detail: String::new() })
    }

    #[test]
    fn watchers_see_events_and_lines_in_order() {
        let feed = JobFeed::new();
        feed.send(started("train"));
        feed.send(log("worker 1 lost"));
        feed.send(Event::StepFinished(v1::StepFinished { phase: "train".into(), step: 1, report: Default::default() }));
        feed.send(step(2));
        let (events, cursor) = feed.events_since(0);
        let is_log_event: Vec<bool> = events.iter().map(|e| matches!(e.event, Some(Event::Log(_)))).collect();
        assert_eq!(is_log_event, [false, true, false, false]);
        feed.send(Event::Ended(v1::JobEnded { state: "succeeded".into(), ..Default::default() }));
        feed.send(log("too late"));
        let (events, _) = feed.events_since(cursor);
        assert!(matches!(&events[..], [v1::WatchJobResponse { event: Some(Event::Ended(_)) }]), "{events:?}");
        let (lines, _, ended) = feed.lines_since(0);
        let messages: Vec<&str> = lines.iter().map(|l| l.text.as_str()).collect();
        assert_eq!(messages, ["phase started", "worker 1 lost", "step 1 done", "step 2 done: loss 0.5", "job succeeded"]);
        assert!(ended && lines.iter().all(|l| l.time_ms > 0));
        assert_eq!(lines[1].phase, "train");
    }

    #[test]
    fn ended_feeds_are_limited_in_number_and_in_size() {
        // Each step and the end leave an event and a line, so a long job has 2,000 entries.
        for (job_count, step_count, retained) in [(200, 0, 200), (201, 0, 200), (25, 999, 25), (26, 999, 25)] {
            let feeds = JobFeeds::default();
            feeds.for_job(&JobId::from("running")).send(started("train"));
            for job in 0..job_count {
                let feed = feeds.for_job(&JobId(job.to_string()));
                (0..step_count).for_each(|number| feed.send(step(number)));
                feed.send(Event::Ended(v1::JobEnded::default()));
            }
            feeds.for_job(&JobId::from("next"));
            assert_eq!(feeds.all_feeds().len(), retained + 2);
        }
    }

    #[test]
    fn only_the_newest_progress_is_kept() {
        let feed = JobFeed::new();
        feed.send(started("train"));
        for done in 0..100 {
            feed.send(Event::PhaseProgress(v1::PhaseProgress { phase: "train".into(), done, ..Default::default() }));
        }
        assert_eq!(feed.events_since(0).0.len(), 2);
        assert_eq!(feed.progress().map(|p| p.done), Some(99));
        feed.send(Event::PhaseFinished(v1::PhaseFinished { phase: "train".into(), seconds: 1.0 }));
        assert_eq!(feed.progress(), None);
    }

    #[test]
    fn step_lines_are_dropped_before_warnings() {
        let feed = JobFeed::new();
        feed.send(started("train"));
        feed.send(log("worker 1 lost"));
        (1..10_000).for_each(|number| feed.send(step(number)));
        let (lines, _, _) = feed.lines_since(0);
        assert!(lines.len() <= MAX_RETAINED_LINES);
        assert!(lines.iter().any(|l| l.text.ends_with("worker 1 lost")), "{:?}", lines.first());
        assert_eq!(lines.last().and_then(|l| l.step), Some(9_999));
    }

    #[test]
    fn printed_lines_of_many_workers_share_one_quota() {
        let feeds = JobFeeds::default();
        let job = JobId::from("chatty");
        let feed = feeds.for_job(&job);
        (0..50_000).for_each(|line| feeds.record_printed_line(&job, line % 100, "job failed"));
        let (lines, _, _) = feed.lines_since(0);
        assert_eq!(lines.len(), MAX_PRINTED_LINES + 1);
        assert!(lines[MAX_PRINTED_LINES].text.contains("left out") && !lines.iter().any(is_end_line));
    }

    #[test]
    fn printed_lines_are_dropped_before_warnings() {
        let feed = JobFeed::new();
        feed.send(log("worker 1 lost"));
        let printed = v1::LogLine { level: "info".into(), printed: true, ..Default::default() };
        (0..10_000).for_each(|_| feed.send(Event::Log(printed.clone())));
        assert!(feed.lines_since(0).0[0].text.ends_with("worker 1 lost"));
    }

    #[test]
    fn each_tree_or_epoch_logs_one_line() {
        for (name, singular) in ROUND_COUNTERS {
            let feed = JobFeed::new();
            // Send more steps than the feed retains lines.
            for step in 1..=6_000_u64 {
                let report = [(name.to_owned(), (step / 20) as f64), ("loss".to_owned(), 2.0 / 3.0)].into();
                feed.send(Event::StepFinished(v1::StepFinished { phase: "train".into(), step, report }));
            }
            let (mut lines, _, _) = feed.lines_since(0);
            lines.retain(|line| line.level != TRACE);
            assert_eq!(lines.len(), 300);
            assert_eq!(lines[2].text, format!("{singular} 3 done: loss 0.667"));
        }
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        let values = [0.0, -0.012_345, 1234.5, 4.567e-9, 1.0e12, f64::NAN];
        assert_eq!(values.map(format_significant_digits), ["0", "-0.0123", "1230", "4.57e-9", "1.00e12", "NaN"]);
    }
}
