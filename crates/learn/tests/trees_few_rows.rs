//! Tests of trees on small datasets.
//!
//! They cover categories with twenty rows each, values between the training values, values that `f32` cannot
//! distinguish, random thresholds, and the base value of SHAP contributions.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::shap::contributions;

use crate::common;

const FORESTS: [&str; 3] = ["random_forest", "extra_trees", "decision_tree"];

fn schema(columns: &[EncodedColumn]) -> EncodedSchema {
    let kind = |column: &EncodedColumn| match column {
        EncodedColumn::Code(codes) => {
            FeatureKind::Categorical { names: (0..=*codes.iter().max().unwrap()).map(|c| format!("c{c}")).collect() }
        }
        _ => FeatureKind::Numeric { shift: 0.0, scale: 1.0 },
    };
    let features = columns.iter().enumerate().map(|(j, column)| EncodedFeature { name: format!("x{j}"), kind: kind(column) });
    EncodedSchema { features: features.collect(), classes: Vec::new() }
}

fn shard(columns: Vec<EncodedColumn>, target: Vec<f64>) -> EncodedShard {
    let rows = target.len();
    EncodedShard { rows, bounds: [0, rows, rows, rows], columns, target: Some(target.into()), ..Default::default() }
}

fn fit(name: &str, params: Value, shard: &EncodedShard) -> (TreeModel, Value) {
    common::fit_trees(name, params, &schema(&shard.columns), std::slice::from_ref(shard))
}

fn scores(model: &TreeModel, shard: &EncodedShard) -> Vec<f64> {
    model.scores(&schema(&shard.columns), shard, 0..shard.rows, model.trees.len())
}

/// Returns the fraction of the target's variance that a model explains.
fn r2(model: &TreeModel, shard: &EncodedShard) -> f64 {
    let y = shard.target.as_deref().unwrap();
    let mean = y.iter().sum::<f64>() / y.len() as f64;
    let residual_squares: f64 = scores(model, shard).iter().zip(y).map(|(p, y)| (p - y) * (p - y)).sum();
    1.0 - residual_squares / y.iter().map(|y| (y - mean) * (y - mean)).sum::<f64>()
}

/// Returns 120 rows of six shops, where the shop determines the target.
fn shops() -> EncodedShard {
    shard(vec![EncodedColumn::Code((0..120).map(|i| i % 6).collect())], (0..120).map(|i| f64::from(i % 6)).collect())
}

#[test]
fn twenty_rows_of_a_category_are_enough() {
    let shops = shops();
    for name in FORESTS {
        let (model, result) = fit(name, json!({"task": "regression"}), &shops);
        // Some random groups of shops have equal means, and a tree stops growing there.
        assert!(r2(&model, &shops) > 0.97, "{name}: {}", r2(&model, &shops));
        assert_eq!(result["warnings"], json!([]));
    }
    let fit_with_group_size =
        |rows: u32| fit("gradient_boosting", json!({"task": "regression", "min_data_per_group": rows}), &shops);
    let (model, result) = fit_with_group_size(100);
    let warning = result["warnings"][0].as_str().unwrap();
    assert!(r2(&model, &shops).abs() < 1e-9 && warning.contains("`min_data_per_group`"), "{warning}");
    assert!(r2(&fit_with_group_size(1).0, &shops) > 0.99);
}

#[test]
fn a_value_between_two_groups_belongs_to_the_nearer() {
    // In the first group, x is 0 or 100. In the second, it takes every value in between. scikit-learn's threshold
    // is 50.
    let (mut group, mut x, mut y) =
        (vec![0.0f32; 200], [[0.0f32; 100], [100.0; 100]].concat(), [[0.0; 100], [10.0; 100]].concat());
    for i in 0..1_010 {
        group.push(1.0);
        x.push((i % 101) as f32);
        y.push(50.0);
    }
    let rows = shard(vec![EncodedColumn::F32(group.into()), EncodedColumn::F32(x.into())], y);
    let (model, _) = fit("decision_tree", json!({"task": "regression"}), &rows);
    let queries = [0.0f32, 10.0, 30.0, 49.0, 51.0, 70.0, 100.0];
    let new = shard(vec![EncodedColumn::F32(vec![0.0; 7].into()), EncodedColumn::F32(queries.to_vec().into())], vec![0.0; 7]);
    let found: Vec<f64> = scores(&model, &new).into_iter().map(f64::round).collect();
    assert_eq!(found, [0.0, 0.0, 0.0, 0.0, 10.0, 10.0, 10.0]);
}

