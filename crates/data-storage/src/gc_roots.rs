//! Garbage collection roots, and the protocol that lets collection run concurrently with jobs without a coordinator.
//!
//! A *document* is a content-addressed file in the store's `objects/` directory. Each job lists the documents that are
//! needed to display it. A running job also needs every document that it writes, and it rewrites those that already
//! exist. The collector therefore removes nothing that is newer than the oldest running job.
//!
//! Before it checks a document's modification time for the last time, the collector creates a marker file. A writer
//! that has rewritten a document waits until the current markers are gone, and then verifies that the document still
//! exists. Instead of a large document, the writer may rewrite an empty file beside it, whose time then counts too.
//!
//! The file and directory names below are part of the store's format.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;

use crate::json_store::JsonStore;
use crate::process_identity::ProcessIdentity;

/// The name of the [`JobGcRoots`] file in a job's directory.
pub const ROOTS_FILE: &str = "needs.json";
/// The name of the [`RunningMarker`] file, which exists from the start of a job to its end.
pub const RUNNING_FILE: &str = "running.json";
/// The size from which a document may have a file `HASH.used`, which records when it was last reused.
pub const LARGE_DOCUMENT_BYTES: u64 = 4 << 20;
/// The end of that file's name.
pub const REUSED_SUFFIX: &str = ".used";
/// The directory of the collector's marker files.
pub const GC_MARKER_DIR: &str = "cleaning";
/// The collector starts no removal under a marker that is older than this.
pub const GC_MARKER_VALIDITY: Duration = Duration::from_secs(1);
/// A marker that remains for this long is assumed to belong to a dead collector.
const GC_MARKER_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which a writer checks whether a marker is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The documents that a coordinator needs in order to display a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobGcRoots {
    /// The hashes of the job's request and result.
    pub documents: Vec<String>,
    /// Whether the job has finished.
    #[serde(rename = "ended")]
    pub finished: bool,
    /// The ID of the cluster that accepted the job, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// Marks a job as running.
#[derive(Debug, Serialize, Deserialize)]
pub struct RunningMarker {
    /// Whether the job resumes when its coordinator restarts, however much later that is.
    pub durable: bool,
    /// The ID of the cluster that runs the job, if it has one. After a restore, another cluster has accepted the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The process with which a job dies if it is not durable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<ProcessIdentity>,
}

/// Waits until the GC markers that currently exist are gone, and removes those that time out.
pub async fn wait_for_collectors(store: &JsonStore) -> Result<(), ExecutionError> {
    let (markers, wait_start) = (store.list(GC_MARKER_DIR).await?, Instant::now());
    for marker in markers.iter().map(|marker| format!("{GC_MARKER_DIR}/{}", marker.name)) {
        while store.read_bytes(&marker).await?.is_some() && wait_start.elapsed() < GC_MARKER_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        store.remove(&marker).await?;
    }
    Ok(())
}
