//! Wrappers around the Python calls of one stage.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{ShardRow, UserCodeHost, UserCodeReply, UserCodeRequest, UserCodeRunner, UserCodeScope};
use tokio_util::sync::CancellationToken;

use super::row_keys::RowKeyReader;

/// Rejects the calls of a closed stage, whose compute threads cannot be interrupted otherwise.
#[derive(Debug)]
pub(crate) struct StageCalls {
    pub(crate) host: Arc<dyn UserCodeHost>,
    pub(crate) closed: CancellationToken,
}

impl UserCodeHost for StageCalls {
    fn call(&self, scope: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        match self.closed.is_cancelled() {
            true => Err(UserCodeError::Unavailable("the stage has been closed".to_owned())),
            false => self.host.call(scope, request),
        }
    }
}

/// Records the first failed call of a step, because an algorithm's partial cannot express that it should be retried. The
/// step's later calls fail at once, so that it waits for at most one timeout.
#[derive(Debug)]
pub(crate) struct AlgorithmCalls {
    runner: UserCodeRunner,
    /// It is absent in a job without Python code.
    keys: Option<RowKeyReader>,
    failure: Mutex<Option<UserCodeError>>,
    failure_count: AtomicU64,
}

impl AlgorithmCalls {
    pub(crate) fn new(runner: UserCodeRunner, keys: Option<RowKeyReader>) -> Self {
        Self { runner, keys, failure: Mutex::default(), failure_count: AtomicU64::new(0) }
    }

    /// Removes and returns the failure. If there is one, the step's partials must be discarded.
    pub(crate) fn take_failure(&self) -> Option<UserCodeError> {
        self.lock_failure().take()
    }

    /// Returns the number of calls that have failed in all steps.
    pub(crate) fn count_failures(&self) -> u64 {
        self.failure_count.load(Ordering::Relaxed)
    }

    fn lock_failure(&self) -> MutexGuard<'_, Option<UserCodeError>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UserCodeHost for AlgorithmCalls {
    fn call(&self, _scope: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        let earlier_failure = self.lock_failure().clone();
        earlier_failure.map_or_else(|| self.runner.call(request), Err).map_err(|error| {
            self.failure_count.fetch_add(1, Ordering::Relaxed);
            self.lock_failure().get_or_insert(error).clone()
        })
    }

    fn describe_row(&self, row: ShardRow) -> Option<String> {
        self.keys.as_ref()?.describe(row)
    }
}
