//! ONNX export of tree ensembles, as one `TreeEnsembleRegressor` node (`ai.onnx.ml` opset 3).
//!
//! Classifiers use it too, because onnxruntime's `TreeEnsembleClassifier` changes its threshold when all leaf values are
//! positive.
//!
//! A numeric split is `x <= threshold` in f32, as in Sheaf, so every row reaches the same leaf.
//!
//! A categorical split becomes a split at 0.5 on a derived column, which is 0 for the categories that go left, 1 for
//! the others, and NaN for missing values.
//!
//! If f32 cannot distinguish the values of a column, `features` is f64. Splits then compare the rank of a value, which
//! is the number of the column's thresholds that are below it.

use std::collections::BTreeMap;

use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_learn_trees::CELLS_PER_FEATURE;
use sheaf_learn_trees::binning::bins::is_exact_f32;
use sheaf_learn_trees::isolation::model::IsolationModel;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::category_set::CategorySet;
use sheaf_learn_trees::model::tree::DecisionTree;

use super::graph::{OnnxGraphBuilder, TensorName, floats, int, ints, string, strings};
use super::proto::{AttributeProto, element};
use super::{ExportError, OnnxExport, ScoreKind};

/// The distinct sets of categories that go left, by feature. Each set maps to its index among that feature's sets.
type CategorySets<'a> = BTreeMap<u32, BTreeMap<&'a CategorySet, usize>>;

/// The distinct thresholds of each numeric feature, in ascending order.
type Thresholds = BTreeMap<u32, Vec<f64>>;

impl OnnxExport for TreeModel {
    fn score_type(&self) -> i32 {
        element::FLOAT
    }

    fn input_type(&self) -> i32 {
        if needs_f64_input(self) { element::DOUBLE } else { element::FLOAT }
    }

    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError> {
        add_tree_ensemble(graph, self, schema, features)
    }

    fn score_kind(&self) -> ScoreKind {
        ScoreKind::Linked(self.link)
    }
}

impl OnnxExport for IsolationModel {
    fn score_type(&self) -> i32 {
        element::FLOAT
    }

    fn input_type(&self) -> i32 {
        self.forest.input_type()
    }

    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError> {
        add_tree_ensemble(graph, &self.forest, schema, features)
    }

    fn score_kind(&self) -> ScoreKind {
        ScoreKind::PathLengths
    }
}

/// Returns whether the `features` input must be f64.
fn needs_f64_input(model: &TreeModel) -> bool {
    model.trees.iter().flat_map(|tree| &tree.threshold).any(|&threshold| !is_exact_f32(threshold))
}

/// Adds the tree ensemble node, which outputs the base score plus the leaf values as one f32 per row and output.
///
/// # Errors
/// Returns an error if a leaf value or base score exceeds the range of f32.
fn add_tree_ensemble(
    graph: &mut OnnxGraphBuilder,
    model: &TreeModel,
    schema: &EncodedSchema,
    features: &TensorName,
) -> Result<TensorName, ExportError> {
    let sets = collect_category_sets(model);
    let thresholds = if needs_f64_input(model) { collect_thresholds(model) } else { Thresholds::new() };
    let features = fill_null_codes(graph, schema, model.input_type(), features);
    let inputs = add_encodings(graph, model, &features);
    let input_count = schema.features.len() + model.encodings.len();
    let (columns, derived_offsets) = add_derived_columns(graph, &sets, &thresholds, schema, &inputs, input_count);
    let mut arrays = EnsembleArrays { thresholds, ..EnsembleArrays::default() };
    for (tree_index, tree) in model.trees.iter().enumerate() {
        arrays.add_tree(tree_index, tree, tree_index % model.outputs(), &sets, &derived_offsets);
    }
    // A model without trees gets one tree that predicts 0, so that the attribute arrays are not empty.
    if model.trees.is_empty() {
        let zero_tree = DecisionTree { value: vec![0.0], ..DecisionTree::default() };
        arrays.add_tree(0, &zero_tree, 0, &sets, &derived_offsets);
    }
    let base: Vec<f32> = model.base.iter().map(|&b| b as f32).collect();
    if arrays.leaf_weights.iter().chain(&base).any(|w| !w.is_finite()) {
        return Err(ExportError("a leaf value exceeds the range of a 32-bit float; scale the target and retrain".to_owned()));
    }
    Ok(graph.ml_node("TreeEnsembleRegressor", &[&columns], arrays.into_attributes(model.outputs(), base), "scores"))
}

