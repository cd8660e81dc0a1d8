//! The commit lock, which serializes the commits to one output location among all processes.
//!
//! A process writes its own file to `_temporary/locks/` and then lists that directory. It holds the lock if it finds no
//! other file, and otherwise withdraws. Of two processes, at least one sees the other, so the store needs consistent
//! listings but no conditional writes.
//!
//! The lock is a lease. Its holder keeps changing its file, and stops working if it has not managed that for half of
//! [`LEASE`]. Others remove a file that has not changed for all of it. No clocks are compared.

use std::collections::BTreeMap;
use std::time::Duration;

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::timestamp::now_ns;
use sheaf_errors::{ExecutionError, ExponentialBackoff};
use tokio::time::{Instant, sleep, timeout_at};

use crate::staging::{TEMPORARY, remove_empty_directories, remove_flag_file};
use crate::target::OutputTarget;

/// The time after which the lock of a dead process is removed.
const LEASE: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 30 });

/// The longest wait for the lock.
const MAX_WAIT: Duration = Duration::from_secs(30 * 60);

/// One process's claim to the lock of a location.
struct CommitLock<'a> {
    stores: &'a StoreRegistry,
    directory: String,
    target: &'a OutputTarget,
    attempt: u64,
}

/// Runs `work` while holding the lock of `location`. If the lock is lost, `work` is dropped, and is called again once the
/// lock is held again.
pub(crate) async fn with_lock<T, F: Future<Output = T>>(
    stores: &StoreRegistry,
    location: &str,
    (target, attempt): (&OutputTarget, u64),
    work: impl Fn() -> F,
) -> Result<T, ExecutionError> {
    // The model test must fail without the lock.
    if cfg!(test) && location.contains("without-lock") {
        return Ok(work().await);
    }
    let lock = CommitLock { stores, directory: format!("{location}/{TEMPORARY}/locks"), target, attempt };
    let run = async {
        let deadline = Instant::now() + MAX_WAIT;
        loop {
            let renewed_at = lock.acquire(deadline).await?;
            tokio::select! {
                // A process that was paused must notice the loss before it does more work.
                biased;
                () = lock.renew_until_lost(renewed_at) => tracing::info!(location, "the commit lock has expired; taking it again"),
                result = work() => return Ok(result),
            }
        }
    };
    let result = run.await;
    match lock.remove(&lock.own_name()).await {
        Ok(()) => remove_empty_directories(stores, &lock.directory).await,
        Err(error) => tracing::info!(location, %error, "the commit lock could not be released, and will expire"),
    }
    result
}

impl CommitLock<'_> {
    fn own_name(&self) -> String {
        self.target.attempt_name(self.attempt)
    }

    async fn write(&self) -> Result<(), DataError> {
        self.stores.put_atomic(&join(&self.directory, &self.own_name()), now_ns().to_string().into()).await
    }

    async fn remove(&self, name: &str) -> Result<(), DataError> {
        remove_flag_file(self.stores, &join(&self.directory, name)).await
    }

    async fn list_claims(&self) -> Result<Vec<String>, DataError> {
        let entries = self.stores.list_entries(&self.directory).await?;
        Ok(entries.into_iter().filter(|entry| entry.bytes > 0).map(|entry| entry.name).collect())
    }

    /// Waits for the lock, and returns the time at which its lease began.
    async fn acquire(&self, deadline: Instant) -> Result<Instant, ExecutionError> {
        let mut backoff = ExponentialBackoff::new(Duration::from_millis(20), LEASE / 30);
        // The content of each other claim, and the time at which it was first seen.
        let mut seen = BTreeMap::new();
        loop {
            if seen.is_empty() {
                let began = Instant::now();
                self.write().await?;
                if self.list_claims().await? == [self.own_name()] && began.elapsed() < LEASE / 3 {
                    return Ok(began);
                }
                self.remove(&self.own_name()).await?;
            }
            sleep(backoff.next_delay()).await;
            let mut previous = std::mem::take(&mut seen);
            for name in self.list_claims().await? {
                let (file, asked_at) = (join(&self.directory, &name), Instant::now());
                let content = match self.stores.get(&file).await {
                    Err(DataError::NotFound { .. }) => continue,
                    content => content?,
                };
                let since =
                    previous.remove(&name).filter(|(old, _)| *old == content).map_or_else(Instant::now, |(_, since)| since);
                // An earlier attempt of the same job belongs to a deposed leader, which its write fence stops.
                let is_deposed = self.target.parse_attempt(&name).is_some_and(|attempt| attempt <= self.attempt);
                if is_deposed || asked_at >= since + LEASE {
                    self.remove(&name).await?;
                } else {
                    seen.insert(name, (content, since));
                }
            }
            if Instant::now() >= deadline {
                let holders = seen.into_keys().collect::<Vec<_>>().join(", ");
                let (directory, minutes) = (&self.directory, MAX_WAIT.as_secs() / 60);
                return Err(ExecutionError::internal(format!(
                    "the lock {directory} was not free within {minutes} minutes; wait for the jobs that hold it ({holders}), and retry"
                )));
            }
        }
    }

    /// Renews the lease, and returns when it can no longer be relied on.
    async fn renew_until_lost(&self, mut renewed_at: Instant) {
        loop {
            sleep(LEASE / 10).await;
            let (began, limit) = (Instant::now(), renewed_at + LEASE / 2);
            if began >= limit {
                return;
            }
            match timeout_at(limit, self.write()).await {
                Ok(Ok(())) if Instant::now() < limit => renewed_at = began,
                Ok(Err(error)) => tracing::debug!(%error, "the commit lock could not be renewed"),
                Ok(Ok(())) | Err(_) => return,
            }
        }
    }
}
