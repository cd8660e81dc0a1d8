//! Tree ensemble models and their prediction. A raw score is the base score plus the leaf values, added in tree order.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};

use crate::algorithm::LearnError;
use crate::kernels::SimdLevel;
use crate::model::{ModelKind, ModelScorer, PredictionTask};
use crate::shard::{EncodedSchema, EncodedShard};

use super::binned_tree::BinnedTree;
use super::boosting::BoostingInit;
use super::importance::{FeatureImportance, importance};
use super::numeric_traversal::NumericTree;
use super::objective::{LinkFunction, TreeObjective};
use super::predict_f32;
use super::simd_traversal::{MIN_SIMD_ROWS, SimdEnsemble};
use super::sparse::predict::SparseScorer;
use super::split_inputs::{NO_CATEGORY, SplitInputEncoder};
use super::tree::DecisionTree;

/// The number of rows that are scored together.
pub(super) const BLOCK_ROWS: usize = 64;

/// An additive ensemble of decision trees.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct TreeModel {
    /// The prediction task.
    pub task: PredictionTask,
    /// The function that converts raw scores to predictions.
    pub link: LinkFunction,
    /// The base score of each output.
    pub base: Vec<f64>,
    /// The trees, in the order in which they are added. Tree `i` contributes to output `i % outputs`.
    pub trees: Vec<DecisionTree>,
    /// Whether inputs, scores and predictions are rounded to `f32` after every operation, to match the library that an
    /// imported model comes from ([`super::predict_f32`]).
    #[serde(default)]
    pub single: bool,
}

/// JSON omits `single` when it is false, so that existing model hashes do not change. The binary format has no field
/// names, so it always includes it.
impl Serialize for TreeModel {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { task, link, base, trees, single } = self;
        let has_single_field = *single || !to.is_human_readable();
        let mut fields = to.serialize_struct("TreeModel", 4 + usize::from(has_single_field))?;
        fields.serialize_field("task", task)?;
        fields.serialize_field("link", link)?;
        fields.serialize_field("base", base)?;
        fields.serialize_field("trees", trees)?;
        if has_single_field {
            fields.serialize_field("single", single)?;
        }
        fields.end()
    }
}

impl TreeModel {
    /// Builds a model from binned trees, converting bins to thresholds and multiplying leaf values by `factor`.
    ///
    /// # Errors
    /// Returns an error if a leaf value is not finite.
    pub fn new(
        objective: TreeObjective,
        init: &BoostingInit,
        binned_trees: &[BinnedTree],
        factor: f64,
    ) -> Result<Self, LearnError> {
        let mut trees: Vec<DecisionTree> = binned_trees.iter().map(|tree| DecisionTree::new(tree, &init.bins)).collect();
        trees.iter_mut().flat_map(|t| &mut t.value).for_each(|v| *v *= factor);
        if trees.iter().any(|t| t.value.iter().any(|v| !v.is_finite())) {
            return Err(LearnError::Data("leaf values overflow: scale the target, or set `l2` above 0".into()));
        }
        Ok(Self { task: objective.task(), link: objective.link(), base: init.base.clone(), trees, single: false })
    }

    /// Prepends the trees of a warm-start model and adopts its base scores. Does nothing if `earlier` is `None`.
    #[must_use]
    pub fn with_warm_start(self, earlier: Option<&Self>) -> Self {
        match earlier {
            None => self,
            Some(earlier) => {
                let trees = earlier.trees.iter().cloned().chain(self.trees).collect();
                Self { base: earlier.base.clone(), trees, ..self }
            }
        }
    }

    /// Returns the number of scores per row: one, or one per class.
    pub fn outputs(&self) -> usize {
        self.base.len()
    }

