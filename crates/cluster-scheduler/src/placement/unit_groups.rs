//! Groups of load units whose boundaries are aligned with the reduction tree.
//!
//! A worker sends one partial result for each aligned subtree of its shards. An arbitrary range of n shards has about
//! log2(n) such subtrees. A range of whole groups has five or six on average, however many shards it contains.

use super::WorkerWeights;
use crate::id::WorkerId;

/// The smallest share has at least this many groups, so rounding it to whole groups changes it by about 3% at most.
const MIN_GROUPS_PER_WORKER: u128 = 32;

/// Runs of consecutive load units that are placed together.
pub(super) struct UnitGroups {
    /// The first shard of each group, followed by the number of shards.
    pub cuts: Vec<u32>,
    /// The current owner of each group.
    pub owners: Vec<Option<WorkerId>>,
    /// The first unit of each group, followed by the number of units.
    first_units: Vec<usize>,
}

impl UnitGroups {
    /// Groups the units. Units with different owners are never in one group, so grouping moves no cached shard.
    pub fn new(cuts: &[u32], owners: &[Option<WorkerId>], weights: &WorkerWeights) -> Self {
        let weights = || weights.values().copied().map(u128::from);
        let smallest_share = u128::from(cuts[owners.len()]) * weights().min().unwrap_or(0) / weights().sum::<u128>().max(1);
        let level = (smallest_share / MIN_GROUPS_PER_WORKER).max(1).ilog2();
        // In each aligned window of 2^level shards, a group starts at the cut that begins the largest subtree.
        let windows = cuts[..owners.len()].chunk_by(|left, right| left >> level == right >> level);
        let mut best_cuts = windows.filter_map(|window| window.iter().max_by_key(|cut| cut.trailing_zeros())).peekable();
        let starts_group = |unit: &usize| best_cuts.next_if_eq(&&cuts[*unit]).is_some() || owners[*unit] != owners[*unit - 1];
        let first_units: Vec<usize> = (0..owners.len()).filter(starts_group).chain([owners.len()]).collect();
        Self {
            cuts: first_units.iter().map(|unit| cuts[*unit]).collect(),
            owners: first_units.iter().filter_map(|unit| owners.get(*unit).copied()).collect(),
            first_units,
        }
    }

    /// Converts the owner of each group to the owner of each unit.
    pub fn expand(&self, owners: &[WorkerId]) -> Vec<WorkerId> {
        let groups = owners.iter().zip(self.first_units.windows(2));
        groups.flat_map(|(owner, bounds)| std::iter::repeat_n(*owner, bounds[1] - bounds[0])).collect()
    }
}
