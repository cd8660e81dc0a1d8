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
    let mut pause = INITIAL_BACKOFF;
    for _ in 1..MAX_ATTEMPTS {
        match tokio::fs::remove_dir_all(directory).await {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => tokio::time::sleep(pause).await,
            other => return ignore_not_found(other),
        }
        pause *= 2;
    }
    ignore_not_found(tokio::fs::remove_dir_all(directory).await)
}

fn ignore_not_found(removed: Result<()>) -> Result<()> {
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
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
        let folder = parent.path().join("query");
        std::fs::create_dir(&folder).unwrap();
        (0..2_000).for_each(|file| std::fs::write(folder.join(file.to_string()), "rows").unwrap());
        let (below, started) = (folder.clone(), std::sync::Arc::new(AtomicBool::new(false)));
        let begun = std::sync::Arc::clone(&started);
        let writer = std::thread::spawn(move || {
            let began = Instant::now();
            while began.elapsed() < Duration::from_millis(100) {
                // Once the directory is gone the write fails, which is also how a canceled task ends.
                let written = std::fs::write(below.join(format!("late-{:?}", began.elapsed())), "rows");
                begun.store(true, Ordering::Release);
                if written.is_err() {
                    return;
                }
            }
        });
        while !started.load(Ordering::Acquire) {
            std::thread::yield_now();
        }
        remove_directory(&folder).await.unwrap();
        writer.join().unwrap();
        assert!(!folder.exists());
        remove_directory(&folder).await.unwrap();
    }
}
