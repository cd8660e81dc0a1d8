//! ONNX export of tree ensembles, as one `TreeEnsembleRegressor` node (`ai.onnx.ml` opset 3).
//!
//! A numeric split is `x <= threshold` in f32, as in Sheaf, so every row reaches the same leaf.
//!
//! A categorical split becomes a split at 0.5 on a derived column, which is 0 for the categories that go left, 1 for
//! the others, and NaN for missing values.
//!
//! If f32 cannot distinguish the values of a column, `features` is f64. Splits then compare the rank of a value, which
//! is the number of the column's thresholds that are below it.

use std::collections::BTreeMap;

use sheaf_learn::isolation::model::IsolationModel;
use sheaf_learn::shard::{FeatureKind, Schema};
use sheaf_learn::trees::bins::is_narrow;
use sheaf_learn::trees::model::TreeModel;
use sheaf_learn::trees::tree::Tree;

use super::graph::{Graph, Name, floats, int, ints, text, texts};
use super::proto::{AttributeProto, element};
use super::{ExportError, Form, Meaning};

/// The distinct sets of categories that go left, by feature. Each set maps to its index among that feature's sets.
type Sets<'a> = BTreeMap<u32, BTreeMap<&'a [u32], usize>>;

/// The distinct thresholds of each numeric feature, in ascending order.
type Thresholds = BTreeMap<u32, Vec<f64>>;

impl Form for TreeModel {
    fn elements(&self) -> i32 {
        element::FLOAT
    }

    fn given(&self) -> i32 {
        if is_wide(self) { element::DOUBLE } else { element::FLOAT }
    }

    fn write(&self, graph: &mut Graph, schema: &Schema, features: &Name) -> Result<Name, ExportError> {
        scores(graph, self, schema, features)
    }

    fn meaning(&self) -> Meaning {
        Meaning::Linked(self.link)
    }
}

impl Form for IsolationModel {
    fn elements(&self) -> i32 {
        element::FLOAT
    }

    fn given(&self) -> i32 {
        self.forest.given()
    }

    fn write(&self, graph: &mut Graph, schema: &Schema, features: &Name) -> Result<Name, ExportError> {
        scores(graph, &self.forest, schema, features)
    }

    fn meaning(&self) -> Meaning {
        Meaning::Lengths
    }
}

/// Returns whether the `features` input must be f64.
fn is_wide(model: &TreeModel) -> bool {
    model.trees.iter().flat_map(|tree| &tree.threshold).any(|&threshold| !is_narrow(threshold))
}

/// Adds the tree ensemble node, which outputs the base score plus the leaf values as one f32 per row and output.
///
/// # Errors
/// Returns an error if a leaf value or base score exceeds the range of f32.
fn scores(graph: &mut Graph, model: &TreeModel, schema: &Schema, features: &Name) -> Result<Name, ExportError> {
    let sets = sets(model);
    let thresholds = if is_wide(model) { thresholds(model) } else { Thresholds::new() };
    let (columns, firsts) = columns(graph, &sets, &thresholds, schema, features);
    let mut lists = Lists { thresholds, ..Lists::default() };
    for (t, tree) in model.trees.iter().enumerate() {
        lists.take(t, tree, t % model.outputs(), &sets, &firsts);
    }
    if model.trees.is_empty() {
        let alone = Tree { value: vec![0.0], ..Tree::default() };
        lists.take(0, &alone, 0, &sets, &firsts);
    }
    let base: Vec<f32> = model.base.iter().map(|&b| b as f32).collect();
    if lists.weights.iter().chain(&base).any(|w| !w.is_finite()) {
        return Err(ExportError("a leaf value exceeds the range of a 32-bit float; scale the target and retrain".to_owned()));
    }
    Ok(graph.ml_node("TreeEnsembleRegressor", &[&columns], lists.attributes(model.outputs(), base), "scores"))
}

/// Collects the category sets of all categorical splits.
fn sets(model: &TreeModel) -> Sets<'_> {
    let mut out = Sets::new();
    for tree in &model.trees {
        for i in (0..tree.splits()).filter(|&i| tree.categorical[i]) {
            let own = out.entry(tree.feature[i]).or_default();
            let next = own.len();
            own.entry(&tree.slots[i]).or_insert(next);
        }
    }
    out
}

