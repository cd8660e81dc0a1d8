//! Imports tree ensembles from the `ai.onnx.ml` operators `TreeEnsembleRegressor` and `TreeEnsembleClassifier`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use sheaf_learn_trees::loss::objective::LinkFunction;

use super::attributes::NodeAttributes;
use super::{ModelParameters, SymbolicScores, SymbolicValue, unsupported_operator, width_mismatch};
use crate::import::ImportError;
use crate::import::features::ImportedFeature;
use crate::import::memory_budget::MemoryBudget;
use crate::import::tree_builder::{self, ImportedNode, ImportedSplit, ImportedSplitRule};
use crate::import::validation::check_output_count;
use crate::onnx::proto::NodeProto;

/// The approximate size in bytes of a node of an imported tree.
const NODE_BYTES: usize = 64;

/// Returns an attribute that is a list of integers, and checks that it has `length` entries.
fn ints_of_length<'a>(attributes: &'a NodeAttributes<'_>, name: &str, length: usize) -> Result<&'a [i64], ImportError> {
    let values = attributes.ints(name);
    if values.len() == length {
        Ok(values)
    } else {
        Err(ImportError::corrupt(format!("`{name}` has {} entries, expected {length}", values.len())))
    }
}

/// Reads a tree ensemble node and returns its outputs.
pub fn read_tree_ensemble(
    node: &NodeProto,
    attributes: &NodeAttributes<'_>,
    columns: &Rc<[ImportedFeature]>,
    budget: &mut MemoryBudget,
) -> Result<Vec<SymbolicValue>, ImportError> {
    let is_classifier = node.op_type == "TreeEnsembleClassifier";
    let attribute_prefix = if is_classifier { "class" } else { "target" };
    // Read the attributes, which are parallel arrays over the nodes and over the leaf weights of all trees.
    let classes = attributes.labels("classlabels_strings", "classlabels_int64s");
    let (thresholds, is_f32) = attributes.numbers("nodes_values")?;
    let modes = attributes.strings("nodes_modes");
    let node_count = modes.len();
    let (ids, tree_ids) =
        (ints_of_length(attributes, "nodes_nodeids", node_count)?, ints_of_length(attributes, "nodes_treeids", node_count)?);
    let (features, true_children) = (
        ints_of_length(attributes, "nodes_featureids", node_count)?,
        ints_of_length(attributes, "nodes_truenodeids", node_count)?,
    );
    let false_children = ints_of_length(attributes, "nodes_falsenodeids", node_count)?;
    let missing_tracks_true = attributes.ints("nodes_missing_value_tracks_true");
    let hit_rates = attributes.numbers("nodes_hitrates")?.0;
    let (weights, _) = attributes.numbers(&format!("{attribute_prefix}_weights"))?;
    let leaf_trees = ints_of_length(attributes, &format!("{attribute_prefix}_treeids"), weights.len())?;
    let leaf_nodes = ints_of_length(attributes, &format!("{attribute_prefix}_nodeids"), weights.len())?;
    let leaf_outputs = ints_of_length(attributes, &format!("{attribute_prefix}_ids"), weights.len())?;
    if thresholds.len() != node_count {
        return Err(ImportError::corrupt("the length of `nodes_values` does not match the number of nodes"));
    }
    // A binary classifier has the scores of one class or of both. With both, only the second class is needed.
    let is_binary = is_classifier && classes.len() == 2;
    let has_both_classes = is_binary && leaf_outputs.contains(&0) && leaf_outputs.contains(&1);
    let outputs = if is_binary {
        1
    } else if is_classifier {
        classes.len()
    } else {
        attributes.int("n_targets", 1) as usize
    };
    check_output_count(outputs)?;
    let link = match attributes.string("post_transform").as_str() {
        "" | "NONE" if is_binary => LinkFunction::Probability,
        "" | "NONE" => LinkFunction::Identity,
        "LOGISTIC" => LinkFunction::Logistic,
        "SOFTMAX" if !is_binary => LinkFunction::Softmax,
        _ => return Err(unsupported_operator(node, "has an unsupported `post_transform`")),
    };
    // Sum the leaf weights by tree ID, node ID and output.
    let mut leaf_values: HashMap<(i64, i64, usize), f64> = HashMap::new();
    let mut outputs_of_tree: HashMap<i64, BTreeSet<usize>> = HashMap::new();
    for (i, weight) in weights.iter().enumerate() {
        let output = match (is_binary, leaf_outputs[i]) {
            (true, 0) if has_both_classes => continue,
            (true, _) => 0,
            (false, output) => output as usize,
        };
        outputs_of_tree.entry(leaf_trees[i]).or_default().insert(output);
        *leaf_values.entry((leaf_trees[i], leaf_nodes[i], output)).or_default() += weight;
    }
    // Index the nodes by tree ID and node ID, and find each tree's root position and node count.
    let mut node_positions: HashMap<(i64, i64), usize> = HashMap::with_capacity(node_count);
    let mut roots: BTreeMap<i64, (usize, usize)> = BTreeMap::new();
    for (position, (id, tree_id)) in ids.iter().zip(tree_ids).enumerate() {
        node_positions.insert((*tree_id, *id), position);
        // The first node of a tree is its root.
        roots.entry(*tree_id).or_insert((position, 0)).1 += 1;
    }
    let leaf_scale = match attributes.string("aggregate_function").as_str() {
        "" | "SUM" => 1.0,
        "AVERAGE" => 1.0 / roots.len().max(1) as f64,
        _ => return Err(unsupported_operator(node, "aggregates its trees with MIN or MAX, which is not supported")),
    };
    // Build one tree for each combination of an ONNX tree and an output that it contributes to.
    let mut trees = Vec::new();
    for (tree_id, (root, nodes)) in &roots {
        let child = |id: i64| {
            node_positions.get(&(*tree_id, id)).copied().ok_or_else(|| ImportError::corrupt(format!("a tree has no node {id}")))
        };
        // A tree of a forest adds to all classes, and a boosted tree to one.
        for output in outputs_of_tree.remove(tree_id).unwrap_or_default() {
            budget.reserve(*nodes, NODE_BYTES)?;
            let read_node = |position: usize| {
                let cover = hit_rates.get(position).copied().unwrap_or(0.0);
                let (yes, no) = (|| child(true_children[position]), || child(false_children[position]));
                // Normalize the comparison to `x <= bound`, and note whether that leads to the true child.
                let threshold = thresholds[position];
                let previous_float = if is_f32 { f64::from((threshold as f32).next_down()) } else { threshold.next_down() };
                let (bound, left_is_true) = match modes[position].as_str() {
                    "LEAF" => {
                        let value = leaf_values.get(&(*tree_id, ids[position], output)).copied().unwrap_or(0.0) * leaf_scale;
                        return Ok(ImportedNode::Leaf { value, cover, rows: 0 });
                    }
                    "BRANCH_LEQ" => (threshold, true),
                    "BRANCH_LT" => (previous_float, true),
                    "BRANCH_GT" => (threshold, false),
                    "BRANCH_GTE" => (previous_float, false),
                    _ => {
                        return Err(unsupported_operator(
                            node,
                            "has equality splits, which are not supported; import the library's native model file, which \
                             lists the categories",
                        ));
                    }
                };
                let missing_goes_true = missing_tracks_true.get(position) == Some(&1);
                let (left, right) = if left_is_true { (yes()?, no()?) } else { (no()?, yes()?) };
                let feature = u32::try_from(features[position]).ok().filter(|feature| (*feature as usize) < columns.len());
                let feature = feature
                    .ok_or_else(|| width_mismatch(format!("a tree splits on feature {}", features[position]), columns.len()))?;
                let rule = ImportedSplitRule::AtMost(bound);
                Ok(ImportedNode::Split(ImportedSplit {
                    feature,
                    rule,
                    missing_left: missing_goes_true == left_is_true,
                    left,
                    right,
                    gain: 0.0,
                    cover,
                }))
            };
            trees.push((output, tree_builder::build_tree(*root, *nodes, read_node)?));
        }
    }
    let mut base = attributes.numbers("base_values")?.0;
    // A binary classifier may have a base value for each class, of which the last is the positive class's.
    if base.len() != outputs {
        base = vec![base.last().copied().unwrap_or(0.0); outputs];
    }
    let parameters = ModelParameters::Trees {
        base,
        trees: tree_builder::interleave_outputs(trees, outputs)?.into(),
        single_precision: is_f32,
    };
    let scores = SymbolicValue::Scores(Box::new(SymbolicScores {
        columns: Rc::clone(columns),
        parameters,
        link,
        classes: classes.into(),
    }));
    // A classifier's first output is the predicted label.
    Ok(if is_classifier { vec![SymbolicValue::Auxiliary, scores] } else { vec![scores] })
}
