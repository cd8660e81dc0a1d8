//! Shard placement: decides which worker computes which shards, by weighted load balancing with cache affinity.
//!
//! Placement works on *load units* ("units"), which are ranges of shards that are read together (a Parquet row group).
//! `cuts` lists the boundaries between them. Workers get contiguous runs of units in proportion to their weights, and
//! units move as little as possible, so that workers can reuse their cached shards.

mod unit_groups;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use self::unit_groups::UnitGroups;
use crate::id::WorkerId;
use crate::stage::push_merged;

/// The placement weight of each eligible worker: its compute threads times its relative throughput (at least 1).
pub(crate) type WorkerWeights = BTreeMap<WorkerId, u64>;

/// The shards of each worker, as ascending disjoint ranges with adjacent ones merged.
pub(crate) type ShardLayout = BTreeMap<WorkerId, Vec<Range<u32>>>;

/// Assigns every load unit to a worker, and returns the owner of each unit.
///
/// `cuts` holds the first shard of each unit, followed by the total number of shards. `current_owners` holds each
/// unit's current owner; owners that are not in `weights` are ignored. `weights` must not be empty.
///
/// Units first stay with their current owners. Unowned units then go, in contiguous runs, to workers that have less
/// than their share. Finally, single units move from the most loaded worker to the least loaded one, as long as the
/// receiver ends up less loaded than the donor was. A balanced placement does not change. The units of a large
/// table are placed in aligned groups (see [`UnitGroups`]).
pub(crate) fn place_units(cuts: &[u32], current_owners: &[Option<WorkerId>], weights: &WorkerWeights) -> Vec<WorkerId> {
    let groups = UnitGroups::new(cuts, current_owners, weights);
    let (mut builder, had_owners) = PlacementBuilder::with_all_units_assigned(&groups.cuts, &groups.owners, weights);
    if had_owners {
        builder.balance();
    }
    groups.expand(&builder.owners(groups.owners.len()))
}

/// Like [`place_units`], but assigns only the unowned units and does not rebalance.
pub(crate) fn place_unowned_units(cuts: &[u32], current_owners: &[Option<WorkerId>], weights: &WorkerWeights) -> Vec<WorkerId> {
    let groups = UnitGroups::new(cuts, current_owners, weights);
    let (builder, _) = PlacementBuilder::with_all_units_assigned(&groups.cuts, &groups.owners, weights);
    groups.expand(&builder.owners(groups.owners.len()))
}

/// Splits items into contiguous runs whose sizes are proportional to `shares`. Returns an index into `shares` for each
/// item.
///
/// The items are laid end to end, and each belongs to the share that contains its midpoint. At least one share must be
/// positive.
pub(crate) fn split_proportionally(sizes: &[u32], shares: &[u128]) -> Vec<usize> {
    let total_size: u128 = sizes.iter().map(|size| u128::from(*size)).sum();
    let total_shares: u128 = shares.iter().sum();
    let (mut owner, mut cumulative_shares, mut offset) = (0, shares.first().copied().unwrap_or(0), 0_u128);
    let mut owners = Vec::with_capacity(sizes.len());
    for size in sizes {
        let size = u128::from(*size);
        // Tests `doubled_midpoint / (2 * total_size) >= cumulative_shares / total_shares` in integer arithmetic.
        let doubled_midpoint = 2 * offset + size;
        while doubled_midpoint * total_shares >= 2 * total_size * cumulative_shares && owner + 1 < shares.len() {
            owner += 1;
            cumulative_shares += shares[owner];
        }
        offset += size;
        owners.push(owner);
    }
    owners
}

/// Converts the owner of each unit into merged shard ranges by worker.
pub(crate) fn layout_from_owners(cuts: &[u32], owners: impl IntoIterator<Item = Option<WorkerId>>) -> ShardLayout {
    let mut ranges = ShardLayout::new();
    for (owner, pair) in owners.into_iter().zip(cuts.windows(2)) {
        if let Some(owner) = owner {
            push_merged(ranges.entry(owner).or_default(), pair[0]..pair[1]);
        }
    }
    ranges
}

/// A worker's weight, and the units that have been assigned to it so far.
struct WorkerLoad {
    weight: u64,
    /// The total number of shards in `units`.
    shards: u64,
    units: Vec<usize>,
}

