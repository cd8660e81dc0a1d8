//! The trace of a run. Every line is hashed, the last lines are kept for failure reports, and all lines can be printed.

use std::collections::VecDeque;
use std::fmt::{Arguments, Write as _};

use super::rng::{FNV_OFFSET_BASIS, fnv};

/// The number of lines in a failure report.
const TAIL_LINES: usize = 60;

/// The hash, length and last lines of a run's trace.
#[derive(Debug, Default)]
pub(super) struct SimTrace {
    hash: Option<u64>,
    lines: u64,
    tail: VecDeque<String>,
    print: bool,
}

impl SimTrace {
    pub fn new(print: bool) -> Self {
        Self { print, ..Self::default() }
    }

    /// Appends a line. `now` is the simulated time in microseconds.
    pub fn line(&mut self, now: u64, text: Arguments<'_>) {
        let mut line = if self.tail.len() >= TAIL_LINES { self.tail.pop_front().unwrap_or_default() } else { String::new() };
        line.clear();
        // Writing to a string does not fail.
        let _ = write!(line, "{:>6}.{:06} {text}", now / 1_000_000, now % 1_000_000);
        self.hash = Some(fnv(self.hash.unwrap_or(FNV_OFFSET_BASIS), line.as_bytes()));
        self.lines += 1;
        if self.print {
            println!("{line}");
        }
        self.tail.push_back(line);
    }

    pub fn hash(&self) -> u64 {
        self.hash.unwrap_or(FNV_OFFSET_BASIS)
    }

    pub fn lines(&self) -> u64 {
        self.lines
    }

    pub fn tail(&self) -> Vec<String> {
        self.tail.iter().cloned().collect()
    }
}