    /// Checks that the model is valid for `schema`.
    ///
    /// # Errors
    /// Returns an error if the number of outputs differs, or a tree is malformed or refers to an unknown feature.
    pub fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        schema.check_unmixed("trees")?;
        let (features, classes) = (schema.count_inputs(), schema.classes.len());
        if self.outputs() != if self.task == PredictionTask::Multiclass { classes } else { 1 } {
            let outputs = self.outputs();
            return Err(LearnError::Data(format!(
                "the model has {outputs} scores per row, but its schema has {classes} classes"
            )));
        }
        match self.trees.iter().position(|t| !t.is_valid(features)) {
            None => Ok(()),
            Some(i) => Err(LearnError::Data(format!(
                "tree {i} of the model is corrupt or refers to a feature outside the model's {features} features"
            ))),
        }
    }

    /// Returns the raw scores of `rows` from the first `trees` trees, including offsets. The result is row-major, with
    /// [`TreeModel::outputs`] values per row.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema that the model was checked against.
    pub fn scores(&self, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>, trees: usize) -> Vec<f64> {
        if schema.is_sparse() {
            return SparseScorer::new(self, schema, trees).margins(shard, rows);
        }
        TreeScorer::new(self, SimdLevel::detect(), schema, trees).margins(shard, rows)
    }

    /// Returns the leaf index of each row in each tree, in row-major order.
    ///
    /// # Panics
    /// See [`TreeModel::scores`].
    pub fn leaves(&self, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) -> Vec<u32> {
        let count = self.trees.len();
        if schema.is_sparse() {
            return SparseScorer::new(self, schema, count).leaves(shard, rows);
        }
        let mut out = vec![0; rows.len() * count];
        let encoder = SplitInputEncoder::new(self, self.trees.len(), schema.features.len());
        let walkers: Vec<TreeTraversal> = encoder.trees.iter().map(TreeTraversal::new).collect();
        for_each_block(&encoder, schema, shard, rows, |first, block| {
            for (t, walker) in walkers.iter().enumerate() {
                let leaves = walker.leaves(block);
                for (row, leaf) in leaves[..block.rows].iter().enumerate() {
                    out[(first + row) * count + t] = *leaf;
                }
            }
        });
        out
    }

    /// Returns the raw scores before the first round and after each round, like scikit-learn's
    /// `staged_decision_function`. The result is row-major, with `(rounds + 1) * outputs` values per row.
    ///
    /// # Panics
    /// See [`TreeModel::scores`].
    pub fn staged_scores(&self, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let leaves = self.leaves(schema, shard, rows.clone());
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |o| o[row]);
        let outputs = self.outputs();
        let mut out = Vec::with_capacity(leaves.len() + rows.len() * outputs);
        for (i, row) in rows.enumerate() {
            let leaves = &leaves[i * self.trees.len()..(i + 1) * self.trees.len()];
            let mut scores: Vec<f64> = self.base.iter().map(|base| base + offset(row)).collect();
            out.extend_from_slice(&scores);
            for (trees, leaves) in self.trees.chunks(outputs).zip(leaves.chunks(outputs)) {
                for ((score, tree), &leaf) in scores.iter_mut().zip(trees).zip(leaves) {
                    *score = rounded(self.single, *score + tree.value[leaf as usize]);
                }
                out.extend_from_slice(&scores);
            }
        }
        out
    }
}

/// A tree ensemble prepared for fast prediction on dense features.
pub(crate) struct TreeScorer {
    schema: EncodedSchema,
    base: Vec<f64>,
    link: LinkFunction,
    single: bool,
    encoder: SplitInputEncoder<'static>,
    walkers: Vec<TreeTraversal>,
    /// The SIMD form of the trees for large batches, if they qualify.
    simd_trees: Option<SimdEnsemble>,
    level: SimdLevel,
}

impl TreeScorer {
    /// Prepares the first `trees` trees of a model that was checked against the schema.
    fn new(model: &TreeModel, level: SimdLevel, schema: &EncodedSchema, trees: usize) -> Self {
        let simd_trees =
            if model.single { None } else { SimdEnsemble::new(&model.trees[..trees.min(model.trees.len())], schema) };
        let encoder = SplitInputEncoder::new(model, trees, schema.features.len());
        let walkers = encoder.trees.iter().map(TreeTraversal::new).collect();
        let schema = EncodedSchema { features: schema.features.clone(), classes: Vec::new() };
        Self {
            schema,
            base: model.base.clone(),
            link: model.link,
            single: model.single,
            encoder: encoder.without_trees(),
            walkers,
            simd_trees,
            level,
        }
    }
}

impl ModelScorer for TreeScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |o| o[row]);
        let outputs = self.base.len();
        let mut out: Vec<f64> = rows.clone().flat_map(|row| self.base.iter().map(move |base| base + offset(row))).collect();
        if let Some(simd_trees) = self.simd_trees.as_ref().filter(|_| rows.len() >= MIN_SIMD_ROWS) {
            simd_trees.add(self.level, shard, rows, outputs, &mut out);
            return out;
        }
        for_each_block(&self.encoder, &self.schema, shard, rows, |first, block| {
            for (t, walker) in self.walkers.iter().enumerate() {
                let leaves = walker.leaves(block);
                let scores = out[first * outputs + t % outputs..].iter_mut().step_by(outputs);
                for (score, leaf) in scores.zip(&leaves[..block.rows]) {
                    *score = rounded(self.single, *score + walker.values[*leaf as usize]);
                }
            }
        });
        out
    }

    fn link(&self, scores: &mut [f64]) {
        match self.single {
            true => predict_f32::predict(self.link, scores, self.base.len()),
            false => self.link.predict(scores, self.base.len()),
        }
    }
}