/// Collects the thresholds of all numeric splits.
fn thresholds(model: &TreeModel) -> Thresholds {
    let mut out = Thresholds::new();
    for tree in &model.trees {
        for i in (0..tree.splits()).filter(|&i| !tree.categorical[i]) {
            out.entry(tree.feature[i]).or_default().push(tree.threshold[i]);
        }
    }
    for own in out.values_mut() {
        own.sort_by(f64::total_cmp);
        own.dedup();
    }
    out
}

/// Adds the nodes that count the thresholds below a feature's value. NaN stays NaN.
fn place(graph: &mut Graph, features: &Name, feature: u32, thresholds: &[f64]) -> Name {
    let name = |what: &str| format!("{what}_{feature}");
    let at = graph.integers(&name("number"), &[1], vec![feature.into()]);
    let value = graph.node("Gather", &[features, &at], vec![int("axis", 1)], &name("value"));
    let thresholds = graph.numbers(&name("thresholds"), element::DOUBLE, &[thresholds.len()], thresholds);
    let above = graph.node("Greater", &[&value, &thresholds], Vec::new(), &name("above"));
    let ones = graph.node("Cast", &[&above], vec![int("to", element::FLOAT.into())], &name("ones"));
    let axes = graph.integers(&name("along"), &[1], vec![1]);
    let count = graph.node("ReduceSum", &[&ones, &axes], vec![int("keepdims", 1)], &name("count"));
    let is_missing = graph.node("IsNaN", &[&value], Vec::new(), &name("is_missing"));
    let missing = graph.numbers(&name("missing"), element::FLOAT, &[1], &[f64::NAN]);
    graph.node("Where", &[&is_missing, &missing, &count], Vec::new(), &name("place"))
}

/// Appends the derived columns to the features: one per category set, and one rank column per feature in `thresholds`.
///
/// Returns the resulting matrix and the index of each feature's first derived column.
fn columns(
    graph: &mut Graph,
    sets: &Sets<'_>,
    thresholds: &Thresholds,
    schema: &Schema,
    features: &Name,
) -> (Name, BTreeMap<u32, usize>) {
    let narrow = match thresholds.is_empty() {
        true => features.clone(),
        false => graph.node("Cast", &[features], vec![int("to", element::FLOAT.into())], "narrow_features"),
    };
    let (mut names, mut firsts) = (vec![narrow.clone()], BTreeMap::new());
    let mut end = schema.features.len();
    for (&feature, own) in sets {
        let slots = match &schema.features[feature as usize].kind {
            FeatureKind::Slots { names } => names.len(),
            _ => 0,
        };
        names.push(sides(graph, &narrow, feature as usize, slots, own));
        firsts.insert(feature, end);
        end += own.len();
    }
    for (&feature, own) in thresholds {
        names.push(place(graph, features, feature, own));
        firsts.insert(feature, end);
        end += 1;
    }
    match names.as_slice() {
        [only] => (only.clone(), firsts),
        _ => (graph.node("Concat", &names.iter().collect::<Vec<_>>(), vec![int("axis", 1)], "columns"), firsts),
    }
}

/// Adds one derived column per category set of a feature.
///
/// Two lookups keep the table small. The first maps a code to its group, which is the codes that every set treats
/// alike. The second maps the group to a row that has 0 (left) or 1 (right) for each set.
fn sides(graph: &mut Graph, features: &Name, feature: usize, slots: usize, own: &BTreeMap<&[u32], usize>) -> Name {
    let mut right = vec![vec![true; own.len()]; slots];
    for (set, &number) in own {
        set.iter().filter(|&&slot| (slot as usize) < slots).for_each(|&slot| right[slot as usize][number] = false);
    }
    let mut groups: BTreeMap<&[bool], usize> = BTreeMap::new();
    let mut group_of = Vec::with_capacity(slots + 1);
    for row in &right {
        let next = groups.len();
        group_of.push(*groups.entry(row).or_insert(next) as i64);
    }
    group_of.push(groups.len() as i64);
    let mut table = vec![f64::NAN; (groups.len() + 1) * own.len()];
    for (row, group) in &groups {
        let out = &mut table[group * own.len()..(group + 1) * own.len()];
        out.iter_mut().zip(*row).for_each(|(o, &right)| *o = f64::from(u8::from(right)));
    }
    let index = graph.code(features, element::FLOAT, feature, slots);
    let group_of = graph.integers(&format!("groups_{feature}"), &[slots + 1], group_of);
    let group = graph.node("Gather", &[&group_of, &index], vec![int("axis", 0)], &format!("group_{feature}"));
    let table = graph.numbers(&format!("table_{feature}"), element::FLOAT, &[groups.len() + 1, own.len()], &table);
    let rows = graph.node("Gather", &[&table, &group], vec![int("axis", 0)], &format!("rows_{feature}"));
    let axes = graph.integers(&format!("axes_{feature}"), &[1], vec![1]);
    graph.node("Squeeze", &[&rows, &axes], Vec::new(), &format!("sides_{feature}"))
}