/// Replaces NaN with the code of missing values, in the features that have one.
fn fill_null_codes(graph: &mut OnnxGraphBuilder, schema: &EncodedSchema, element_type: i32, features: &TensorName) -> TensorName {
    let codes: Vec<f64> =
        schema.features.iter().map(|feature| feature.kind.null_code().map_or(f64::NAN, |code| code as f64)).collect();
    if codes.iter().all(|code| code.is_nan()) {
        return features.clone();
    }
    let codes = graph.float_constant("null_codes", element_type, &[codes.len()], &codes);
    let is_null = graph.node("IsNaN", &[features], Vec::new(), "is_null");
    graph.node("Where", &[&is_null, &codes, features], Vec::new(), "filled_features")
}

/// Appends one column per category encoding to the features.
fn add_encodings(graph: &mut OnnxGraphBuilder, model: &TreeModel, features: &TensorName) -> TensorName {
    if model.encodings.is_empty() {
        return features.clone();
    }
    let element_type = model.input_type();
    let mut columns = vec![features.clone()];
    for (number, encoding) in model.encodings.iter().enumerate() {
        let values: Vec<f64> = encoding.values.iter().copied().map(f64::from).collect();
        let index = graph.category_index(features, element_type, encoding.feature as usize, values.len() - 1);
        let table = graph.float_constant(&format!("encoding_{number}"), element_type, &[values.len()], &values);
        columns.push(graph.node("Gather", &[&table, &index], vec![int("axis", 0)], &format!("encoded_{number}")));
    }
    graph.node("Concat", &columns.iter().collect::<Vec<_>>(), vec![int("axis", 1)], "tree_inputs")
}

/// Collects the category sets of all categorical splits.
fn collect_category_sets(model: &TreeModel) -> CategorySets<'_> {
    let mut sets = CategorySets::new();
    for tree in &model.trees {
        for i in (0..tree.splits()).filter(|&i| tree.categorical[i]) {
            let feature_sets = sets.entry(tree.feature[i]).or_default();
            let next_index = feature_sets.len();
            feature_sets.entry(&tree.left_categories[i]).or_insert(next_index);
        }
    }
    sets
}

/// Collects the thresholds of all numeric splits.
fn collect_thresholds(model: &TreeModel) -> Thresholds {
    let mut thresholds = Thresholds::new();
    for tree in &model.trees {
        for i in (0..tree.splits()).filter(|&i| !tree.categorical[i]) {
            thresholds.entry(tree.feature[i]).or_default().push(tree.threshold[i]);
        }
    }
    for values in thresholds.values_mut() {
        values.sort_by(f64::total_cmp);
        values.dedup();
    }
    thresholds
}

/// Adds the nodes that count the thresholds below a feature's value. NaN stays NaN.
fn add_rank_column(graph: &mut OnnxGraphBuilder, features: &TensorName, feature: u32, thresholds: &[f64]) -> TensorName {
    let name = |label: &str| format!("{label}_{feature}");
    let column_index = graph.integer_constant(&name("number"), &[1], vec![feature.into()]);
    let value = graph.node("Gather", &[features, &column_index], vec![int("axis", 1)], &name("value"));
    let thresholds = graph.float_constant(&name("thresholds"), element::DOUBLE, &[thresholds.len()], thresholds);
    let is_above = graph.node("Greater", &[&value, &thresholds], Vec::new(), &name("above"));
    let ones = graph.node("Cast", &[&is_above], vec![int("to", element::FLOAT.into())], &name("ones"));
    let axes = graph.integer_constant(&name("reduction_axis"), &[1], vec![1]);
    let count = graph.node("ReduceSum", &[&ones, &axes], vec![int("keepdims", 1)], &name("count"));
    let is_missing = graph.node("IsNaN", &[&value], Vec::new(), &name("is_missing"));
    let missing = graph.float_constant(&name("missing"), element::FLOAT, &[1], &[f64::NAN]);
    graph.node("Where", &[&is_missing, &missing, &count], Vec::new(), &name("place"))
}

