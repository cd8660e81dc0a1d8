//! Follows a job's event stream, shows its progress on stderr, and returns its outcome.
//!
//! If the connection to the coordinator is lost, [`follow`] resumes with the current leader without repeating any output.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use sheaf_errors::{ErrorCode, ExitReason};
use sheaf_model_registry::job_result::JobResult;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event;
use tonic::Status;

use crate::embedded::JobClient;
use crate::error::{CommandError, is_transient};
use crate::render::{PhaseTracker, ProgressReporter};

/// Time after which the client stops trying to reconnect to the coordinator.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(600);

/// The delay before each reconnection, which keeps a stream that fails repeatedly from causing a busy loop.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Interval between two requests for the reason why a job is waiting.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The outcome of a finished job.
#[derive(Debug)]
pub struct WatchOutcome {
    /// The exit code that corresponds to the outcome.
    pub exit: ExitReason,
    /// The error message, or an empty string if the job succeeded.
    pub message: String,
    /// The error in the job file, with its position, if there is one.
    pub error: Option<v1::JobError>,
    /// The cause of the failure, if it has a code.
    pub code: Option<ErrorCode>,
    /// The result object, if there is one.
    pub result: Option<Box<JobResult>>,
}

/// Watches a job until it finishes, without reconnecting.
pub async fn watch(client: &mut JobClient, job: &str, progress: &ProgressReporter) -> Result<WatchOutcome, CommandError> {
    let mut viewer = EventViewer::new(progress);
    match consume_events(client, job, &mut viewer, /* poll_status */ false).await? {
        Some(end) => parse_outcome(end),
        None => {
            Err(CommandError::new(ExitReason::Unreachable, "the coordinator closed the event stream before the job finished"))
        }
    }
}

/// Watches a job until it finishes, reconnecting if the coordinator restarts or another one becomes the leader.
pub async fn follow(mut client: JobClient, job: &str, progress: &ProgressReporter) -> Result<WatchOutcome, CommandError> {
    let mut viewer = EventViewer::new(progress);
    viewer.detach_on_drop = true;
    loop {
        let reason = match consume_events(&mut client, job, &mut viewer, /* poll_status */ true).await {
            Ok(Some(end)) => return parse_outcome(end),
            Ok(None) => "the event stream was closed".to_owned(),
            Err(status) if is_transient(&status) => status.message().to_owned(),
            Err(status) => return Err(status.into()),
        };
        viewer.print_message(&format!(
            "lost the connection to the coordinator ({reason}); the job resumes when a coordinator is available, reconnecting"
        ));
        reconnect(&mut client, job, &reason).await?;
        viewer.print_message("reconnected");
    }
}

/// Waits until a leader answers a request for `job`, for much longer than a single call does, and returns the job's
/// summary. `reason` says why the last stream ended.
pub async fn reconnect(client: &mut JobClient, job: &str, reason: &str) -> Result<v1::JobSummary, CommandError> {
    let start = Instant::now();
    loop {
        tokio::time::sleep(RECONNECT_DELAY).await;
        match client.get_job(v1::GetJobRequest { job: job.to_owned() }).await {
            Ok(response) => return Ok(response.into_inner().job.unwrap_or_default()),
            Err(status) if !is_transient(&status) => return Err(status.into()),
            Err(status) if start.elapsed() > RECONNECT_TIMEOUT => {
                let minutes = start.elapsed().as_secs() / 60;
                let message = format!("{}; the connection was lost {minutes} minutes ago: {reason}", status.message());
                return Err(CommandError::new(ExitReason::Unreachable, message));
            }
            Err(_) => {}
        }
    }
}

/// Returns the reason why a job is waiting, after `delay`. It is empty if the job is making progress.
async fn fetch_wait_reason(mut client: JobClient, job: &str, delay: Duration) -> Result<String, Status> {
    tokio::time::sleep(delay).await;
    Ok(client.get_job(v1::GetJobRequest { job: job.to_owned() }).await?.into_inner().job.unwrap_or_default().waiting)
}

