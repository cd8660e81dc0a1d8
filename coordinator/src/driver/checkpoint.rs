//! Training checkpoints, from which a stage resumes with bit-for-bit identical results.
//!
//! ```text
//! step k ready ─▶ write the object ─▶ log the pointer ─▶ delete the previous object
//! ```
//!
//! Small checkpoints are stored inline in the log. Larger ones are objects in their job's directory, so that jobs never
//! share one and it is deleted with the job. If an object is missing or fails its hash check, the stage restarts from
//! the beginning, which takes longer but gives the same model.
//!
//! An object is named `HASH-STAGE-EPOCH`, so a deposed leader cannot delete one that its successor wrote. Older
//! releases named it `HASH`.
//!
//! The checkpoints of a module's training have a *key*. They are always objects, and [`kept_training`] keeps them for a
//! retry.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::id::{JobId, StageId};
use sheaf_cluster_scheduler::replicated_state::{
    CheckpointLocation, CheckpointRecord, ClusterLogEntry, MAX_INLINE_CHECKPOINT_BYTES,
};
use sheaf_data_storage::documents::join;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_numeric::version::NUMERIC_VERSION;
use tokio::sync::watch;
use tracing::warn;

use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::crash;
use crate::driver::stage_aggregator::ResumePoint;
use crate::jobs::kept_training;
use crate::stages::aggregator_handle::{AggregatorCommand, StageAggregator};
use crate::stages::stage_progress::{CheckpointSchedule, StagePosition, StageSnapshot};

/// The checkpoint format version. Increase it whenever older checkpoints could be misread.
const FORMAT: u32 = 3;

/// The header that precedes the state in a stored checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct CheckpointHeader {
    format: u32,
    numeric_version: u32,
    step: u64,
    reports: Vec<Vec<ProgressMetric>>,
}

fn encode(snapshot: StageSnapshot) -> Vec<u8> {
    let StageSnapshot { step, state, reports } = snapshot;
    let header = CheckpointHeader { format: FORMAT, numeric_version: NUMERIC_VERSION, step, reports };
    let mut bytes = postcard::to_vec(&header).expect("a checkpoint header contains only types with known lengths");
    bytes.extend_from_slice(&state);
    bytes
}

fn decode(bytes: &[u8]) -> Result<ResumePoint, String> {
    let (header, state) = postcard::take_from_bytes::<CheckpointHeader>(bytes)
        .map_err(|_| "it cannot be read: its header is truncated or corrupt".to_owned())?;
    if (header.format, header.numeric_version) != (FORMAT, NUMERIC_VERSION) {
        return Err("it was written by another version of Sheaf".to_owned());
    }
    Ok(ResumePoint { step: header.step, state: Some(state.to_vec()), reports: header.reports })
}

pub(super) fn checkpoint_directory(context: &CoordinatorContext, job: &JobId) -> String {
    join(&context.store_root, &format!("jobs/{job}/checkpoints"))
}

fn location(context: &CoordinatorContext, job: &JobId, name: &str) -> String {
    let has_key = name.split('-').count() == 4;
    match has_key {
        true => join(&context.store_root, &format!("{}/{name}", kept_training::checkpoint_directory(&job.0))),
        false => format!("{}/{name}", checkpoint_directory(context, job)),
    }
}

/// Returns whether the content of an object has the hash that its name starts with.
fn matches_name(bytes: &[u8], name: &str) -> bool {
    hash_bytes(bytes) == name.split_once('-').map_or(name, |(hash, _)| hash)
}

/// Verifies and decodes the content of an object.
pub(super) fn decode_object(bytes: &[u8], name: &str) -> Result<ResumePoint, String> {
    if !matches_name(bytes, name) {
        return Err(format!("{name} is corrupt: its content does not match its hash"));
    }
    decode(bytes)
}

/// Reads a checkpoint. The error is a user-facing explanation of why it cannot be used.
pub async fn load(context: &CoordinatorContext, job: &JobId, record: &CheckpointRecord) -> Result<ResumePoint, String> {
    match &record.state {
        CheckpointLocation::Inline(bytes) => decode(bytes),
        CheckpointLocation::Object { hash: name, .. } => {
            let location = location(context, job, name);
            let bytes = context.execution.stores.get(&location).await;
            let bytes = bytes.map_err(|e| sheaf_errors::format_error_chain(&e))?;
            decode_object(&bytes, name)
        }
    }
}

/// Writes checkpoints of one stage.
pub struct CheckpointWriter {
    context: CoordinatorContext,
    stage: StageId,
    schedule: Option<Arc<CheckpointSchedule>>,
    key: Option<String>,
    /// The name of the checkpoint object that the log currently points to.
    current_object: Option<String>,
}

impl CheckpointWriter {
    /// Creates a writer. `resumed_from` is the checkpoint that the stage resumes from, if any.
    pub fn new(
        context: CoordinatorContext,
        stage: StageId,
        schedule: Option<Arc<CheckpointSchedule>>,
        key: Option<String>,
        resumed_from: Option<&CheckpointRecord>,
    ) -> Self {
        let current_object = match resumed_from.map(|record| &record.state) {
            Some(CheckpointLocation::Object { hash, .. }) => Some(hash.clone()),
            Some(CheckpointLocation::Inline(_)) | None => None,
        };
        Self { context, stage, schedule, key, current_object }
    }

