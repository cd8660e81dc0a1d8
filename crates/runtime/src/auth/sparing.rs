//! Rate limiting of log lines about rejected calls and connections, so that a flood of them cannot fill the disk.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The maximum number of lines in one window.
const LINES: u32 = 20;
const SPAN: Duration = Duration::from_secs(10);

/// The rate limiter's decision about one event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line {
    /// Log the event.
    Full,
    /// Log the event, and mention that further events in this window are suppressed.
    Last,
    /// Do not log the event.
    None,
}

/// A fixed-window rate limiter. It stores the start of the current window and the number of events in it.
#[derive(Debug, Default)]
pub struct Sparing(Mutex<Option<(Instant, u32)>>);

impl Sparing {
    /// Counts an event and returns whether to log it.
    pub fn line(&self) -> Line {
        self.line_at(Instant::now())
    }

    fn line_at(&self, now: Instant) -> Line {
        let mut window = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (began, used) = window.filter(|(began, _)| now.duration_since(*began) < SPAN).unwrap_or((now, 0));
        *window = Some((began, used.saturating_add(1)));
        match used + 1 {
            used if used < LINES => Line::Full,
            LINES => Line::Last,
            _ => Line::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_gives_few_lines_and_a_later_refusal_is_seen_again() {
        let (sparing, start) = (Sparing::default(), Instant::now());
        let lines: Vec<Line> = (0..1000).map(|_| sparing.line_at(start)).collect();
        assert_eq!(lines.iter().filter(|line| **line == Line::Full).count(), LINES as usize - 1);
        assert_eq!(lines.iter().filter(|line| **line == Line::Last).count(), 1);
        assert_eq!(sparing.line_at(start + SPAN), Line::Full);
    }
}
