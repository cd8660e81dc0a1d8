//! Rate limiting of the lines that a job prints, in fixed windows.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(10);
/// A longer line counts as several.
const LINE_BYTES: usize = 200;

/// The lines of one job in the current window.
#[derive(Debug, Default)]
pub struct LineQuota {
    window_start: Option<Instant>,
    used: usize,
}

impl LineQuota {
    /// Returns the line if it is within `limit`. The first one beyond it becomes a note about `source`, and the rest of the
    /// window's lines are dropped.
    pub fn admit(&mut self, line: &str, limit: usize, source: &str, now: Instant) -> Option<String> {
        if self.has_expired(now) {
            *self = Self { window_start: Some(now), used: 0 };
        }
        if self.used > limit {
            return None;
        }

        self.used += line.len().div_ceil(LINE_BYTES).max(1);
        if self.used <= limit {
            return Some(line.to_owned());
        }
        let seconds = WINDOW.as_secs();
        Some(format!("(lines are left out for up to {seconds} s, because {source} has printed more than {limit} in that time)"))
    }

    /// Returns whether the next line starts a new window.
    pub fn has_expired(&self, now: Instant) -> bool {
        self.window_start.is_none_or(|start| now - start >= WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_window_has_its_lines_and_one_note() {
        let mut quota = LineQuota::default();
        let start = Instant::now();
        for (now, line, expected) in [(start, "a".to_owned(), 4), (start + WINDOW, "a".repeat(400), 2)] {
            let admitted: Vec<String> = (0..100).filter_map(|_| quota.admit(&line, 4, "the job", now)).collect();
            assert_eq!(admitted[..expected], vec![line; expected]);
            assert!(admitted.len() == expected + 1 && admitted[expected].contains("left out"), "{admitted:?}");
        }
    }
}
