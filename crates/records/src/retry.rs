//! Retries with exponential backoff and jitter.
//!
//! Jitter keeps clients that failed together from retrying together. Calls to a store are retried a bounded number of
//! times.

use std::hash::{BuildHasher as _, Hasher as _};
use std::time::Duration;

use sheaf_storage::error::DataError;
use tracing::{debug, warn};

/// Maximum number of attempts for a store call. The delays between them add up to at most about three seconds.
const MAX_STORE_ATTEMPTS: u32 = 6;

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

/// Calls a store, and retries retryable errors a bounded number of times. The caller reports the final error.
pub async fn with_store_retries<T, F>(call: impl FnMut() -> F) -> Result<T, DataError>
where
    F: Future<Output = Result<T, DataError>>,
{
    retry_with_backoff(ExponentialBackoff::new(Duration::from_millis(100), Duration::from_secs(2)), call).await
}

async fn retry_with_backoff<T, F>(mut backoff: ExponentialBackoff, mut call: impl FnMut() -> F) -> Result<T, DataError>
where
    F: Future<Output = Result<T, DataError>>,
{
    loop {
        match call().await {
            Err(error) if error.is_retryable() && backoff.attempts() + 1 < MAX_STORE_ATTEMPTS => {
                let delay = backoff.next_delay();
                let is_shutdown = is_cancelled(&error);
                let error = crate::error::format_error_chain(&error);
                if is_shutdown {
                    debug!(%error, "store request cancelled by shutdown");
                } else {
                    warn!(%error, tries = backoff.attempts(), pause_ms = delay.as_millis() as u64, "store request failed; retrying");
                }
                tokio::time::sleep(delay).await;
            }
            result => return result,
        }
    }
}

/// Returns whether the call was cancelled by runtime shutdown, which is the only thing that cancels store tasks.
fn is_cancelled(error: &DataError) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(|cause| cause.downcast_ref::<tokio::task::JoinError>().is_some_and(tokio::task::JoinError::is_cancelled))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::cell::Cell;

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

    fn retryable_error() -> DataError {
        DataError::Spill { action: "write", source: std::io::Error::from(std::io::ErrorKind::StorageFull) }
    }

    fn fast_backoff() -> ExponentialBackoff {
        ExponentialBackoff::new(Duration::from_micros(10), Duration::from_micros(100))
    }

    #[tokio::test]
    async fn only_retryable_errors_are_retried_up_to_the_limit() {
        let calls = Cell::new(0);
        let recovers = || async {
            calls.set(calls.get() + 1);
            if calls.get() < 4 { Err(retryable_error()) } else { Ok(calls.get()) }
        };
        assert_eq!(retry_with_backoff(fast_backoff(), recovers).await.unwrap(), 4);
        calls.set(0);
        let always_fails = || async {
            calls.set(calls.get() + 1);
            Err::<(), _>(retryable_error())
        };
        assert!(retry_with_backoff(fast_backoff(), always_fails).await.is_err());
        assert_eq!(calls.get(), MAX_STORE_ATTEMPTS);
        calls.set(0);
        let not_found = || async {
            calls.set(calls.get() + 1);
            Err::<(), _>(DataError::NotFound { location: "/x".into() })
        };
        assert!(retry_with_backoff(fast_backoff(), not_found).await.is_err());
        assert_eq!(calls.get(), 1);
    }
}
