//! Tree ensemble models and their prediction. A raw score is the base score plus the leaf values, added in tree order.
//!
//! * Finished trees: [`binned_tree`] (thresholds are bins, applied by workers) and [`tree`] (thresholds are values), whose
//!   categorical splits have a [`category_set`]. Stages exchange [`packed_trees`].
//! * Prediction: [`split_inputs`] converts feature values, and [`simd_ensemble`] evaluates many rows at once. Sparse rows use
//!   [`sparse_predict`], and imported models that accumulate in `f32` use [`predict_f32`].
//! * Explanations: [`importance`] and [`shap`].

pub mod binned_tree;
pub mod category_set;
pub mod importance;
mod numeric_traversal;
mod packed_trees;
mod predict_f32;
pub mod shap;
mod simd_ensemble;
pub(crate) mod simd_traversal;
mod sparse_predict;
mod split_inputs;
pub mod tree;

use std::collections::BTreeMap;
use std::ops::Range;

use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};
use sheaf_errors::LearnError;
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::model_kind::{FeatureImportance, ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard, FeatureKind};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::binning::bins::BinMappers;
use crate::binning::category_encoding::CategoryEncoding;
use crate::loss::objective::{LinkFunction, TreeObjective};
use binned_tree::BinnedTree;
use category_set::CategoryLookup;
use importance::importance;
use numeric_traversal::{BLOCK_ROWS, NumericTree};
use simd_ensemble::SimdEnsemble;
use simd_traversal::MIN_SIMD_ROWS;
use sparse_predict::SparseScorer;
use split_inputs::{NO_CATEGORY, SplitInputEncoder};
use tree::{DecisionTree, choose_encodings};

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
    #[serde(deserialize_with = "packed_trees::deserialize")]
    pub trees: Vec<DecisionTree>,
    /// Whether inputs, scores and predictions are rounded to `f32` after every operation, to match the library that an
    /// imported model comes from ([`crate::model::predict_f32`]).
    #[serde(default)]
    #[serde(rename = "single")]
    pub single_precision: bool,
    /// The inputs of the trees that follow the features of the schema.
    #[serde(default)]
    pub encodings: Vec<CategoryEncoding>,
    /// Whether JSON has the trees as one string, which suits the parameters and the result of a stage. A deserialized model
    /// is never packed.
    #[serde(skip)]
    pub is_packed: bool,
}

/// JSON omits `single` and `encodings` when they are unused, so that existing model hashes do not change. The binary
/// format has no field names, so it always includes them.
impl Serialize for TreeModel {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { task, link, base, trees, single_precision, encodings, is_packed } = self;
        let has_encodings_field = !encodings.is_empty() || !serializer.is_human_readable();
        let has_single_field = *single_precision || !serializer.is_human_readable();
        let is_packed = *is_packed && serializer.is_human_readable();
        let mut fields =
            serializer.serialize_struct("TreeModel", 4 + usize::from(has_single_field) + usize::from(has_encodings_field))?;
        fields.serialize_field("task", task)?;
        fields.serialize_field("link", link)?;
        fields.serialize_field("base", base)?;
        if is_packed {
            fields.serialize_field("trees", &packed_trees::pack(trees))?;
        } else {
            fields.serialize_field("trees", trees)?;
        }
        if has_single_field {
            fields.serialize_field("single", single_precision)?;
        }
        if has_encodings_field {
            fields.serialize_field("encodings", encodings)?;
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
        bins: &BinMappers,
        base: &[f64],
        binned_trees: &[BinnedTree],
        factor: f64,
    ) -> Result<Self, LearnError> {
        let (encoded_columns, encodings) = choose_encodings(binned_trees, bins);
        let mut trees: Vec<DecisionTree> =
            binned_trees.iter().map(|tree| DecisionTree::new(tree, bins, &encoded_columns)).collect();
        trees.iter_mut().flat_map(|t| &mut t.value).for_each(|v| *v *= factor);
        if trees.iter().any(|t| t.value.iter().any(|v| !v.is_finite())) {
            return Err(LearnError::Data("leaf values overflow: scale the target, or set `l2` above 0".into()));
        }
        Ok(Self {
            task: objective.task(),
            link: objective.link(),
            base: base.to_vec(),
            trees,
            single_precision: false,
            encodings,
            is_packed: false,
        })
    }

