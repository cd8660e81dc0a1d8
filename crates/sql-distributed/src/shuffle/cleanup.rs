//! Shuffle directory cleanup, with retries.
//!
//! A canceled task still finishes its current call, and may create a file in a directory that is being removed.

use std::io::{ErrorKind, Result};
use std::path::Path;
use std::time::Duration;

/// Delay before the first retry. It doubles with each further attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// Maximum number of attempts, which take about five seconds in total.
const MAX_ATTEMPTS: u32 = 10;

/// Removes a directory recursively. Succeeds if it does not exist.
pub(crate) async fn remove_directory(directory: &Path) -> Result<()> {
    let mut backoff = INITIAL_BACKOFF;
    for _ in 1..MAX_ATTEMPTS {
        match tokio::fs::remove_dir_all(directory).await {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => tokio::time::sleep(backoff).await,
            other => return ignore_not_found(other),
        }
        backoff *= 2;
    }
    ignore_not_found(tokio::fs::remove_dir_all(directory).await)
}

fn ignore_not_found(result: Result<()>) -> Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Instant;

    use super::*;

    #[tokio::test]
    async fn a_directory_is_removed_despite_a_concurrent_writer() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("query");
        std::fs::create_dir(&directory).unwrap();
        (0..2_000).for_each(|file| std::fs::write(directory.join(file.to_string()), "rows").unwrap());
        let (writer_directory, started) = (directory.clone(), std::sync::Arc::new(AtomicBool::new(false)));
        let writer_started = std::sync::Arc::clone(&started);
        let writer = std::thread::spawn(move || {
            let start = Instant::now();
            while start.elapsed() < Duration::from_millis(100) {
                // Once the directory is gone the write fails, which is also how a canceled task ends.
                let written = std::fs::write(writer_directory.join(format!("late-{:?}", start.elapsed())), "rows");
                writer_started.store(true, Ordering::Release);
                if written.is_err() {
                    return;
                }
            }
        });
        while !started.load(Ordering::Acquire) {
            std::thread::yield_now();
        }
        remove_directory(&directory).await.unwrap();
        writer.join().unwrap();
        assert!(!directory.exists());
        remove_directory(&directory).await.unwrap();
    }
}
