//! Branchless traversal of trees that have only numeric splits, for several rows at a time.

use super::model::ROWS;
use super::tree::Tree;

/// A tree node. The two children of a split are adjacent, and the comparison result selects one.
#[derive(Clone, Copy)]
struct Node {
    /// Values greater than or equal to this go to the second child. Missing values go to the first.
    threshold: f32,
    /// The feature index. The top bits flag whether each child is a split and whether the value is negated before the
    /// comparison.
    feature: u32,
    /// The index of the first child, or a leaf's own index.
    next: u32,
}

/// The number of rows that descend together, with their node indices held in registers.
const TOGETHER: usize = 8;

/// The flag that negates the value. It is also the sign bit of an `f32`.
const TURNED: u32 = 1 << 31;
/// The position of the bit that marks the first child as a split. The next higher bit does so for the second child.
const GOES_ON: u32 = 29;
/// The mask for the feature index.
const COLUMN: u32 = (1 << GOES_ON) - 1;

/// A tree with only numeric splits, laid out for branchless traversal.
pub(super) struct Numbers {
    nodes: Vec<Node>,
    /// The leaf index of each node that is a leaf.
    leaves: Vec<u32>,
    /// The highest feature index that a split reads, plus one.
    columns: usize,
}

impl Numbers {
    /// Converts a tree that has no categorical splits.
    pub(super) fn new(tree: &Tree) -> Self {
        // Lay out the nodes in breadth-first order. A negative child is the leaf `!child`.
        let root = if tree.splits() == 0 { -1 } else { 0 };
        let (mut order, mut nodes, mut leaves): (Vec<i32>, Vec<Node>, _) = (vec![root], Vec::new(), Vec::new());
        while let Some(&node) = order.get(nodes.len()) {
            if node < 0 {
                nodes.push(Node { threshold: f32::NAN, feature: 0, next: nodes.len() as u32 });
                leaves.push(!node as u32);
                continue;
            }
            let split = node as usize;
            let (threshold, left, right) = (tree.threshold[split] as f32, tree.left[split], tree.right[split]);
            // Comparisons with NaN are false, so the default child must come first. Rewrite x > t as x >= next_up(t),
            // which never holds if t is infinity, and x <= t as −x >= −t.
            let above = if threshold == f32::INFINITY { f32::NAN } else { threshold.next_up() };
            let (threshold, turned, children) =
                if tree.missing_left[split] { (above, 0, [left, right]) } else { (-threshold, TURNED, [right, left]) };
            let goes_on = (0..2).map(|side| u32::from(children[side] >= 0) << (GOES_ON + side as u32)).sum::<u32>();
            nodes.push(Node { threshold, feature: tree.feature[split] | turned | goes_on, next: order.len() as u32 });
            leaves.push(0);
            order.extend(children);
        }
        let columns = tree.feature.iter().max().map_or(0, |column| *column as usize + 1);
        // The unchecked accesses in `step` rely on this.
        assert!(columns <= COLUMN as usize && nodes.iter().all(|node| (node.next as usize) < nodes.len()), "feature or child index out of bounds");
        Self { nodes, leaves, columns }
    }

    /// Returns the leaf index of each of the first `rows` rows. `values` is row-major, with `features` values per row.
    ///
    /// # Panics
    /// Panics if `values` is smaller than a full block or the splits read beyond `features`.
    pub(super) fn leaves(&self, values: &[u32], features: usize, rows: usize) -> [u32; ROWS] {
        assert!(self.columns <= features && values.len() >= ROWS * features && rows <= ROWS, "expected one value per row and feature");
        let mut out = [0; ROWS];
        for (group, out) in out.as_chunks_mut::<TOGETHER>().0.iter_mut().enumerate().take(rows.div_ceil(TOGETHER)) {
            let values = &values[group * TOGETHER * features..];
            let mut at = [0; TOGETHER];
            let mut goes_on = u32::from(self.nodes[0].next > 0);
            while goes_on > 0 {
                goes_on = 0;
                for (row, at) in at.iter_mut().enumerate() {
                    // SAFETY: `at` is the root or a result of `step`, and the assertion above covers the values.
                    let (next, is_split) = unsafe { self.step(*at, values, row * features) };
                    *at = next;
                    goes_on |= is_split;
                }
            }
            *out = at.map(|node| self.leaves[node as usize]);
        }
        out
    }

    /// Returns the next node for the row whose values start at `first`, and 1 if that node is a split.
    ///
    /// # Safety
    /// `at` must be 0 or a result of this function. Starting at `first`, `values` must cover every feature that the
    /// splits read.
    #[inline(always)]
    unsafe fn step(&self, at: u32, values: &[u32], first: usize) -> (u32, u32) {
        // SAFETY: `new` asserted that all child indices are in bounds, and the caller guarantees the rest.
        let (node, bits) = unsafe {
            let node = *self.nodes.get_unchecked(at as usize);
            (node, *values.get_unchecked(first + (node.feature & COLUMN) as usize))
        };
        let side = u32::from(f32::from_bits(bits ^ (node.feature & TURNED)) >= node.threshold);
        (node.next + side, node.feature >> (GOES_ON + side) & 1)
    }
}
