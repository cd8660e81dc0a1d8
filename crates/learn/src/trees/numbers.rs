//! Trees of numeric splits as they are walked by many rows at once, without a branch that a row decides.

use super::model::ROWS;
use super::tree::Tree;

/// A node: the children of a split stand side by side, and a comparison says which one is next.
#[derive(Clone, Copy)]
struct Node {
    /// A value that is not less, and not missing, goes to the second child.
    threshold: f32,
    /// Column; in the high bits whether each child is a split, and whether the value's sign is turned first.
    feature: u32,
    /// Of the first child; of a leaf its own.
    next: u32,
}

/// Rows that go down side by side: their places stay in registers.
const TOGETHER: usize = 8;

/// Whether a value's sign is turned.
const TURNED: u32 = 1 << 31;
/// Whether the first child is a split; the bit above says it of the second.
const GOES_ON: u32 = 29;
/// Bits that name the column.
const COLUMN: u32 = (1 << GOES_ON) - 1;

/// The nodes of a tree.
pub(super) struct Numbers {
    nodes: Vec<Node>,
    /// The number of each node's leaf.
    leaves: Vec<u32>,
    /// Columns that the splits read: the highest and one.
    columns: usize,
}

impl Numbers {
    /// Of a tree without categories.
    pub(super) fn new(tree: &Tree) -> Self {
        // Level by level; a child below 0 is the leaf `!child`.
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
            // Missing values compare as false. x > t is x ≥ the next number, and nothing is above the highest; x ≤ t is −x ≥ −t.
            let above = if threshold == f32::INFINITY { f32::NAN } else { threshold.next_up() };
            let (threshold, turned, children) =
                if tree.missing_left[split] { (above, 0, [left, right]) } else { (-threshold, TURNED, [right, left]) };
            let goes_on = (0..2).map(|side| u32::from(children[side] >= 0) << (GOES_ON + side as u32)).sum::<u32>();
            nodes.push(Node { threshold, feature: tree.feature[split] | turned | goes_on, next: order.len() as u32 });
            leaves.push(0);
            order.extend(children);
        }
        let columns = tree.feature.iter().max().map_or(0, |column| *column as usize + 1);
        // `step` relies on it.
        assert!(columns <= COLUMN as usize && nodes.iter().all(|node| (node.next as usize) < nodes.len()), "children are nodes");
        Self { nodes, leaves, columns }
    }

    /// The leaf of each of the first `rows` rows, which have so many values each.
    ///
    /// # Panics
    /// If there are fewer values, or fewer in a row than the splits read.
    pub(super) fn leaves(&self, values: &[u32], features: usize, rows: usize) -> [u32; ROWS] {
        assert!(self.columns <= features && values.len() >= ROWS * features && rows <= ROWS, "a value a row and column");
        let mut out = [0; ROWS];
        for (group, out) in out.as_chunks_mut::<TOGETHER>().0.iter_mut().enumerate().take(rows.div_ceil(TOGETHER)) {
            let values = &values[group * TOGETHER * features..];
            let mut at = [0; TOGETHER];
            let mut goes_on = u32::from(self.nodes[0].next > 0);
            while goes_on > 0 {
                goes_on = 0;
                for (row, at) in at.iter_mut().enumerate() {
                    // SAFETY: `at` holds the root or what `step` gave, and the values are there, as asserted.
                    let (next, is_split) = unsafe { self.step(*at, values, row * features) };
                    *at = next;
                    goes_on |= is_split;
                }
            }
            *out = at.map(|node| self.leaves[node as usize]);
        }
        out
    }

    /// The node after this one for a row whose values begin at `first`, and whether it is a split.
    ///
    /// # Safety
    /// `at` is 0 or from here; `values` reach from `first` on as far as the splits read.
    #[inline(always)]
    unsafe fn step(&self, at: u32, values: &[u32], first: usize) -> (u32, u32) {
        // SAFETY: children are nodes, as `new` asserted; the rest is the caller's.
        let (node, bits) = unsafe {
            let node = *self.nodes.get_unchecked(at as usize);
            (node, *values.get_unchecked(first + (node.feature & COLUMN) as usize))
        };
        let side = u32::from(f32::from_bits(bits ^ (node.feature & TURNED)) >= node.threshold);
        (node.next + side, node.feature >> (GOES_ON + side) & 1)
    }
}