/// Consumes the events of one connection. Returns the final event, or `None` if the stream ends without it.
///
/// With `poll_status`, also polls for the reason why the job is waiting.
async fn consume_events(
    client: &mut JobClient,
    job: &str,
    viewer: &mut EventViewer<'_>,
    poll_status: bool,
) -> Result<Option<v1::JobEnded>, Status> {
    let mut events = client.watch_job(v1::WatchJobRequest { job: job.to_owned() }).await?.into_inner();
    viewer.begin_replay();
    // A poll runs concurrently with the stream, because it may have to wait for a new leader.
    let mut wait_reason = std::pin::pin!(fetch_wait_reason(client.clone(), job, Duration::ZERO));
    loop {
        let event = tokio::select! {
            event = events.message() => event?,
            reason = &mut wait_reason, if poll_status => {
                viewer.report_wait_reason(&reason?);
                wait_reason.set(fetch_wait_reason(client.clone(), job, STATUS_POLL_INTERVAL));
                continue;
            }
        };
        match event.map(|event| event.event) {
            None => return Ok(None),
            Some(Some(Event::Ended(end))) => {
                viewer.finish_job(end.state == "succeeded");
                return Ok(Some(end));
            }
            Some(Some(event)) => viewer.handle_event(event),
            // The message carries no event that this client recognizes.
            Some(None) => {}
        }
    }
}

/// Displays each job event exactly once.
///
/// Every new connection replays the events from the start of the job. Phases always arrive in the same order, so the
/// viewer counts those that it has shown and skips them in a replay.
struct EventViewer<'a> {
    progress: &'a ProgressReporter,
    /// The phase that is currently displayed.
    active_phase: Option<PhaseTracker>,
    /// The number of phases that were shown as started.
    phases_started: usize,
    /// The number of phases that were shown as finished.
    phases_finished: usize,
    /// The number of phases that have started on the current connection.
    phases_received: usize,
    /// The last step that was shown for the active phase.
    last_step: Option<u64>,
    /// The messages that were shown, by timestamp and text.
    shown_messages: BTreeSet<(u64, String)>,
    /// The timestamp of the last printed line that was shown, and the number of lines that had it.
    last_printed: (u64, usize),
    /// The same for the lines that this connection replays. It is `None` once the replay has passed them.
    replayed_printed: Option<(u64, usize)>,
    /// The reason why the job was waiting at the last poll, without its details.
    wait_reason: String,
    /// Whether the job keeps running when the viewer is dropped, so that its phase must not be reported as interrupted.
    detach_on_drop: bool,
}

impl Drop for EventViewer<'_> {
    fn drop(&mut self) {
        if let (true, Some(phase)) = (self.detach_on_drop, self.active_phase.take()) {
            phase.detach();
        }
    }
}

impl<'a> EventViewer<'a> {
    fn new(progress: &'a ProgressReporter) -> Self {
        EventViewer {
            progress,
            active_phase: None,
            phases_started: 0,
            phases_finished: 0,
            phases_received: 0,
            last_step: None,
            shown_messages: BTreeSet::new(),
            last_printed: (0, 0),
            replayed_printed: None,
            wait_reason: String::new(),
            detach_on_drop: false,
        }
    }

    fn begin_replay(&mut self) {
        self.phases_received = 0;
        self.replayed_printed = Some(self.last_printed);
    }

    fn print_message(&self, text: &str) {
        self.progress.note(text);
    }

    /// Prints why the job is waiting if the reason has changed. A change in the details alone is not printed.
    fn report_wait_reason(&mut self, message: &str) {
        // Drop the details after a colon or semicolon, and any leading or trailing digits.
        let reason = message.split([':', ';']).next().unwrap_or_default().trim_matches(|c: char| c.is_ascii_digit());
        if reason != self.wait_reason {
            self.wait_reason = reason.to_owned();
            if !message.is_empty() {
                self.print_message(&format!("job status: {message}"));
            }
        }
    }