/// A placement under construction.
struct PlacementBuilder<'a> {
    cuts: &'a [u32],
    loads: BTreeMap<WorkerId, WorkerLoad>,
    total_weight: u128,
}

impl<'a> PlacementBuilder<'a> {
    fn new(cuts: &'a [u32], worker_weights: &WorkerWeights) -> Self {
        let load = |(worker, weight): (&WorkerId, &u64)| (*worker, WorkerLoad { weight: *weight, shards: 0, units: Vec::new() });
        let total_weight = worker_weights.values().map(|weight| u128::from(*weight)).sum();
        Self { cuts, loads: worker_weights.iter().map(load).collect(), total_weight }
    }

    /// Gives each unit to its current owner and distributes the unowned ones. Also returns whether any unit had an
    /// owner.
    fn with_all_units_assigned(cuts: &'a [u32], current_owners: &[Option<WorkerId>], weights: &WorkerWeights) -> (Self, bool) {
        let mut builder = PlacementBuilder::new(cuts, weights);
        let mut unowned = Vec::new();
        for (unit, worker) in current_owners.iter().enumerate() {
            match worker.filter(|worker| weights.contains_key(worker)) {
                Some(worker) => builder.assign(unit, worker),
                None => unowned.push(unit),
            }
        }
        let had_owners = unowned.len() < current_owners.len();
        builder.distribute_unowned(&unowned);
        (builder, had_owners)
    }

    /// Returns the number of shards in a unit.
    fn unit_size(&self, unit: usize) -> u32 {
        self.cuts[unit + 1] - self.cuts[unit]
    }

    fn assign(&mut self, unit: usize, worker: WorkerId) {
        let size = u64::from(self.unit_size(unit));
        if let Some(load) = self.loads.get_mut(&worker) {
            load.shards += size;
            load.units.push(unit);
        }
    }

    /// Distributes unowned units among the workers that have less than their share, in proportion to each one's
    /// deficit.
    fn distribute_unowned(&mut self, unowned: &[usize]) {
        let shards = u128::from(self.cuts.last().copied().unwrap_or(0));
        // Deficits are scaled by the total weight, which keeps them integers.
        let deficits: Vec<(WorkerId, u128)> = self
            .loads
            .iter()
            .map(|(worker, load)| {
                let scaled_share = shards * u128::from(load.weight);
                (*worker, scaled_share.saturating_sub(u128::from(load.shards) * self.total_weight))
            })
            .filter(|(_, deficit)| *deficit > 0)
            .collect();
        let sizes: Vec<u32> = unowned.iter().map(|unit| self.unit_size(*unit)).collect();
        let shares: Vec<u128> = deficits.iter().map(|(_, deficit)| *deficit).collect();
        for (unit, index) in unowned.iter().zip(split_proportionally(&sizes, &shares)) {
            self.assign(*unit, deficits[index].0);
        }
    }

    /// Returns the sort key `(shards per weight in fixed point, worker)`. Moves are decided by an exact comparison
    /// instead.
    fn relative_load(&self, worker: WorkerId) -> (u128, WorkerId) {
        let load = &self.loads[&worker];
        ((u128::from(load.shards) << 48) / u128::from(load.weight), worker)
    }

    /// Moves units from the most loaded worker to the least loaded one until no move helps.
    ///
    /// A donor first gives up the units in its shortest runs, so units that were scattered by a worker loss are
    /// reunited on the next worker to join. The loop terminates because each iteration either drops a donor for good,
    /// or lowers the larger of two workers' loads without raising any other.
    fn balance(&mut self) {
        self.loads.values_mut().for_each(|load| sort_by_run_length(&mut load.units));
        let loads: Vec<_> = self.loads.keys().map(|worker| self.relative_load(*worker)).collect();
        let mut donors: BTreeSet<_> = loads.iter().copied().collect();
        let mut receivers: BTreeSet<_> = loads.into_iter().collect();
        while let (Some(donor), Some(receiver)) = (donors.last().copied(), receivers.first().copied()) {
            let Some(unit) = self.movable_unit(donor.1, receiver.1) else {
                donors.remove(&donor);
                continue;
            };
            let size = u64::from(self.unit_size(unit));
            if let Some(load) = self.loads.get_mut(&donor.1) {
                load.units.pop();
                load.shards -= size;
            }
            self.assign(unit, receiver.1);
            // Both loads have changed, so update their positions in the ordered sets.
            for old in [donor, receiver] {
                let new = self.relative_load(old.1);
                for set in [&mut donors, &mut receivers] {
                    if set.remove(&old) {
                        set.insert(new);
                    }
                }
            }
        }
    }

