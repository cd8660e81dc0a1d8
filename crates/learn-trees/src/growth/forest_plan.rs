//! The cost model that decides whether a forest grows whole trees from a [`RowTable`], and how many at a time.
//!
//! The alternative is to merge histograms for every level. The choice affects time, traffic and memory, but never the
//! trees. Work is counted in units of about a nanosecond, the time to add one bin of one row to a histogram.

use sheaf_learn_core::program::reduce_scatter::{ExchangeResources, ShuffleCapacity};

use super::row_table::{RowTable, SampledRow};
use crate::CELLS_PER_FEATURE;
use crate::histogram::cell_layout::MAX_SMALL_NODE_ROWS;
use crate::histogram::histogram_plan::{CELL_BYTES, has_node_layouts};
use crate::params::TreeSettings;

/// The work of one thread in a step, after which progress is reported and a checkpoint can be saved.
const STEP_WORK: f64 = 2e9;
/// The work of the largest tree that is grown in one step.
const MAX_TREE_WORK: f64 = 8e9;
/// The work of moving a row to a child node.
const PARTITION_WORK: f64 = 8.0;
/// The work of searching one feature of two siblings. Sampling their features and applying a split cost ten times that.
const SEARCH_WORK: f64 = 300.0;
/// The work of sending a byte to another worker.
const BYTE_WORK: f64 = 8.0;
/// The overhead of a step.
const ROUND_TRIP_WORK: f64 = 2e6;
/// The factor by which a tree is more work with histograms, which visit a row as often as the bootstrap drew it.
const HISTOGRAM_WORK_FACTOR: f64 = 1.5;

/// The size of a row's target, weight and offset.
const LABEL_BYTES: usize = 3 * size_of::<f64>();
/// The memory per leaf of a growing tree.
const LEAF_BYTES: usize = 1_024;
/// The additional memory per leaf and class.
const LEAF_CLASS_BYTES: usize = 64;
/// The memory per feature for the histograms that are being built.
const FEATURE_BYTES: usize = 16 << 10;

/// The workers that grow whole trees, each from its own copy of the table. This is not checkpointed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TableOwners {
    /// The available workers and their memory, or `None` if the caller does not plan its steps. Without workers, the
    /// process that updates the state grows the trees.
    pub capacity: Option<ShuffleCapacity>,
    /// The lowest number of threads among the owners, once all of them have the table.
    pub threads: Option<usize>,
}

impl TableOwners {
    /// Records the resources of the next step.
    pub fn offer(&mut self, resources: ExchangeResources) {
        if resources.are_caches_lost || self.capacity.is_none_or(|capacity| capacity.workers != resources.shuffle.workers) {
            self.threads = None;
        }
        // Once the owners have the table, their free memory no longer includes it.
        if self.threads.is_none() {
            self.capacity = Some(resources.shuffle);
        }
    }
}

/// The size of a forest's training data.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableShape {
    pub rows: u64,
    /// The number of bin columns.
    pub features: usize,
    /// The number of trees that are grown per round.
    pub outputs: usize,
}

/// The way in which a forest grows whole trees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ForestPlan {
    /// The number of workers that receive the table, or 0 if the process that updates the state does.
    pub owners: usize,
    /// The number of trees for which each of them has memory at one time.
    pub max_concurrent_trees: usize,
    /// The approximate size of the rows that one worker sends.
    pub sent_bytes: usize,
    tree_work: f64,
}

