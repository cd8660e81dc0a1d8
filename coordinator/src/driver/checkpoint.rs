//! Training checkpoints, from which a stage resumes with bit-for-bit identical results.
//!
//! ```text
//! step k ready ─▶ write the object ─▶ log the pointer ─▶ delete the previous object
//! ```
//!
//! Small checkpoints are stored inline in the log. Larger ones are objects in their job's directory, so that jobs never
//! share one and it is deleted with the job. If an object is missing or fails its hash check, the stage restarts from
//! the beginning, which takes longer but gives the same model.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sheaf_cluster::durable::{CheckpointRecord, Entry, INLINE_LIMIT, Pointer};
use sheaf_cluster::id::{JobId, Stage};
use sheaf_learn::algorithm::Report;
use sheaf_records::NUMERIC_VERSION;
use sheaf_records::canonical::hash_bytes;
use sheaf_records::documents::join;
use sheaf_records::fault::Fault;
use sheaf_records::retry;
use tokio::sync::watch;
use tracing::warn;

use crate::context::{Context, now};
use crate::crash;
use crate::host::Resume;

/// The checkpoint format version. Increase it whenever older checkpoints could be misread.
const FORMAT: u32 = 2;

/// The progress of a stage: the next step, the reports of earlier steps, and the latest serialized state.
#[derive(Debug, Clone, Default)]
pub struct Position {
    /// The number of the next step.
    pub step: u64,
    /// The reports of the completed steps.
    pub reports: Vec<Vec<Report>>,
    /// The latest serialized state, which is often from an earlier step.
    pub snapshot: Option<Snapshot>,
}

/// Everything needed to resume a stage at one step.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Snapshot {
    /// The number of the next step.
    pub step: u64,
    /// The serialized state before that step.
    pub state: Arc<Vec<u8>>,
    /// The reports of the earlier steps.
    pub reports: Vec<Vec<Report>>,
}

impl Position {
    /// Records a completed step and its report, if any. Returns `true` if `state` provided a new snapshot.
    pub fn advance(&mut self, step: u64, state: Option<Vec<u8>>, report: &[Report]) -> bool {
        self.step = step;
        if !report.is_empty() {
            self.reports.push(report.to_vec());
        }
        let Some(state) = state else { return false };
        self.snapshot = Some(Snapshot { step, state: Arc::new(state), reports: self.reports.clone() });
        true
    }
}

/// Decides when the next checkpoint is due.
///
/// The stage thread polls it after every step and serializes its state only when a checkpoint is due. The
/// [`CheckpointWriter`] reports when the write has finished. At most one checkpoint is in flight.
#[derive(Debug)]
pub struct Due {
    every: Duration,
    times: Mutex<Times>,
}

#[derive(Debug)]
struct Times {
    saved: Instant,
    stepped: Instant,
    busy: bool,
}

impl Due {
    /// Creates a schedule whose first interval starts now.
    pub fn new(every: Duration) -> Self {
        let now = Instant::now();
        Self { every, times: Mutex::new(Times { saved: now, stepped: now, busy: false }) }
    }

    /// Returns whether to checkpoint after the step that just ended.
    ///
    /// A checkpoint is due if another step of the same length would make the unsaved work exceed the interval. After
    /// returning `true`, it returns `false` until [`Self::mark_written`] is called.
    pub fn take(&self) -> bool {
        let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        let took = times.stepped.elapsed();
        times.stepped = Instant::now();
        let due = !times.busy && times.saved.elapsed() + took >= self.every;
        times.busy |= due;
        due
    }

    /// Records that the checkpoint write has finished, successfully or not.
    fn done(&self) {
        let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        (times.saved, times.busy) = (Instant::now(), false);
    }
}

/// The header that precedes the state in a stored checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    format: u32,
    numeric_version: u32,
    step: u64,
    reports: Vec<Vec<Report>>,
}

fn encode(snapshot: Snapshot) -> Vec<u8> {
    let Snapshot { step, state, reports } = snapshot;
    let head = Head { format: FORMAT, numeric_version: NUMERIC_VERSION, step, reports };
    let mut bytes = postcard::to_stdvec(&head).expect("a head holds only types with known lengths");
    bytes.extend_from_slice(&state);
    bytes
}

fn decode(bytes: &[u8]) -> Result<Resume, String> {
    let (head, state) = postcard::take_from_bytes::<Head>(bytes).map_err(|e| format!("it cannot be read: {e}"))?;
    if (head.format, head.numeric_version) != (FORMAT, NUMERIC_VERSION) {
        return Err("it was written by another version of Sheaf".to_owned());
    }
    Ok(Resume { step: head.step, state: Some(state.to_vec()), reports: head.reports })
}

pub(super) fn folder(context: &Context, job: &JobId) -> String {
    join(&context.base, &format!("jobs/{job}/checkpoints"))
}

fn location(context: &Context, job: &JobId, hash: &str) -> String {
    format!("{}/{hash}", folder(context, job))
}

/// Reads a checkpoint. The error is a user-facing explanation of why it cannot be used.
pub async fn load(context: &Context, job: &JobId, record: &CheckpointRecord) -> Result<Resume, String> {
    match &record.state {
        Pointer::Inline(bytes) => decode(bytes),
        Pointer::Object { hash, .. } => {
            let location = location(context, job, hash);
            let bytes = retry::store(|| context.stores.get(&location)).await;
            let bytes = bytes.map_err(|e| sheaf_records::fault::chain(&e))?;
            if hash_bytes(&bytes) != *hash {
                return Err(format!("{location} is corrupt: its content does not match its hash"));
            }
            decode(&bytes)
        }
    }
}

