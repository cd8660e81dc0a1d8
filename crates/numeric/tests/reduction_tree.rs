//! Property tests of the reduction tree.
//!
//! Any partition of the shards and any order of arrival must give the same result as the sequential reduction. The
//! blocks that cover a range must be complete, aligned and as few as possible.

use std::convert::Infallible;

use proptest::prelude::*;
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger, covering_blocks, reduce, root};

/// A merge that records the shape of the tree, so that any other grouping gives a different string.
fn merge(left: String, right: String) -> Result<String, Infallible> {
    Ok(format!("({left} {right})"))
}

fn leaves(present: &[bool]) -> Vec<Option<String>> {
    present.iter().enumerate().map(|(i, p)| p.then(|| i.to_string())).collect()
}

/// Reduces by the definition: split at half of the power-of-two `width`, and skip missing leaves.
fn reference_reduce(leaves: &[Option<String>], width: usize) -> Option<String> {
    if width == 1 {
        return leaves.first().cloned().flatten();
    }
    let (left, right) = leaves.split_at((width / 2).min(leaves.len()));
    match (reference_reduce(left, width / 2), reference_reduce(right, width / 2)) {
        (Some(a), Some(b)) => merge(a, b).ok(),
        (a, b) => a.or(b),
    }
}

/// Returns the minimum number of aligned blocks (truncated at the last shard) that cover a range, by exhaustive search.
fn min_block_count(range: std::ops::Range<u32>, shards: u32) -> usize {
    // The fewest blocks that cover the rest of the range, from each shard on.
    let mut counts = vec![0; range.start.max(range.end) as usize + 1];
    for start in range.clone().rev() {
        let levels = (0..=root(shards).level).filter(|level| start.is_multiple_of(1 << level));
        let ends = levels.map(|level| ReductionBlock { level, index: start >> level }.range(shards).end);
        let rest = ends.filter(|end| *end <= range.end).map(|end| counts[end as usize]).min();
        counts[start as usize] = 1 + rest.expect("level 0 fits");
    }
    counts[range.start as usize]
}

/// Returns sorted cut points from 0 to `shards`.
fn cuts(shards: usize, inner: &[usize]) -> Vec<usize> {
    let mut cuts: Vec<usize> = inner.iter().map(|c| c % (shards + 1)).chain([0, shards]).collect();
    cuts.sort_unstable();
    cuts.dedup();
    cuts
}

proptest! {
    #[test]
    fn any_partition_in_any_order_is_the_plain_reduction(
        present in prop::collection::vec(prop::bool::weighted(0.8), 1..70),
        inner in prop::collection::vec(0usize..1000, 0..8),
        keys in prop::collection::vec(any::<u32>(), 70),
    ) {
        let shards = present.len();
        let expected = reduce(leaves(&present), merge).unwrap();
        prop_assert_eq!(&expected, &reference_reduce(&leaves(&present), shards.next_power_of_two()));
        let mut blocks = Vec::new();
        for pair in cuts(shards, &inner).windows(2) {
            let mut order: Vec<usize> = (pair[0]..pair[1]).collect();
            order.sort_by_key(|i| keys[*i]);
            let mut merger = ReductionTreeMerger::new(shards as u32);
            for i in order {
                merger.insert(ReductionBlock { level: 0, index: i as u32 }, leaves(&present)[i].clone(), merge).unwrap();
            }
            let sent = merger.into_blocks();
            let mut covered = covering_blocks(pair[0] as u32..pair[1] as u32, shards as u32);
            covered.sort_unstable();
            prop_assert_eq!(sent.iter().map(|(block, _)| *block).collect::<Vec<_>>(), covered);
            blocks.extend(sent);
        }
        blocks.sort_by_key(|(block, _)| keys[block.range(shards as u32).start as usize].rotate_left(7));
        let mut merger = ReductionTreeMerger::new(shards as u32);
        for (block, value) in blocks {
            merger.insert(block, value, merge).unwrap();
        }
        prop_assert_eq!(merger.total(), Some(expected));
    }

    #[test]
    fn a_cover_is_complete_aligned_and_minimal(shards in 1u32..40, a in 0u32..41, b in 0u32..60) {
        let range = a.min(b).min(shards)..b.max(a);
        let blocks = covering_blocks(range.clone(), shards);
        let mut at = range.start;
        for block in &blocks {
            let covered = block.range(shards);
            prop_assert_eq!(covered.start, at);
            prop_assert!(covered.end > covered.start);
            prop_assert!(block.level <= root(shards).level);
            at = covered.end;
        }
        let end = range.end.min(shards);
        prop_assert_eq!(at, end.max(range.start));
        prop_assert_eq!(blocks.len(), min_block_count(range.start..end, shards));
    }

    #[test]
    fn a_total_needs_every_shard(shards in 2u32..40, missing in 0u32..40) {
        let missing = missing % shards;
        let mut merger = ReductionTreeMerger::new(shards);
        for index in (0..shards).filter(|i| *i != missing) {
            merger.insert(ReductionBlock { level: 0, index }, Some(index.to_string()), merge).unwrap();
        }
        prop_assert_eq!(merger.total(), None);
    }
}

#[test]
fn no_shards_no_total() {
    assert_eq!(reduce(Vec::<Option<String>>::new(), merge).unwrap(), None);
    assert!(covering_blocks(0..0, 0).is_empty());
}

#[test]
fn block_range_is_defined_for_any_deserialized_block() {
    for shards in [0, 1, 7, 1 << 31, u32::MAX] {
        for level in [0, 1, 31, 32, 33, 63, 64, 65, 127, 128, u32::MAX] {
            for index in [0, 1, 2, 1 << 31, u32::MAX] {
                let block = ReductionBlock { level, index };
                let range = block.range(shards);
                let edge = |index: u128| (index << level.min(64)).min(u128::from(shards)) as u32;
                assert_eq!(range, edge(u128::from(index))..edge(u128::from(index) + 1), "{block:?} of {shards}");
                assert!(range.start <= range.end && range.end <= shards);
                assert_eq!((block.sibling().level, block.parent().index), (level, index / 2));
            }
        }
    }
    assert_eq!(ReductionBlock { level: u32::MAX, index: 0 }.range(9), 0..9);
    assert!(ReductionBlock { level: u32::MAX, index: 1 }.range(9).is_empty());
}

#[test]
fn the_largest_datasets_have_a_root_above_every_shard() {
    for shards in [(1 << 31) + 1, u32::MAX] {
        assert_eq!(root(shards), ReductionBlock { level: 32, index: 0 });
        assert_eq!(root(shards).range(shards), 0..shards);
        assert_eq!(covering_blocks(0..shards, shards), [root(shards)]);
    }
}
