//! Merges the partial results (partials) of one step of a distributed algorithm from several threads, with the same
//! result as one thread would get.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sheaf_errors::LearnError;
use sheaf_numeric::reduction_tree::{ReductionTreeMerger, covering_blocks, merge_optional};

use crate::algorithm::MergeStrategy;

/// The total of a step while its partials arrive. No lock is held during a merge.
#[derive(Debug)]
pub struct SharedMerger<T> {
    shards: u32,
    strategy: MergeStrategy,
    state: Mutex<MergeState<T>>,
}

#[derive(Debug)]
struct MergeState<T> {
    /// The pending blocks, with [`MergeStrategy::Tree`].
    tree: ReductionTreeMerger<T>,
    /// The running sum, with [`MergeStrategy::Sum`].
    sum: Option<T>,
    /// The number of shards whose partials are merged completely.
    merged_shards: u32,
}

impl<T> SharedMerger<T> {
    /// Creates a merger for a step over this many shards.
    pub fn new(shards: u32, strategy: MergeStrategy) -> Self {
        Self {
            shards,
            strategy,
            state: Mutex::new(MergeState { tree: ReductionTreeMerger::new(shards), sum: None, merged_shards: 0 }),
        }
    }

    /// Adds the partial of a range that no earlier call covered. Integer sums may cover any range; other partials must cover
    /// exactly one block of the reduction tree.
    pub fn insert<E: From<LearnError>>(
        &self,
        range: Range<u32>,
        mut value: Option<T>,
        merge: impl Fn(T, T) -> Result<T, E>,
    ) -> Result<(), E> {
        match self.strategy {
            MergeStrategy::Sum => {
                // Take any stored sum out and merge without the lock. Repeat, since another thread may store a sum
                // meanwhile.
                while let Some(partial) = value.take() {
                    let mut state = self.lock();
                    match state.sum.take() {
                        Some(other) => {
                            drop(state);
                            value = Some(merge(other, partial)?);
                        }
                        None => state.sum = Some(partial),
                    }
                }
            }
            MergeStrategy::Tree => {
                let [mut block] = covering_blocks(range.clone(), self.shards)[..] else {
                    return Err(LearnError::Data(format!("shards {range:?} are not a block of the reduction tree")).into());
                };
                loop {
                    let pair = self.lock().tree.pair_with_sibling(block, value);
                    let Some((parent, left, right)) = pair else { break };
                    (block, value) = (parent, merge_optional(left, right, &merge)?);
                }
            }
        }
        self.lock().merged_shards += range.len() as u32;
        Ok(())
    }

    /// Takes the total and resets the merger. Fails unless every shard was inserted.
    pub fn take_total(&self) -> Result<Option<T>, LearnError> {
        let empty = MergeState { tree: ReductionTreeMerger::new(self.shards), sum: None, merged_shards: 0 };
        let MergeState { tree, sum, merged_shards } = std::mem::replace(&mut *self.lock(), empty);
        if merged_shards != self.shards {
            return Err(LearnError::Data(format!("the partials cover {merged_shards} of {} shards", self.shards)));
        }
        Ok(sum.or(tree.total().flatten()))
    }

    /// Returns the fewest partials that another merger needs in place of the inserted ones. The range of an integer sum
    /// tells only the number of its shards.
    pub fn into_partials(self) -> Vec<(Range<u32>, Option<T>)> {
        let MergeState { tree, sum, merged_shards } = self.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        match self.strategy {
            MergeStrategy::Sum => vec![(0..merged_shards, sum)],
            MergeStrategy::Tree => tree.into_blocks().into_iter().map(|(block, sum)| (block.range(self.shards), sum)).collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, MergeState<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// Merges 11 shards in two groups, and then the groups. Returns the total, and the number of the groups' partials.
    fn merge_in_groups<T>(
        strategy: MergeStrategy,
        is_in_first_group: impl Fn(u32) -> bool,
        leaf: impl Fn(u32) -> T,
        merge: impl Fn(T, T) -> Result<T, LearnError>,
    ) -> (T, usize) {
        let [first, second, total] = [(); 3].map(|()| SharedMerger::new(11, strategy));
        for shard in 0..11 {
            let group = if is_in_first_group(shard) { &first } else { &second };
            group.insert(shard..shard + 1, Some(leaf(shard)), &merge).unwrap();
        }
        let partials: Vec<_> = [second, first].into_iter().flat_map(SharedMerger::into_partials).collect();
        let count = partials.len();
        partials.into_iter().for_each(|(shards, partial)| total.insert(shards, partial, &merge).unwrap());
        (total.take_total().unwrap().unwrap(), count)
    }

    #[test]
    fn merging_in_groups_follows_the_reduction_tree() {
        let merge = |left: String, right: String| Ok(format!("({left} {right})"));
        let expected = "((((0 1) (2 3)) ((4 5) (6 7))) ((8 9) 10))";
        for boundary in 0..=11 {
            assert_eq!(
                merge_in_groups(MergeStrategy::Tree, |shard| shard < boundary, |shard| shard.to_string(), merge).0,
                expected
            );
        }
        assert_eq!(merge_in_groups(MergeStrategy::Tree, |shard| shard % 3 == 1, |shard| shard.to_string(), merge).0, expected);
    }

    #[test]
    fn scattered_shards_give_one_integer_sum() {
        let merge = |left: u32, right: u32| Ok(left + right);
        assert_eq!(merge_in_groups(MergeStrategy::Sum, |shard| shard % 3 == 1, |shard| shard, merge), (55, 2));
    }
}