    /// Prepends the trees of a warm-start model and adopts its base scores. Does nothing if `warm_start` is `None`.
    /// Both models have `features` features.
    #[must_use]
    pub fn with_warm_start(mut self, warm_start: Option<&Self>, features: usize) -> Self {
        let Some(warm_start) = warm_start else { return self };
        for input in self.trees.iter_mut().flat_map(|tree| &mut tree.feature).filter(|input| **input as usize >= features) {
            *input += warm_start.encodings.len() as u32;
        }
        let trees = warm_start.trees.iter().cloned().chain(self.trees).collect();
        let encodings = warm_start.encodings.iter().cloned().chain(self.encodings).collect();
        Self { base: warm_start.base.clone(), trees, encodings, ..self }
    }

    /// Returns the number of scores per row: one, or one per class.
    pub fn outputs(&self) -> usize {
        self.base.len()
    }

    /// Returns the first `count` trees, or all of them if there are fewer.
    fn first_trees(&self, count: usize) -> &[DecisionTree] {
        &self.trees[..count.min(self.trees.len())]
    }

    /// Checks that the model is valid for `schema`.
    ///
    /// # Errors
    /// Returns an error if the number of outputs differs, or a tree is malformed or refers to an unknown feature.
    pub fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let (features, classes) = (schema.count_tree_inputs(), schema.classes.len());
        if self.outputs() != if self.task == PredictionTask::Multiclass { classes } else { 1 } {
            let outputs = self.outputs();
            return Err(LearnError::Data(format!(
                "the model has {outputs} scores per row, but its schema has {classes} classes"
            )));
        }
        for CategoryEncoding { feature, values } in &self.encodings {
            let kind = schema.features.get(*feature as usize).map(|feature| &feature.kind);
            if !matches!(kind, Some(FeatureKind::Categorical { names }) if names.len() + 1 == values.len()) {
                return Err(LearnError::Data(format!("the model's encoding of feature {feature} does not match its categories")));
            }
        }
        match self.trees.iter().position(|t| !t.is_valid(features + self.encodings.len())) {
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
            return SparseScorer::new(self.first_trees(trees), &self.base, self.link, schema).margins(shard, rows);
        }
        TreeScorer::new(self, SimdLevel::detect(), schema, trees).margins(shard, rows)
    }

    /// Returns the leaf index of each row in each tree, in row-major order.
    ///
    /// # Panics
    /// See [`TreeModel::scores`].
    pub fn leaves(&self, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) -> Vec<u32> {
        let tree_count = self.trees.len();
        if schema.is_sparse() {
            return SparseScorer::new(&self.trees, &self.base, self.link, schema).leaves(shard, rows);
        }
        let mut leaf_indices = vec![0; rows.len() * tree_count];
        let encoder = SplitInputEncoder::new(&self.trees, self.single_precision, schema.features.len(), &self.encodings);
        let traversals: Vec<TreeTraversal> = encoder.trees.iter().map(TreeTraversal::new).collect();
        for_each_block(&encoder, schema, shard, rows, |first_row, block| {
            for (tree_index, traversal) in traversals.iter().enumerate() {
                let leaves = traversal.leaves(block);
                for (row, leaf) in leaves[..block.rows].iter().enumerate() {
                    leaf_indices[(first_row + row) * tree_count + tree_index] = *leaf;
                }
            }
        });
        leaf_indices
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
        let mut staged_scores = Vec::with_capacity(leaves.len() + rows.len() * outputs);
        for (i, row) in rows.enumerate() {
            let leaves = &leaves[i * self.trees.len()..(i + 1) * self.trees.len()];
            let mut scores: Vec<f64> = self.base.iter().map(|base| base + offset(row)).collect();
            staged_scores.extend_from_slice(&scores);
            for (trees, leaves) in self.trees.chunks(outputs).zip(leaves.chunks(outputs)) {
                for ((score, tree), &leaf) in scores.iter_mut().zip(trees).zip(leaves) {
                    *score = rounded(self.single_precision, *score + tree.value[leaf as usize]);
                }
                staged_scores.extend_from_slice(&scores);
            }
        }
        staged_scores
    }
}

/// A tree ensemble prepared for fast prediction on dense features.
pub(crate) struct TreeScorer {
    schema: EncodedSchema,
    base: Vec<f64>,
    link: LinkFunction,
    single_precision: bool,
    encoder: SplitInputEncoder<'static>,
    traversals: Vec<TreeTraversal>,
    /// The SIMD form of the trees for large batches, if they qualify.
    simd_trees: Option<SimdEnsemble>,
    simd_level: SimdLevel,
}