    /// Ends the active phase, if any, because the job has finished.
    fn finish_job(&mut self, has_succeeded: bool) {
        // A new leader has no events of a job that ended before its term, so the end of the last phase may be missing.
        if let (Some(phase), true) = (self.active_phase.take(), has_succeeded) {
            phase.finish();
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::PhaseStarted(started) => self.start_phase(started),
            Event::PhaseProgress(progress) => {
                if let Some(phase) = self.current_phase() {
                    phase.set_total(progress.total);
                    phase.set(progress.done);
                    phase.set_rows(progress.rows, progress.workers);
                }
            }
            Event::StepFinished(step) => self.show_step(&step),
            Event::TrainingProgress(training) => self.current_phase().into_iter().for_each(|phase| phase.set_training(training)),
            Event::PhaseFinished(_) => {
                // Skip phases that were already shown as finished before a reconnect.
                if self.phases_received > self.phases_finished {
                    self.phases_finished = self.phases_received;
                    if let Some(phase) = self.active_phase.take() {
                        phase.finish();
                    }
                }
            }
            // Such a message has no timestamp, so it is deduplicated by its text alone.
            Event::Note(note) => self.show_once(0, note.text),
            Event::Log(line) if line.printed => self.show_printed(&line),
            Event::Log(line) if matches!(line.level.as_str(), "warn" | "error") => self.show_once(line.time_ms, line.text),
            Event::Log(_) | Event::Ended(_) => {}
        }
    }

    fn start_phase(&mut self, started: v1::PhaseStarted) {
        self.phases_received += 1;
        if self.phases_received > self.phases_started {
            self.phases_started = self.phases_received;
            self.last_step = None;
            let v1::PhaseStarted { phase, detail } = started;
            let name = if detail.is_empty() { phase } else { format!("{phase} ({detail})") };
            self.active_phase = Some(self.progress.phase(&name, None, "shards"));
        }
    }

    /// Returns the active phase, unless the replay on this connection has not reached it yet.
    fn current_phase(&self) -> Option<&PhaseTracker> {
        self.active_phase.as_ref().filter(|_| self.phases_received == self.phases_started)
    }

    /// Shows the loss of a finished training step, unless that step was already shown.
    fn show_step(&mut self, step: &v1::StepFinished) {
        let is_new = self.last_step.is_none_or(|shown| step.step > shown);
        if let (true, Some(phase), Some(loss)) = (is_new, self.current_phase(), step.report.get("loss")) {
            // Report the number of trees or epochs too, if the learner counts them.
            let rounds = ["trees", "epochs"].into_iter().find_map(|unit| Some((*step.report.get(unit)? as u64, unit)));
            phase.step(step.step, *loss, rounds);
            self.last_step = Some(step.step);
        }
    }

    /// Shows a line of the job's code, unless it is replayed. Such lines repeat, and are too many to remember.
    fn show_printed(&mut self, line: &v1::LogLine) {
        match &mut self.replayed_printed {
            Some((time_ms, _)) if line.time_ms < *time_ms => return,
            Some((time_ms, count @ 1..)) if line.time_ms == *time_ms => return *count -= 1,
            _ => self.replayed_printed = None,
        }
        let (time_ms, count) = self.last_printed;
        self.last_printed = (line.time_ms, if line.time_ms == time_ms { count + 1 } else { 1 });
        self.progress.printed_line(&line.text);
    }

    /// Prints a message unless one with the same timestamp and text was already printed.
    fn show_once(&mut self, time_ms: u64, text: String) {
        if self.shown_messages.insert((time_ms, text.clone())) {
            self.print_message(&text);
        }
    }
}

fn parse_outcome(end: v1::JobEnded) -> Result<WatchOutcome, CommandError> {
    let exit = exit_code_for(&end.state, end.kind());
    let result = match end.result.as_str() {
        "" => None,
        text => Some(
            serde_json::from_slice(text.as_bytes())
                .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to parse the job result: {e}")))?,
        ),
    };
    Ok(WatchOutcome { exit, message: end.message, error: end.error, code: ErrorCode::from_name(&end.code), result })
}

/// Returns the exit code for a job's final state and kind of failure.
pub fn exit_code_for(state: &str, kind: v1::FailKind) -> ExitReason {
    match (state, kind) {
        ("succeeded", _) => ExitReason::Success,
        ("cancelled", _) => ExitReason::Cancelled,
        (_, v1::FailKind::Job) => ExitReason::Usage,
        (_, v1::FailKind::Limit) => ExitReason::Limit,
        _ => ExitReason::Failed,
    }
}