    /// Returns the donor's last unit if moving it would leave the receiver less loaded than the donor is now.
    fn movable_unit(&self, donor: WorkerId, receiver: WorkerId) -> Option<usize> {
        let (donor_load, receiver_load) = (&self.loads[&donor], &self.loads[&receiver]);
        let unit = *donor_load.units.last().filter(|_| donor != receiver)?;
        let size = u64::from(self.unit_size(unit));
        // Compare shards per weight by cross-multiplying.
        let donor_before = u128::from(donor_load.shards) * u128::from(receiver_load.weight);
        let receiver_after = u128::from(receiver_load.shards + size) * u128::from(donor_load.weight);
        (receiver_after < donor_before).then_some(unit)
    }

    fn owners(&self, units: usize) -> Vec<WorkerId> {
        let placeholder = WorkerId::default();
        let mut owners = vec![placeholder; units];
        for (worker, load) in &self.loads {
            for unit in &load.units {
                owners[*unit] = *worker;
            }
        }
        owners
    }
}

/// Sorts units by the length of the contiguous run that they belong to, longest first.
fn sort_by_run_length(units: &mut [usize]) {
    units.sort_unstable();
    let mut runs: Vec<Range<usize>> = Vec::new();
    for unit in units.iter().copied() {
        match runs.last_mut() {
            Some(run) if run.end == unit => run.end += 1,
            _ => runs.push(unit..unit + 1),
        }
    }
    runs.sort_by_key(|run| (Reverse(run.len()), run.start));
    units.iter_mut().zip(runs.into_iter().flatten()).for_each(|(entry, unit)| *entry = unit);
}

/// An LRU cache of shard placements, so that a later stage over the same encoded data can reuse the workers' cached
/// shards.
///
/// The key is the stage's affinity key, which identifies the dataset and the way that its rows are encoded.
#[derive(Debug, Clone)]
pub(crate) struct PlacementCache {
    capacity: usize,
    /// A counter that increases with every use, and orders the entries for eviction.
    clock: u64,
    entries: BTreeMap<u64, CachedPlacement>,
}

#[derive(Debug, Clone)]
struct CachedPlacement {
    last_used: u64,
    shards: u32,
    /// The shard ranges with their owners, in ascending order.
    runs: Vec<(Range<u32>, WorkerId)>,
}

impl PlacementCache {
    /// Creates a cache that retains the `capacity` most recently used placements.
    pub fn new(capacity: usize) -> Self {
        Self { capacity, clock: 0, entries: BTreeMap::new() }
    }

