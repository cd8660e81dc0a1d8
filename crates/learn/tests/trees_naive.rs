//! Tests gradient boosting against a naive reference implementation.
//!
//! The reference tries every threshold of every feature over all rows in `f64`, without bins, histograms or rounding.
//! The tree structure and the predictions must match. If several thresholds split a node's rows identically, the one
//! closest to the middle of the gap is chosen.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::model::tree::DecisionTree;

use crate::common::MmixRng;

const ROWS: usize = 700;
const FEATURES: usize = 5;
const LEARNING_RATE: f64 = 0.5;
const L2: f64 = 1.0;
const MIN_SAMPLES_LEAF: usize = 10;

struct Rows {
    x: Vec<[f64; FEATURES]>,
    y: Vec<f64>,
}

/// Generates rows with few distinct values, so that the gains of different splits differ clearly. Some values are
/// missing.
fn rows() -> Rows {
    let mut random = MmixRng(77);
    let (mut x, mut y) = (Vec::new(), Vec::new());
    for i in 0..ROWS {
        let mut row = [0.0; FEATURES];
        row.iter_mut().enumerate().for_each(|(j, x)| *x = f64::from(random.below(6 + 5 * j as u32)));
        let noise = f64::from(random.below(1_000)) / 500.0;
        y.push(row[0] * 1.3 - (row[1] - 4.0).abs() + if row[2] > 9.0 { row[3] * 0.4 } else { 2.0 } + noise);
        if i % 6 == 0 {
            row[1] = f64::NAN;
        }
        x.push(row);
    }
    Rows { x, y }
}

/// A node of the reference tree: a split or a leaf value.
enum Node {
    Split { feature: usize, threshold: f64, missing_left: bool, left: Box<Node>, right: Box<Node> },
    Leaf(f64),
}

fn leaf_gain(rows: &[usize], gradients: &[f64]) -> f64 {
    let g: f64 = rows.iter().map(|&i| gradients[i]).sum();
    g * g / (rows.len() as f64 + L2)
}

fn grow(data: &Rows, gradients: &[f64], rows: &[usize], depth: usize) -> Node {
    let value = || -LEARNING_RATE * rows.iter().map(|&i| gradients[i]).sum::<f64>() / (rows.len() as f64 + L2);
    if depth == 0 {
        return Node::Leaf(value());
    }
    let mut best = (1e-9, None);
    for feature in 0..FEATURES {
        let mut values: Vec<f64> = data.x.iter().map(|x| x[feature]).filter(|x| !x.is_nan()).collect();
        values.sort_by(f64::total_cmp);
        values.dedup();
        let has_missing = rows.iter().any(|&i| data.x[i][feature].is_nan());
        let mut thresholds: Vec<f64> = values.windows(2).map(|w| (w[0] + w[1]) / 2.0).collect();
        if has_missing {
            thresholds.push(f64::from(f32::MAX));
        }
        let node_values = || rows.iter().map(|&i| data.x[i][feature]);
        let is_middle = |threshold: f64| {
            let low = node_values().filter(|x| *x <= threshold).fold(f64::NEG_INFINITY, f64::max);
            let high = node_values().filter(|x| *x > threshold).fold(f64::INFINITY, f64::min);
            let equivalent = thresholds.iter().copied().filter(|t| (low..high).contains(t));
            let distance_to_middle = |t: f64| (t - (low + high) / 2.0).abs();
            match high < f64::INFINITY {
                true => equivalent.min_by(|a, b| distance_to_middle(*a).total_cmp(&distance_to_middle(*b))) == Some(threshold),
                false => threshold == f64::from(f32::MAX),
            }
        };
        for missing_left in [false, true] {
            for &threshold in thresholds.iter().filter(|t| is_middle(**t)) {
                let goes_left = |i: usize| {
                    let x = data.x[i][feature];
                    if x.is_nan() { missing_left } else { x <= threshold }
                };
                let (left, right): (Vec<usize>, Vec<usize>) = rows.iter().partition(|&&i| goes_left(i));
                if left.len() < MIN_SAMPLES_LEAF || right.len() < MIN_SAMPLES_LEAF || (missing_left && !has_missing) {
                    continue;
                }
                let gain = leaf_gain(&left, gradients) + leaf_gain(&right, gradients) - leaf_gain(rows, gradients);
                // The implementation rounds gradients, so it cannot resolve smaller differences in gain.
                if gain > best.0 * (1.0 + 1e-6) {
                    let missing_left = if has_missing { missing_left } else { left.len() >= right.len() };
                    best = (gain, Some((feature, threshold, missing_left, left, right)));
                }
            }
        }
    }
    match best.1 {
        None => Node::Leaf(value()),
        Some((feature, threshold, missing_left, left, right)) => Node::Split {
            feature,
            threshold,
            missing_left,
            left: Box::new(grow(data, gradients, &left, depth - 1)),
            right: Box::new(grow(data, gradients, &right, depth - 1)),
        },
    }
}