impl ForestPlan {
    /// Returns `None` if the table does not fit into memory, a tree takes too long, or histograms are faster.
    pub fn new(settings: &TreeSettings, shape: TableShape, capacity: Option<ShuffleCapacity>) -> Option<Self> {
        let capacity = capacity.unwrap_or(ShuffleCapacity { workers: 0, bytes_per_worker: settings.limits.max_table_bytes });
        let workers = f64::from(capacity.workers.max(1));
        let trees = f64::from(settings.trees) * shape.outputs as f64;
        let rows = shape.rows as f64;
        let leaves = settings.bound_leaves(shape.rows).max(1);
        // Trees are not quite balanced.
        let levels = f64::from((leaves.ilog2() + 2).min(settings.max_depth.unwrap_or(u32::MAX)));
        let leaves = leaves as f64;
        let searched_features = shape.features as f64 * settings.colsample_bynode;
        let tree_work = rows * levels * (searched_features + PARTITION_WORK) + leaves * (searched_features + 10.0) * SEARCH_WORK;

        // Compare the work of one worker. With histograms, it sends one for each large node, and its share of the rows
        // of the small nodes.
        let bin_bytes = rows * shape.features as f64;
        let large_nodes = leaves.min(rows / MAX_SMALL_NODE_ROWS as f64);
        let node_bytes = searched_features * (CELLS_PER_FEATURE * CELL_BYTES * settings.classes_per_tree) as f64;
        let tree_traffic = large_nodes * node_bytes + if leaves > large_nodes { bin_bytes / workers } else { 0.0 };
        let histogram_work =
            trees * (HISTOGRAM_WORK_FACTOR * tree_work / workers + BYTE_WORK * tree_traffic) + levels * ROUND_TRIP_WORK;
        let table_work = (trees / workers).ceil() * tree_work + BYTE_WORK * bin_bytes;

        // An owner keeps the rows that it has sent until the step ends. Those that it has received are freed before the
        // trees grow.
        let message_bytes = rows * (shape.features + LABEL_BYTES) as f64;
        let table_bytes = rows * RowTable::count_row_bytes(shape.features, shape.outputs) as f64;
        let free_bytes = capacity.bytes_per_worker as f64 - message_bytes - table_bytes;
        let subtraction_bytes = if has_node_layouts(settings) { 0 } else { shape.features / 2 };
        let tree_bytes = rows * (2 * size_of::<SampledRow>() + 1 + subtraction_bytes) as f64
            + leaves * (LEAF_BYTES + LEAF_CLASS_BYTES * settings.classes_per_tree) as f64
            + (shape.features * FEATURE_BYTES) as f64;

        let fits = free_bytes >= message_bytes && free_bytes >= tree_bytes;
        (fits && tree_work <= MAX_TREE_WORK && table_work <= histogram_work).then(|| Self {
            owners: (capacity.workers as usize).min(trees as usize),
            max_concurrent_trees: (free_bytes / tree_bytes) as usize,
            sent_bytes: (message_bytes / workers) as usize,
            tree_work,
        })
    }

    /// Returns the number of trees that an owner with this many threads grows in one step.
    pub fn count_step_trees(&self, settings: &TreeSettings, threads: usize) -> usize {
        let trees_per_thread = ((STEP_WORK / self.tree_work) as usize).max(1);
        (threads * trees_per_thread).min(settings.limits.max_trees.max(threads))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plans 100 trees that search 5 of 28 features.
    fn plan(rows: u64, depth: u32, workers: u32, bytes_per_worker: u64) -> Option<ForestPlan> {
        let settings = TreeSettings {
            max_depth: Some(depth),
            max_leaves: 1 << 16,
            colsample_bynode: 5.0 / 28.0,
            ..TreeSettings::for_tests()
        };
        ForestPlan::new(
            &settings,
            TableShape { rows, features: 28, outputs: 1 },
            Some(ShuffleCapacity { workers, bytes_per_worker }),
        )
    }

    #[test]
    fn the_table_and_the_concurrent_trees_fit_into_memory() {
        for rows in [1_000, 400_000, 20_000_000, 1_000_000_000] {
            for bytes in [0, 1 << 20, 64 << 20, 256 << 20, 8 << 30] {
                let Some(plan) = plan(rows, 14, 2, bytes) else { continue };
                // A row has 32 bytes of bins and 32 of gradients, and each tree has two arrays with 16 bytes per row.
                assert!(plan.max_concurrent_trees > 0 && rows * (64 + 32 * plan.max_concurrent_trees as u64) <= bytes);
            }
        }
        assert!(plan(400_000, 14, 2, 256 << 20).is_some() && plan(20_000_000, 14, 2, 8 << 30).is_some());
    }

    #[test]
    fn histograms_are_used_if_they_are_faster_or_a_tree_takes_too_long() {
        assert!(plan(10_000_000, 5, 1, u64::MAX).is_some() && plan(10_000_000, 5, 100, u64::MAX).is_none());
        assert!(plan(1_000_000_000, 14, 1, u64::MAX).is_none());
        assert_eq!(plan(400_000, 14, 200, u64::MAX).map(|plan| plan.owners), Some(100));
    }

    #[test]
    fn a_step_has_fewer_trees_of_a_larger_table() {
        let count = |rows| plan(rows, 14, 1, u64::MAX).map(|plan| plan.count_step_trees(&TreeSettings::for_tests(), 4));
        assert_eq!([count(1_000), count(20_000_000)], [Some(32), Some(4)]);
    }
}