/// Removes all checkpoint objects of a job.
pub async fn forget(context: &Context, job: &JobId) {
    let folder = folder(context, job);
    if let Err(error) = retry::store(|| context.stores.delete_folder(&folder)).await {
        warn!(%job, folder, %error, "could not delete the job's checkpoints");
    }
}

/// Writes checkpoints of one stage.
pub struct Keeper {
    context: Context,
    stage: Stage,
    due: Option<Arc<Due>>,
    /// The hash of the checkpoint object that the log currently points to.
    named: Option<String>,
}

impl Keeper {
    /// Creates a writer. `from` is the checkpoint that the stage resumes from, if any.
    pub fn new(context: Context, stage: Stage, due: Option<Arc<Due>>, from: Option<&CheckpointRecord>) -> Self {
        let named = match from.map(|record| &record.state) {
            Some(Pointer::Object { hash, .. }) => Some(hash.clone()),
            Some(Pointer::Inline(_)) | None => None,
        };
        Self { context, stage, due, named }
    }

    /// Writes a checkpoint for each state that the stage thread serializes. Returns only if writing to the log fails.
    pub async fn keep(mut self, mut position: watch::Receiver<Position>) -> Fault {
        while position.changed().await.is_ok() {
            let Some(snapshot) = position.borrow_and_update().snapshot.clone() else { continue };
            match self.save(snapshot).await {
                Ok(()) => {}
                Err(Trouble::Log(fault)) => return fault.context("write checkpoint"),
                Err(Trouble::Store(why)) => {
                    // The job can continue without this checkpoint. A later step tries again.
                    warn!(job = %self.stage.job, stage = self.stage.number, why, "could not write a checkpoint; a coordinator failure would lose more work than usual");
                }
            }
            self.due.iter().for_each(|due| due.done());
        }
        // The stage does not use checkpoints, or it has ended and its reply is about to arrive.
        std::future::pending().await
    }

    async fn save(&mut self, snapshot: Snapshot) -> Result<(), Trouble> {
        let (began, step) = (Instant::now(), snapshot.step);
        let bytes = Bytes::from(encode(snapshot));
        let size = bytes.len();
        let (state, object) = if size <= INLINE_LIMIT {
            (Pointer::Inline(bytes.to_vec()), None)
        } else {
            let hash = hash_bytes(&bytes);
            let location = location(&self.context, &self.stage.job, &hash);
            let written = retry::store(|| self.context.stores.put_atomic(&location, bytes.clone())).await;
            written.map_err(|e| Trouble::Store(sheaf_records::fault::chain(&e)))?;
            crash::point("after-checkpoint-object");
            (Pointer::Object { hash: hash.clone(), bytes: size as u64 }, Some(hash))
        };
        crash::point("before-pointer");
        let entry = Entry::Checkpoint { job: self.stage.job.clone(), stage: self.stage.number, step, state, now: now() };
        self.context.propose(entry).await.map_err(Trouble::Log)?;
        crash::point("after-pointer");
        self.context.metrics.checkpoint(size, began.elapsed());
        let before = std::mem::replace(&mut self.named, object);
        if let Some(before) = before.filter(|before| self.named.as_ref() != Some(before)) {
            self.remove(&before).await;
        }
        Ok(())
    }

    async fn remove(&self, hash: &str) {
        let location = location(&self.context, &self.stage.job, hash);
        if let Err(error) = retry::store(|| self.context.stores.delete(&location)).await {
            warn!(location, %error, "could not delete a superseded checkpoint; it will be removed when the job ends");
        }
    }
}

/// The reason why a checkpoint was not written.
enum Trouble {
    Store(String),
    Log(Fault),
}

/// The default time between checkpoints. A leader failure loses at most this much work, or one step if that takes
/// longer.
pub const CHECKPOINT_EVERY: Duration = Duration::from_secs(5);

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn snapshot() -> Snapshot {
        let mut position = Position { step: 3, ..Position::default() };
        for step in 4..8 {
            let state = (step < 7).then(|| vec![step as u8; 100]);
            let report = [Report { name: "loss".into(), value: 0.5 / step as f64 }];
            assert_eq!(position.advance(step, state, &report), step < 7);
        }
        assert_eq!((position.step, position.reports.len()), (7, 4));
        position.snapshot.unwrap()
    }

    #[test]
    fn state_and_reports_of_one_step_come_back() {
        let (was, resume) = (snapshot(), decode(&encode(snapshot())).unwrap());
        assert_eq!((resume.step, resume.state), (6, Some(was.state.to_vec())));
        assert_eq!(resume.reports, was.reports);
        assert_eq!(resume.reports.len(), 3);
    }

    #[test]
    fn what_another_version_wrote_is_refused() {
        let mut bytes = encode(snapshot());
        assert!(decode(&bytes[..3]).is_err());
        bytes[0] += 1;
        assert!(decode(&bytes).unwrap_err().contains("another version"));
    }

    #[test]
    fn a_checkpoint_is_due_by_time_and_once() {
        let often = Due::new(Duration::ZERO);
        assert_eq!([often.take(), often.take()], [true, false]);
        often.done();
        assert!(often.take());
        let seldom = Due::new(Duration::from_secs(3600));
        assert!(!seldom.take());
    }
}
