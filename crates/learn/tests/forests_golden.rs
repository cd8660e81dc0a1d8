//! Golden tests of forests against scikit-learn on small tables (see `tests/reference/make_forests_reference.py`).
//!
//! They cover a multiclass tree, uninformative columns, missing values with random thresholds, and deep trees.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests read reference files")]

use serde_json::{Value, json};
use sheaf_learn::registry;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};

use crate::common;

fn reference(name: &str) -> Value {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/reference/forests.json");
    let all: Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    all[name].clone()
}

/// Fits a forest and returns its probabilities for the training rows: one per class, or only that of the positive class
/// for binary targets.
fn fit_probabilities(name: &str, params: Value, columns: Vec<Vec<f64>>, target: Vec<f64>) -> Vec<f64> {
    let names: Vec<String> = (0..columns.len()).map(|j| format!("x{j}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let classes = target.iter().fold(0.0, |a: f64, &b| a.max(b)) as usize + 1;
    let schema = EncodedSchema { classes: (0..classes).map(|class| class.to_string()).collect(), ..common::schema(&names) };
    let rows = target.len();
    let columns = columns.into_iter().map(|column| EncodedColumn::F64(column.into())).collect();
    let shard = EncodedShard { rows, bounds: [0, rows, rows, rows], columns, target: Some(target.into()), ..Default::default() };
    let mut params = params;
    params["task"] = json!(if classes > 2 { "multiclass" } else { "binary" });
    common::fit(name, params, &schema, std::slice::from_ref(&shard)).0.predict(&schema, &shard, 0..rows)
}

#[test]
fn a_multiclass_tree_matches_scikit_learn() {
    let column = |factor: usize, modulus: usize| (0..90).map(|i| (i * factor % modulus) as f64).collect::<Vec<_>>();
    let x = vec![column(37, 97), column(53, 101), column(71, 89)];
    let class = |i: usize| (x[0][i] / 33.0).floor() + if x[1][i] > 40.0 + (x[2][i] / 4.0).floor() { 2.0 } else { 0.0 };
    let target = (0..90).map(class).collect();
    let found = fit_probabilities("decision_tree", json!({"max_depth": 2}), x.clone(), target);
    let want: Vec<Vec<f64>> = serde_json::from_value(reference("one_tree")).unwrap();
    for (row, (found, want)) in found.chunks(5).zip(&want).enumerate() {
        assert!(found.iter().zip(want).all(|(a, b)| (a - b).abs() < 1e-12), "row {row}: {found:?}, scikit-learn has {want:?}");
    }
}

#[test]
fn features_are_resampled_until_one_can_split() {
    let class: Vec<f64> = (0..40).map(|i| f64::from(i % 2)).collect();
    let columns: Vec<Vec<f64>> = (0..16).map(|j| if j == 5 { class.clone() } else { vec![0.0; 40] }).collect();
    let want: Vec<f64> = serde_json::from_value(reference("constant")).unwrap();
    let found = fit_probabilities("extra_trees", json!({"trees": 50}), columns.clone(), class.clone());
    assert!(found.iter().zip(&want).all(|(a, b)| (a - b).abs() < 1e-6), "{found:?}, scikit-learn has {want:?}");
    // The same holds with three classes.
    let three = class.iter().enumerate().map(|(i, class)| if i == 0 { 2.0 } else { *class }).collect();
    let found = fit_probabilities("extra_trees", json!({"trees": 50}), columns, three);
    assert!(found.chunks(3).skip(1).step_by(2).all(|row| (row[1] - 1.0).abs() < 1e-12), "{found:?}");
}

#[test]
fn missing_values_go_to_either_side_of_random_thresholds() {
    let x = [vec![0.0; 10], vec![1.0; 10], vec![f64::NAN; 5]].concat();
    for (name, last, missing) in [("missing_two", 1.0, 1.0), ("missing_three", 1.0, 2.0)] {
        let target = [vec![0.0; 10], vec![last; 10], vec![missing; 5]].concat();
        let found = fit_probabilities("extra_trees", json!({"trees": 2_000, "max_depth": 1}), vec![x.clone()], target);
        let classes = found.len() / 25;
        let want: Vec<f64> = serde_json::from_value(reference(name)).unwrap();
        for (row, want) in [0, 10, 20].into_iter().zip(want) {
            let found = found[row * classes + classes - 1];
            assert!((found - want).abs() < 0.04, "{name}, row {row}: {found}, scikit-learn has {want}");
        }
    }
}

#[test]
fn multiclass_trees_grow_as_deep_as_needed() {
    let x = (0..60).map(|i| f64::from(1u32 << (i / 2)) * if i % 2 == 0 { 1.0 } else { 1.5 }).collect();
    let target: Vec<f64> = (0..60).map(|i| f64::from(i % 3)).collect();
    let found = fit_probabilities("extra_trees", json!({"trees": 20}), vec![x], target.clone());
    let hits = found.chunks(3).zip(&target).filter(|(row, class)| row[**class as usize] > 0.5).count();
    assert_eq!(hits as f64 / 60.0, reference("powers").as_f64().unwrap());
}

/// Covers nodes too large to be sent as raw rows, as well as categories, missing values and weights.
#[test]
fn multiclass_trees_are_independent_of_the_number_of_workers() {
    const ROWS: usize = 9_000;
    let mut random = common::MmixRng(5);
    let mut random_column = |bound: u32| (0..ROWS).map(|_| random.below(bound)).collect::<Vec<u32>>();
    let (numbers, codes, noise) = (random_column(5_000), random_column(9), random_column(10));
    let number = |x: &u32| if x.is_multiple_of(17) { f32::NAN } else { *x as f32 };
    let class = |i: usize| if noise[i] < 3 { noise[i] } else { (numbers[i] / 1_300 + codes[i] / 3) % 4 };
    let rows = common::TestDataset {
        segments: vec![sheaf_learn_core::shard::DataSplit::Train; ROWS],
        columns: vec![EncodedColumn::F32(numbers.iter().map(number).collect()), EncodedColumn::Code(codes.clone().into())],
        target: Some((0..ROWS).map(|i| f64::from(class(i))).collect()),
        weight: Some((0..ROWS).map(|i| 0.3 + f64::from(noise[i])).collect()),
        ..Default::default()
    };
    let names = (0..9).map(|code| format!("c{code}")).collect();
    let mut schema = common::schema(&["x", "c"]);
    schema.features[1].kind = sheaf_learn_core::shard::FeatureKind::Categorical { names };
    schema.classes = (0..4).map(|class| class.to_string()).collect();
    for (name, params) in [
        ("random_forest", json!({"task": "multiclass", "trees": 3})),
        ("extra_trees", json!({"task": "multiclass", "trees": 3})),
        ("decision_tree", json!({"task": "multiclass", "min_samples_leaf": 4, "max_leaves": 90})),
    ] {
        let spec = sheaf_learn_core::program::ProgramSpec { name: name.into(), params, schema: schema.clone() };
        let found = common::assert_independent_of_workers(registry::build(&spec).unwrap().as_ref(), &rows.shards(1_000));
        assert_eq!(found["warnings"], json!([]), "{name}");
    }
}
