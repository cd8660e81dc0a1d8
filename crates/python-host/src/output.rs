//! Log forwarding: the lines that a subprocess prints go to a sink, and the last ones are kept for crash reports.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::debug;

use crate::lock;

/// The length at which a line is split.
const MAX_LINE_BYTES: u64 = 2000;
/// The number of lines that one subprocess forwards for one job.
const MAX_FORWARDED_LINES: usize = 1000;
/// The number of lines that are kept. Python's `faulthandler` prints up to 100 frames.
const TAIL_LINES: usize = 110;

/// A receiver of the job's ID, if any, and a line.
pub(crate) type OutputSink = Arc<dyn Fn(Option<&str>, &str) + Send + Sync>;

#[derive(Default)]
struct OutputState {
    job: Option<String>,
    line_count: usize,
    tail: VecDeque<String>,
}

/// The thread that reads the output of one subprocess.
pub(crate) struct OutputReader {
    state: Arc<Mutex<OutputState>>,
    /// Disconnects at the end of the output.
    finished: Receiver<()>,
}

impl OutputReader {
    pub(crate) fn start(pipe: io::PipeReader, sink: OutputSink) -> io::Result<Self> {
        let (state, (sender, finished)) = (Arc::new(Mutex::new(OutputState::default())), mpsc::channel::<()>());
        let shared = Arc::clone(&state);
        std::thread::Builder::new().name("python-output".to_owned()).spawn(move || {
            if let Err(error) = forward_lines(pipe, &shared, &sink) {
                debug!(%error, "failed to read the output of a Python subprocess");
            }
            drop(sender);
        })?;
        Ok(Self { state, finished })
    }

    /// Attributes the following lines to a job.
    pub(crate) fn set_job(&self, job: Option<&str>) {
        let mut state = lock(&self.state);
        if state.job.as_deref() != job {
            state.job = job.map(str::to_owned);
            state.line_count = 0;
        }
    }

    /// Waits until no process has the pipe open, or until the timeout.
    pub(crate) fn wait_for_end(&self, timeout: Duration) {
        // Nothing is ever sent, so both outcomes are errors.
        let _ = self.finished.recv_timeout(timeout);
    }

    /// Removes and returns the last lines.
    pub(crate) fn take_tail(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.state).tail).into()
    }
}

fn forward_lines(pipe: io::PipeReader, state: &Mutex<OutputState>, sink: &OutputSink) -> io::Result<()> {
    let (mut reader, mut bytes) = (BufReader::new(pipe), Vec::new());
    while reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes)? > 0 {
        let line = String::from_utf8_lossy(&bytes).trim_end().replace(char::is_control, " ");
        bytes.clear();
        if line.is_empty() || is_stack_dump_noise(&line) {
            continue;
        }
        let (job, line_count) = {
            let mut state = lock(state);
            if state.tail.len() == TAIL_LINES {
                state.tail.pop_front();
            }
            state.tail.push_back(line.clone());
            state.line_count += 1;
            (state.job.clone(), state.line_count)
        };
        if line_count <= MAX_FORWARDED_LINES {
            sink(job.as_deref(), &line);
        } else if line_count == MAX_FORWARDED_LINES + 1 {
            sink(job.as_deref(), &format!("a Python subprocess printed {MAX_FORWARDED_LINES} lines; the rest is omitted"));
        }
    }
    Ok(())
}

/// Returns whether a line of `faulthandler` is the same in every report.
fn is_stack_dump_noise(line: &str) -> bool {
    line.starts_with("Extension modules: ")
        || line == "  File \"<string>\", line 1 in <module>"
        || (line.starts_with("  File \"") && line.contains("/sheaf_runner/server.py"))
}
