//! The rate limiter of user code, which spaces the calls of each function evenly.
//!
//! A coordinator has one for its cluster. Callers reserve single turns and hold no share of the rate, so the limit holds
//! while workers join and leave.

use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait for a turn. It bounds the turns that a lost caller wastes, and those that a new leader does not know.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The answer to a request for a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallTurn {
    /// Whether the caller may call after the wait. Otherwise, it must ask again then.
    pub is_granted: bool,
    /// The time to wait.
    pub wait: Duration,
}

/// The next free turn of each function that has been called recently.
#[derive(Debug, Default)]
pub struct RateLimiter {
    next_turns: BTreeMap<String, Duration>,
}

impl RateLimiter {
    /// Reserves the next turn of `function`, which lasts for `interval`. `now` is the time since any fixed instant.
    pub fn reserve(&mut self, function: &str, interval: Duration, now: Duration) -> CallTurn {
        self.next_turns.retain(|_, turn| *turn > now);
        let turn = self.next_turns.entry(function.to_owned()).or_insert(now);
        let wait = *turn - now;
        if wait > MAX_WAIT {
            return CallTurn { is_granted: false, wait: MAX_WAIT };
        }
        *turn = turn.saturating_add(interval);
        CallTurn { is_granted: true, wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_spaced_and_idle_time_is_not_saved_up() {
        let mut limiter = RateLimiter::default();
        let mut reserve = |function: &str, now_ms: u64| {
            let turn = limiter.reserve(function, Duration::from_millis(400), Duration::from_millis(now_ms));
            (turn.is_granted, turn.wait.as_millis())
        };
        assert_eq!([0; 4].map(|now| reserve("a", now)), [(true, 0), (true, 400), (true, 800), (false, 1000)]);
        assert_eq!(reserve("b", 0), (true, 0));
        assert_eq!(reserve("a", 1000), (true, 200));
        assert_eq!([60_000; 2].map(|now| reserve("a", now)), [(true, 0), (true, 400)]);
    }
}
