//! Log forwarding: the lines that a subprocess prints go to a sink, and the last ones are kept for crash reports.
//!
//! A progress bar redraws its line after a carriage return. Of these *frames*, only a few are forwarded.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tracing::debug;

use crate::lock;

/// The length at which a line is split.
const MAX_LINE_BYTES: usize = 2000;
/// The time between two forwarded frames of a progress bar.
const FRAME_INTERVAL: Duration = Duration::from_secs(5);
/// The sequence with which a nested bar of tqdm returns to the line of the outer one.
const CURSOR_UP: &str = "\x1b[A";
/// The number of lines that are kept. Python's `faulthandler` prints up to 100 frames.
const TAIL_LINES: usize = 110;

/// A receiver of the job's ID, if any, and a line.
pub(crate) type OutputSink = Arc<dyn Fn(Option<&str>, &str) + Send + Sync>;

#[derive(Default)]
struct OutputState {
    job: Option<String>,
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
        lock(&self.state).job = job.map(str::to_owned);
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
    let forward = |line: String| {
        if line.is_empty() || is_stack_dump_noise(&line) {
            return;
        }
        let job = {
            let mut state = lock(state);
            if state.tail.len() == TAIL_LINES {
                state.tail.pop_front();
            }
            state.tail.push_back(line.clone());
            state.job.clone()
        };
        sink(job.as_deref(), &line);
    };

    let mut splitter = LineSplitter::default();
    for byte in BufReader::new(pipe).bytes() {
        splitter.push(byte?, &Instant::now, &forward);
    }
    splitter.push(b'\n', &Instant::now, &forward);
    Ok(())
}

/// Cuts output into lines, and selects the frames of progress bars that become lines too.
#[derive(Default)]
struct LineSplitter {
    bytes: Vec<u8>,
    /// The latest frame, unless it has been forwarded.
    frame: Option<String>,
    /// Whether spaces have been written over that frame.
    is_erased: bool,
    /// The time at which the bar started, or last had a frame forwarded.
    waiting_since: Option<Instant>,
}

impl LineSplitter {
    fn push(&mut self, byte: u8, now: &dyn Fn() -> Instant, forward: &dyn Fn(String)) {
        let is_continuation = byte & 0xC0 == 0x80;
        if matches!(byte, b'\n' | b'\r') {
            return self.end_segment(byte == b'\r', now(), forward);
        }
        // A character has up to three continuation bytes.
        if self.bytes.len() >= MAX_LINE_BYTES + if is_continuation { 3 } else { 0 } {
            self.end_segment(/* is_frame */ false, now(), forward);
        }
        self.bytes.push(byte);
    }

    fn end_segment(&mut self, is_frame: bool, now: Instant, forward: &dyn Fn(String)) {
        let raw = String::from_utf8_lossy(&std::mem::take(&mut self.bytes)).into_owned();
        let text = remove_control_codes(&raw);
        let is_nested = raw.ends_with(CURSOR_UP);
        if !is_frame && !is_nested {
            // A frame counts if it stays on the screen, or if the bar only makes room for this line, as in `tqdm.write`.
            self.frame.take().filter(|_| text.is_empty() || self.is_erased).into_iter().for_each(forward);
            self.waiting_since = None;
            return forward(text);
        }

        let is_due = now - *self.waiting_since.get_or_insert(now) >= FRAME_INTERVAL;
        if text.is_empty() {
            self.is_erased |= raw.starts_with(' ');
        } else if is_due {
            (self.frame, self.waiting_since) = (None, Some(now));
            forward(text);
        } else if !is_nested {
            (self.frame, self.is_erased) = (Some(text), false);
        }
    }
}

/// Removes colors, cursor movements and backspaces, and replaces the other control characters with spaces.
fn remove_control_codes(raw: &str) -> String {
    let mut parts = raw.split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    // The first letter ends a control sequence.
    text.extend(parts.map(|part| part.split_once(|c: char| c.is_ascii_alphabetic()).map_or("", |(_, rest)| rest)));
    text.replace('\x08', "").replace(char::is_control, " ").trim_end().to_owned()
}

/// Returns whether a line of `faulthandler` is the same in every report.
fn is_stack_dump_noise(line: &str) -> bool {
    line.starts_with("Extension modules: ")
        || line == "  File \"<string>\", line 1 in <module>"
        || (line.starts_with("  File \"") && line.contains("/sheaf_runner/server.py"))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns the lines for some writes, which are a second apart.
    fn split(writes: &[&str]) -> Vec<String> {
        let mut splitter = LineSplitter::default();
        let lines = RefCell::new(Vec::new());
        let start = Instant::now();
        for (write, second) in writes.iter().zip(0..) {
            let forward = |line: String| lines.borrow_mut().extend((!line.is_empty()).then_some(line));
            write.bytes().for_each(|byte| splitter.push(byte, &|| start + Duration::from_secs(second), &forward));
        }
        lines.into_inner()
    }

    #[test]
    fn lines_lose_their_control_codes() {
        assert_eq!(split(&["a\r\n", "\x1b[1;32mb\x1b[0m\tc\x08\n"]), ["a", "b c"]);
    }

    #[test]
    fn a_bar_forwards_a_frame_every_few_seconds_and_its_last_one() {
        let writes = ["\r0", "\r1", "\r2", "\r3", "\r4", "\r5", "\r6", "\r7", "\n"];
        assert_eq!(split(&writes), ["4", "7"]);
        assert_eq!(split(&["1\r", "2\r", "\n"]), ["2"]);
    }

    #[test]
    fn a_line_above_a_bar_follows_the_current_frame() {
        assert_eq!(split(&["\r1/9\r2/9", "\r   \rloss\n\r2/9", "\r3/9\n"]), ["2/9", "loss", "3/9"]);
    }

    #[test]
    fn frames_of_a_nested_bar_are_not_lines() {
        assert_eq!(split(&["\router", "\n\r1\x1b[A\n\r2\x1b[A\n\r \r\x1b[A", "\rdone\n"]), ["outer", "done"]);
    }

    #[test]
    fn long_lines_are_split_between_characters() {
        let line = "€".repeat(1000);
        let parts = split(&[&line, "\n"]);
        assert_eq!((parts.len(), parts.concat()), (2, line));
    }
}