impl Node {
    fn predict(&self, x: &[f64; FEATURES]) -> f64 {
        match self {
            Node::Leaf(value) => *value,
            Node::Split { feature, threshold, missing_left, left, right } => {
                let goes_left = if x[*feature].is_nan() { *missing_left } else { x[*feature] <= *threshold };
                if goes_left { left.predict(x) } else { right.predict(x) }
            }
        }
    }

    /// Asserts that a model's tree has the same splits and leaf values as this one.
    fn assert_matches(&self, tree: &DecisionTree, child: i32, path: &str) {
        match (self, usize::try_from(child)) {
            (Node::Leaf(value), Err(_)) => {
                let found = tree.value[!child as usize];
                assert!((value - found).abs() < 1e-4, "{path}: {value} {found}");
            }
            (Node::Split { feature, threshold, missing_left, left, right }, Ok(i)) => {
                let found = (tree.feature[i] as usize, tree.threshold[i], tree.missing_left[i]);
                assert_eq!(found, (*feature, *threshold, *missing_left), "{path}");
                left.assert_matches(tree, tree.left[i], &format!("{path}l"));
                right.assert_matches(tree, tree.right[i], &format!("{path}r"));
            }
            _ => panic!("{path}: one tree has a leaf where the other has a split"),
        }
    }
}

#[test]
fn trees_match_the_naive_implementation() {
    let data = rows();
    let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
    let features = (0..FEATURES).map(|j| EncodedFeature { name: format!("x{j}"), kind: kind.clone() }).collect();
    let schema = EncodedSchema { features, classes: Vec::new() };
    let column = |j: usize, from: usize, to: usize| EncodedColumn::F64(data.x[from..to].iter().map(|x| x[j]).collect());
    let shards: Vec<EncodedShard> = (0..ROWS)
        .step_by(64)
        .enumerate()
        .map(|(index, from)| {
            let to = ROWS.min(from + 64);
            EncodedShard {
                index: index as u32,
                rows: to - from,
                bounds: [0, to - from, to - from, to - from],
                columns: (0..FEATURES).map(|j| column(j, from, to)).collect(),
                target: Some(data.y[from..to].to_vec().into()),
                ..Default::default()
            }
        })
        .collect();
    let params = json!({"objective": "squared_error", "trees": 4, "growth": "depth_wise", "max_depth": 3,
        "learning_rate": LEARNING_RATE, "l2": L2, "min_samples_leaf": MIN_SAMPLES_LEAF});
    let spec = ProgramSpec { name: "gradient_boosting".into(), params, schema: schema.clone() };
    let result = run(registry::build(&spec).unwrap().as_ref(), &shards).unwrap();
    let model: Model = serde_json::from_value(result["model"].clone()).unwrap();
    let Model::Trees(trees) = &model else { panic!("expected a tree model") };

    let base = data.y.iter().sum::<f64>() / ROWS as f64;
    assert!((trees.base[0] - base).abs() < 1e-12);
    let mut scores = vec![base; ROWS];
    assert_eq!(trees.trees.len(), 4);
    for (t, tree) in trees.trees.iter().enumerate() {
        let gradients: Vec<f64> = scores.iter().zip(&data.y).map(|(s, y)| s - y).collect();
        let all: Vec<usize> = (0..ROWS).collect();
        let naive = grow(&data, &gradients, &all, 3);
        naive.assert_matches(tree, if tree.splits() == 0 { -1 } else { 0 }, &format!("tree {t} "));
        scores.iter_mut().zip(&data.x).for_each(|(s, x)| *s += naive.predict(x));
    }
    let found = shards.iter().flat_map(|s| model.predict(&schema, s, 0..s.rows));
    assert!(found.zip(&scores).all(|(a, b)| (a - b).abs() < 1e-3));
}