#[test]
fn timestamps_one_second_apart_can_be_split() {
    let second = |i: u32| 1_750_000_000.0 + f64::from(i * 37 % 60);
    let time: Vec<f64> = (0..1_000).map(second).collect();
    let y = (0..1_000).map(|i| if second(i) >= 1_750_000_030.0 { 10.0 } else { 0.0 }).collect();
    let rows = shard(vec![EncodedColumn::F64(time.into())], y);
    for name in ["decision_tree", "gradient_boosting"] {
        let (model, _) = fit(name, json!({"task": "regression"}), &rows);
        assert!(r2(&model, &rows) > 0.999, "{name}: {}", r2(&model, &rows));
        assert_eq!(model.trees[0].threshold[0], 1_750_000_029.5);
        // Contributions must follow the same path through the tree.
        let all = contributions(&model, &schema(&rows.columns), &rows, 0..9);
        for (sum, score) in all.chunks(2).map(|row| row[0] + row[1]).zip(scores(&model, &rows)) {
            assert!((sum - score).abs() < 1e-9, "{sum} {score}");
        }
    }
}

#[test]
fn eight_rows_are_split_with_a_minimum_leaf_size_of_three() {
    let rows = shard(
        vec![EncodedColumn::F64((1..9).map(f64::from).collect())],
        (1..9).map(|i| if i > 4 { 10.0 } else { 0.0 }).collect(),
    );
    let (model, _) = fit("decision_tree", json!({"task": "regression", "min_samples_leaf": 3}), &rows);
    assert!(r2(&model, &rows) > 1.0 - 1e-9);
    let (_, result) = fit("gradient_boosting", json!({"task": "regression"}), &rows);
    assert!(result["warnings"][0].as_str().unwrap().contains("`min_samples_leaf`"), "{}", result["warnings"]);
}

#[test]
fn random_thresholds_are_uniform_in_value_not_in_rank() {
    // The gap between 0 and 1 is 1% of the value range, but half of the gaps between ranks.
    let x: Vec<f64> = (0..300).map(|i| [0.0, 1.0, 100.0][i % 3]).collect();
    let rows = shard(vec![EncodedColumn::F64(x.clone().into())], x);
    let (model, _) = fit("extra_trees", json!({"task": "regression", "trees": 2_000, "max_depth": 1}), &rows);
    let low = model.trees.iter().filter(|tree| tree.threshold[0] < 1.0).count();
    assert!((8..36).contains(&low), "{low} of 2000 trees");
}

#[test]
fn contributions_start_from_the_mean_score() {
    // A rare class that depends on x. A third of the rows have a higher weight.
    let x: Vec<f64> = (0..2_000).map(|i| f64::from(i * 7_919 % 2_003)).collect();
    let y = x.iter().enumerate().map(|(i, x)| if *x > 1_800.0 && i % 4 > 0 { 1.0 } else { 0.0 }).collect();
    let weight: Vec<f64> = (0..2_000).map(|i| if i % 3 == 0 { 2.5 } else { 1.0 }).collect();
    let plain = shard(vec![EncodedColumn::F64(x.into())], y);
    let weighted = EncodedShard { weight: Some(weight.clone().into()), ..plain.clone() };
    for (rows, weight) in [(&plain, vec![1.0; 2_000]), (&weighted, weight)] {
        for objective in ["binary", "poisson"] {
            let (model, _) = fit("gradient_boosting", json!({"objective": objective, "trees": 20}), rows);
            let sum: f64 = scores(&model, rows).iter().zip(&weight).map(|(score, weight)| score * weight).sum();
            let mean = sum / weight.iter().sum::<f64>();
            let base = contributions(&model, &schema(&rows.columns), rows, 0..1)[1];
            assert!((base - mean).abs() < 1e-9, "{objective}: {base}, the mean score is {mean}");
        }
    }
}
