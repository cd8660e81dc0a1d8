//! Imports tree ensembles from the `ai.onnx.ml` operators `TreeEnsembleRegressor` and `TreeEnsembleClassifier`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use sheaf_learn::trees::objective::Link;

use crate::foreign::ImportError;
use crate::foreign::budget::MemoryBudget;
use crate::foreign::columns::Column;
use crate::foreign::nodes::{self, Node, Rule, Split};
use crate::foreign::validation::check_output_count;
use crate::onnx::proto::NodeProto;

use super::attributes::Attributes;
use super::{Part, Scores, Value, refused, width_mismatch};

/// The approximate size of a node of an imported tree.
const NODE_BYTES: usize = 64;

/// Returns an attribute that is a list of integers, and checks that it has `length` entries.
fn list<'a>(attributes: &'a Attributes<'_>, name: &str, length: usize) -> Result<&'a [i64], ImportError> {
    let own = attributes.ints(name);
    if own.len() == length {
        Ok(own)
    } else {
        Err(ImportError::damaged(format!("`{name}` has {} entries, expected {length}", own.len())))
    }
}

/// Reads a tree ensemble node and returns its outputs.
pub fn operator(
    node: &NodeProto,
    attributes: &Attributes<'_>,
    columns: &Rc<[Column]>,
    budget: &mut MemoryBudget,
) -> Result<Vec<Value>, ImportError> {
    let is_classifier = node.op_type == "TreeEnsembleClassifier";
    let kind = if is_classifier { "class" } else { "target" };
    let classes = attributes.classes("classlabels_strings", "classlabels_int64s");
    let (thresholds, single) = attributes.numbers("nodes_values")?;
    let modes = attributes.texts("nodes_modes");
    let count = modes.len();
    let (ids, owners) = (list(attributes, "nodes_nodeids", count)?, list(attributes, "nodes_treeids", count)?);
    let (features, lower) = (list(attributes, "nodes_featureids", count)?, list(attributes, "nodes_truenodeids", count)?);
    let upper = list(attributes, "nodes_falsenodeids", count)?;
    let missing = attributes.ints("nodes_missing_value_tracks_true");
    let hits = attributes.numbers("nodes_hitrates")?.0;
    let (weights, _) = attributes.numbers(&format!("{kind}_weights"))?;
    let leaf_trees = list(attributes, &format!("{kind}_treeids"), weights.len())?;
    let leaf_nodes = list(attributes, &format!("{kind}_nodeids"), weights.len())?;
    let leaf_outputs = list(attributes, &format!("{kind}_ids"), weights.len())?;
    if thresholds.len() != count {
        return Err(ImportError::damaged("the length of `nodes_values` does not match the number of nodes"));
    }
    // A binary classifier has the scores of one class or of both. With both, only the second class is needed.
    let of_two = is_classifier && classes.len() == 2;
    let both = of_two && leaf_outputs.contains(&0) && leaf_outputs.contains(&1);
    let outputs = if of_two {
        1
    } else if is_classifier {
        classes.len()
    } else {
        attributes.int("n_targets", 1) as usize
    };
    check_output_count(outputs)?;
    let link = match attributes.text("post_transform").as_str() {
        "" | "NONE" if of_two => Link::Probability,
        "" | "NONE" => Link::Identity,
        "LOGISTIC" => Link::Logistic,
        "SOFTMAX" if !of_two => Link::Softmax,
        _ => return Err(refused(node, "has an unsupported `post_transform`")),
    };
    let mut values: HashMap<(i64, i64, usize), f64> = HashMap::new();
    let mut outputs_of_tree: HashMap<i64, BTreeSet<usize>> = HashMap::new();
    for (i, weight) in weights.iter().enumerate() {
        let output = match (of_two, leaf_outputs[i]) {
            (true, 0) if both => continue,
            (true, _) => 0,
            (false, output) => output as usize,
        };
        outputs_of_tree.entry(leaf_trees[i]).or_default().insert(output);
        *values.entry((leaf_trees[i], leaf_nodes[i], output)).or_default() += weight;
    }
    let mut places: HashMap<(i64, i64), usize> = HashMap::with_capacity(count);
    let mut roots: BTreeMap<i64, (usize, usize)> = BTreeMap::new();
    for (at, (id, owner)) in ids.iter().zip(owners).enumerate() {
        places.insert((*owner, *id), at);
        // The first node of a tree is its root.
        roots.entry(*owner).or_insert((at, 0)).1 += 1;
    }
    let average = match attributes.text("aggregate_function").as_str() {
        "" | "SUM" => 1.0,
        "AVERAGE" => 1.0 / roots.len().max(1) as f64,
        _ => return Err(refused(node, "aggregates its trees with MIN or MAX, which is not supported")),
    };
    let mut trees = Vec::new();
    for (owner, (root, nodes)) in &roots {
        let child =
            |id: i64| places.get(&(*owner, id)).copied().ok_or_else(|| ImportError::damaged(format!("a tree has no node {id}")));
        // A tree of a forest adds to all classes, and a boosted tree to one.
        for output in outputs_of_tree.remove(owner).unwrap_or_default() {
            budget.reserve(*nodes, NODE_BYTES)?;
            let of = |at: usize| {
                let cover = hits.get(at).copied().unwrap_or(0.0);
                let (yes, no) = (|| child(lower[at]), || child(upper[at]));
                // Normalize the comparison to `x <= bound`, and note whether that leads to the true child.
                let threshold = thresholds[at];
                let below = if single { f64::from((threshold as f32).next_down()) } else { threshold.next_down() };
                let (most, is_yes) = match modes[at].as_str() {
                    "LEAF" => {
                        let value = values.get(&(*owner, ids[at], output)).copied().unwrap_or(0.0) * average;
                        return Ok(Node::Leaf { value, cover, rows: 0 });
                    }
                    "BRANCH_LEQ" => (threshold, true),
                    "BRANCH_LT" => (below, true),
                    "BRANCH_GT" => (threshold, false),
                    "BRANCH_GTE" => (below, false),
                    _ => {
                        return Err(refused(
                            node,
                            "has equality splits, which are not supported; import the library's native model file, which lists the categories",
                        ));
                    }
                };
                let missing_yes = missing.get(at) == Some(&1);
                let (left, right) = if is_yes { (yes()?, no()?) } else { (no()?, yes()?) };
                let feature = u32::try_from(features[at]).ok().filter(|feature| (*feature as usize) < columns.len());
                let feature =
                    feature.ok_or_else(|| width_mismatch(format!("a tree splits on feature {}", features[at]), columns.len()))?;
                let rule = Rule::AtMost(most);
                Ok(Node::Split(Split { feature, rule, missing_left: missing_yes == is_yes, left, right, gain: 0.0, cover }))
            };
            trees.push((output, nodes::tree(*root, *nodes, of)?));
        }
    }
    let mut base = attributes.numbers("base_values")?.0;
    if base.len() != outputs {
        base = vec![base.last().copied().unwrap_or(0.0); outputs];
    }
    let part = Part::Trees { base, trees: nodes::in_turn(trees, outputs)?.into(), single };
    let scores = Value::Scores(Box::new(Scores { columns: Rc::clone(columns), part, link, classes: classes.into() }));
    Ok(if is_classifier { vec![Value::Beside, scores] } else { vec![scores] })
}