/// Appends the derived columns to the features: one per category set, and one rank column per feature in `thresholds`.
///
/// Returns the resulting matrix and the index of each feature's first derived column.
fn add_derived_columns(
    graph: &mut OnnxGraphBuilder,
    sets: &CategorySets<'_>,
    thresholds: &Thresholds,
    schema: &EncodedSchema,
    features: &TensorName,
    mut column_count: usize,
) -> (TensorName, BTreeMap<u32, usize>) {
    let features_f32 = match thresholds.is_empty() {
        true => features.clone(),
        false => graph.node("Cast", &[features], vec![int("to", element::FLOAT.into())], "narrow_features"),
    };
    let (mut column_blocks, mut derived_offsets) = (vec![features_f32.clone()], BTreeMap::new());
    for (&feature, entries) in sets {
        let category_count = match schema.features.get(feature as usize).map(|feature| &feature.kind) {
            Some(FeatureKind::Categorical { names }) => names.len(),
            Some(_) => 0,
            // The categories of an encoding are its values.
            None => CELLS_PER_FEATURE,
        };
        column_blocks.push(add_category_set_columns(graph, &features_f32, feature as usize, category_count, entries));
        derived_offsets.insert(feature, column_count);
        column_count += entries.len();
    }
    // A numeric feature has no category sets, so its offset does not overwrite one from the loop above.
    for (&feature, entries) in thresholds {
        column_blocks.push(add_rank_column(graph, features, feature, entries));
        derived_offsets.insert(feature, column_count);
        column_count += 1;
    }
    match column_blocks.as_slice() {
        [only] => (only.clone(), derived_offsets),
        _ => (graph.node("Concat", &column_blocks.iter().collect::<Vec<_>>(), vec![int("axis", 1)], "columns"), derived_offsets),
    }
}

/// Adds one derived column per category set of a feature.
///
/// Two lookups keep the table small. The first maps a code to its group, which is the codes that every set treats
/// alike. The second maps the group to a row that has 0 (left) or 1 (right) for each set.
fn add_category_set_columns(
    graph: &mut OnnxGraphBuilder,
    features: &TensorName,
    feature: usize,
    category_count: usize,
    feature_sets: &BTreeMap<&CategorySet, usize>,
) -> TensorName {
    // `goes_right[category][set]` is the side of a category in a split on that set.
    let mut goes_right = vec![vec![true; feature_sets.len()]; category_count];
    for (set, &set_index) in feature_sets {
        set.to_vec()
            .iter()
            .filter(|&&category| (category as usize) < category_count)
            .for_each(|&category| goes_right[category as usize][set_index] = false);
    }
    let mut groups: BTreeMap<&[bool], usize> = BTreeMap::new();
    let mut group_by_code = Vec::with_capacity(category_count + 1);
    for row in &goes_right {
        let next_group = groups.len();
        group_by_code.push(*groups.entry(row).or_insert(next_group) as i64);
    }
    // Missing values form a last group, whose row in the table stays NaN.
    group_by_code.push(groups.len() as i64);
    let mut table = vec![f64::NAN; (groups.len() + 1) * feature_sets.len()];
    for (row, group) in &groups {
        let table_row = &mut table[group * feature_sets.len()..(group + 1) * feature_sets.len()];
        table_row.iter_mut().zip(*row).for_each(|(entry, &goes_right)| *entry = f64::from(u8::from(goes_right)));
    }
    let index = graph.category_index(features, element::FLOAT, feature, category_count);
    let group_by_code = graph.integer_constant(&format!("groups_{feature}"), &[category_count + 1], group_by_code);
    let group = graph.node("Gather", &[&group_by_code, &index], vec![int("axis", 0)], &format!("group_{feature}"));
    let table =
        graph.float_constant(&format!("table_{feature}"), element::FLOAT, &[groups.len() + 1, feature_sets.len()], &table);
    let rows = graph.node("Gather", &[&table, &group], vec![int("axis", 0)], &format!("rows_{feature}"));
    let axes = graph.integer_constant(&format!("axes_{feature}"), &[1], vec![1]);
    graph.node("Squeeze", &[&rows, &axes], Vec::new(), &format!("sides_{feature}"))
}