/// Rounds a partial score to `f32` if the model accumulates in single precision.
#[inline(always)]
fn rounded(single: bool, sum: f64) -> f64 {
    if single { f64::from(sum as f32) } else { sum }
}

impl ModelKind for TreeModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        TreeModel::check(self, schema)
    }

    fn create_scorer(&self, level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        if schema.is_sparse() {
            return Box::new(SparseScorer::new(self, schema, self.trees.len()));
        }
        Box::new(TreeScorer::new(self, level, schema, self.trees.len()))
    }

    fn importances(&self, schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        let mut all = importance(self, schema.count_inputs()).into_iter();
        let mut named = BTreeMap::new();
        for feature in &schema.features {
            let is_sparse = feature.kind.is_sparse();
            let importances = all.by_ref().take(if is_sparse { feature.kind.width() } else { 1 }).enumerate();
            let name = |slot: usize| if is_sparse { feature.expanded_name(slot) } else { feature.name.clone() };
            named.extend(
                importances.filter(|(_, importance)| importance.splits > 0).map(|(slot, importance)| (name(slot), importance)),
            );
        }
        Some(named)
    }
}

/// Calls `visit` with each encoded block of `rows` and its offset from the start of the range.
fn for_each_block(
    encoder: &SplitInputEncoder<'_>,
    schema: &EncodedSchema,
    shard: &EncodedShard,
    rows: Range<usize>,
    mut visit: impl FnMut(usize, &RowBlock),
) {
    let features = schema.features.len();
    let mut block = RowBlock { features, rows: 0, values: vec![0; BLOCK_ROWS * features] };
    for first in rows.clone().step_by(BLOCK_ROWS) {
        block.fill(encoder, schema, shard, first..rows.end.min(first + BLOCK_ROWS));
        visit(first - rows.start, &block);
    }
}

/// A row-major block of feature values, encoded by [`SplitInputEncoder`].
struct RowBlock {
    features: usize,
    rows: usize,
    values: Vec<u32>,
}

impl RowBlock {
    fn fill(&mut self, encoder: &SplitInputEncoder<'_>, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) {
        self.rows = rows.len();
        for j in 0..self.features {
            encoder.encode_values(schema, shard, j, rows.clone(), self.values[j..].iter_mut().step_by(self.features));
        }
    }
}

/// Returns whether a value from [`SplitInputEncoder::encode_values`] goes left at a split.
pub(super) fn goes_left(tree: &DecisionTree, split: usize, bits: u32) -> bool {
    let x = f32::from_bits(bits);
    let missing = if tree.categorical[split] { bits == NO_CATEGORY } else { x.is_nan() };
    if missing {
        tree.missing_left[split]
    } else if tree.categorical[split] {
        tree.slots[split].binary_search(&bits).is_ok()
    } else {
        x <= tree.threshold[split] as f32
    }
}

/// A node in traversal form. A leaf is its own child.
#[derive(Clone, Copy)]
struct TraversalNode {
    threshold: f32,
    /// The feature index, with the flags `MISSING_LEFT` and `CATEGORICAL` in the top bits. For a categorical split, the
    /// bits of `threshold` hold the offset of its bitset.
    feature: u32,
    /// Right child, left child.
    next: [u32; 2],
}

/// The flag for splits that send missing values left.
const MISSING_LEFT: u32 = 1 << 31;
/// The flag for categorical splits.
const CATEGORICAL: u32 = 1 << 30;
/// The mask for the feature index.
const FEATURE_MASK: u32 = CATEGORICAL - 1;

/// The concatenated bitsets of the categories that go left at each split.
///
/// Each set starts with a word that holds the bit position to which all larger categories are clamped. Category `c` is
/// bit `c + 1`, so the missing category wraps to bit 0. The first set is empty.
struct CategoryBitsets(Vec<u64>);

