//! Prediction with trees over sparse features. A few rows at a time are expanded to dense form, limited to the features
//! that the trees use.

use std::ops::Range;

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_numeric::simd::LANES;

use super::tree::DecisionTree;
use crate::loss::objective::LinkFunction;

/// A split, with its children numbered as in [`DecisionTree`].
struct SplitNode {
    threshold: f64,
    /// The position of its feature in `SparseScorer::used_features`.
    column: u32,
    missing_left: bool,
    /// The right and the left child.
    children: [i32; 2],
}

/// The trees of a model, laid out for traversal.
pub(crate) struct SparseScorer {
    schema: EncodedSchema,
    base: Vec<f64>,
    link: LinkFunction,
    /// The feature indices that any split uses, in ascending order.
    used_features: Vec<u32>,
    /// The splits and the leaf values of each tree.
    trees: Vec<(Vec<SplitNode>, Vec<f64>)>,
}

impl SparseScorer {
    /// Prepares the trees of a model that was checked against the schema.
    pub fn new(trees: &[DecisionTree], base: &[f64], link: LinkFunction, schema: &EncodedSchema) -> Self {
        let mut used_features: Vec<u32> = trees.iter().flat_map(|tree| tree.feature.iter().copied()).collect();
        used_features.sort_unstable();
        used_features.dedup();
        let convert = |tree: &DecisionTree| {
            let node = |split: usize| SplitNode {
                threshold: tree.threshold[split],
                column: used_features.partition_point(|feature| *feature < tree.feature[split]) as u32,
                missing_left: tree.missing_left[split],
                children: [tree.right[split], tree.left[split]],
            };
            ((0..tree.splits()).map(node).collect(), tree.value.clone())
        };
        let trees = trees.iter().map(convert).collect();
        Self { schema: schema.clone(), base: base.to_vec(), link, used_features, trees }
    }

    /// Returns the leaf index of each row in each tree, in row-major order.
    pub fn leaves(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<u32> {
        let mut leaf_indices = vec![0; rows.len() * self.trees.len()];
        self.traverse(shard, rows, |row, tree, leaf| leaf_indices[row * self.trees.len() + tree] = leaf as u32);
        leaf_indices
    }

    /// Calls `visit` with a row, counted from the start of the range, a tree and the row's leaf. Each row sees the
    /// trees in order.
    fn traverse(&self, shard: &EncodedShard, rows: Range<usize>, mut visit: impl FnMut(usize, usize, usize)) {
        let matrix = DesignMatrix::new(&self.schema, shard, rows)
            .unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
        // `block` holds the dense values of up to `LANES` rows. `filled_columns` lists the columns to reset afterward.
        let (mut block, mut filled_columns) = (vec![[0.0_f32; LANES]; self.used_features.len()], Vec::new());
        for first_row in (0..matrix.rows).step_by(LANES) {
            let lanes = LANES.min(matrix.rows - first_row);
            (0..lanes).for_each(|lane| {
                matrix.for_each_value(first_row + lane, |feature, value| {
                    if let Ok(column) = self.used_features.binary_search(&(feature as u32)) {
                        block[column][lane] = value as f32;
                        filled_columns.push(column);
                    }
                });
            });
            for (tree, (splits, _)) in self.trees.iter().enumerate() {
                // The rows descend together, so that their cache misses overlap.
                //
                // A negative node is the leaf `!node`, so a tree without splits starts at leaf 0.
                let mut nodes = [if splits.is_empty() { !0_i32 } else { 0 }; LANES];
                let nodes = &mut nodes[..lanes];
                while nodes.iter().any(|node| *node >= 0) {
                    for (lane, node) in nodes.iter_mut().enumerate().filter(|(_, node)| **node >= 0) {
                        let split = &splits[*node as usize];
                        let value = f64::from(block[split.column as usize][lane]);
                        *node = split.children[usize::from(value <= split.threshold || (value.is_nan() && split.missing_left))];
                    }
                }
                nodes.iter().enumerate().for_each(|(lane, node)| visit(first_row + lane, tree, !*node as usize));
            }
            filled_columns.drain(..).for_each(|column| block[column] = [0.0; LANES]);
        }
    }
}

impl ModelScorer for SparseScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |offsets| offsets[row]);
        let outputs = self.base.len();
        let mut margins: Vec<f64> = rows.clone().flat_map(|row| self.base.iter().map(move |base| base + offset(row))).collect();
        self.traverse(shard, rows, |row, tree, leaf| margins[row * outputs + tree % outputs] += self.trees[tree].1[leaf]);
        margins
    }

    fn link(&self, scores: &mut [f64]) {
        self.link.predict(scores, self.base.len());
    }
}
