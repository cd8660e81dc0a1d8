//! Follows a job's event stream, shows its progress on stderr, and returns its outcome.
//!
//! If the connection to the coordinator is lost, [`follow`] reconnects and resumes without repeating any output.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use sheaf_proto::v1::{self, watch_job_response::Event};
use sheaf_records::exit::Exit;
use sheaf_records::job_result::JobResult;
use tonic::Status;

use crate::connect::{Place, connect};
use crate::embedded::Client;
use crate::failure::{Failure, is_transient};
use crate::render::{Phase, Progress};

/// Time after which the client stops trying to reconnect to the coordinator.
const PATIENCE: Duration = Duration::from_secs(600);

/// The delay before the first reconnection attempt. It doubles after each failure, up to [`MAX_BACKOFF`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Interval between two requests for the reason why a job is waiting.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The outcome of a finished job.
#[derive(Debug)]
pub struct Ended {
    /// The exit code that corresponds to the outcome.
    pub exit: Exit,
    /// The error message, or an empty string if the job succeeded.
    pub message: String,
    /// The error in the job file, with its position, if there is one.
    pub error: Option<v1::JobError>,
    /// The result object, if there is one.
    pub result: Option<Box<JobResult>>,
}

/// Watches a job until it finishes, without reconnecting.
pub async fn watch(client: &mut Client, job: &str, progress: &Progress) -> Result<Ended, Failure> {
    let mut viewer = Viewer::new(progress);
    match attend(client, job, &mut viewer, None).await? {
        Some(end) => ended(end),
        None => Err(Failure::new(Exit::Unreachable, "the coordinator closed the event stream before the job finished")),
    }
}

/// Watches a job until it finishes, reconnecting if the coordinator restarts.
pub async fn follow(place: &Place, client: Client, job: &str, progress: &Progress) -> Result<Ended, Failure> {
    let mut viewer = Viewer::new(progress);
    viewer.leaves = true;
    let mut client = client;
    loop {
        let lost = match attend(&mut client, job, &mut viewer, Some(LOOK_EVERY)).await {
            Ok(Some(end)) => return ended(end),
            Ok(None) => "the event stream was closed".to_owned(),
            Err(status) if is_transient(&status) => status.message().to_owned(),
            Err(status) => return Err(status.into()),
        };
        viewer.note(&format!(
            "lost the connection to the coordinator at {} ({lost}); the job resumes when the coordinator is back, reconnecting",
            place.target.address
        ));
        client = reconnect(place, &lost).await?;
        viewer.note("reconnected");
    }
}

/// Reconnects with exponential backoff. `lost` is the reason why the last connection ended.
pub async fn reconnect(place: &Place, lost: &str) -> Result<Client, Failure> {
    let (began, mut pause) = (Instant::now(), FIRST_PAUSE);
    loop {
        tokio::time::sleep(pause).await;
        match connect(place).await {
            Ok(client) => return Ok(client),
            Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
            Err(failure) if began.elapsed() > PATIENCE => {
                let message = format!("{}; the connection was lost {} minutes ago: {lost}", failure.message, PATIENCE.as_secs() / 60);
                return Err(Failure::new(Exit::Unreachable, message));
            }
            Err(_) => pause = (pause * 2).min(LONGEST_PAUSE),
        }
    }
}

/// Consumes the events of one connection. Returns the final event, or `None` if the stream ends without it.
///
/// If `poll_interval` is set, also polls for the reason why the job is waiting.
async fn attend(
    client: &mut Client,
    job: &str,
    viewer: &mut Viewer<'_>,
    look: Option<Duration>,
) -> Result<Option<v1::JobEnded>, Status> {
    let mut events = client.watch_job(v1::WatchJobRequest { job: job.to_owned() }).await?.into_inner();
    viewer.attach();
    let mut looks = tokio::time::interval(look.unwrap_or(PATIENCE));
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let event = tokio::select! {
            event = events.message() => event?,
            _ = looks.tick(), if look.is_some() => {
                let seen = client.get_job(v1::GetJobRequest { job: job.to_owned() }).await?.into_inner();
                viewer.waiting(&seen.job.unwrap_or_default().waiting);
                continue;
            }
        };
        match event.map(|event| event.event) {
            None => return Ok(None),
            Some(Some(Event::Ended(end))) => {
                viewer.end();
                return Ok(Some(end));
            }
            Some(Some(event)) => viewer.see(event),
            Some(None) => {}
        }
    }
}

/// Displays each job event exactly once.
///
/// Every new connection replays the events from the start of the job. Phases always arrive in the same order, so the
/// viewer counts those that it has shown and skips them in a replay.
struct Viewer<'a> {
    progress: &'a Progress,
    /// The phase that is currently displayed.
    open: Option<Phase>,
    /// The number of phases that were shown as started.
    started: usize,
    /// The number of phases that were shown as finished.
    finished: usize,
    /// The number of phases that have started on the current connection.
    at: usize,
    /// The last step that was shown for the active phase.
    step: Option<u64>,
    /// The messages that were shown, by timestamp and text.
    said: BTreeSet<(u64, String)>,
    /// The reason why the job was waiting at the last poll, without its details.
    waits: String,
    /// Whether the job keeps running when the viewer is dropped, so that its phase must not be reported as interrupted.
    leaves: bool,
}

impl Drop for Viewer<'_> {
    fn drop(&mut self) {
        if let (true, Some(phase)) = (self.leaves, self.open.take()) {
            phase.leave();
        }
    }
}