/// The attribute arrays of `TreeEnsembleRegressor`, with one entry per node or one entry per leaf.
#[derive(Default)]
struct EnsembleArrays {
    /// The thresholds of the features whose splits compare ranks instead of values.
    thresholds: Thresholds,
    tree_ids: Vec<i64>,
    node_ids: Vec<i64>,
    feature_ids: Vec<i64>,
    split_values: Vec<f32>,
    is_leaf: Vec<bool>,
    true_children: Vec<i64>,
    false_children: Vec<i64>,
    missing_tracks_true: Vec<i64>,
    leaf_tree_ids: Vec<i64>,
    leaf_node_ids: Vec<i64>,
    leaf_targets: Vec<i64>,
    leaf_weights: Vec<f32>,
}

impl EnsembleArrays {
    /// Appends a tree that adds to output `target`. Its splits are numbered from 0, followed by its leaves.
    fn add_tree(
        &mut self,
        tree_id: usize,
        tree: &DecisionTree,
        target: usize,
        sets: &CategorySets<'_>,
        derived_offsets: &BTreeMap<u32, usize>,
    ) {
        let splits = tree.splits();
        // A negative child is the bitwise complement of a leaf index.
        let node_id = |child: i32| -> i64 { if child < 0 { (splits as i32 + !child).into() } else { child.into() } };
        for i in 0..splits {
            let feature = tree.feature[i];
            // A split compares a category set's derived column, the feature's rank column, or the feature itself.
            let (column, threshold) = match tree.categorical[i] {
                true => (derived_offsets[&feature] + sets[&feature][&tree.left_categories[i]], 0.5),
                false => match self.thresholds.get(&feature) {
                    Some(values) if tree.threshold[i] < f32::MAX.into() => {
                        (derived_offsets[&feature], values.partition_point(|&t| t < tree.threshold[i]) as f32)
                    }
                    Some(_) => (derived_offsets[&feature], f32::INFINITY),
                    None => (feature as usize, unclamped_threshold(tree.threshold[i] as f32)),
                },
            };
            self.push_node(tree_id, i, column, threshold, [node_id(tree.left[i]), node_id(tree.right[i])], tree.missing_left[i]);
            self.is_leaf.push(false);
        }
        for (leaf, &value) in tree.value.iter().enumerate() {
            // A leaf also needs an entry in the node arrays, where its column, threshold and children are unused.
            self.push_node(tree_id, splits + leaf, 0, 0.0, [0, 0], /* missing_left */ false);
            self.is_leaf.push(true);
            self.leaf_tree_ids.push(tree_id as i64);
            self.leaf_node_ids.push((splits + leaf) as i64);
            self.leaf_targets.push(target as i64);
            self.leaf_weights.push(value as f32);
        }
    }

    /// Appends one entry to each of the node arrays, except `is_leaf`. `children` is `[left, right]`.
    fn push_node(&mut self, tree: usize, node: usize, column: usize, threshold: f32, children: [i64; 2], missing_left: bool) {
        self.tree_ids.push(tree as i64);
        self.node_ids.push(node as i64);
        self.feature_ids.push(column as i64);
        self.split_values.push(threshold);
        self.true_children.push(children[0]);
        self.false_children.push(children[1]);
        self.missing_tracks_true.push(missing_left.into());
    }

    fn into_attributes(self, outputs: usize, base: Vec<f32>) -> Vec<AttributeProto> {
        let modes = self.is_leaf.iter().map(|&leaf| if leaf { "LEAF" } else { "BRANCH_LEQ" }).collect();
        vec![
            int("n_targets", outputs as i64),
            string("aggregate_function", "SUM"),
            string("post_transform", "NONE"),
            floats("base_values", base),
            ints("nodes_treeids", self.tree_ids),
            ints("nodes_nodeids", self.node_ids),
            ints("nodes_featureids", self.feature_ids),
            floats("nodes_values", self.split_values),
            strings("nodes_modes", modes),
            ints("nodes_truenodeids", self.true_children),
            ints("nodes_falsenodeids", self.false_children),
            ints("nodes_missing_value_tracks_true", self.missing_tracks_true),
            ints("target_treeids", self.leaf_tree_ids),
            ints("target_nodeids", self.leaf_node_ids),
            ints("target_ids", self.leaf_targets),
            floats("target_weights", self.leaf_weights),
        ]
    }
}

/// Replaces a threshold of `f32::MAX` with infinity.
///
/// Sheaf clamps infinite inputs to the largest finite value, but ONNX runtimes do not. This sends infinite inputs down
/// the same branch in both.
fn unclamped_threshold(threshold: f32) -> f32 {
    if threshold == f32::MAX { f32::INFINITY } else { threshold }
}