impl TreeScorer {
    /// Prepares the first `trees` trees of a model that was checked against the schema.
    fn new(model: &TreeModel, simd_level: SimdLevel, schema: &EncodedSchema, trees: usize) -> Self {
        let trees = model.first_trees(trees);
        let simd_trees = if model.single_precision { None } else { SimdEnsemble::new(trees, schema, &model.encodings) };
        let encoder = SplitInputEncoder::new(trees, model.single_precision, schema.features.len(), &model.encodings);
        let traversals = encoder.trees.iter().map(TreeTraversal::new).collect();
        let schema = EncodedSchema { features: schema.features.clone(), classes: Vec::new() };
        Self {
            schema,
            base: model.base.clone(),
            link: model.link,
            single_precision: model.single_precision,
            encoder: encoder.without_trees(),
            traversals,
            simd_trees,
            simd_level,
        }
    }
}

impl ModelScorer for TreeScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |o| o[row]);
        let outputs = self.base.len();
        let mut margins: Vec<f64> = rows.clone().flat_map(|row| self.base.iter().map(move |base| base + offset(row))).collect();
        if let Some(simd_trees) = self.simd_trees.as_ref().filter(|_| rows.len() >= MIN_SIMD_ROWS) {
            simd_trees.add(self.simd_level, shard, rows, outputs, &mut margins);
            return margins;
        }
        for_each_block(&self.encoder, &self.schema, shard, rows, |first_row, block| {
            for (tree_index, traversal) in self.traversals.iter().enumerate() {
                let leaves = traversal.leaves(block);
                let scores = margins[first_row * outputs + tree_index % outputs..].iter_mut().step_by(outputs);
                for (score, leaf) in scores.zip(&leaves[..block.rows]) {
                    *score = rounded(self.single_precision, *score + traversal.values[*leaf as usize]);
                }
            }
        });
        margins
    }

    fn link(&self, scores: &mut [f64]) {
        match self.single_precision {
            true => predict_f32::predict(self.link, scores, self.base.len()),
            false => self.link.predict(scores, self.base.len()),
        }
    }
}

/// Rounds a partial score to `f32` if the model accumulates in single precision.
#[inline(always)]
fn rounded(single_precision: bool, sum: f64) -> f64 {
    if single_precision { f64::from(sum as f32) } else { sum }
}

impl ModelTag for TreeModel {
    const TAG: &'static str = "trees";
}

impl ModelKind for TreeModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        TreeModel::check(self, schema)
    }

    fn create_scorer(&self, simd_level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        if schema.is_sparse() {
            return Box::new(SparseScorer::new(&self.trees, &self.base, self.link, schema));
        }
        Box::new(TreeScorer::new(self, simd_level, schema, self.trees.len()))
    }

    fn importances(&self, schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        let mut totals = importance(&self.trees, schema.count_tree_inputs() + self.encodings.len());
        for (encoded, encoding) in totals.split_off(schema.count_tree_inputs()).into_iter().zip(&self.encodings) {
            let total = &mut totals[encoding.feature as usize];
            total.gain += encoded.gain;
            total.cover += encoded.cover;
            total.splits += encoded.splits;
        }
        let mut input_importances = totals.into_iter();
        let mut importances_by_name = BTreeMap::new();
        let is_sparse = schema.is_sparse();
        for feature in &schema.features {
            let importances = input_importances.by_ref().take(if is_sparse { feature.kind.width() } else { 1 }).enumerate();
            let name = |index: usize| if is_sparse { feature.expanded_name(index) } else { feature.name.clone() };
            importances_by_name.extend(
                importances.filter(|(_, importance)| importance.splits > 0).map(|(index, importance)| (name(index), importance)),
            );
        }
        Some(importances_by_name)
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
    let features = encoder.count_inputs();
    let mut block = RowBlock { features, rows: 0, values: vec![0; BLOCK_ROWS * features] };
    for first_row in rows.clone().step_by(BLOCK_ROWS) {
        block.fill(encoder, schema, shard, first_row..rows.end.min(first_row + BLOCK_ROWS));
        visit(first_row - rows.start, &block);
    }
}

/// A row-major block of feature values, encoded by [`SplitInputEncoder`].
struct RowBlock {
    features: usize,
    rows: usize,
    values: Vec<u32>,
}

impl RowBlock {
    /// Replaces the contents of the block with the encoded values of `rows`.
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
    let is_missing = if tree.categorical[split] { bits == NO_CATEGORY } else { x.is_nan() };
    if is_missing {
        tree.missing_left[split]
    } else if tree.categorical[split] {
        tree.left_categories[split].contains(bits)
    } else {
        x <= tree.threshold[split] as f32
    }
}