impl CategoryBitsets {
    /// Appends a set, and returns its offset.
    fn push(&mut self, slots: &[u32], missing_left: bool) -> u32 {
        let (at, limit) = (self.0.len(), slots.iter().max().map_or(0, |slot| slot + 1) + 1);
        self.0.push(u64::from(limit));
        self.0.resize(at + 2 + limit as usize / 64, 0);
        let bits = &mut self.0[at + 1..];
        bits[0] |= u64::from(missing_left);
        slots.iter().map(|slot| slot + 1).for_each(|place| bits[place as usize / 64] |= 1 << (place % 64));
        at as u32
    }

    #[inline(always)]
    fn contains(&self, at: u32, slot: u32) -> bool {
        let position = u64::from(slot.wrapping_add(1)).min(self.0[at as usize]);
        self.0[at as usize + 1 + position as usize / 64] >> (position % 64) & 1 == 1
    }
}

/// A tree in traversal form, with its splits numbered before its leaves.
struct TreeTraversal {
    splits: u32,
    /// The leaf values.
    values: Vec<f64>,
    /// The specialized form for a tree without categorical splits.
    numeric: Option<NumericTree>,
    /// The nodes of a tree with categorical splits.
    nodes: Vec<TraversalNode>,
    sets: CategoryBitsets,
}

impl TreeTraversal {
    fn new(tree: &DecisionTree) -> Self {
        let splits = tree.splits();
        let node_index = |child: i32| if child < 0 { splits as u32 + !child as u32 } else { child as u32 };
        let values = tree.value.clone();
        if !tree.categorical.contains(&true) {
            return Self {
                splits: splits as u32,
                values,
                numeric: Some(NumericTree::new(tree)),
                nodes: Vec::new(),
                sets: CategoryBitsets(Vec::new()),
            };
        }
        let (mut steps, mut sets) = (Vec::with_capacity(2 * splits + 1), CategoryBitsets(vec![0; 2]));
        for i in 0..splits {
            let mut feature = tree.feature[i] | if tree.missing_left[i] { MISSING_LEFT } else { 0 };
            let next = [node_index(tree.right[i]), node_index(tree.left[i])];
            let mut threshold = tree.threshold[i] as f32;
            if tree.categorical[i] {
                feature |= CATEGORICAL;
                threshold = f32::from_bits(sets.push(&tree.slots[i], tree.missing_left[i]));
            }
            steps.push(TraversalNode { threshold, feature, next });
        }
        for leaf in splits as u32..=2 * splits as u32 {
            steps.push(TraversalNode { threshold: 0.0, feature: 0, next: [leaf; 2] });
        }
        Self { splits: splits as u32, values, numeric: None, nodes: steps, sets }
    }

    /// Returns the leaf index of every row in a block.
    fn leaves(&self, block: &RowBlock) -> [u32; BLOCK_ROWS] {
        match &self.numeric {
            Some(numbers) => numbers.leaves(&block.values, block.features, block.rows),
            None => self.leaves_categorical(block),
        }
    }

    /// Traverses a tree with categorical splits. Such trees are very unbalanced, so rows are removed from the active
    /// list once they reach a leaf.
    fn leaves_categorical(&self, block: &RowBlock) -> [u32; BLOCK_ROWS] {
        let splits = self.splits;
        let mut at = [0; BLOCK_ROWS];
        let mut active: [u16; BLOCK_ROWS] = std::array::from_fn(|row| row as u16);
        let mut count = if splits == 0 { 0 } else { block.rows };
        while count > 0 {
            let mut remaining = 0;
            for i in 0..count {
                let row = usize::from(active[i]);
                let step = self.nodes[at[row] as usize];
                let bits = block.values[row * block.features + (step.feature & FEATURE_MASK) as usize];
                // Evaluate both kinds of split, because a branch on the kind would be unpredictable.
                let is_categorical = step.feature & CATEGORICAL != 0;
                let set = if is_categorical { step.threshold.to_bits() } else { 0 };
                let goes_left =
                    (is_categorical & self.sets.contains(set, bits)) | (!is_categorical & Self::numeric_goes_left(step, bits));
                let next = step.next[usize::from(goes_left)];
                at[row] = next;
                active[remaining] = row as u16;
                remaining += usize::from(next < splits);
            }
            count = remaining;
        }
        at.map(|node| node.saturating_sub(splits))
    }

    #[inline(always)]
    fn numeric_goes_left(step: TraversalNode, bits: u32) -> bool {
        let x = f32::from_bits(bits);
        (x <= step.threshold) | (x.is_nan() & (step.feature & MISSING_LEFT != 0))
    }
}
