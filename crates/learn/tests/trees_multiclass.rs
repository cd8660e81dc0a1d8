//! Tests of multiclass tree models.
//!
//! Probabilities, staged predictions, leaves, contributions and losses must be consistent. Class weights must act like
//! row weights, and a class without training rows must get a probability of zero.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::importance::importance;
use sheaf_learn_trees::model::shap::contributions;
use sheaf_learn_trees::model::tree::DecisionTree;
use sheaf_numeric::math;

use crate::common::{self, MmixRng};

const SHARDS: usize = 6;
const ROWS: usize = 400;
const TRAIN: usize = 300;
const CLASSES: usize = 4;

fn schema() -> EncodedSchema {
    let numeric = |name: &str| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let names = (0..3).map(|c| format!("kind {c}")).collect();
    let kind = EncodedFeature { name: "kind".into(), kind: FeatureKind::Categorical { names } };
    let classes = ["red", "green", "blue", "violet"].map(str::to_owned).to_vec();
    EncodedSchema { features: vec![numeric("a"), numeric("b"), kind, numeric("noise")], classes }
}

/// Generates shards labeled by `class(a, b, kind, noise)`, where `kind` has three values and the others are in [0, 1).
/// `a` is occasionally missing.
fn shards(validation: bool, class: impl Fn(f64, f64, u32, f64) -> usize) -> Vec<EncodedShard> {
    let mut random = MmixRng(12);
    let mut uniform = || f64::from(random.next()) / 4_294_967_296.0;
    let shard = |index: usize| {
        let (mut a, mut b, mut kind, mut noise, mut y) = (Vec::new(), Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for _ in 0..ROWS {
            let (x, z, k) = (uniform(), uniform(), (uniform() * 3.0) as u32);
            y.push(class(x, z, k, uniform()) as f64);
            a.push(if uniform() < 0.05 { f64::NAN } else { x });
            b.push(z as f32);
            kind.push(k);
            noise.push(uniform());
        }
        let train = if validation { TRAIN } else { ROWS };
        EncodedShard {
            index: index as u32,
            rows: ROWS,
            bounds: [0, train, ROWS, ROWS],
            columns: vec![
                EncodedColumn::F64(a.into()),
                EncodedColumn::F32(b.into()),
                EncodedColumn::Code(kind.into()),
                EncodedColumn::F64(noise.into()),
            ],
            target: Some(y.into()),
            ..Default::default()
        }
    };
    (0..SHARDS).map(shard).collect()
}

/// Assigns four classes in bands of `a`, `b` and `kind`, with 15% random labels.
fn bands(a: f64, b: f64, kind: u32, noise: f64) -> usize {
    if noise < 0.15 { (noise / 0.15 * 4.0) as usize } else { (a * 2.0 + b * 2.0 + f64::from(kind) * 0.4) as usize % CLASSES }
}

fn fit(name: &str, params: Value, shards: &[EncodedShard]) -> (TreeModel, Value) {
    common::fit_trees(name, params, &schema(), shards)
}

fn boost(mut params: Value, shards: &[EncodedShard]) -> (TreeModel, Value) {
    params["objective"] = json!("multiclass");
    fit("gradient_boosting", params, shards)
}

/// Returns the probabilities of all rows of a shard in row-major order, and asserts that each row's sum to 1.
fn probabilities(model: &TreeModel, shard: &EncodedShard) -> Vec<f64> {
    let model = Model::Trees(model.clone());
    assert_eq!(model.output_count(&schema()), CLASSES);
    let out = model.predict(&schema(), shard, 0..shard.rows);
    assert_eq!(out.len(), shard.rows * CLASSES);
    for row_probabilities in out.chunks(CLASSES) {
        assert!(
            row_probabilities.iter().all(|p| (0.0..=1.0).contains(p))
                && (row_probabilities.iter().sum::<f64>() - 1.0).abs() < 1e-12,
            "{row_probabilities:?}"
        );
    }
    out
}

/// Returns the accuracy over the rows of each shard from index `first` on.
fn accuracy(model: &TreeModel, shards: &[EncodedShard], first: usize) -> f64 {
    let (mut hits, mut rows) = (0, 0);
    for shard in shards {
        let found = probabilities(model, shard);
        for (row_probabilities, y) in found.chunks(CLASSES).zip(shard.target.as_ref().unwrap().iter()).skip(first) {
            hits += usize::from(row_probabilities.iter().all(|p| *p <= row_probabilities[*y as usize]));
            rows += 1;
        }
    }
    f64::from(hits as u32) / f64::from(rows)
}

#[test]
fn scores_staged_scores_and_leaves_are_consistent() {
    let shards = shards(false, bands);
    let (model, result) = boost(json!({"trees": 7, "max_leaves": 8}), &shards);
    let (schema, shard) = (schema(), &shards[1]);
    assert_eq!((model.trees.len(), model.outputs(), &result["iterations"]), (7 * CLASSES, CLASSES, &json!(7)));
    let count = model.trees.len();
    let leaves = model.leaves(&schema, shard, 10..80);
    let staged = model.staged_scores(&schema, shard, 10..80);
    for rounds in [0, 1, 4, 7] {
        let scores = model.scores(&schema, shard, 10..80, rounds * CLASSES);
        for row in 0..70 {
            for class in 0..CLASSES {
                let class_trees = (0..rounds).map(|r| r * CLASSES + class);
                let want =
                    class_trees.fold(model.base[class], |sum, t| sum + model.trees[t].value[leaves[row * count + t] as usize]);
                let (found, stage) = (scores[row * CLASSES + class], staged[(row * 8 + rounds) * CLASSES + class]);
                assert_eq!((found.to_bits(), stage.to_bits()), (want.to_bits(), want.to_bits()), "row {row}, class {class}");
            }
        }
    }
    let mut scores = model.scores(&schema, shard, 0..ROWS, count);
    LinkFunction::Softmax.predict(&mut scores, CLASSES);
    assert_eq!(scores, probabilities(&model, shard));
    assert!(accuracy(&model, &shards, 0) > 0.6, "{}", accuracy(&model, &shards, 0));
    let importance = importance(&model.trees, 4);
    let splits: usize = model.trees.iter().map(DecisionTree::splits).sum();
    assert_eq!(importance.iter().map(|i| i.splits).sum::<u64>(), splits as u64);
    assert!((0..3).all(|j| importance[j].gain > importance[3].gain), "{importance:?}");
}

#[test]
fn contributions_add_up_for_each_class() {
    let shards = shards(false, bands);
    let (model, _) = boost(json!({"trees": 4, "max_leaves": 8}), &shards);
    let (schema, shard) = (schema(), &shards[2]);
    let scores = model.scores(&schema, shard, 5..60, model.trees.len());
    let width = schema.features.len() + 1;
    let found = contributions(&model, &schema, shard, 5..60);
    assert_eq!(found.len(), scores.len() * width);
    for (class_contributions, score) in found.chunks(width).zip(&scores) {
        assert!((class_contributions.iter().sum::<f64>() - score).abs() < 1e-9, "{class_contributions:?} {score}");
    }
}

#[test]
fn reported_losses_match_the_model_and_the_best_round_is_kept() {
    let shards = shards(true, bands);
    let params = json!({"trees": 200, "learning_rate": 0.4, "max_leaves": 12, "early_stopping": {"rounds": 5}});
    let (model, result) = boost(params, &shards);
    let losses = |name: &str| result[name].as_array().unwrap().iter().map(|x| x.as_f64().unwrap()).collect::<Vec<f64>>();
    let (train, validation) = (losses("train_loss"), losses("validation_loss"));
    let best = (0..validation.len()).min_by(|&a, &b| validation[a].total_cmp(&validation[b])).unwrap();
    assert!(best > 1 && validation.len() < 200);
    assert_eq!((model.trees.len(), validation.len(), train.len()), (best * CLASSES, best + 6, best + 6));
    let mut loss = [0.0; 2];
    for shard in &shards {
        let found = probabilities(&model, shard);
        for (row, (row_probabilities, y)) in found.chunks(CLASSES).zip(shard.target.as_ref().unwrap().iter()).enumerate() {
            loss[usize::from(row >= TRAIN)] -= math::ln(row_probabilities[*y as usize]);
        }
    }
    let rows = [SHARDS * TRAIN, SHARDS * (ROWS - TRAIN)].map(|n| n as f64);
    assert!((loss[0] / rows[0] - train[best]).abs() < 1e-9 && (loss[1] / rows[1] - validation[best]).abs() < 1e-9);
}

#[test]
fn class_weights_equal_row_weights() {
    let plain = shards(false, bands);
    let mut weighted = plain.clone();
    for shard in &mut weighted {
        let weight = |y: &f64| [1.0, 3.0, 1.0, 0.5][*y as usize];
        shard.weight = Some(shard.target.as_ref().unwrap().iter().map(weight).collect());
    }
    let params = json!({"trees": 3, "max_leaves": 6});
    let by_class = json!({"trees": 3, "max_leaves": 6, "class_weight": {"green": 3, "violet": 0.5}});
    assert_eq!(boost(params.clone(), &weighted).1.to_string(), boost(by_class, &plain).1.to_string());

    let mut rows = [0.0; CLASSES];
    plain.iter().flat_map(|s| s.target.as_ref().unwrap().iter()).for_each(|y| rows[*y as usize] += 1.0);
    let factor = |class: usize| rows.iter().sum::<f64>() / (CLASSES as f64 * rows[class]);
    let explicit = json!({"trees": 3, "max_leaves": 6, "class_weight":
        {"red": factor(0), "green": factor(1), "blue": factor(2), "violet": factor(3)}});
    let balanced = json!({"trees": 3, "max_leaves": 6, "class_weight": "balanced"});
    let balanced = boost(balanced, &plain);
    assert_eq!(balanced.1.to_string(), boost(explicit, &plain).1.to_string());
    assert!(balanced.0.base.iter().all(|b| (b - math::ln(0.25)).abs() < 1e-12), "{:?}", balanced.0.base);
    let spec = |params| ProgramSpec { name: "gradient_boosting".into(), params, schema: schema() };
    let error = registry::build(&spec(json!({"objective": "multiclass", "class_weight": {"1": 2}}))).err().unwrap().to_string();
    assert!(error.contains("unknown class `1`; the classes are `red` and `green`"), "{error}");
}

#[test]
fn a_class_without_training_rows_gets_zero_probability() {
    let shards = shards(false, |a, b, kind, draw| bands(a, b, kind, draw) % 3);
    for params in [json!({"trees": 5, "min_child_weight": 0}), json!({"trees": 5, "class_weight": "balanced", "l2": 1})] {
        let (model, _) = boost(params, &shards);
        for tree in model.trees.iter().skip(3).step_by(CLASSES) {
            assert_eq!((tree.splits(), tree.value.as_slice()), (0, &[0.0][..]));
        }
        assert!(model.trees.iter().enumerate().all(|(t, tree)| t % CLASSES == 3 || tree.splits() > 0));
        assert!(probabilities(&model, &shards[0]).chunks(CLASSES).all(|row_probabilities| row_probabilities[3] < 1e-13));
    }
    for name in ["random_forest", "decision_tree"] {
        let (model, _) = fit(name, json!({"task": "multiclass", "max_depth": 5}), &shards);
        assert!(probabilities(&model, &shards[0]).chunks(CLASSES).all(|row_probabilities| row_probabilities[3] == 0.0), "{name}");
    }
}

#[test]
fn forests_predict_class_proportions() {
    let shards = shards(true, bands);
    let params = json!({"task": "multiclass", "max_depth": 3});
    let (tree, result) = fit("decision_tree", params, &shards);
    assert_eq!((tree.trees.len(), &result["iterations"]), (CLASSES, &json!(1)));
    // The score of a class is its proportion of the training rows in the leaf.
    let mut seen = vec![(0.0, 0.0); tree.trees[1].leaves()];
    for shard in &shards {
        let leaves = tree.leaves(&schema(), shard, 0..TRAIN);
        for (leaf, y) in leaves.chunks(CLASSES).zip(shard.target.as_ref().unwrap().iter()) {
            let own = &mut seen[leaf[1] as usize];
            (own.0, own.1) = (own.0 + f64::from(*y == 1.0), own.1 + 1.0);
        }
    }
    for ((hits, rows), value) in seen.iter().zip(&tree.trees[1].value) {
        assert!((tree.base[1] + value - hits / rows).abs() < 1e-6, "{hits} of {rows}: {}", tree.base[1] + value);
    }
    let single = accuracy(&fit("decision_tree", json!({"task": "multiclass"}), &shards).0, &shards, TRAIN);
    for name in ["random_forest", "extra_trees"] {
        let params = json!({"task": "multiclass", "trees": 25, "min_samples_leaf": 3, "class_weight": "none"});
        let (model, result) = fit(name, params, &shards);
        assert_eq!((model.trees.len(), &result["iterations"]), (25 * CLASSES, &json!(25)));
        let own = accuracy(&model, &shards, TRAIN);
        assert!(own > 0.65 && own > single - 0.02, "{name}: {own}, a single tree {single}");
    }
}
