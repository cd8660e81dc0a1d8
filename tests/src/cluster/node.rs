//! A coordinator or worker process of a test cluster. It logs to a file, can be sent signals, and is killed when
//! dropped.

use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use sheaf_errors::DiagnosticCode;

use crate::chaos::{FaultHistory, InjectedFault};
use crate::process::POLL_INTERVAL;

/// A child process that is killed when this value is dropped, including during a panic.
#[derive(Debug)]
pub struct NodeProcess {
    /// The name of the process in messages.
    pub name: String,
    log: PathBuf,
    child: Child,
    exit: Option<(ExitStatus, Instant)>,
    faults: FaultHistory,
}

/// A warning, error or panic in the log of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogWarning {
    /// The name of the process.
    pub node: String,
    /// The complete log line.
    pub line: String,
}

impl LogWarning {
    /// Returns the warning's code and its Unix time in milliseconds. Panics and the warnings of libraries have no code.
    pub fn code_and_time(&self) -> Option<(DiagnosticCode, i64)> {
        let mut entry: Value = serde_json::from_str(&self.line).ok()?;
        let time = chrono::DateTime::parse_from_rfc3339(entry["ts"].as_str()?).ok()?;
        Some((serde_json::from_value(entry["code"].take()).ok()?, time.timestamp_millis()))
    }
}

impl NodeProcess {
    /// Starts a process whose output is appended to `log`.
    pub fn start(name: &str, mut command: Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let child = command.spawn().unwrap_or_else(|e| panic!("failed to start {name}: {e}: {command:?}"));
        Self { name: name.to_owned(), log: log.to_owned(), child, exit: None, faults: FaultHistory::default() }
    }

    /// Makes the process record in `faults` when it is killed or paused.
    pub(super) fn with_fault_history(mut self, faults: &FaultHistory) -> Self {
        self.faults = faults.clone();
        self
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, unless the process is known to have exited.
    pub fn signal(&self, signal: Signal) {
        if [Signal::KILL, Signal::STOP].contains(&signal) {
            self.faults.record(InjectedFault::NodeLoss);
        }
        if self.exit.is_none() {
            kill_process(Pid::from_child(&self.child), signal)
                .unwrap_or_else(|e| panic!("failed to send {signal:?} to {}: {e}", self.name));
        }
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait(Duration::from_secs(30));
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.exit.is_none() {
            self.exit = self.child.try_wait().unwrap().map(|status| (status, Instant::now()));
        }
        self.exit.map(|(status, _)| status)
    }

    /// Returns the time since the exit was first observed.
    pub fn time_since_exit(&self) -> Option<Duration> {
        self.exit.map(|(_, at)| at.elapsed())
    }

    /// Waits for the process to exit, and panics after `timeout`.
    #[track_caller]
    pub fn wait(&mut self, timeout: Duration) -> ExitStatus {
        let began = Instant::now();
        loop {
            if let Some(status) = self.exit_status() {
                return status;
            }
            assert!(began.elapsed() < timeout, "{} did not exit within {timeout:?}:\n{}", self.name, self.tail(40));
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the whole log, including the output from before any restarts.
    pub fn read_log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the last lines of the log.
    pub fn tail(&self, lines: usize) -> String {
        tail(&self.read_log(), lines)
    }

    /// Describes how the process exited.
    pub fn describe_exit(&mut self) -> String {
        match self.exit_status() {
            None => "still running".to_owned(),
            Some(status) => match status.signal() {
                Some(signal) => format!("killed by signal {signal}"),
                None => format!("exited with code {:?}", status.code()),
            },
        }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if self.exit.is_none() {
            // An error means that the process has already exited.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Returns the last lines of a log.
pub fn tail(log: &str, lines: usize) -> String {
    let all: Vec<&str> = log.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Returns the warnings, errors and panic messages in a log.
pub fn find_warnings(node: &str, log: &str) -> Vec<LogWarning> {
    let to_warning = |line: &str| LogWarning { node: node.to_owned(), line: line.to_owned() };
    log.lines().filter(|line| is_warning(line)).map(to_warning).collect()
}

fn is_warning(line: &str) -> bool {
    match serde_json::from_str::<Value>(line) {
        Ok(entry) => matches!(entry["level"].as_str(), Some("WARN" | "ERROR")),
        Err(_) => line.contains("panicked at"),
    }
}

#[cfg(test)]
mod tests {
    use super::is_warning;

    #[test]
    fn warnings_errors_and_panics_are_detected() {
        assert!(is_warning(r#"{"level":"WARN","message":"worker lost"}"#));
        assert!(is_warning(r#"{"level":"ERROR","message":"WARN"}"#));
        assert!(is_warning("thread 'main' panicked at src/lib.rs:1:2:"));
        assert!(!is_warning(r#"{"level":"INFO","message":"ERROR"}"#));
        assert!(!is_warning("listening on 127.0.0.1:1"));
    }
}
