//! Branchless traversal of trees that have only numeric splits, for several rows at a time.
//!
//! [`crate::model`] uses this to score blocks of rows. Feature values are passed as the bit patterns of `f32` values.

use super::tree::DecisionTree;

/// The number of rows that are scored together.
pub(crate) const BLOCK_ROWS: usize = 64;

/// A tree node. The two children of a split are adjacent, and the comparison result selects one.
#[derive(Clone, Copy)]
struct NumericNode {
    /// Values greater than or equal to this go to the second child. Missing values go to the first.
    threshold: f32,
    /// The feature index. The top bits flag whether each child is a split and whether the value is negated before the
    /// comparison.
    feature: u32,
    /// The index of the first child, or a leaf's own index.
    first_child: u32,
}

/// The number of rows that descend together, with their node indices held in registers.
const INTERLEAVED_ROWS: usize = 8;

/// The flag that negates the value. It is also the sign bit of an `f32`.
const NEGATE: u32 = 1 << 31;
/// The position of the bit that marks the first child as a split. The next higher bit does so for the second child.
const CHILD_IS_SPLIT_SHIFT: u32 = 29;
/// The mask for the feature index.
const FEATURE_MASK: u32 = (1 << CHILD_IS_SPLIT_SHIFT) - 1;

/// A tree with only numeric splits, laid out for branchless traversal.
pub(crate) struct NumericTree {
    nodes: Vec<NumericNode>,
    /// The leaf index of each node that is a leaf.
    leaves: Vec<u32>,
    /// The highest feature index that a split reads, plus one.
    columns: usize,
}

impl NumericTree {
    /// Converts a tree that has no categorical splits.
    pub(crate) fn new(tree: &DecisionTree) -> Self {
        // Lay out the nodes in breadth-first order. A negative child is the leaf `!child`.
        let root = if tree.splits() == 0 { -1 } else { 0 };
        let (mut queue, mut nodes, mut leaves): (Vec<i32>, Vec<NumericNode>, _) = (vec![root], Vec::new(), Vec::new());
        while let Some(&node) = queue.get(nodes.len()) {
            if node < 0 {
                nodes.push(NumericNode { threshold: f32::NAN, feature: 0, first_child: nodes.len() as u32 });
                leaves.push(!node as u32);
                continue;
            }
            let split = node as usize;
            let (threshold, left, right) = (tree.threshold[split] as f32, tree.left[split], tree.right[split]);
            // Comparisons with NaN are false, so the default child must come first. Rewrite x > t as x >= next_up(t),
            // which never holds if t is infinity, and x <= t as −x >= −t.
            let next_threshold = if threshold == f32::INFINITY { f32::NAN } else { threshold.next_up() };
            let (threshold, negate, children) =
                if tree.missing_left[split] { (next_threshold, 0, [left, right]) } else { (-threshold, NEGATE, [right, left]) };
            let split_flags =
                (0..2).map(|side| u32::from(children[side] >= 0) << (CHILD_IS_SPLIT_SHIFT + side as u32)).sum::<u32>();
            nodes.push(NumericNode {
                threshold,
                feature: tree.feature[split] | negate | split_flags,
                first_child: queue.len() as u32,
            });
            leaves.push(0);
            queue.extend(children);
        }
        let columns = tree.feature.iter().max().map_or(0, |column| *column as usize + 1);
        // The unchecked accesses in `step` rely on this.
        assert!(
            columns <= FEATURE_MASK as usize && nodes.iter().all(|node| (node.first_child as usize) < nodes.len()),
            "feature or child index out of bounds"
        );
        Self { nodes, leaves, columns }
    }

    /// Returns the leaf index of each of the first `rows` rows. `values` is row-major, with `features` values per row.
    ///
    /// # Panics
    /// Panics if `values` is smaller than a full block or the splits read beyond `features`.
    pub(crate) fn leaves(&self, values: &[u32], features: usize, rows: usize) -> [u32; BLOCK_ROWS] {
        assert!(
            self.columns <= features && values.len() >= BLOCK_ROWS * features && rows <= BLOCK_ROWS,
            "expected one value per row and feature"
        );
        let mut out = [0; BLOCK_ROWS];
        for (group, out) in out.as_chunks_mut::<INTERLEAVED_ROWS>().0.iter_mut().enumerate().take(rows.div_ceil(INTERLEAVED_ROWS))
        {
            let values = &values[group * INTERLEAVED_ROWS * features..];
            let mut current = [0; INTERLEAVED_ROWS];
            let mut any_active = u32::from(self.nodes[0].first_child > 0);
            while any_active > 0 {
                any_active = 0;
                for (row, current) in current.iter_mut().enumerate() {
                    // SAFETY: `current` is the root or a result of `step`, and the assertion above covers the values.
                    let (next, is_split) = unsafe { self.step(*current, values, row * features) };
                    *current = next;
                    any_active |= is_split;
                }
            }
            *out = current.map(|node| self.leaves[node as usize]);
        }
        out
    }

    /// Returns the next node for the row whose values begin at `row_start`, and 1 if that node is a split.
    ///
    /// # Safety
    /// `node_index` must be 0 or a result of this function. Starting at `row_start`, `values` must cover every feature
    /// that the splits read.
    #[inline(always)]
    unsafe fn step(&self, node_index: u32, values: &[u32], row_start: usize) -> (u32, u32) {
        // SAFETY: `new` asserted that all child indices are in bounds, and the caller guarantees the rest.
        let (node, bits) = unsafe {
            let node = *self.nodes.get_unchecked(node_index as usize);
            (node, *values.get_unchecked(row_start + (node.feature & FEATURE_MASK) as usize))
        };
        let side = u32::from(f32::from_bits(bits ^ (node.feature & NEGATE)) >= node.threshold);
        (node.first_child + side, node.feature >> (CHILD_IS_SPLIT_SHIFT + side) & 1)
    }
}
