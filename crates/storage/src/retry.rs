//! Retries with exponential backoff and jitter.
//!
//! Jitter keeps clients that failed together from retrying together. The client of an object store repeats a throttled
//! or failed request until [`RETRY_DEADLINE`]. This module adds a few attempts for the errors that the client does not
//! retry, such as a connection that breaks during a response.

use std::time::{Duration, Instant};

use sheaf_errors::{DiagnosticCode, ExponentialBackoff};
use tracing::{debug, warn};

use crate::error::DataError;

/// The time for which a request to an object store is retried.
pub(crate) const RETRY_DEADLINE: Duration = Duration::from_secs(60);

/// The environment variable that replaces [`RETRY_DEADLINE`] for the clients of object stores.
pub(crate) const RETRY_DEADLINE_VARIABLE: &str = "SHEAF_STORE_RETRY_SECONDS";

/// Maximum number of attempts for a store call. The delays between them add up to at most about three seconds.
const MAX_STORE_ATTEMPTS: u32 = 6;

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
    // The first attempt does not count, because a large transfer may take longer than the deadline before it fails.
    let mut first_failure = None;
    loop {
        let error = match call().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let delay = plan_retry(error, &mut backoff, *first_failure.get_or_insert_with(Instant::now))?;
        tokio::time::sleep(delay).await;
    }
}

/// Logs a failed attempt and returns the delay before the next one, or returns the error if there is none.
fn plan_retry(error: DataError, backoff: &mut ExponentialBackoff, first_failure: Instant) -> Result<Duration, DataError> {
    if !error.is_retryable() || backoff.attempts() + 1 >= MAX_STORE_ATTEMPTS || first_failure.elapsed() >= RETRY_DEADLINE {
        return Err(error);
    }
    let delay = backoff.next_delay();
    let is_shutdown = is_cancelled(&error);
    let error = sheaf_errors::format_error_chain(&error);
    if is_shutdown {
        debug!(%error, "store request cancelled by shutdown");
    } else {
        warn!(code = %DiagnosticCode::StoreUnavailable, %error, tries = backoff.attempts(), pause_ms = delay.as_millis() as u64, "store request failed; retrying");
    }
    Ok(delay)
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
