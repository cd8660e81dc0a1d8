//! Reduction tree consistency. The crates `numeric` and `cluster-scheduler` do not depend on each other, so each defines
//! its own type for a block. The two must agree.

use sheaf_cluster_scheduler::coverage;
use sheaf_numeric::reduction_tree;

#[test]
fn both_crates_give_blocks_the_same_ranges() {
    for shards in (0..70).chain([1 << 20, u32::MAX]) {
        for level in (0..9).chain([31, 32, 64, u32::MAX]) {
            for index in (0..70).chain([u32::MAX]) {
                let in_cluster = coverage::ShardBlock { level, index }.range(shards);
                assert_eq!(
                    in_cluster,
                    reduction_tree::ReductionBlock { level, index }.range(shards),
                    "level {level} index {index} of {shards}"
                );
            }
        }
    }
}

#[test]
fn both_crates_cover_ranges_with_the_same_blocks() {
    for shards in 1..40 {
        for start in 0..shards {
            for end in start..=shards {
                let in_cluster = coverage::covering_blocks(start..end, shards).into_iter().map(|b| (b.level, b.index));
                let in_learn = reduction_tree::covering_blocks(start..end, shards).into_iter().map(|b| (b.level, b.index));
                assert!(in_cluster.eq(in_learn), "{start}..{end} of {shards}");
            }
        }
    }
}
