//! Stage plans and stage progress, and helpers for lists of shard ranges.
//!
//! A stage is one part of a job, which runs over a set of shards (fixed ranges of rows). Its [`StagePlan`] tells the
//! scheduler how the shards may be divided into *leases*, the assignments to workers. Leases are cut between *load
//! units*, the groups of shards that a worker reads together, unless that would leave workers idle.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::id::{StageId, Step};

/// The shards of a stage, and the constraints on how they are distributed among workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StagePlan {
    /// Number of shards (or tasks).
    pub shards: u32,
    /// The shards at which a lease may start: the first shard of each load unit, in ascending order.
    ///
    /// 0 and `shards` are always boundaries, whether or not they are listed. An empty list makes the whole stage one
    /// lease.
    pub boundaries: Vec<u32>,
    /// The first row of each shard, followed by the number of rows. If it is empty, the shards count as equally large.
    pub row_offsets: Vec<u64>,
    /// The cache affinity key, which identifies the encoded data. Workers get the shards that they held in an earlier
    /// stage with the same key, so that they can reuse their caches.
    pub affinity_key: Option<u64>,
    /// Whether several workers may share a load unit when there are fewer units than workers.
    pub can_divide_units: bool,
    /// Maximum number of workers, or `None` to use all of them.
    pub max_workers: Option<u32>,
    /// Whether two attempts of a shard must give the same result, so that a difference fails the job.
    pub is_deterministic: bool,
    /// The name of the phase that the stage belongs to. If it is empty, messages refer to the stage by its number.
    pub phase: String,
}

/// The reason why a [`StagePlan`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The boundaries are not strictly increasing.
    #[error("lease boundaries must be strictly increasing, but {after} follows {before}")]
    NotIncreasing {
        /// A boundary.
        before: u32,
        /// The next boundary, which is not greater than `before`.
        after: u32,
    },
    /// A boundary lies outside the dataset.
    #[error("lease boundary {boundary} lies beyond the {shards} shards of the stage")]
    OutOfRange {
        /// The boundary.
        boundary: u32,
        /// Number of shards.
        shards: u32,
    },
    /// `max_workers` is 0.
    #[error("a stage limited to 0 workers can never run; omit the limit or set it to at least 1")]
    NoWorkers,
}

impl StagePlan {
    /// Creates a plan for the shards of a dataset whose load units start at `boundaries`.
    pub fn shards(shards: u32, boundaries: Vec<u32>, affinity_key: Option<u64>) -> Self {
        Self {
            shards,
            boundaries,
            row_offsets: Vec::new(),
            affinity_key,
            can_divide_units: false,
            max_workers: None,
            is_deterministic: true,
            phase: String::new(),
        }
    }

    /// Creates a plan for `count` one-off tasks, each of which can run on any worker.
    pub fn tasks(count: u32) -> Self {
        Self::shards(count, (0..count).collect(), None)
    }

    /// Creates a plan for a single task on a single worker.
    pub fn one_task() -> Self {
        Self { max_workers: Some(1), ..Self::shards(1, Vec::new(), None) }
    }

    /// Sets the name of the phase that the stage belongs to.
    #[must_use]
    pub fn with_phase(self, phase: impl Into<String>) -> Self {
        Self { phase: phase.into(), ..self }
    }

    /// Returns the display name of the stage: `phase train`, or `stage JOB/NUMBER` if no phase is set.
    pub fn name(&self, stage: &StageId) -> String {
        if self.phase.is_empty() { format!("stage {stage}") } else { format!("phase {}", self.phase) }
    }

    /// Validates the plan and returns the first shard of each load unit, followed by the number of shards. Returns
    /// `[0]` for an empty stage.
    pub fn cuts(&self) -> Result<Vec<u32>, PlanError> {
        if self.max_workers == Some(0) {
            return Err(PlanError::NoWorkers);
        }
        if let Some(pair) = self.boundaries.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(PlanError::NotIncreasing { before: pair[0], after: pair[1] });
        }
        if let Some(boundary) = self.boundaries.last().copied().filter(|last| *last > self.shards) {
            return Err(PlanError::OutOfRange { boundary, shards: self.shards });
        }
        let inner_cuts = self.boundaries.iter().copied().filter(|cut| *cut > 0 && *cut < self.shards);
        let mut cuts = vec![0];
        cuts.extend(inner_cuts);
        if self.shards > 0 {
            cuts.push(self.shards);
        }
        Ok(cuts)
    }
}

/// The limits on dividing a load unit. Every worker that shares it fetches all of its bytes, and sends partial results
/// in every step.
const MAX_PIECES_PER_UNIT: u32 = 8;
const MIN_SHARDS_PER_PIECE: u32 = 2;

/// With fewer units per worker than this, the worker that gets one more than the others delays them noticeably.
const EVEN_UNITS_PER_WORKER: usize = 6;
/// The smallest share of a worker, in shards, that is worth reading a unit twice.
const MIN_EVEN_SHARDS: usize = 4;

