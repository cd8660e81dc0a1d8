//! Rate limiting of log lines about rejected calls and connections, so that a flood of them cannot fill the disk.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The maximum number of lines in one window.
const MAX_LINES: u32 = 20;
/// The length of one rate-limiting window.
const WINDOW: Duration = Duration::from_secs(10);

/// The rate limiter's decision about one event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogDecision {
    /// Log the event.
    Log,
    /// Log the event, and mention that further events in this window are suppressed.
    LogLast,
    /// Do not log the event.
    Suppress,
}

/// A fixed-window rate limiter. It stores the start of the current window and the number of events in it.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<Option<(Instant, u32)>>);

impl LogRateLimiter {
    /// Counts an event and returns whether to log it.
    pub fn record_event(&self) -> LogDecision {
        self.record_event_at(Instant::now())
    }

    fn record_event_at(&self, now: Instant) -> LogDecision {
        let mut window = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (window_start, event_count) =
            window.filter(|(window_start, _)| now.duration_since(*window_start) < WINDOW).unwrap_or((now, 0));
        *window = Some((window_start, event_count.saturating_add(1)));
        match event_count + 1 {
            event_count if event_count < MAX_LINES => LogDecision::Log,
            MAX_LINES => LogDecision::LogLast,
            _ => LogDecision::Suppress,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_suppressed_until_the_next_window() {
        let (limiter, start) = (LogRateLimiter::default(), Instant::now());
        let lines: Vec<LogDecision> = (0..1000).map(|_| limiter.record_event_at(start)).collect();
        assert_eq!(lines.iter().filter(|line| **line == LogDecision::Log).count(), MAX_LINES as usize - 1);
        assert_eq!(lines.iter().filter(|line| **line == LogDecision::LogLast).count(), 1);
        assert_eq!(limiter.record_event_at(start + WINDOW), LogDecision::Log);
    }
}