    /// Caches the layout of a stage with `shards` shards, and evicts the least recently used entries.
    pub fn store(&mut self, key: u64, shards: u32, layout: &ShardLayout) {
        let owned_ranges = layout.iter().flat_map(|(worker, ranges)| ranges.iter().map(|range| (range.clone(), *worker)));
        let mut runs: Vec<_> = owned_ranges.collect();
        runs.sort_by_key(|(range, _)| range.start);
        self.clock += 1;
        self.entries.insert(key, CachedPlacement { last_used: self.clock, shards, runs });
        while self.entries.len() > self.capacity {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.last_used).map(|(key, _)| *key);
            oldest.and_then(|key| self.entries.remove(&key));
        }
    }

    /// Returns the cached owner of each unit's first shard. All are `None` if the key is unknown or its placement has a
    /// different number of shards.
    pub fn lookup(&mut self, key: Option<u64>, cuts: &[u32]) -> Vec<Option<WorkerId>> {
        let units = cuts.len() - 1;
        let shards = cuts[units];
        let entry = key.and_then(|key| self.entries.get_mut(&key)).filter(|entry| entry.shards == shards);
        let Some(entry) = entry else { return vec![None; units] };
        self.clock += 1;
        entry.last_used = self.clock;
        let mut runs = entry.runs.iter().peekable();
        let owner = |start: &u32| {
            while runs.next_if(|(range, _)| range.end <= *start).is_some() {}
            runs.peek().filter(|(range, _)| range.contains(start)).map(|(_, worker)| *worker)
        };
        cuts[..units].iter().map(owner).collect()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::single_range_in_vec_init, reason = "lists of ranges are meant")]

    use super::*;

    fn worker_weights(weights: &[u32]) -> WorkerWeights {
        weights.iter().enumerate().map(|(i, w)| (WorkerId(i as u64 + 1), u64::from(*w))).collect()
    }

    fn uniform_cuts(units: u32, size: u32) -> Vec<u32> {
        (0..=units).map(|unit| unit * size).collect()
    }

    fn current_owners(owners: &[WorkerId]) -> Vec<Option<WorkerId>> {
        owners.iter().copied().map(Some).collect()
    }

    /// Formats the layout on one line as `worker: ranges; ...`.
    fn format_layout(cuts: &[u32], owners: &[WorkerId]) -> String {
        let layout = layout_from_owners(cuts, current_owners(owners));
        let line = |(worker, ranges): (&WorkerId, &Vec<Range<u32>>)| format!("{worker}: {ranges:?}");
        layout.iter().map(line).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn fresh_units_are_spread_in_contiguous_runs() {
        let check = |cuts: &[u32], threads: &[u32], expected: &str| {
            let owners = place_units(cuts, &vec![None; cuts.len() - 1], &worker_weights(threads));
            assert_eq!(format_layout(cuts, &owners), expected);
            assert_eq!(place_units(cuts, &current_owners(&owners), &worker_weights(threads)), owners);
        };
        check(&uniform_cuts(12, 1), &[1, 1, 1], "1: [0..4]; 2: [4..8]; 3: [8..12]");
        check(&uniform_cuts(12, 1), &[4, 1, 1], "1: [0..8]; 2: [8..10]; 3: [10..12]");
        check(&uniform_cuts(10, 1), &[1, 1, 1, 1], "1: [0..2]; 2: [2..5]; 3: [5..7]; 4: [7..10]");
        check(&[0, 7, 9, 16], &[1, 1], "1: [0..7]; 2: [7..16]");
        check(&[0, 16], &[1, 1, 1], "2: [0..16]");
        check(&[0], &[1], "");
    }

    #[test]
    fn worker_loss_moves_only_that_workers_units() {
        let cuts = uniform_cuts(12, 1);
        let before = place_units(&cuts, &[None; 12], &worker_weights(&[1, 1, 1]));
        let mut remaining_weights = worker_weights(&[1, 1, 1]);
        remaining_weights.remove(&WorkerId(2));
        let after = place_units(&cuts, &current_owners(&before), &remaining_weights);
        assert_eq!(format_layout(&cuts, &after), "1: [0..6]; 3: [6..12]");
    }

    #[test]
    fn a_new_worker_gets_its_share_and_no_other_units_move() {
        let check = |units: u32, threads: &[u32]| {
            let cuts = uniform_cuts(units, 1);
            let before = place_units(&cuts, &vec![None; units as usize], &worker_weights(&threads[1..]));
            let after = place_units(&cuts, &current_owners(&before), &worker_weights(threads));
            let last = WorkerId(threads.len() as u64);
            let moved = before.iter().zip(&after).filter(|(a, b)| a != b).count();
            let received = after.iter().filter(|owner| **owner == last).count();
            let share = units as usize * threads[threads.len() - 1] as usize / threads.iter().sum::<u32>() as usize;
            assert_eq!(moved, received, "only the new worker receives units");
            assert!(received.abs_diff(share) <= (share / 32).max(1), "{received} of {share}");
        };
        check(100, &[1, 1]);
        check(100, &[1; 11]);
        check(1000, &[4; 7]);
        check(3, &[1; 5]);
    }

    #[test]
    fn a_slow_worker_keeps_what_its_weight_allows() {
        let cuts = uniform_cuts(40, 1);
        let before = place_units(&cuts, &[None; 40], &worker_weights(&[1024; 4]));
        let share = |owners: &[WorkerId]| owners.iter().filter(|owner| **owner == WorkerId(4)).count();
        assert_eq!(share(&before), 10);
        let after = place_units(&cuts, &current_owners(&before), &worker_weights(&[1024, 1024, 1024, 102]));
        assert_eq!(share(&after), 1);
        let after_further_slowdown = place_units(&cuts, &current_owners(&after), &worker_weights(&[1024, 1024, 1024, 16]));
        assert_eq!(share(&after_further_slowdown), 0);
        let moved_among_others = before.iter().zip(&after).filter(|(a, b)| **a != WorkerId(4) && a != b).count();
        assert_eq!(moved_among_others, 0, "nothing moves among the others");
        assert_eq!(share(&place_unowned_units(&cuts, &current_owners(&before), &worker_weights(&[1024, 1024, 1024, 16]))), 10);
    }

    #[test]
    fn the_number_of_blocks_per_worker_is_bounded() {
        let count_blocks = |range: &Range<u32>| {
            let next = |start: &u32| Some(start + (1 << start.trailing_zeros().min((range.end - start).checked_ilog2()?)));
            std::iter::successors(Some(range.start), next).count() - 1
        };
        for units in [777, 7_777, 77_777, 777_777] {
            let (cuts, weights) = (uniform_cuts(units, 1), worker_weights(&[1; 16]));
            let owners = place_units(&cuts, &vec![None; units as usize], &weights);
            let layout = layout_from_owners(&cuts, current_owners(&owners));
            let blocks: usize = layout.values().flatten().map(count_blocks).sum();
            assert!(blocks <= 16 * 7, "{units} units have {blocks} blocks");
            assert!(layout.values().flatten().all(|range| range.len() as f64 <= f64::from(units) / 16.0 * 1.032));
        }
    }

    #[test]
    fn isolated_units_are_moved_first() {
        let mut units = vec![9, 0, 1, 2, 5, 7, 8];
        sort_by_run_length(&mut units);
        assert_eq!(units, [0, 1, 2, 7, 8, 9, 5]);
        // Worker 2 is lost and worker 5 joins, taking over the same contiguous run.
        let cuts = uniform_cuts(40, 1);
        let before = place_units(&cuts, &[None; 40], &worker_weights(&[1, 1, 1, 1]));
        let mut remaining_weights = worker_weights(&[1, 1, 1, 1, 1]);
        remaining_weights.remove(&WorkerId(2));
        let joiner_weight = remaining_weights.remove(&WorkerId(5)).unwrap_or(1);
        let scattered = place_units(&cuts, &current_owners(&before), &remaining_weights);
        remaining_weights.insert(WorkerId(5), joiner_weight);
        let after = place_units(&cuts, &current_owners(&scattered), &remaining_weights);
        assert_eq!(format_layout(&cuts, &after), "1: [0..10]; 3: [20..30]; 4: [30..40]; 5: [10..20]");
    }

    #[test]
    fn split_follows_the_shares() {
        assert_eq!(split_proportionally(&[1, 1, 1, 1], &[3, 1]), [0, 0, 0, 1]);
        assert_eq!(split_proportionally(&[1, 1, 1, 1], &[0, 1]), [1, 1, 1, 1]);
        assert_eq!(split_proportionally(&[4, 1], &[1, 1]), [0, 1]);
        assert_eq!(split_proportionally(&[], &[]), Vec::<usize>::new());
    }

    #[test]
    fn placements_are_cached_by_key_with_lru_eviction() {
        let (w1, w2) = (WorkerId(1), WorkerId(2));
        let mut cache = PlacementCache::new(2);
        cache.store(7, 8, &BTreeMap::from([(w1, vec![0..2, 6..8]), (w2, vec![2..6])]));
        assert_eq!(cache.lookup(Some(7), &[0, 2, 4, 8]), [Some(w1), Some(w2), Some(w2)]);
        assert_eq!(cache.lookup(Some(7), &[0, 9]), [None]);
        assert_eq!(cache.lookup(None, &[0, 8]), [None]);
        cache.store(8, 1, &BTreeMap::from([(w1, vec![0..1])]));
        assert_eq!(cache.lookup(Some(7), &[0, 8]), [Some(w1)]);
        cache.store(9, 1, &BTreeMap::from([(w1, vec![0..1])]));
        assert_eq!(cache.lookup(Some(8), &[0, 1]), [None]);
        assert_eq!(cache.lookup(Some(7), &[0, 8]), [Some(w1)]);
    }
}
