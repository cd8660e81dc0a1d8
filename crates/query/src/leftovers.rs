//! Removing what a query wrote while its last writers still end: one that was stopped finishes the call that it is in, and may
//! make a file in a folder that is just being emptied.

use std::io::{ErrorKind, Result};
use std::path::Path;
use std::time::Duration;

/// First pause before another attempt; each next one is twice as long.
const PAUSE: Duration = Duration::from_millis(10);
/// Attempts: some five seconds in all.
const ATTEMPTS: u32 = 10;

/// Removes a folder with all that lies in it; none there is as good.
pub(super) async fn remove(folder: &Path) -> Result<()> {
    let mut pause = PAUSE;
    for _ in 1..ATTEMPTS {
        match tokio::fs::remove_dir_all(folder).await {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => tokio::time::sleep(pause).await,
            other => return gone(other),
        }
        pause *= 2;
    }
    gone(tokio::fs::remove_dir_all(folder).await)
}

fn gone(removed: Result<()>) -> Result<()> {
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Instant;

    use super::*;

    #[tokio::test]
    async fn a_folder_goes_though_somebody_still_writes_there() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("query");
        std::fs::create_dir(&folder).unwrap();
        (0..2_000).for_each(|file| std::fs::write(folder.join(file.to_string()), "rows").unwrap());
        let (below, started) = (folder.clone(), std::sync::Arc::new(AtomicBool::new(false)));
        let begun = std::sync::Arc::clone(&started);
        let writer = std::thread::spawn(move || {
            let began = Instant::now();
            while began.elapsed() < Duration::from_millis(100) {
                // The folder may be gone already: so ends a task that was stopped.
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
        remove(&folder).await.unwrap();
        writer.join().unwrap();
        assert!(!folder.exists());
        remove(&folder).await.unwrap();
    }
}
