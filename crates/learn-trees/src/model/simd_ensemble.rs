//! Batch prediction with [`SimdTree`]s, for which every input of a model becomes a column of bytes.
//!
//! Numbers are binned by the model's own thresholds, and category encodings are bytes already. Up to eight categorical
//! splits on one feature share a table with one bit for each, so a row takes one lookup for all of them.

use std::ops::Range;

use sheaf_learn_core::shard::{EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::simd::SimdLevel;

use super::binned_tree::{BinRange, SplitRule};
use super::simd_traversal::{ByteTest, CHUNK_ROWS, MAX_SIMD_LEAVES, SimdTree};
use super::tree::DecisionTree;
use crate::binning::bins::{FeatureBins, bin_rows};
use crate::binning::category_encoding::CategoryEncoding;
use crate::{CELLS_PER_FEATURE, MAX_BINS};

/// The number of trees that share tables. It limits the columns of a chunk, so that they stay in cache.
const GROUP_TREES: usize = 8;
/// The maximum total size of the tables of categorical splits.
const MAX_TABLE_BYTES: usize = 64 << 20;

/// A model's trees prepared for SIMD traversal. A chunk has the columns of the numbers, then those of the encodings, and
/// then those of the current group's tables.
pub(crate) struct SimdEnsemble {
    /// The numeric features that splits use, with their bins.
    numbers: Vec<(usize, FeatureBins)>,
    encodings: Vec<CategoryEncoding>,
    /// The number of features, and so the input that the first encoding is.
    feature_count: usize,
    groups: Vec<TreeGroup>,
}

/// Consecutive trees, and the tables of their categorical splits.
#[derive(Default)]
struct TreeGroup {
    trees: Vec<SimdTree>,
    tables: Vec<CategoryEncoding>,
    /// The next free bit of each table, or 0 if it is full.
    free_bits: Vec<u8>,
}

impl TreeGroup {
    /// Stores a split on a feature or an encoding with `categories` categories, and returns its table and bit.
    fn add_split(&mut self, tree: &DecisionTree, split: usize, categories: usize) -> (usize, u8) {
        let feature = tree.feature[split];
        let last_table = self.tables.iter().rposition(|table| table.feature == feature);
        let index = last_table.filter(|index| self.free_bits[*index] != 0).unwrap_or(self.tables.len());
        if index == self.tables.len() {
            self.tables.push(CategoryEncoding { feature, values: vec![0; categories + 1] });
            self.free_bits.push(1);
        }
        let bit = self.free_bits[index];
        self.free_bits[index] <<= 1;
        let left = tree.left_categories[split].to_vec();
        let left = left.into_iter().map(|category| category as usize).filter(|category| *category < categories);
        left.chain(tree.missing_left[split].then_some(categories))
            .for_each(|category| self.tables[index].values[category] |= bit);
        (index, bit)
    }
}

impl SimdEnsemble {
    /// Converts validated trees.
    ///
    /// Returns `None` unless all trees and tables are small, and the bins of every column fit in a byte.
    pub(crate) fn new(trees: &[DecisionTree], schema: &EncodedSchema, encodings: &[CategoryEncoding]) -> Option<Self> {
        if trees.iter().any(|tree| tree.splits() >= MAX_SIMD_LEAVES) {
            return None;
        }
        let edges = collect_edges(trees, schema)?;
        let convert = |group: &mut TreeGroup, tree: &DecisionTree, split: usize| {
            let input = tree.feature[split] as usize;
            match (schema.features.get(input).map(|feature| &feature.kind), tree.categorical[split]) {
                (Some(FeatureKind::Numeric { .. }), false) => {
                    let column = edges.binary_search_by_key(&input, |(feature, _)| *feature).ok()?;
                    let edges = &edges[column].1;
                    let bin = edges.partition_point(|edge| *edge < tree.threshold[split]) as u8;
                    let rule = SplitRule::Threshold { bin, missing_left: tree.missing_left[split] };
                    Some((column, ByteTest::RightBins(rule.right_bins(edges.len() as u8 + 1)?)))
                }
                (None, false) if tree.threshold[split] >= 0.0 => {
                    let last_left = tree.threshold[split] as u8;
                    let right_bins = BinRange::new(last_left.wrapping_add(1), u8::MAX - last_left);
                    Some((edges.len() + input - schema.features.len(), ByteTest::RightBins(right_bins)))
                }
                (Some(FeatureKind::Categorical { names }), true) => {
                    let (table, bit) = group.add_split(tree, split, names.len());
                    Some((edges.len() + encodings.len() + table, ByteTest::LeftBit(bit)))
                }
                (None, true) => {
                    let (table, bit) = group.add_split(tree, split, CELLS_PER_FEATURE);
                    Some((edges.len() + encodings.len() + table, ByteTest::LeftBit(bit)))
                }
                _ => None,
            }
        };
        let mut groups = Vec::new();
        let mut free_bytes = MAX_TABLE_BYTES;
        for trees in trees.chunks(GROUP_TREES) {
            let mut group = TreeGroup::default();
            for tree in trees {
                let simd_tree = SimdTree::from_tree(tree, |split| convert(&mut group, tree, split))?;
                group.trees.push(simd_tree);
            }
            free_bytes = free_bytes.checked_sub(group.tables.iter().map(|table| table.values.len()).sum())?;
            groups.push(group);
        }
        let numbers = edges.into_iter().map(|(feature, edges)| (feature, FeatureBins::from_edges(edges))).collect();
        Some(Self { numbers, encodings: encodings.to_vec(), feature_count: schema.features.len(), groups })
    }

    /// Adds all trees, in order, to the row-major `scores` of `rows`, which have `outputs` values per row.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub(crate) fn add(
        &self,
        simd_level: SimdLevel,
        shard: &EncodedShard,
        rows: Range<usize>,
        outputs: usize,
        scores: &mut [f64],
    ) {
        let stride = rows.len().min(CHUNK_ROWS);
        let first_table = self.numbers.len() + self.encodings.len();
        let max_tables = self.groups.iter().map(|group| group.tables.len()).max().unwrap_or(0);
        let mut bins = vec![0; (first_table + max_tables) * stride];
        for (first_row, scores) in rows.step_by(CHUNK_ROWS).zip(scores.chunks_mut(CHUNK_ROWS * outputs)) {
            let count = scores.len() / outputs;
            let look_up = |table: &CategoryEncoding, column: &mut [u8]| {
                column.iter_mut().zip(table.look_up(shard, first_row..first_row + count)).for_each(|(out, byte)| *out = byte);
            };
            for ((j, feature), bins) in self.numbers.iter().zip(bins.chunks_mut(stride)) {
                let bins = &mut bins[..count];
                bin_rows(simd_level, feature, &shard.columns[*j], first_row, bins).expect("the shard was encoded for this model");
            }
            for (encoding, column) in self.encodings.iter().zip(bins.chunks_mut(stride).skip(self.numbers.len())) {
                look_up(encoding, column);
            }
            let mut by_output: Vec<Vec<f64>> =
                (0..outputs).map(|output| scores[output..].iter().step_by(outputs).copied().collect()).collect();
            let mut tree_outputs = (0..outputs).cycle();
            for group in &self.groups {
                let (inputs, table_columns) = bins.split_at_mut(first_table * stride);
                for (table, column) in group.tables.iter().zip(table_columns.chunks_mut(stride)) {
                    match (table.feature as usize).checked_sub(self.feature_count) {
                        None => look_up(table, column),
                        Some(encoding) => {
                            let values = &inputs[(self.numbers.len() + encoding) * stride..][..count];
                            column.iter_mut().zip(values).for_each(|(out, value)| *out = table.values[usize::from(*value)]);
                        }
                    }
                }
                for (tree, output) in group.trees.iter().zip(&mut tree_outputs) {
                    tree.add(simd_level, &bins, stride, &mut by_output[output]);
                }
            }
            for (output, new_scores) in by_output.into_iter().enumerate() {
                scores[output..].iter_mut().step_by(outputs).zip(new_scores).for_each(|(score, new_score)| *score = new_score);
            }
        }
    }
}

/// Returns the features that have numeric splits, each with its sorted thresholds, or `None` if one has too many.
fn collect_edges(trees: &[DecisionTree], schema: &EncodedSchema) -> Option<Vec<(usize, Vec<f64>)>> {
    let mut thresholds = vec![Vec::new(); schema.features.len()];
    for tree in trees {
        for split in (0..tree.splits()).filter(|split| !tree.categorical[*split]) {
            if let Some(thresholds) = thresholds.get_mut(tree.feature[split] as usize) {
                thresholds.push(tree.threshold[split]);
            }
        }
    }
    let to_edges = |(feature, mut edges): (usize, Vec<f64>)| {
        // Values are clamped to `f32::MAX`, so a threshold at or above it needs no edge.
        edges.retain(|edge| *edge < f64::from(f32::MAX));
        edges.sort_unstable_by(f64::total_cmp);
        edges.dedup();
        (edges.len() < MAX_BINS).then_some((feature, edges))
    };
    thresholds.into_iter().enumerate().filter(|(_, thresholds)| !thresholds.is_empty()).map(to_edges).collect()
}