    /// Writes a checkpoint for each state that the stage thread serializes. Returns only if writing to the log fails or
    /// the term has ended.
    pub async fn run(mut self, mut position: watch::Receiver<StagePosition>, aggregator: StageAggregator) -> ExecutionError {
        while position.changed().await.is_ok() {
            let Some(snapshot) = position.borrow_and_update().snapshot.clone() else { continue };
            let state = Arc::clone(&snapshot.state);
            match self.save(snapshot).await {
                Ok(()) => aggregator.send(AggregatorCommand::Checkpointed(state)),
                Err(CheckpointError::Log(error)) => return error.context("write checkpoint"),
                Err(CheckpointError::Store(reason)) => {
                    if self.context.has_term_ended().await {
                        return ExecutionError::internal(reason);
                    }
                    // The job can continue without this checkpoint. A later step tries again.
                    warn!(code = %DiagnosticCode::RecordNotSaved, job = %self.stage.job, stage = self.stage.number, reason, "could not write a checkpoint; a coordinator failure would lose more work than usual");
                }
            }
            self.schedule.iter().for_each(|schedule| schedule.mark_written());
        }
        // The stage does not use checkpoints, or it has ended and its reply is about to arrive.
        std::future::pending().await
    }

    async fn save(&mut self, snapshot: StageSnapshot) -> Result<(), CheckpointError> {
        let (start, step) = (Instant::now(), snapshot.step);
        let bytes = Bytes::from(encode(snapshot));
        let size = bytes.len();
        let (state, object) = if size <= MAX_INLINE_CHECKPOINT_BYTES && self.key.is_none() {
            (CheckpointLocation::Inline(bytes.to_vec()), None)
        } else {
            let suffix = self.key.as_ref().map_or_else(String::new, |key| format!("-{key}"));
            let name = format!("{}-{}-{}{suffix}", hash_bytes(&bytes), self.stage.number, self.context.epoch);
            let location = location(&self.context, &self.stage.job, &name);
            let result = self.context.execution.stores.put_atomic(&location, bytes.clone()).await;
            result.map_err(|e| CheckpointError::Store(sheaf_errors::format_error_chain(&e)))?;
            crash::crash_point("after-checkpoint-object");
            (CheckpointLocation::Object { hash: name.clone(), bytes: size as u64 }, Some(name))
        };
        crash::crash_point("before-pointer");
        let entry =
            ClusterLogEntry::Checkpoint { job: self.stage.job.clone(), stage: self.stage.number, step, state, now: now() };
        self.context.propose(entry).await.map_err(CheckpointError::Log)?;
        crash::crash_point("after-pointer");
        self.context.metrics.record_checkpoint(size, start.elapsed());
        let previous_object = std::mem::replace(&mut self.current_object, object);
        if let Some(previous_object) =
            previous_object.filter(|previous_object| self.current_object.as_ref() != Some(previous_object))
        {
            self.remove(&previous_object).await;
        }
        Ok(())
    }

    async fn remove(&self, name: &str) {
        let location = location(&self.context, &self.stage.job, name);
        let result = self.context.execution.stores.delete(&location).await.map_err(ExecutionError::from);
        let message = "could not delete a superseded checkpoint; it will be removed when the job ends";
        self.context.warn_unless_term_ended(&self.stage.job, DiagnosticCode::CleanupFailed, message, result).await;
    }
}

/// The reason why a checkpoint was not written.
enum CheckpointError {
    Store(String),
    Log(ExecutionError),
}

/// The default time between checkpoints. A leader failure loses at most this much work, or one step if that takes
/// longer.
pub const DEFAULT_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn snapshot() -> StageSnapshot {
        let mut position = StagePosition { step: 3, ..StagePosition::default() };
        let report = |step: u64| [ProgressMetric { name: "loss".into(), value: 0.5 / step as f64 }];
        (4..7).for_each(|step| position.advance(step, &report(step)));
        // A step loop ends before the state from which it started arrives.
        position.reports.push(report(7).to_vec());
        position.take_snapshot(vec![6; 100]);
        position.advance(7, &[]);
        assert_eq!((position.step, position.reports.len()), (7, 4));
        position.snapshot.unwrap()
    }

    #[test]
    fn checkpoint_round_trips_state_and_reports() {
        let (original, resume) = (snapshot(), decode(&encode(snapshot())).unwrap());
        assert_eq!((resume.step, resume.state), (6, Some(original.state.to_vec())));
        assert_eq!(resume.reports, original.reports);
        assert_eq!(resume.reports.len(), 3);
    }

    #[test]
    fn objects_are_verified_under_current_and_released_names() {
        for name in [hash_bytes(b"state"), format!("{}-30000-7", hash_bytes(b"state"))] {
            assert!(matches_name(b"state", &name) && !matches_name(b"stale", &name), "{name}");
        }
    }

    #[test]
    fn checkpoint_from_another_version_is_rejected() {
        let mut bytes = encode(snapshot());
        assert!(decode(&bytes[..3]).is_err());
        bytes[0] += 1;
        assert!(decode(&bytes).unwrap_err().contains("another version"));
    }

    #[test]
    fn checkpoint_is_due_after_the_interval_and_only_one_is_in_flight() {
        let always_due = CheckpointSchedule::new(Duration::ZERO);
        assert_eq!([always_due.claim_if_due(), always_due.claim_if_due()], [true, false]);
        always_due.mark_written();
        assert!(always_due.claim_if_due());
        let hourly = CheckpointSchedule::new(Duration::from_secs(3600));
        assert!(!hourly.claim_if_due());
    }
}