/// Adds cuts within the load units if workers would be idle, as with a single row group, 5 for every 2 workers, or a
/// large and a small one.
pub(crate) fn divide_units(cuts: Vec<u32>, workers: usize) -> Vec<u32> {
    let (units, shards) = (cuts.len() - 1, cuts[cuts.len() - 1]);
    if workers < 2 {
        return cuts;
    } else if units >= workers {
        let even_cuts: Vec<u32> =
            (0..=workers as u64).map(|worker| (u64::from(shards) * worker / workers as u64) as u32).collect();
        let find_nearest = |cut: u32| {
            let after = cuts.partition_point(|other| *other < cut);
            let before = cuts[after.saturating_sub(1)];
            if cut - before < cuts[after] - cut { before } else { cuts[after] }
        };
        let largest_share = even_cuts.windows(2).map(|share| find_nearest(share[1]) - find_nearest(share[0])).max().unwrap_or(0);
        let is_uneven = (units < EVEN_UNITS_PER_WORKER * workers && !units.is_multiple_of(workers))
            || largest_share as usize * workers * EVEN_UNITS_PER_WORKER > shards as usize * (EVEN_UNITS_PER_WORKER + 1);
        if !is_uneven || (shards as usize) < MIN_EVEN_SHARDS * workers {
            return cuts;
        }
        return cuts.into_iter().chain(even_cuts).collect::<BTreeSet<_>>().into_iter().collect();
    }
    let divide = |unit: &[u32]| {
        let (start, size) = (unit[0], unit[1] - unit[0]);
        let sharing_workers = (u64::from(size) * workers as u64).div_ceil(u64::from(shards));
        let pieces = sharing_workers.min(u64::from((size / MIN_SHARDS_PER_PIECE).clamp(1, MAX_PIECES_PER_UNIT)));
        (0..pieces).map(move |piece| start + (u64::from(size) * piece / pieces) as u32)
    };
    cuts.windows(2).flat_map(divide).chain([shards]).collect()
}

/// The progress of a stage, as shown in status output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StageProgress {
    /// The stage.
    pub stage: StageId,
    /// The current or last step; `None` before the first.
    pub step: Option<Step>,
    /// Total number of shards in the stage.
    pub shards: u32,
    /// Number of load units after any division, which limits how many workers can have shards.
    pub load_units: usize,
    /// Number of shards whose partial results have been accepted in this step.
    pub covered: u32,
    /// Number of shards in this step that are waiting for a worker.
    pub unassigned_shards: u32,
    /// Number of workers that have outstanding shards.
    pub busy_workers: usize,
    /// Number of workers that have been sent the stage.
    pub workers: usize,
    /// Number of those workers that have not reported ready yet.
    pub preparing: usize,
}

/// Returns a list that contains only `range`.
pub(crate) fn single_range(range: Range<u32>) -> Vec<Range<u32>> {
    std::iter::once(range).collect()
}

/// Returns the total number of shards in `ranges`.
pub fn count_shards(ranges: &[Range<u32>]) -> u32 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

/// Appends a range, merging it with the last one if they are adjacent.
pub(crate) fn push_merged(ranges: &mut Vec<Range<u32>>, range: Range<u32>) {
    match ranges.last_mut() {
        Some(last) if last.end == range.start => last.end = range.end,
        _ => ranges.push(range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_divided_only_if_workers_would_be_idle() {
        assert_eq!(divide_units(vec![0, 16, 32], 2), [0, 16, 32]);
        assert_eq!(divide_units(vec![0, 4, 8, 12], 2), [0, 4, 6, 8, 12]);
        assert_eq!(divide_units(vec![0, 2, 4, 6], 2), [0, 2, 4, 6], "small shares are left uneven");
        assert_eq!(divide_units(vec![0, 46, 47], 2), [0, 23, 46, 47]);
        assert_eq!(divide_units(vec![0, 16, 32, 48, 60], 4), [0, 16, 32, 48, 60], "a slightly shorter unit changes nothing");
        assert_eq!(divide_units(vec![0, 16], 2), [0, 8, 16]);
        assert_eq!(divide_units(vec![0, 15, 20], 4), [0, 5, 10, 15, 20]);
        assert_eq!(divide_units(vec![0, 3], 4), [0, 3], "a piece has at least two shards");
        assert_eq!(divide_units(vec![0, 800], 100).len(), 9, "a unit has at most eight pieces");
        assert_eq!(divide_units(vec![0], 4), [0]);
    }

    #[test]
    fn cuts_always_include_both_ends() {
        let check = |shards, boundaries: &[u32], expected: &[u32]| {
            let plan = StagePlan::shards(shards, boundaries.to_vec(), None);
            assert_eq!(plan.cuts(), Ok(expected.to_vec()));
        };
        check(10, &[], &[0, 10]);
        check(10, &[0, 4], &[0, 4, 10]);
        check(10, &[4, 10], &[0, 4, 10]);
        check(0, &[], &[0]);
        check(0, &[0], &[0]);
        assert_eq!(StagePlan::tasks(3).cuts(), Ok(vec![0, 1, 2, 3]));
    }

    #[test]
    fn invalid_plans_are_rejected() {
        let plan = StagePlan::shards(10, vec![0, 5, 5], None);
        assert_eq!(plan.cuts(), Err(PlanError::NotIncreasing { before: 5, after: 5 }));
        let plan = StagePlan::shards(10, vec![0, 11], None);
        assert_eq!(plan.cuts(), Err(PlanError::OutOfRange { boundary: 11, shards: 10 }));
        let plan = StagePlan { max_workers: Some(0), ..StagePlan::one_task() };
        assert_eq!(plan.cuts(), Err(PlanError::NoWorkers));
    }

    #[test]
    fn adjacent_ranges_are_merged() {
        let mut ranges = Vec::new();
        push_merged(&mut ranges, 0..2);
        push_merged(&mut ranges, 2..3);
        push_merged(&mut ranges, 5..6);
        assert_eq!(ranges, vec![0..3, 5..6]);
        assert_eq!(count_shards(&ranges), 4);
    }
}