/// The attribute arrays of `TreeEnsembleRegressor`, with one entry per node or one entry per leaf.
#[derive(Default)]
struct Lists {
    /// The thresholds of the features whose splits compare ranks instead of values.
    thresholds: Thresholds,
    trees: Vec<i64>,
    nodes: Vec<i64>,
    features: Vec<i64>,
    values: Vec<f32>,
    leaves: Vec<bool>,
    lower: Vec<i64>,
    upper: Vec<i64>,
    missing: Vec<i64>,
    leaf_trees: Vec<i64>,
    leaf_nodes: Vec<i64>,
    leaf_targets: Vec<i64>,
    weights: Vec<f32>,
}

impl Lists {
    /// Appends a tree. Its splits are numbered from 0, followed by its leaves.
    fn take(&mut self, number: usize, tree: &Tree, target: usize, sets: &Sets<'_>, firsts: &BTreeMap<u32, usize>) {
        let splits = tree.splits();
        let node = |child: i32| -> i64 { if child < 0 { (splits as i32 + !child).into() } else { child.into() } };
        for i in 0..splits {
            let feature = tree.feature[i];
            let (column, threshold) = match tree.categorical[i] {
                true => (firsts[&feature] + sets[&feature][tree.slots[i].as_slice()], 0.5),
                false => match self.thresholds.get(&feature) {
                    Some(own) if tree.threshold[i] < f32::MAX.into() => {
                        (firsts[&feature], own.partition_point(|&t| t < tree.threshold[i]) as f32)
                    }
                    Some(_) => (firsts[&feature], f32::INFINITY),
                    None => (feature as usize, open(tree.threshold[i] as f32)),
                },
            };
            self.push(number, i, column, threshold, [node(tree.left[i]), node(tree.right[i])], tree.missing_left[i]);
            self.leaves.push(false);
        }
        for (leaf, &value) in tree.value.iter().enumerate() {
            self.push(number, splits + leaf, 0, 0.0, [0, 0], false);
            self.leaves.push(true);
            self.leaf_trees.push(number as i64);
            self.leaf_nodes.push((splits + leaf) as i64);
            self.leaf_targets.push(target as i64);
            self.weights.push(value as f32);
        }
    }

    fn push(&mut self, tree: usize, node: usize, column: usize, threshold: f32, children: [i64; 2], missing_left: bool) {
        self.trees.push(tree as i64);
        self.nodes.push(node as i64);
        self.features.push(column as i64);
        self.values.push(threshold);
        self.lower.push(children[0]);
        self.upper.push(children[1]);
        self.missing.push(missing_left.into());
    }

    fn attributes(self, outputs: usize, base: Vec<f32>) -> Vec<AttributeProto> {
        let modes = self.leaves.iter().map(|&leaf| if leaf { "LEAF" } else { "BRANCH_LEQ" }).collect();
        vec![
            int("n_targets", outputs as i64),
            text("aggregate_function", "SUM"),
            text("post_transform", "NONE"),
            floats("base_values", base),
            ints("nodes_treeids", self.trees),
            ints("nodes_nodeids", self.nodes),
            ints("nodes_featureids", self.features),
            floats("nodes_values", self.values),
            texts("nodes_modes", modes),
            ints("nodes_truenodeids", self.lower),
            ints("nodes_falsenodeids", self.upper),
            ints("nodes_missing_value_tracks_true", self.missing),
            ints("target_treeids", self.leaf_trees),
            ints("target_nodeids", self.leaf_nodes),
            ints("target_ids", self.leaf_targets),
            floats("target_weights", self.weights),
        ]
    }
}

/// Replaces a threshold of `f32::MAX` with infinity.
///
/// Sheaf clamps infinite inputs to the largest finite value, but ONNX runtimes do not. This sends infinite inputs down
/// the same branch in both.
fn open(threshold: f32) -> f32 {
    if threshold == f32::MAX { f32::INFINITY } else { threshold }
}
