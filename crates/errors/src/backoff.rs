//! Exponential backoff with jitter, which keeps clients that failed together from retrying together.

use std::hash::{BuildHasher as _, Hasher as _};
use std::time::Duration;

/// Exponential backoff: the delay doubles after each attempt, up to a maximum.
#[derive(Debug, Clone)]
pub struct ExponentialBackoff {
    initial_delay: Duration,
    max_delay: Duration,
    attempts: u32,
    jitter: std::hash::RandomState,
}

impl ExponentialBackoff {
    /// Creates a backoff whose delays grow from about `initial_delay` to `max_delay`.
    pub fn new(initial_delay: Duration, max_delay: Duration) -> Self {
        Self { initial_delay, max_delay, attempts: 0, jitter: std::hash::RandomState::new() }
    }

    /// Returns the next delay, which is chosen at random between half of the nominal delay and all of it.
    pub fn next_delay(&mut self) -> Duration {
        // Cap the exponent so that the shift cannot overflow.
        let nominal = self.initial_delay.saturating_mul(1 << self.attempts.min(20)).min(self.max_delay);
        // A randomly keyed hasher serves as the source of jitter.
        let mut hasher = self.jitter.build_hasher();
        hasher.write_u32(self.attempts);
        self.attempts += 1;
        let fraction = hasher.finish() as f64 / u64::MAX as f64;
        nominal.mul_f64(0.5 + fraction / 2.0)
    }

    /// Returns the number of delays since the last reset.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Restarts from the initial delay, for example after a success.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_to_the_maximum_and_reset() {
        let (initial_delay, max_delay) = (Duration::from_millis(100), Duration::from_secs(2));
        let mut backoff = ExponentialBackoff::new(initial_delay, max_delay);
        let delays: Vec<Duration> = (0..40).map(|_| backoff.next_delay()).collect();
        for (i, delay) in delays.iter().enumerate() {
            let nominal = initial_delay.saturating_mul(1 << i.min(20)).min(max_delay);
            assert!(*delay >= nominal / 2 && *delay <= nominal, "delay {i} is {delay:?}");
        }
        backoff.reset();
        assert!(backoff.next_delay() <= initial_delay);
    }
}