impl<'a> Viewer<'a> {
    fn new(progress: &'a Progress) -> Self {
        Viewer {
            progress,
            open: None,
            started: 0,
            finished: 0,
            at: 0,
            step: None,
            said: BTreeSet::new(),
            waits: String::new(),
            leaves: false,
        }
    }

    fn attach(&mut self) {
        self.at = 0;
    }

    fn note(&self, text: &str) {
        self.progress.note(text);
    }

    /// Prints why the job is waiting if the reason has changed. A change in the details alone is not printed.
    fn waiting(&mut self, why: &str) {
        let reason = why.split([':', ';']).next().unwrap_or_default().trim_matches(|c: char| c.is_ascii_digit());
        if reason != self.waits {
            self.waits = reason.to_owned();
            if !why.is_empty() {
                self.note(&format!("job status: {why}"));
            }
        }
    }

    /// Ends the active phase, if any, because the job has finished.
    fn end(&mut self) {
        drop(self.open.take());
    }

    fn see(&mut self, event: Event) {
        match event {
            Event::PhaseStarted(started) => self.start(started),
            Event::PhaseProgress(p) => {
                if let Some(phase) = self.current() {
                    phase.set_total(p.total);
                    phase.set(p.done);
                    phase.set_rows(p.rows, p.workers);
                }
            }
            Event::StepFinished(step) => self.step(&step),
            Event::PhaseFinished(_) => {
                if self.at > self.finished {
                    self.finished = self.at;
                    if let Some(phase) = self.open.take() {
                        phase.finish();
                    }
                }
            }
            Event::Note(note) => self.say(0, note.text),
            Event::Log(line) if matches!(line.level.as_str(), "warn" | "error") => self.say(line.time_ms, line.text),
            Event::Log(_) | Event::Ended(_) => {}
        }
    }

    fn start(&mut self, started: v1::PhaseStarted) {
        self.at += 1;
        if self.at > self.started {
            self.started = self.at;
            self.step = None;
            let v1::PhaseStarted { phase, detail } = started;
            let name = if detail.is_empty() { phase } else { format!("{phase} ({detail})") };
            self.open = Some(self.progress.phase(&name, None, "shards"));
        }
    }

    /// Returns the active phase, unless the replay on this connection has not reached it yet.
    fn current(&self) -> Option<&Phase> {
        self.open.as_ref().filter(|_| self.at == self.started)
    }

    fn step(&mut self, step: &v1::StepFinished) {
        let fresh = self.step.is_none_or(|shown| step.step > shown);
        if let (true, Some(phase), Some(loss)) = (fresh, self.current(), step.report.get("loss")) {
            let rounds = ["trees", "epochs"].into_iter().find_map(|unit| Some((*step.report.get(unit)? as u64, unit)));
            phase.step(step.step, *loss, rounds);
            self.step = Some(step.step);
        }
    }

    fn say(&mut self, time_ms: u64, text: String) {
        if self.said.insert((time_ms, text.clone())) {
            self.note(&text);
        }
    }
}

fn ended(end: v1::JobEnded) -> Result<Ended, Failure> {
    let exit = exit_of(&end.state, end.kind());
    let result = match end.result.as_str() {
        "" => None,
        text => Some(serde_json::from_str(text).map_err(|e| Failure::new(Exit::Failed, format!("failed to parse the job result: {e}")))?),
    };
    Ok(Ended { exit, message: end.message, error: end.error, result })
}

/// Returns the exit code for a job's final state and kind of failure.
pub fn exit_of(state: &str, kind: v1::FailKind) -> Exit {
    match (state, kind) {
        ("succeeded", _) => Exit::Done,
        ("cancelled", _) => Exit::Cancelled,
        (_, v1::FailKind::Job) => Exit::Usage,
        (_, v1::FailKind::Limit) => Exit::Limit,
        _ => Exit::Failed,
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
    use crate::render::progress::caught::caught;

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
    fn nothing_is_shown_twice() {
        let (progress, caught) = caught();
        let mut viewer = Viewer::new(&progress);
        viewer.attach();
        for event in [started("plan"), finished("plan"), started("train"), warning(5), step(1), step(2)] {
            viewer.see(event);
        }
        // The coordinator restarts and replays every event. Training resumes from a checkpoint.
        viewer.attach();
        for event in [started("plan"), finished("plan"), started("train"), warning(5), step(2), warning(9), step(3)] {
            viewer.see(event);
        }
        assert_eq!(viewer.step, Some(3));
        viewer.see(finished("train"));
        viewer.end();
        let text = caught.text();
        let lines: Vec<&str> = text.lines().map(|l| l.split(" in ").next().unwrap_or(l)).collect();
        assert_eq!(lines, ["plan: done", "worker 1 lost", "worker 1 lost", "train: done"], "{text}");
    }

    #[test]
    fn why_a_job_waits_is_said_when_it_changes() {
        let (progress, caught) = caught();
        let mut viewer = Viewer::new(&progress);
        for why in ["", "waits for workers: 8 shards", "waits for workers: 7 shards", "", "waits for its turn: 1 ahead"] {
            viewer.waiting(why);
        }
        let text = caught.text();
        assert_eq!(text, "job status: waits for workers: 8 shards\njob status: waits for its turn: 1 ahead\n");
    }

    #[test]
    fn only_broken_connections_are_tried_again() {
        assert!(is_transient(&Status::unavailable("stopping")));
        for status in [Status::not_found("x"), Status::unauthenticated("x"), Status::internal("x"), Status::unknown("x")] {
            assert!(!is_transient(&status), "{status:?}");
        }
    }
}
