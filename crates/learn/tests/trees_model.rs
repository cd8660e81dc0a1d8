//! Tests of tree models: SHAP contributions, staged predictions, leaf indices, monotone and interaction constraints,
//! early stopping, warm starts, DART, and the handling of categories and missing values.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::binning::category_encoding::CategoryEncoding;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::category_set::CategorySet;
use sheaf_learn_trees::model::importance::importance;
use sheaf_learn_trees::model::shap::{contributions, contributions_with_simd_level};
use sheaf_learn_trees::model::tree::DecisionTree;
use sheaf_numeric::simd::SimdLevel;

use crate::common::{self, MmixRng};

const ROWS: usize = 4_000;
const CATEGORIES: usize = 6;

fn schema() -> EncodedSchema {
    let numeric = |name: &str| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let names = (0..CATEGORIES).map(|c| format!("level {c}")).collect();
    let category = EncodedFeature { name: "c".into(), kind: FeatureKind::Categorical { names } };
    EncodedSchema { features: vec![numeric("a"), numeric("b"), numeric("d"), category], classes: Vec::new() }
}

/// Generates shards whose target increases with `a` (plus noise), oscillates with `b`, depends on the category and is
/// independent of `d`.
fn shards(validation: bool) -> Vec<EncodedShard> {
    let mut random = MmixRng(5);
    let mut uniform = || f64::from(random.next()) / 4_294_967_296.0;
    let shard = |index: usize| {
        let n = 500;
        let train = if validation { 350 } else { n };
        let (mut a, mut b, mut d, mut c, mut y) = (Vec::new(), Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for _ in 0..n {
            let (x, z, category) = (uniform(), uniform(), (uniform() * (CATEGORIES as f64 + 0.5)) as u32);
            let wave = if ((z * 4.0) as u32).is_multiple_of(2) { 1.0 } else { -1.0 };
            let missing = uniform() < 0.1;
            y.push(
                2.0 * x
                    + wave * x
                    + [0.5, -1.0, 2.0, 0.0, 1.0, -2.0, 3.0][category as usize]
                    + 1.5 * uniform()
                    + f64::from(missing),
            );
            a.push(x);
            b.push(if missing { f64::NAN } else { z });
            d.push(uniform() as f32);
            c.push(if category as usize == CATEGORIES { u32::MAX } else { category });
        }
        EncodedShard {
            index: index as u32,
            rows: n,
            bounds: [0, train, n, n],
            columns: vec![
                EncodedColumn::F64(a.into()),
                EncodedColumn::F64(b.into()),
                EncodedColumn::F32(d.into()),
                EncodedColumn::Code(c.into()),
            ],
            target: Some(y.into()),
            ..Default::default()
        }
    };
    (0..ROWS / 500).map(shard).collect()
}

fn fit(params: Value, shards: &[EncodedShard]) -> (TreeModel, Value) {
    fit_as("gradient_boosting", params, shards)
}

fn fit_as(name: &str, params: Value, shards: &[EncodedShard]) -> (TreeModel, Value) {
    common::fit_trees(name, params, &schema(), shards)
}

/// Returns a copy of a shard in which column `at` is set to `value` in every row.
fn with_column(shard: &EncodedShard, at: usize, value: f64) -> EncodedShard {
    let mut out = shard.clone();
    out.columns[at] = EncodedColumn::F64(vec![value; shard.rows].into());
    out
}

#[test]
fn contributions_add_up_and_match_brute_force_shapley_values() {
    let shards = shards(false);
    let (model, _) = fit(json!({"objective": "squared_error", "trees": 6, "max_leaves": 12}), &shards);
    let (schema, shard) = (schema(), &shards[1]);
    let rows = 3..90;
    let scores = model.scores(&schema, shard, rows.clone(), model.trees.len());
    let found = contributions(&model, &schema, shard, rows.clone());
    let width = schema.features.len() + 1;
    for (i, score) in scores.iter().enumerate() {
        let row_contributions = &found[i * width..(i + 1) * width];
        assert!((row_contributions.iter().sum::<f64>() - score).abs() < 1e-9, "row {i}: {row_contributions:?} {score}");
    }
    for row in [3, 17, 44] {
        let row_contributions = &found[(row - 3) * width..(row - 2) * width];
        for (feature, value) in row_contributions[..width - 1].iter().enumerate() {
            let want: f64 = model.trees.iter().map(|tree| shapley(tree, shard, row, feature, width - 1)).sum();
            assert!((value - want).abs() < 1e-9, "row {row}, feature {feature}: {value} {want}");
        }
    }
}

#[test]
fn contributions_depend_on_their_row_alone() {
    let mut shards = shards(false);
    for shard in &mut shards {
        shard.offset = Some((0..shard.rows).map(|row| row as f64 * 1e-3).collect());
    }
    // Use deep trees, so that a feature occurs several times on a path.
    let (model, _) = fit(json!({"objective": "squared_error", "trees": 8, "max_leaves": 200, "min_samples_leaf": 3}), &shards);
    let (schema, shard) = (schema(), &shards[2]);
    let width = schema.features.len() + 1;
    let bits = |values: Vec<f64>| values.into_iter().map(f64::to_bits).collect::<Vec<_>>();
    let full_batch = contributions(&model, &schema, shard, 0..shard.rows);
    let scores = model.scores(&schema, shard, 0..shard.rows, model.trees.len());
    for (row_contributions, score) in full_batch.chunks(width).zip(scores) {
        assert!((row_contributions.iter().sum::<f64>() - score).abs() < 1e-10, "{row_contributions:?} {score}");
    }
    let full_batch = bits(full_batch);
    for level in SimdLevel::available() {
        for rows in [0..shard.rows, 0..1, 17..18, 30..333, 499..500, 7..7] {
            let found = bits(contributions_with_simd_level(level, &model, &schema, shard, rows.clone()));
            assert!(found == full_batch[rows.start * width..rows.end * width], "{} {rows:?}", level.name());
        }
    }
}

#[test]
fn multiclass_contributions_add_up_for_each_class() {
    let mut shards = shards(false);
    for shard in &mut shards {
        shard.target = shard.target.as_ref().map(|y| y.iter().map(|y| (y.clamp(0.0, 2.9)).floor()).collect());
    }
    let schema = EncodedSchema { classes: ["low", "middle", "high"].map(String::from).to_vec(), ..schema() };
    let params = json!({"objective": "multiclass", "trees": 5, "max_leaves": 12});
    let spec = ProgramSpec { name: "gradient_boosting".into(), params, schema: schema.clone() };
    let result = run(registry::build(&spec).unwrap().as_ref(), &shards).unwrap();
    let Model::Trees(model) = serde_json::from_value(result["model"].clone()).unwrap() else { panic!("trees") };
    assert_eq!((model.outputs(), model.trees.len()), (3, 15));
    let (shard, width) = (&shards[3], schema.features.len() + 1);
    let scores = model.scores(&schema, shard, 5..105, model.trees.len());
    let found = contributions(&model, &schema, shard, 5..105);
    assert_eq!(found.len(), 100 * 3 * width);
    for (class_contributions, score) in found.chunks(width).zip(&scores) {
        assert!((class_contributions.iter().sum::<f64>() - score).abs() < 1e-10, "{class_contributions:?} {score}");
    }
    for (output, class_contributions) in found[..3 * width].chunks(width).enumerate() {
        let trees = || model.trees.iter().skip(output).step_by(3);
        let want: f64 = trees().map(|tree| shapley(tree, shard, 5, 0, width - 1)).sum();
        assert!((class_contributions[0] - want).abs() < 1e-9, "class {output}: {} {want}", class_contributions[0]);
    }
}

/// Computes a Shapley value by brute force over all subsets of the other features.
fn shapley(tree: &DecisionTree, shard: &EncodedShard, row: usize, feature: usize, features: usize) -> f64 {
    let factorial = |n: usize| (1..=n).map(|x| x as f64).product::<f64>();
    let mut out = 0.0;
    for known in 0..1u32 << features {
        if known >> feature & 1 == 1 {
            continue;
        }
        let size = known.count_ones() as usize;
        let weight = factorial(size) * factorial(features - size - 1) / factorial(features);
        out += weight * (expected(tree, 0, shard, row, known | 1 << feature) - expected(tree, 0, shard, row, known));
    }
    out
}

/// Returns a tree's expected value when only the features in the bit set `known` are given. Splits on other features
/// average both children, weighted by cover.
fn expected(tree: &DecisionTree, child: i32, shard: &EncodedShard, row: usize, known: u32) -> f64 {
    let Ok(split) = usize::try_from(child) else { return tree.value[!child as usize] };
    let cover = |c: i32| usize::try_from(c).map_or_else(|_| tree.leaf_cover[!c as usize], |s| tree.cover[s]);
    let (left, right) = (tree.left[split], tree.right[split]);
    let child_value = |c: i32| expected(tree, c, shard, row, known);
    if known >> tree.feature[split] & 1 == 0 {
        return (child_value(left) * cover(left) + child_value(right) * cover(right)) / tree.cover[split];
    }
    let goes_left = match &shard.columns[tree.feature[split] as usize] {
        EncodedColumn::Code(x) if x[row] == u32::MAX => tree.missing_left[split],
        EncodedColumn::Code(x) => tree.left_categories[split].contains(x[row]),
        column => {
            let x = column.number(row).unwrap();
            if x.is_nan() { tree.missing_left[split] } else { x <= tree.threshold[split] }
        }
    };
    child_value(if goes_left { left } else { right })
}

#[test]
fn staged_scores_leaves_and_importances_are_consistent() {
    let shards = shards(false);
    let (model, result) = fit(json!({"objective": "squared_error", "trees": 20}), &shards);
    let (schema, shard) = (schema(), &shards[0]);
    let leaves = model.leaves(&schema, shard, 0..100);
    let staged = model.staged_scores(&schema, shard, 0..100);
    for trees in [0, 1, 7, 20] {
        let scores = model.scores(&schema, shard, 0..100, trees);
        for row in 0..100 {
            let leaf_sum: f64 =
                (0..trees).fold(model.base[0], |sum, t| sum + model.trees[t].value[leaves[row * 20 + t] as usize]);
            assert_eq!(scores[row].to_bits(), leaf_sum.to_bits());
            assert_eq!(scores[row].to_bits(), staged[row * 21 + trees].to_bits());
        }
    }
    let importance = importance(&model.trees, 4);
    let splits: usize = model.trees.iter().map(DecisionTree::splits).sum();
    assert_eq!(importance.iter().map(|i| i.splits).sum::<u64>(), splits as u64);
    assert!(importance[2].gain < 0.1 * importance[3].gain && importance[2].gain < 0.1 * importance[0].gain, "{importance:?}");
    for tree in &model.trees {
        assert_eq!(tree.leaf_rows.iter().sum::<u64>(), ROWS as u64);
    }
    let losses = result["train_loss"].as_array().unwrap();
    assert_eq!(losses.len(), 21);
    assert!(losses.windows(2).all(|w| w[1].as_f64() < w[0].as_f64()), "{losses:?}");
    assert_eq!(result["loss"], losses[20]);
}

#[test]
fn a_prediction_depends_on_its_row_alone() {
    let shards = shards(false);
    let (model, _) = fit(json!({"objective": "squared_error", "trees": 10}), &shards);
    let (schema, shard) = (schema(), &shards[2]);
    let full_batch = model.scores(&schema, shard, 0..500, 10);
    for batch in [1, 7, 64, 100] {
        let parts = (0..500).step_by(batch).flat_map(|at| model.scores(&schema, shard, at..500.min(at + batch), 10));
        assert!(parts.zip(&full_batch).all(|(a, b)| a.to_bits() == b.to_bits()), "{batch}");
    }
}

#[test]
fn monotone_constraints_hold() {
    let shards = shards(false);
    let plain = fit(json!({"objective": "squared_error", "trees": 40}), &shards).0;
    let constrained = fit(json!({"objective": "squared_error", "trees": 40, "monotone": {"a": 1, "d": -1}}), &shards).0;
    let falls = |model: &TreeModel, at: usize, sign: f64| {
        let mut last = vec![f64::NEG_INFINITY; 500];
        let mut falls = 0;
        for step in 0..=60 {
            let shard = with_column(&shards[0], at, f64::from(step) / 60.0 * sign + (1.0 - sign) / 2.0);
            let scores = model.scores(&schema(), &shard, 0..500, 40);
            falls += last.iter().zip(&scores).filter(|(a, b)| a > b).count();
            last = scores;
        }
        falls
    };
    assert!(falls(&plain, 0, 1.0) > 0 && falls(&plain, 2, -1.0) > 0);
    assert_eq!((falls(&constrained, 0, 1.0), falls(&constrained, 2, -1.0)), (0, 0));
}

#[test]
fn interaction_constraints_hold() {
    let params = json!({"objective": "squared_error", "trees": 10, "interactions": [["a", "b"], ["b", "d"], ["c"]]});
    let (model, _) = fit(params, &shards(false));
    let groups: [&[u32]; 3] = [&[0, 1], &[1, 2], &[3]];
    fn check(tree: &DecisionTree, child: i32, used: &[u32], groups: &[&[u32]]) {
        let Ok(split) = usize::try_from(child) else { return };
        let used = [used, &[tree.feature[split]]].concat();
        assert!(groups.iter().any(|g| used.iter().all(|u| g.contains(u))), "{used:?}");
        check(tree, tree.left[split], &used, groups);
        check(tree, tree.right[split], &used, groups);
    }
    model.trees.iter().filter(|t| t.splits() > 0).for_each(|tree| check(tree, 0, &[], &groups));
}

#[test]
fn early_stopping_keeps_the_best_iteration() {
    let shards = shards(true);
    let params = json!({"objective": "squared_error", "trees": 400, "learning_rate": 0.3, "early_stopping": {"rounds": 10}});
    let (model, result) = fit(params, &shards);
    let losses: Vec<f64> = result["validation_loss"].as_array().unwrap().iter().map(|x| x.as_f64().unwrap()).collect();
    let best = losses.iter().enumerate().min_by(|a, b| a.1.total_cmp(b.1)).unwrap().0;
    assert!(best > 3 && losses.len() < 400);
    assert_eq!((model.trees.len(), losses.len()), (best, best + 11));
    assert_eq!(result["iterations"], json!(best));
    let none = ProgramSpec {
        name: "gradient_boosting".into(),
        params: json!({"objective": "squared_error", "early_stopping": {"rounds": 5}}),
        schema: schema(),
    };
    let error = run(registry::build(&none).unwrap().as_ref(), &self::shards(false)).unwrap_err().to_string();
    assert!(error.contains("`early_stopping` needs validation rows"), "{error}");
}

#[test]
fn warns_if_no_tree_improves_the_validation_loss() {
    let mut shards = shards(true);
    let train: Vec<f64> = shards.iter().flat_map(|s| s.target.as_ref().unwrap()[..s.bounds[1]].to_vec()).collect();
    let mean = train.iter().sum::<f64>() / train.len() as f64;
    for shard in &mut shards {
        let from = shard.bounds[1];
        shard.target.as_mut().unwrap()[from..].iter_mut().for_each(|y| *y = 2.0 * mean - *y);
    }
    let (model, result) = fit(json!({"objective": "squared_error", "trees": 30, "early_stopping": {"rounds": 3}}), &shards);
    assert_eq!(model.trees.len(), 0);
    let warnings = result["warnings"].to_string();
    assert!(warnings.contains("no tree reduced the validation loss"), "{warnings}");
}

#[test]
fn reported_losses_match_the_model() {
    let shards = shards(true);
    let (model, result) = fit(json!({"objective": "squared_error", "trees": 15, "subsample": 0.6, "seed": 3}), &shards);
    let (mut loss, mut rows) = ([0.0; 2], [0.0; 2]);
    for shard in &shards {
        let scores = model.scores(&schema(), shard, 0..500, 15);
        for (row, score) in scores.into_iter().enumerate() {
            let part = usize::from(row >= shard.bounds[1]);
            let d = score - shard.target.as_ref().unwrap()[row];
            loss[part] += d * d / 2.0;
            rows[part] += 1.0;
        }
    }
    for (part, name) in ["train_loss", "validation_loss"].into_iter().enumerate() {
        let found = result[name][15].as_f64().unwrap();
        assert!((loss[part] / rows[part] - found).abs() < 1e-9, "{name}: {found} {}", loss[part] / rows[part]);
    }
}

#[test]
fn rare_categories_share_a_bin_and_unknown_ones_go_with_missing() {
    let mut wide = shards(false);
    let mut random = MmixRng(9);
    let names: Vec<String> = (0..400).map(|c| format!("level {c}")).collect();
    for shard in &mut wide {
        let codes: Vec<u32> =
            (0..shard.rows).map(|_| if random.below(2) == 0 { random.below(5) } else { random.below(400) }).collect();
        shard.target = Some(codes.iter().map(|c| f64::from(*c % 5) + f64::from(random.below(10)) * 0.01).collect());
        shard.columns[3] = EncodedColumn::Code(codes.into());
    }
    let mut schema = schema();
    schema.features[3].kind = FeatureKind::Categorical { names };
    let params = json!({"objective": "squared_error", "trees": 60, "max_bins": 30});
    let (model, _) = common::fit("gradient_boosting", params, &schema, &wide);
    let score = |code: u32| {
        let mut shard = wide[0].clone();
        shard.columns[3] = EncodedColumn::Code(vec![code; shard.rows].into());
        model.predict(&schema, &shard, 0..1)[0]
    };
    for code in 0..5 {
        assert!((score(code) - f64::from(code)).abs() < 0.5, "{code}: {}", score(code));
    }
    assert_eq!(score(400).to_bits(), score(u32::MAX).to_bits());
}

/// With more categories than bins, additional binned columns distinguish them, but the model still refers to the
/// original feature.
#[test]
fn more_categories_than_bins_are_distinguished() {
    const COUNT: u32 = 250;
    let mut wide = shards(false);
    let mut random = MmixRng(10);
    for shard in &mut wide {
        let codes: Vec<u32> = (0..shard.rows).map(|_| random.below(COUNT)).collect();
        shard.target = Some(codes.iter().map(|c| f64::from(c * 37 % 3)).collect());
        shard.columns[3] = EncodedColumn::Code(codes.into());
    }
    let mut schema = schema();
    schema.features[3].kind = FeatureKind::Categorical { names: (0..COUNT).map(|c| format!("level {c}")).collect() };
    let fitted = |more: Value| {
        let mut params = json!({"objective": "squared_error", "trees": 80, "max_bins": 60, "cat_smooth": 2, "cat_l2": 0});
        params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let (model, result) = common::fit("gradient_boosting", params, &schema, &wide);
        (model, result["train_loss"][80].as_f64().unwrap())
    };
    for more in [json!({}), json!({"colsample_bytree": 0.5, "seed": 3}), json!({"interactions": [["c", "a"], ["b"]]})] {
        let (model, loss) = fitted(more.clone());
        let (mut sum, mut rows) = (0.0, 0.0);
        for shard in &wide {
            let scores = model.predict(&schema, shard, 0..shard.rows);
            for (score, target) in scores.iter().zip(shard.target.as_ref().unwrap().iter()) {
                sum += (score - target) * (score - target) / 2.0;
                rows += 1.0;
            }
        }
        assert!((sum / rows - loss).abs() < 1e-9, "{more}: reported {loss}, recomputed from the model {}", sum / rows);
        assert!(loss < 0.05, "{more}: {loss}");
        let Model::Trees(trees) = &model else { panic!("{model:?}") };
        assert!(trees.encodings.iter().all(|encoding| encoding.feature == 3), "{more}");
    }
}

/// Returns 2,000 rows whose target depends on one of `count` categories. Some rows have none.
fn many_categories(count: u32) -> (EncodedSchema, Vec<EncodedShard>) {
    let mut shards = shards(false);
    shards.truncate(4);
    let mut random = MmixRng(11);
    for shard in &mut shards {
        let codes: Vec<u32> = (0..shard.rows).map(|row| if row % 50 == 0 { u32::MAX } else { random.below(count) }).collect();
        shard.target = Some(codes.iter().map(|code| f64::from(code % 7) + f64::from(random.below(100)) * 0.01).collect());
        shard.columns[3] = EncodedColumn::Code(codes.into());
    }
    let mut schema = schema();
    schema.features[3].kind = FeatureKind::Categorical { names: (0..count).map(|c| format!("level {c}")).collect() };
    (schema, shards)
}

#[test]
fn the_size_of_a_split_does_not_grow_with_the_categories() {
    for name in ["extra_trees", "random_forest"] {
        for count in [200, 3_200] {
            let (schema, shards) = many_categories(count);
            let (model, result) = common::fit_trees(name, json!({"task": "regression", "trees": 3}), &schema, &shards);
            let splits: usize = model.trees.iter().map(DecisionTree::splits).sum();
            // A split and a leaf take 144 bytes in scikit-learn, without any categories.
            for bytes in [json!(model).to_string().len(), result.to_string().len()] {
                assert!(bytes < 200 * splits, "{name}, {count} categories: {bytes} bytes for {splits} splits");
            }
        }
    }
}

/// Returns an equal model in which every categorical split lists its categories.
fn with_listed_categories(model: &TreeModel, features: usize) -> TreeModel {
    let mut listed = model.clone();
    for tree in &mut listed.trees {
        for (input, set) in tree.feature.iter_mut().zip(&mut tree.left_categories) {
            if matches!(set, CategorySet::Bins(_)) {
                let CategoryEncoding { feature, values } = &model.encodings[*input as usize - features];
                let categories = (0..values.len() as u32 - 1).filter(|category| set.contains(values[*category as usize].into()));
                *set = CategorySet::Listed(categories.collect());
                *input = *feature;
            }
        }
    }
    listed
}

#[test]
fn splits_on_bins_equal_lists_of_categories() {
    let (schema, shards) = many_categories(1_500);
    let boosting = json!({"task": "regression", "trees": 9, "random_thresholds": 1, "cat_smooth": 1, "max_cat_threshold": 200,
        "min_data_per_group": 1});
    let mut continued = boosting.clone();
    continued["warm_start"] = common::fit("gradient_boosting", boosting.clone(), &schema, &shards).1["model"].clone();
    for (name, params) in [
        ("extra_trees", json!({"task": "regression", "trees": 2})),
        ("extra_trees", json!({"task": "regression", "trees": 12, "max_leaves": 40})),
        ("gradient_boosting", boosting),
        ("gradient_boosting", continued),
    ] {
        let (model, result) = common::fit_trees(name, params, &schema, &shards);
        let listed = with_listed_categories(&model, 4);
        assert!(listed != model, "{name} has no split on bins");
        let score = |model: &TreeModel, shard: &EncodedShard| model.scores(&schema, shard, 0..shard.rows, model.trees.len());

        // Training computes its loss from the binned rows, without the model.
        let mut squares = 0.0;
        for shard in &shards {
            let scores = score(&model, shard);
            assert!(scores == score(&listed, shard), "{name}");
            squares += scores.iter().zip(shard.target.as_ref().unwrap().iter()).map(|(a, b)| (a - b) * (a - b)).sum::<f64>();
        }
        assert!((squares / 4_000.0 - result["loss"].as_f64().unwrap()).abs() < 1e-9, "{name}");
        assert!(model.leaves(&schema, &shards[0], 0..500) == listed.leaves(&schema, &shards[0], 0..500), "{name}");
        assert!(
            contributions(&model, &schema, &shards[0], 0..16) == contributions(&listed, &schema, &shards[0], 0..16),
            "{name}"
        );
    }
}

#[test]
fn invalid_parameters_give_clear_errors() {
    let check = |params: Value, expected: &str| {
        let spec = ProgramSpec { name: "gradient_boosting".into(), params: params.clone(), schema: schema() };
        let text = registry::build(&spec).map_or_else(|e| e.to_string(), |_| "fine".into());
        assert!(text.contains(expected), "{params}: {text}");
    };
    check(json!({}), "either `task` (regression, binary, multiclass, ranking) or `objective`");
    check(json!({"task": "regression"}), "fine");
    check(json!({"task": "binary", "objective": "poisson"}), "are incompatible");
    check(json!({"task": "regression", "objective": "poisson"}), "fine");
    check(json!({"objective": "cauchy"}), "one of squared_error, binary, multiclass, absolute");
    check(json!({"task": "regression", "n_estimators": 5}), "use `trees` instead");
    check(json!({"task": "regression", "num_leaves": 5}), "use `max_leaves` instead");
    check(json!({"task": "regression", "max_bins": 256}), "from 2 to 255");
    check(json!({"task": "regression", "subsample": 0}), "above 0 and at most 1");
    check(json!({"task": "regression", "monotone": {"zz": 1}}), "there is no feature `zz`; features are a, b, d, c");
    check(json!({"task": "regression", "interactions": [["a", "cc"]]}), "there is no feature `cc`; did you mean `c`?");
    check(json!({"task": "regression", "monotone": {"c": 1}}), "has no order");
    check(json!({"task": "regression", "class_weight": "balanced"}), "class weights apply only to `binary` and `multiclass`");
    check(json!({"task": "regression", "early_stopping": true}), "{rounds:");
    check(json!({"objective": "quantile", "probability": 1.0}), "between 0 and 1");
    check(json!({"objective": "absolute", "monotone": {"a": 1}}), "leaf values are quantiles");
    check(json!({"objective": "absolute", "monotone": {"a": 0}}), "fine");
    check(json!({"task": "regression", "boosting": "dart", "drop_rate": 0.2, "max_drop": 3, "skip_drop": 0}), "fine");
    check(json!({"task": "regression", "boosting": "goss"}), "one of gbdt, dart");
    check(json!({"task": "regression", "skip_drop": 0.1}), "`skip_drop` requires `boosting: dart`");
    check(json!({"task": "regression", "boosting": "dart", "drop_rate": 1.5}), "a number from 0 to 1");
    check(json!({"task": "regression", "boosting": "dart", "trees": 5001}), "at most 5000");
    check(
        json!({"task": "regression", "boosting": "dart", "early_stopping": {"rounds": 5}}),
        "not supported with `boosting: dart`",
    );
    check(json!({"task": "regression", "warm_start": "m@1"}), "was not loaded before");
    check(json!({"task": "regression", "warm_start": {"linear": 1}}), "is corrupt");
}

#[test]
fn warm_start_continues_boosting() {
    let shards = shards(true);
    let losses = |result: &Value, name: &str| -> Vec<f64> {
        result[name].as_array().unwrap().iter().map(|loss| loss.as_f64().unwrap()).collect()
    };
    for objective in ["squared_error", "absolute"] {
        let params = |trees: u32| {
            json!({"objective": objective, "trees": trees, "max_leaves": 9, "subsample": 0.7, "colsample_bytree": 0.7,
                "colsample_bynode": 0.9, "seed": 8})
        };
        let (uninterrupted, uninterrupted_result) = fit(params(30), &shards);
        let (first, half) = fit(params(12), &shards);
        let mut more = params(18);
        more["warm_start"] = half["model"].clone();
        let (both, later) = fit(more.clone(), &shards);
        assert_eq!((both.trees.len(), later["iterations"].as_u64()), (30, Some(30)));
        assert_eq!((both.base.clone(), &both.trees[..12]), (first.base.clone(), &first.trees[..]));
        for name in ["train_loss", "validation_loss"] {
            let (want, before, found) = (losses(&uninterrupted_result, name), losses(&half, name), losses(&later, name));
            assert_eq!((&found[..], found[0]), (&want[12..], before[12]), "the losses continue from those of the initial model");
        }
        assert_eq!(both, uninterrupted, "the model equals that of an uninterrupted run");
        // The reported losses must match the model's predictions.
        let row = |shard: &EncodedShard, row: usize| {
            (both.scores(&schema(), shard, row..row + 1, 30)[0], shard.target.as_ref().unwrap()[row])
        };
        let rows = shards.iter().flat_map(|s| (350..500).map(move |i| row(s, i)));
        let errors: Vec<f64> =
            rows.map(|(f, y)| if objective == "absolute" { (f - y).abs() } else { 0.5 * (f - y) * (f - y) }).collect();
        let mean = errors.iter().sum::<f64>() / errors.len() as f64;
        assert!((mean - losses(&later, "validation_loss")[18]).abs() < 1e-9);
        more["early_stopping"] = json!({"rounds": 1});
        more["learning_rate"] = json!(1.0);
        more["max_leaves"] = json!(400);
        more["min_samples_leaf"] = json!(1);
        let (stopped, result) = fit(more, &shards);
        assert!(stopped.trees.len() >= 12 && stopped.trees.len() < 30, "{}", stopped.trees.len());
        let warned = result["warnings"].to_string().contains("no new tree improved the model");
        assert_eq!(warned, stopped.trees.len() == 12, "{}", result["warnings"]);
    }
    let mut other = json!({"objective": "poisson", "trees": 2});
    other["warm_start"] = fit(json!({"objective": "squared_error", "trees": 1}), &shards).1["model"].clone();
    let spec = ProgramSpec { name: "gradient_boosting".into(), params: other, schema: schema() };
    let error = registry::build(&spec).map(drop).unwrap_err().to_string();
    assert!(error.contains("a different objective"), "{error}");
}

#[test]
fn dart_scales_down_dropped_trees() {
    let shards = shards(true);
    for objective in ["squared_error", "absolute"] {
        let params = json!({"objective": objective, "trees": 25, "max_leaves": 9, "learning_rate": 0.5, "boosting": "dart",
            "drop_rate": 0.2, "skip_drop": 0.3, "seed": 4});
        let (model, result) = fit(params.clone(), &shards);
        let mut plain = params.as_object().unwrap().clone();
        ["boosting", "drop_rate", "skip_drop"].iter().for_each(|name| drop(plain.remove(*name)));
        let (undropped, _) = fit(Value::Object(plain), &shards);
        let largest = |t: &DecisionTree| t.value.iter().fold(0.0, |a: f64, b| a.max(b.abs()));
        assert!(
            largest(&model.trees[0]) < largest(&undropped.trees[0]),
            "the first tree should have been dropped in some rounds"
        );
        assert_eq!(model.trees[0].feature, undropped.trees[0].feature);
        // The losses refer to the full model, although the gradients came from a subset of its trees.
        let row = |shard: &EncodedShard, row: usize| {
            (model.scores(&schema(), shard, row..row + 1, 25)[0], shard.target.as_ref().unwrap()[row])
        };
        let loss = |rows: std::ops::Range<usize>| {
            let rows = shards.iter().flat_map(|s| rows.clone().map(move |i| row(s, i)));
            let errors: Vec<f64> =
                rows.map(|(f, y)| if objective == "absolute" { (f - y).abs() } else { 0.5 * (f - y) * (f - y) }).collect();
            errors.iter().sum::<f64>() / errors.len() as f64
        };
        for (name, rows) in [("train_loss", 0..350), ("validation_loss", 350..500)] {
            let last = result[name][25].as_f64().unwrap();
            assert!((last - loss(rows)).abs() < 1e-9, "{objective} {name}: {last}");
        }
        assert!(result["train_loss"][25].as_f64().unwrap() < 0.5 * result["train_loss"][0].as_f64().unwrap());
    }
}

#[test]
fn forests_take_the_mean_of_their_trees() {
    let shards = shards(true);
    let variance = |rows: std::ops::Range<usize>, of: &dyn Fn(&EncodedShard, usize) -> f64| {
        let values = shards.iter().flat_map(|s| rows.clone().map(move |row| of(s, row)));
        values.map(|d| d * d).sum::<f64>() / (rows.len() * shards.len()) as f64
    };
    let mut errors = Vec::new();
    for (name, params) in [
        ("decision_tree", json!({"task": "regression", "min_samples_leaf": 1})),
        ("random_forest", json!({"task": "regression", "trees": 20, "min_samples_leaf": 2})),
        ("extra_trees", json!({"task": "regression", "trees": 20, "min_samples_leaf": 2})),
    ] {
        let (model, result) = fit_as(name, params, &shards);
        let scores: Vec<Vec<f64>> = shards.iter().map(|s| model.scores(&schema(), s, 0..500, model.trees.len())).collect();
        let error = variance(350..500, &|s, row| scores[s.index as usize][row] - s.target.as_ref().unwrap()[row]);
        let (train, validation) = (&result["train_loss"], &result["validation_loss"]);
        assert_eq!((train.as_array().unwrap().len(), validation.as_array().unwrap().len()), (2, 2), "{name}");
        assert!((validation[1].as_f64().unwrap() - error / 2.0).abs() < 1e-9, "{name}: {validation} {error}");
        errors.push(error);
    }
    let target = |s: &EncodedShard, row: usize| s.target.as_ref().unwrap()[row] - 2.0;
    assert!(errors[0] < 0.5 * variance(350..500, &target), "{errors:?}");
    assert!(errors[1] < errors[0] && errors[2] < errors[0], "{errors:?}");
}

#[test]
fn a_tree_does_not_split_pure_nodes() {
    let mut shards = shards(false);
    for shard in &mut shards {
        let EncodedColumn::F64(x) = &shard.columns[0] else { panic!("expected a numeric column") };
        shard.target = Some(x.iter().map(|&x| f64::from(x > 0.5)).collect());
    }
    let (model, _) = fit_as("decision_tree", json!({"task": "binary", "max_bins": 200}), &shards);
    // Only the bin that contains the threshold has both classes. The rows on either side of it are pure.
    let tree = &model.trees[0];
    assert_eq!((tree.feature[0], tree.splits() < 40), (0, true), "{tree:?}");
    assert!(
        tree.value.iter().filter(|&&v| (model.base[0] + v).abs() < 1e-6 || (model.base[0] + v - 1.0).abs() < 1e-6).count() >= 2
    );
    let large_leaves = tree.leaf_rows.iter().zip(&tree.value).filter(|(rows, _)| **rows > 100);
    assert!(large_leaves.count() == 2, "{tree:?}");
}

/// Large batches use the SIMD traversal, and must match the row-by-row traversal.
#[test]
fn batch_scores_match_row_by_row_scores() {
    let (mut schema, mut shards) = (schema(), shards(false));
    schema.features.pop();
    shards.iter_mut().for_each(|shard| shard.columns.truncate(3));
    for leaves in [2, 31, 256, 257] {
        let params = json!({"task": "regression", "trees": 30, "max_leaves": leaves, "min_samples_leaf": 2});
        let (mut model, _) = common::fit_trees("gradient_boosting", params, &schema, &shards);
        assert_eq!(model.trees[0].leaves(), leaves);
        let thresholds = model.trees.iter().flat_map(|tree| &tree.threshold).flat_map(|t| [*t, t.next_up()]).take(600);
        let values: Vec<f64> = thresholds.chain([f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 1e300, -0.0]).collect();
        let (rows, mut random) = (2_500, MmixRng(3));
        let mut column = || EncodedColumn::F64((0..rows).map(|_| values[random.next() as usize % values.len()]).collect());
        let columns = vec![column(), column(), column()];
        let shard = EncodedShard { rows, bounds: [0, rows, rows, rows], columns, ..Default::default() };
        for outputs in [1, 3] {
            model.base.resize(outputs, 0.5);
            let staged = model.staged_scores(&schema, &shard, 3..rows);
            let alone: Vec<f64> = staged.chunks(30 + outputs).flat_map(|row| &row[30..]).copied().collect();
            assert!(model.scores(&schema, &shard, 3..rows, 30) == alone, "{leaves} leaves, {outputs} outputs");
        }
    }
}

#[test]
fn batch_scores_with_categories_and_encodings_match_row_by_row_scores() {
    let mut shards = shards(false);
    let params = json!({"task": "regression", "trees": 30, "max_leaves": 31, "min_samples_leaf": 2});
    let (mut model, _) = common::fit_trees("gradient_boosting", params, &schema(), &shards);
    let mut random = MmixRng(5);
    let mut below = |limit| random.below(limit) as usize;
    // Replace a third of the splits with random sets of categories, and a third with thresholds on an encoding.
    model.encodings.push(CategoryEncoding { feature: 3, values: vec![0, 255, 7, 8, 128, 254, 127] });
    for tree in &mut model.trees {
        for split in (0..tree.splits()).filter(|split| split % 3 != 0) {
            let is_set = split % 3 == 1;
            tree.categorical[split] = is_set;
            tree.feature[split] = if is_set { 3 } else { 3 + model.encodings.len() as u32 };
            tree.left_categories[split] =
                CategorySet::Listed((0..=CATEGORIES as u32).filter(|_| is_set && below(2) == 0).collect());
            tree.threshold[split] = [0.0, 7.0, 7.5, 127.0, 254.5, 255.0, f64::from(f32::MAX)][below(7)];
            tree.missing_left[split] = below(2) == 0;
        }
    }
    let shard = &mut shards[0];
    let rows = 2_500;
    shard.rows = rows;
    for column in &mut shard.columns[..3] {
        *column = EncodedColumn::F64((0..rows).map(|_| below(400) as f64 / 100.0 - 2.0).collect());
    }
    // The last three codes are unseen or missing.
    shard.columns[3] = EncodedColumn::Code((0..rows).map(|_| [0, 1, 2, 3, 4, 5, 6, 70, u32::MAX][below(9)]).collect());
    for outputs in [1, 3] {
        model.base.resize(outputs, 0.5);
        let staged = model.staged_scores(&schema(), shard, 3..rows);
        let alone: Vec<f64> = staged.chunks(30 + outputs).flat_map(|row| &row[30..]).copied().collect();
        assert!(model.scores(&schema(), shard, 3..rows, 30) == alone, "{outputs} outputs");
    }
}