/// A node in traversal form. A leaf is its own child.
#[derive(Clone, Copy)]
struct TraversalNode {
    threshold: f32,
    /// The feature index, with the flags `MISSING_LEFT` and `CATEGORICAL` in the top bits. For a categorical split, the
    /// bits of `threshold` hold the offset of its set.
    feature: u32,
    /// Right child, left child.
    children: [u32; 2],
}

/// The flag for splits that send missing values left.
const MISSING_LEFT: u32 = 1 << 31;
/// The flag for categorical splits.
const CATEGORICAL: u32 = 1 << 30;
/// The mask for the feature index.
const FEATURE_MASK: u32 = CATEGORICAL - 1;

/// A tree in traversal form, with its splits numbered before its leaves.
struct TreeTraversal {
    /// The number of splits.
    splits: u32,
    /// The leaf values.
    values: Vec<f64>,
    /// The specialized form for a tree without categorical splits.
    numeric: Option<NumericTree>,
    /// The nodes of a tree with categorical splits.
    nodes: Vec<TraversalNode>,
    sets: CategoryLookup,
}

impl TreeTraversal {
    fn new(tree: &DecisionTree) -> Self {
        let splits = tree.splits();
        // A negative child is the leaf `!child`.
        let node_index = |child: i32| if child < 0 { splits as u32 + !child as u32 } else { child as u32 };
        let values = tree.value.clone();
        if !tree.categorical.contains(&true) {
            return Self {
                splits: splits as u32,
                values,
                numeric: Some(NumericTree::new(tree)),
                nodes: Vec::new(),
                sets: CategoryLookup::new(),
            };
        }
        // Numeric splits look up the empty set at offset 0, and ignore the result.
        let (mut nodes, mut sets) = (Vec::with_capacity(2 * splits + 1), CategoryLookup::new());
        for i in 0..splits {
            let mut feature = tree.feature[i] | if tree.missing_left[i] { MISSING_LEFT } else { 0 };
            let children = [node_index(tree.right[i]), node_index(tree.left[i])];
            let mut threshold = tree.threshold[i] as f32;
            if tree.categorical[i] {
                feature |= CATEGORICAL;
                threshold = f32::from_bits(sets.push(&tree.left_categories[i], tree.missing_left[i]));
            }
            nodes.push(TraversalNode { threshold, feature, children });
        }
        for leaf in splits as u32..=2 * splits as u32 {
            nodes.push(TraversalNode { threshold: 0.0, feature: 0, children: [leaf; 2] });
        }
        Self { splits: splits as u32, values, numeric: None, nodes, sets }
    }

    /// Returns the leaf index of every row in a block.
    fn leaves(&self, block: &RowBlock) -> [u32; BLOCK_ROWS] {
        match &self.numeric {
            Some(numeric_tree) => numeric_tree.leaves(&block.values, block.features, block.rows),
            None => self.leaves_categorical(block),
        }
    }

    /// Traverses a tree with categorical splits. Such trees are very unbalanced, so rows are removed from the active
    /// list once they reach a leaf.
    fn leaves_categorical(&self, block: &RowBlock) -> [u32; BLOCK_ROWS] {
        let splits = self.splits;
        let mut current_nodes = [0; BLOCK_ROWS];
        let mut active: [u16; BLOCK_ROWS] = std::array::from_fn(|row| row as u16);
        let mut count = if splits == 0 { 0 } else { block.rows };
        while count > 0 {
            let mut remaining = 0;
            for i in 0..count {
                let row = usize::from(active[i]);
                let current_node = self.nodes[current_nodes[row] as usize];
                let bits = block.values[row * block.features + (current_node.feature & FEATURE_MASK) as usize];
                // Evaluate both kinds of split, because a branch on the kind would be unpredictable.
                let is_categorical = current_node.feature & CATEGORICAL != 0;
                let set = if is_categorical { current_node.threshold.to_bits() } else { 0 };
                let goes_left = (is_categorical & self.sets.contains(set, bits))
                    | (!is_categorical & Self::numeric_goes_left(current_node, bits));
                let next = current_node.children[usize::from(goes_left)];
                current_nodes[row] = next;
                // Keep the row in the active list only if its next node is a split. The write is unconditional to avoid
                // a branch.
                active[remaining] = row as u16;
                remaining += usize::from(next < splits);
            }
            count = remaining;
        }
        current_nodes.map(|node| node.saturating_sub(splits))
    }

    #[inline(always)]
    fn numeric_goes_left(node: TraversalNode, bits: u32) -> bool {
        let x = f32::from_bits(bits);
        (x <= node.threshold) | (x.is_nan() & (node.feature & MISSING_LEFT != 0))
    }
}
