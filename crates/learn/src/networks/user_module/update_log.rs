//! The update log of synchronous training: a snapshot in the store, and the summed gradient of every later step.
//!
//! A subprocess applies the updates that its replica lacks, which is usually only the last one. The newest updates are
//! part of the algorithm's state. From time to time, a worker *compacts* the log: it moves them to a *segment* in the
//! store, or it stores a new snapshot. When that happens depends on the cluster, and never changes a result.
//!
//! The starts and ends of epochs can be updates too, and count as steps here. The name of every blob starts with its
//! first step.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::BlobStore;
use sheaf_learn_core::program::{decode, encode};

use super::gradients::GradientChunk;
use super::step_options::UpdateSettings;

/// The size at which the recent updates are stored if the coordinator sends them with every step.
const MAX_SENT_BYTES: usize = 512 << 10;
/// The same in a step loop. With one more gradient, they must stay below the limit for the state of a loop.
const MAX_LEASED_BYTES: usize = 32 << 20;
/// A step loop stores this many updates already at [`MIN_SEGMENT_BYTES`], so that it returns a small state.
const SEGMENT_UPDATES: usize = 32;
const MIN_SEGMENT_BYTES: usize = 4 << 20;
/// A snapshot replaces updates that are this many times as large as the parameters.
const SNAPSHOT_RATIO: usize = 8;
/// The largest number of updates that a new replica must apply.
const MAX_UPDATES: u64 = 1_024;

/// The input of one optimizer step.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModuleUpdate {
    pub settings: UpdateSettings,
    pub chunks: Vec<GradientChunk>,
}

/// A way to shorten the part of the log that is in the algorithm's state.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum LogCompaction {
    Segment,
    Snapshot,
}

/// Determines the weights and the optimizer's state after some steps.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct UpdateLog {
    /// The number of steps before the snapshot. With 0, it is the newly constructed module, which is not stored.
    pub snapshot_step: u64,
    /// The step after each segment.
    segment_ends: Vec<u64>,
    recent: Vec<Arc<ModuleUpdate>>,
    /// The size of all updates since the snapshot.
    bytes: usize,
}

/// Returns the name of a chunk of a snapshot.
pub fn name_snapshot_chunk(step: u64, index: usize) -> String {
    format!("{step}-snapshot-{index}")
}

fn name_segment(start: u64, end: u64) -> String {
    format!("{start}-updates-{end}")
}

impl UpdateLog {
    pub fn from_snapshot(snapshot_step: u64) -> Self {
        Self { snapshot_step, ..Self::default() }
    }

    /// Returns the first step of a segment. The recent updates follow the last one.
    fn find_segment_start(&self, segment: usize) -> u64 {
        self.segment_ends[..segment].last().copied().unwrap_or(self.snapshot_step)
    }

    /// Returns the number of steps since the start of the training.
    pub fn end_step(&self) -> u64 {
        self.find_segment_start(self.segment_ends.len()) + self.recent.len() as u64
    }

    /// Returns the compaction that should accompany the next step.
    pub fn choose_compaction(&self, parameter_bytes: usize, is_leased: bool) -> Option<LogCompaction> {
        let chunks = self.recent.iter().flat_map(|update| &update.chunks);
        let limit = match is_leased {
            true if self.recent.len() >= SEGMENT_UPDATES => MIN_SEGMENT_BYTES,
            true => MAX_LEASED_BYTES,
            false => MAX_SENT_BYTES,
        };
        let is_full = chunks.map(|chunk| chunk.inline_bytes().len()).sum::<usize>() >= limit;
        let is_large = self.bytes >= limit.max(SNAPSHOT_RATIO * parameter_bytes);
        if is_large || self.end_step() - self.snapshot_step >= MAX_UPDATES {
            return Some(LogCompaction::Snapshot);
        }
        is_full.then_some(LogCompaction::Segment)
    }

    /// Records a step, and the compaction that a worker has done before it.
    pub fn append(&mut self, compaction: Option<LogCompaction>, update: ModuleUpdate) {
        let step = self.end_step();
        match compaction {
            Some(LogCompaction::Segment) => {
                self.segment_ends.push(step);
                self.recent.clear();
            }
            Some(LogCompaction::Snapshot) => *self = Self::from_snapshot(step),
            None => {}
        }
        self.bytes += update.chunks.iter().map(GradientChunk::size).sum::<usize>();
        self.recent.push(Arc::new(update));
    }

    pub fn write_segment(&self, store: &dyn BlobStore) -> Result<(), LearnError> {
        let start = self.find_segment_start(self.segment_ends.len());
        store.write_temporary(&name_segment(start, self.end_step()), encode(&self.recent))
    }

    /// Returns the updates from a step to the end of its segment.
    pub fn read_updates(&self, store: &dyn BlobStore, step: u64) -> Result<Vec<Arc<ModuleUpdate>>, LearnError> {
        if !(self.snapshot_step..self.end_step()).contains(&step) {
            return Err(LearnError::Data(format!("the update log has no step {step}")));
        }
        let segment = self.segment_ends.partition_point(|end| *end <= step);
        let start = self.find_segment_start(segment);
        let updates: Vec<Arc<ModuleUpdate>> = match self.segment_ends.get(segment) {
            Some(end) => decode("segment of the update log", (*store.read_temporary(&name_segment(start, *end))?).as_ref())?,
            None => self.recent.clone(),
        };
        Ok(updates.into_iter().skip((step - start) as usize).collect())
    }

    /// Removes the blobs before the snapshot, except for an earlier snapshot that is still needed.
    pub fn remove_earlier_blobs(&self, store: &dyn BlobStore, kept_snapshot: Option<u64>) -> Result<(), LearnError> {
        if self.snapshot_step == 0 {
            return Ok(());
        }
        store.remove_temporaries(&|name: &str| {
            let step = name.split_once('-').and_then(|(step, _)| step.parse::<u64>().ok());
            let is_kept = step == kept_snapshot && name.contains("-snapshot-");
            !is_kept && step.is_some_and(|step| step < self.snapshot_step)
        })
    }
}
