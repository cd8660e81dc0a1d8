//! What jobs and cleaners tell each other through the store, so that cleaning needs no coordinator.
//!
//! A job names the documents that are read when it is shown. While it runs it needs all that it writes, and writes anew what is
//! there already: so nothing is removed that is younger than the oldest running job. A cleaner puts up a sign before it looks
//! at a document's time for the last time; who has written anew waits until the signs are gone, and sees whether it is still there.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::fault::Fault;
use crate::shelf::Shelf;

/// The file of [`Needs`] in a job's folder.
pub const NEEDS: &str = "needs.json";
/// The file of [`Running`], there from a job's start to its end.
pub const RUNNING: &str = "running.json";
/// The folder of the signs.
pub(crate) const SIGNS: &str = "cleaning";
/// A cleaner begins no removal under a sign that is older.
pub(crate) const SIGN_HOLDS: Duration = Duration::from_secs(1);
/// A sign that stands for so long is that of a dead one.
const SIGN_IS_LEFT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// The documents by which a coordinator remembers a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct Needs {
    /// Their hashes: its order, and its result.
    pub documents: Vec<String>,
    /// It neither waits nor runs.
    pub ended: bool,
}

/// A job is under way.
#[derive(Debug, Serialize, Deserialize)]
pub struct Running {
    /// It goes on when its coordinator is started again, however late.
    pub durable: bool,
}

/// Waits until the signs that stand now are gone.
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