/// Completes at the first SIGINT (Ctrl-C) or SIGTERM.
pub async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut interrupt), Ok(mut terminate)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) else {
        // If the signal handlers cannot be installed, never complete.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// Time to wait for a cancelled job to stop.
pub const CANCEL_GRACE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::progress::capture::capture_progress;

    fn started(phase: &str) -> Event {
        Event::PhaseStarted(v1::PhaseStarted { phase: phase.into(), detail: String::new() })
    }

    fn finished(phase: &str) -> Event {
        Event::PhaseFinished(v1::PhaseFinished { phase: phase.into(), seconds: 0.0 })
    }

    fn step(step: u64) -> Event {
        Event::StepFinished(v1::StepFinished { phase: "train".into(), step, report: [("loss".into(), 0.5)].into() })
    }

    fn warning(time_ms: u64) -> Event {
        Event::Log(v1::LogLine { time_ms, level: "warn".into(), text: "worker 1 lost".into(), ..Default::default() })
    }

    #[test]
    fn replayed_events_are_not_shown_twice() {
        let (progress, captured) = capture_progress();
        let mut viewer = EventViewer::new(&progress);
        viewer.begin_replay();
        for event in [started("plan"), finished("plan"), started("train"), warning(5), step(1), step(2)] {
            viewer.handle_event(event);
        }
        // The coordinator restarts and replays every event. Training resumes from a checkpoint.
        viewer.begin_replay();
        for event in [started("plan"), finished("plan"), started("train"), warning(5), step(2), warning(9), step(3)] {
            viewer.handle_event(event);
        }
        assert_eq!(viewer.last_step, Some(3));
        viewer.handle_event(finished("train"));
        viewer.finish_job(true);
        let text = captured.text();
        let lines: Vec<&str> = text.lines().map(|l| l.split(" in ").next().unwrap_or(l)).collect();
        assert_eq!(lines, ["plan: done", "worker 1 lost", "worker 1 lost", "train: done"], "{text}");
    }

    #[test]
    fn equal_printed_lines_are_all_shown_but_not_replayed() {
        let (progress, captured) = capture_progress();
        let mut viewer = EventViewer::new(&progress);
        let lines = [(1, "a"), (2, "b"), (2, "b"), (2, "c"), (3, "d")];
        for count in [3, 1, 5] {
            viewer.begin_replay();
            for &(time_ms, text) in &lines[..count] {
                viewer.handle_event(Event::Log(v1::LogLine { time_ms, text: text.into(), printed: true, ..Default::default() }));
            }
        }
        assert_eq!(captured.text(), "a\nb\nb\nc\nd\n");
    }

    #[test]
    fn the_last_phase_is_done_if_the_job_succeeded_during_a_failover() {
        let (progress, captured) = capture_progress();
        let mut viewer = EventViewer::new(&progress);
        viewer.handle_event(started("publish"));
        viewer.begin_replay();
        viewer.finish_job(true);
        let text = captured.text();
        assert!(text.starts_with("publish: done") && text.lines().count() == 1, "{text}");
    }

    #[test]
    fn wait_reason_is_shown_only_when_it_changes() {
        let (progress, captured) = capture_progress();
        let mut viewer = EventViewer::new(&progress);
        for reason in ["", "waits for workers: 8 shards", "waits for workers: 7 shards", "", "waits for its turn: 1 ahead"] {
            viewer.report_wait_reason(reason);
        }
        let text = captured.text();
        assert_eq!(text, "job status: waits for workers: 8 shards\njob status: waits for its turn: 1 ahead\n");
    }

    #[test]
    fn only_connection_errors_are_transient() {
        assert!(is_transient(&Status::unavailable("stopping")));
        for status in [Status::not_found("x"), Status::unauthenticated("x"), Status::internal("x"), Status::unknown("x")] {
            assert!(!is_transient(&status), "{status:?}");
        }
    }
}
