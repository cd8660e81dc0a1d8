//! Garbage collection roots, and the protocol that lets collection run concurrently with jobs without a coordinator.
//!
//! Each job lists the documents that are needed to display it. A running job also needs every document that it writes,
//! and it rewrites those that already exist. The collector therefore removes nothing that is newer than the oldest
//! running job.
//!
//! Before it checks a document's modification time for the last time, the collector creates a marker file. A writer
//! that has rewritten a document waits until the current markers are gone, and then verifies that the document still
//! exists.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::fault::Fault;
use crate::shelf::Shelf;

/// The name of the [`JobGcRoots`] file in a job's directory.
pub const NEEDS: &str = "needs.json";
/// The name of the [`RunningMarker`] file, which exists from the start of a job to its end.
pub const RUNNING: &str = "running.json";
/// The directory of the collector's marker files.
pub(crate) const SIGNS: &str = "cleaning";
/// The collector starts no removal under a marker that is older than this.
pub(crate) const SIGN_HOLDS: Duration = Duration::from_secs(1);
/// A marker that remains for this long is assumed to belong to a dead collector.
const SIGN_IS_LEFT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// The documents that a coordinator needs in order to display a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct Needs {
    /// The hashes of the job's request and result.
    pub documents: Vec<String>,
    /// Whether the job has finished.
    pub ended: bool,
}

/// Marks a job as running.
#[derive(Debug, Serialize, Deserialize)]
pub struct Running {
    /// Whether the job resumes when its coordinator restarts, however much later that is.
    pub durable: bool,
}

/// Waits until the GC markers that currently exist are gone, and removes those that time out.
pub(crate) async fn outwait_cleaners(shelf: &Shelf) -> Result<(), Fault> {
    let (signs, began) = (shelf.list(SIGNS).await?, Instant::now());
    for sign in signs.iter().map(|sign| format!("{SIGNS}/{}", sign.name)) {
        while shelf.bytes(&sign).await?.is_some() && began.elapsed() < SIGN_IS_LEFT {
            tokio::time::sleep(PAUSE).await;
        }
        shelf.remove(&sign).await?;
    }
    Ok(())
}
