//! Job log follower. It reads the output of `sheaf jobs logs --follow` on a background thread, and reconnects when the
//! coordinator restarts.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

/// One line of a job's log.
#[derive(Debug, Clone, PartialEq)]
pub struct JobLogLine {
    /// The timestamp, according to the leader's clock.
    pub time_ms: u64,
    /// `trace`, `debug`, `info`, `warn` or `error`.
    pub level: String,
    /// The phase of the job.
    pub phase: String,
    /// The step that the line refers to, if any.
    pub step: Option<u64>,
    /// The log message.
    pub text: String,
    /// The time at which the test read the line.
    pub received_at: Instant,
}

/// A submitted job whose log is followed until this is dropped.
#[derive(Debug)]
pub struct FollowedJob {
    /// The job ID.
    pub id: String,
    shared: Arc<FollowerState>,
    reader: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct FollowerState {
    lines: Mutex<Vec<JobLogLine>>,
    child: Mutex<Option<Child>>,
    done: AtomicBool,
}

impl FollowedJob {
    /// Follows a job's log by running `command`. The command is restarted if it exits before the job ends.
    pub fn follow(id: &str, command: Command) -> Self {
        let shared = Arc::new(FollowerState::default());
        let thread_state = Arc::clone(&shared);
        let reader = std::thread::spawn(move || read_log(command, &thread_state));
        Self { id: id.to_owned(), shared, reader: Some(reader) }
    }

    /// Returns the lines read so far.
    pub fn lines(&self) -> Vec<JobLogLine> {
        self.shared.lines().clone()
    }

    /// Returns the latest training step, or 0 before training starts.
    pub fn step(&self) -> u64 {
        let lines = self.shared.lines();
        lines.iter().filter(|line| line.phase == "train").filter_map(|line| line.step).max().unwrap_or(0)
    }

    /// Returns whether a phase has started.
    pub fn has_started_phase(&self, phase: &str) -> bool {
        self.shared.lines().iter().any(|line| line.phase == phase)
    }

    /// Returns whether a phase has finished.
    pub fn has_finished_phase(&self, phase: &str) -> bool {
        self.shared.lines().iter().any(|line| line.phase == phase && line.text.starts_with("phase done"))
    }

    /// Returns the log message that reports the job's outcome, or `None` if the job has not ended.
    pub fn end_message(&self) -> Option<String> {
        self.shared.end_message()
    }

    /// Returns `(step, time_ms)` for each completed training step, sorted by step. A repeated step has its latest time.
    pub fn step_times(&self) -> Vec<(u64, u64)> {
        let lines = self.shared.lines();
        let steps = lines.iter().filter(|line| line.phase == "train" && line.text.contains("done"));
        let times: std::collections::BTreeMap<u64, u64> = steps.filter_map(|l| l.step.map(|step| (step, l.time_ms))).collect();
        times.into_iter().collect()
    }
}

impl FollowerState {
    fn lines(&self) -> std::sync::MutexGuard<'_, Vec<JobLogLine>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn child(&self) -> std::sync::MutexGuard<'_, Option<Child>> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kill(&self) {
        if let Some(child) = self.child().as_mut() {
            // The process may already have exited.
            let _ = child.kill();
        }
    }

    fn end_message(&self) -> Option<String> {
        let ended =
            |line: &&JobLogLine| ["succeeded", "failed", "cancelled"].iter().any(|s| line.text.starts_with(&format!("job {s}")));
        self.lines().iter().find(ended).map(|line| line.text.clone())
    }

    /// Parses and stores a log line. Lines that were already read before a reconnect are skipped.
    fn push_line(&self, text: &str) {
        let Ok(value) = serde_json::from_str::<Value>(text) else { return };
        let text_of = |name: &str| value[name].as_str().unwrap_or_default().to_owned();
        let line = JobLogLine {
            time_ms: value["time_ms"].as_u64().unwrap_or(0),
            level: text_of("level"),
            phase: text_of("phase"),
            step: value["step"].as_u64(),
            text: text_of("text"),
            received_at: Instant::now(),
        };
        let mut lines = self.lines();
        let is_duplicate =
            |other: &JobLogLine| other.time_ms == line.time_ms && other.text == line.text && other.phase == line.phase;
        if !lines.iter().rev().any(is_duplicate) {
            lines.push(line);
        }
    }
}

fn read_log(mut command: Command, shared: &FollowerState) {
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    while !shared.done.load(Ordering::Relaxed) && shared.end_message().is_none() {
        let mut child = command.spawn().unwrap();
        let output = child.stdout.take().unwrap();
        *shared.child() = Some(child);
        if shared.done.load(Ordering::Relaxed) {
            // The job was dropped after the loop's check, so `drop` missed this child.
            shared.kill();
        }
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            shared.push_line(&line);
        }
        if let Some(mut child) = shared.child().take() {
            let _ = child.wait();
        }
        // The coordinator may be down, so pause before reconnecting.
        std::thread::sleep(Duration::from_millis(50));
    }
}

impl Drop for FollowedJob {
    fn drop(&mut self) {
        self.shared.done.store(true, Ordering::Relaxed);
        self.shared.kill();
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}
