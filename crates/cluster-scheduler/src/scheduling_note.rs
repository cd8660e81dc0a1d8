//! Scheduling notes: human-readable records of worker losses, joins, speculative leases, retries and suspect shards.
//!
//! The scheduler emits them along with its other commands. They go to the job's log, so that its history can be
//! explained later.

use std::fmt;
use std::ops::Range;

use crate::id::{StageId, Step, WorkerId};

/// The kind of a [`SchedulingNote`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchedulingNoteKind {
    /// A worker was lost.
    Lost,
    /// A worker started draining.
    Draining,
    /// A worker is preloading shards to join a running stage, or has finished doing so.
    Joining,
    /// Shards were assigned to different workers than in the previous step.
    Moved,
    /// A straggler's shards are being executed speculatively on other workers.
    Speculated,
    /// A worker's share of shards changed because of its measured throughput.
    ThroughputChanged,
    /// A shard failed or was returned, and is being retried.
    Retried,
    /// A worker was excluded from the job after a worker-local failure.
    Excluded,
    /// A shard is suspected of crashing its workers and runs in isolation.
    Suspected,
}

impl SchedulingNoteKind {
    /// Returns the machine-readable name of this kind, which appears in job logs and metric labels.
    ///
    /// The names are kept for compatibility, so some of them differ from the variant names.
    pub fn name(self) -> &'static str {
        match self {
            SchedulingNoteKind::Lost => "lost",
            SchedulingNoteKind::Draining => "leaving",
            SchedulingNoteKind::Joining => "joining",
            SchedulingNoteKind::Moved => "moved",
            SchedulingNoteKind::Speculated => "doubled",
            SchedulingNoteKind::ThroughputChanged => "paced",
            SchedulingNoteKind::Retried => "retried",
            SchedulingNoteKind::Excluded => "set aside",
            SchedulingNoteKind::Suspected => "suspected",
        }
    }
}

/// A record of a scheduling event in a stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchedulingNote {
    /// The stage.
    pub stage: StageId,
    /// The current or most recent step.
    pub step: Option<Step>,
    /// The worker concerned, if any.
    pub worker: Option<WorkerId>,
    /// The shards concerned.
    pub shards: Vec<Range<u32>>,
    /// The kind of event.
    pub kind: SchedulingNoteKind,
    /// A one-sentence description for the job's log.
    pub text: String,
}

/// Formats shard ranges as `shards 4..9, 12, 20..23`. A long list is truncated and followed by the total number of
/// shards.
pub struct DisplayShards<'a>(pub &'a [Range<u32>]);

/// Maximum number of ranges that are listed.
const MAX_LISTED_RANGES: usize = 6;

impl fmt::Display for DisplayShards<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_single_shard = matches!(self.0, [range] if range.len() == 1);
        f.write_str(if is_single_shard { "shard " } else { "shards " })?;
        for (index, range) in self.0.iter().take(MAX_LISTED_RANGES).enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            match range.len() {
                1 => write!(f, "{comma}{}", range.start)?,
                _ => write!(f, "{comma}{}..{}", range.start, range.end)?,
            }
        }
        if self.0.len() > MAX_LISTED_RANGES {
            let total: usize = self.0.iter().map(ExactSizeIterator::len).sum();
            write!(f, " and others, {total} in total")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::single_range_in_vec_init, reason = "lists of ranges are meant")]

    use super::*;

    #[test]
    fn shard_ranges_are_formatted_and_truncated() {
        assert_eq!(DisplayShards(&[4..5]).to_string(), "shard 4");
        assert_eq!(DisplayShards(&[4..9, 12..13]).to_string(), "shards 4..9, 12");
        let ranges: Vec<_> = (0..8).map(|i| i * 4..i * 4 + 2).collect();
        assert_eq!(
            DisplayShards(&ranges).to_string(),
            "shards 0..2, 4..6, 8..10, 12..14, 16..18, 20..22 and others, 16 in total"
        );
    }
}
