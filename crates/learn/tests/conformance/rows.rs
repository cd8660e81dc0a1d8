//! Row semantics that every learner must follow: a weight acts as a repeat count, and constant columns, a single row
//! and unseen categories give finite predictions.

use std::iter::repeat_n;

use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn::model::Model;
use sheaf_learn::registry::{self, RegistryEntry};
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};

use super::cases::{each_spec, each_variant, shards_of, training_rows};

fn fit(spec: &ProgramSpec, shards: &[EncodedShard]) -> Result<Model, LearnError> {
    let mut result = run(registry::build(spec).unwrap().as_ref(), shards)?;
    let model: Model = serde_json::from_value(result["model"].take()).unwrap();
    model.check(&spec.schema).unwrap();
    Ok(model)
}

/// Returns the predictions for rows with every category, including an unseen and a missing one, and asserts that they
/// are finite.
fn predictions(spec: &ProgramSpec, model: &Model) -> Vec<f64> {
    let mut rows = round_values(training_rows(spec, 0..200));
    rows.columns[6] = EncodedColumn::Code([0, 1, 2, 3, u32::MAX].into_iter().cycle().take(rows.rows).collect());
    let found = model.predict(&spec.schema, &rows, 0..rows.rows);
    assert_eq!(found.len(), rows.rows * model.output_count(&spec.schema));
    assert!(found.iter().all(|x| x.is_finite()), "{found:?}");
    found
}

/// Rounds the values so that each gets its own histogram bin. With more distinct values, the bin edges would depend on
/// the number of rows, as in LightGBM.
fn round_values(mut shard: EncodedShard) -> EncodedShard {
    for column in &mut shard.columns {
        match column {
            EncodedColumn::F32(values) => values.iter_mut().for_each(|x| *x = (*x * 2.0).floor() / 2.0),
            EncodedColumn::F64(values) => values.iter_mut().for_each(|x| *x = (*x * 2.0).floor() / 2.0),
            _ => {}
        }
    }
    shard
}

/// Returns parameter sets with which no random sampling depends on the rows. `l2` is explicit, because its default for
/// sparse columns depends on the number of rows.
fn variants_without_sampling(entry: &RegistryEntry) -> Vec<Value> {
    let of_tasks = |params: fn(&str) -> Value| ["regression", "binary", "multiclass"].map(params).to_vec();
    match entry.name {
        "linear_regression" => vec![json!({"l2": 0.01}), json!({"l1": 0.01, "l2": 0.01, "solver": "lbfgs"})],
        "logistic_regression" => vec![json!({"l2": 0.01, "class_weight": "balanced"}), json!({"task": "multiclass", "l2": 0.01})],
        "generalized_linear_model" => vec![json!({"family": "poisson", "l2": 0.01}), json!({"family": "tweedie", "l2": 0.01})],
        "decision_tree" => of_tasks(|task| json!({"task": task, "max_depth": 2})),
        "gradient_boosting" => of_tasks(|task| json!({"task": task, "trees": 3, "max_leaves": 3, "min_samples_leaf": 1})),
        "mlp" => of_tasks(
            |task| json!({"task": task, "hidden": [5], "epochs": 5, "batch_size": 65_536, "optimizer": "sgd", "learning_rate": 0.1}),
        ),
        "kmeans" | "bisecting_kmeans" | "gaussian_mixture" => vec![json!({"k": 1})],
        "linear_svm" | "huber_regression" | "quantile_regression" => vec![json!({"l2": 0.01})],
        "cox" => vec![json!({"ties": "breslow", "l2": 0.01})],
        "one_vs_rest" => vec![json!({"classifier": {"l2": 0.01}})],
        "naive_bayes" => vec![json!({"model_type": "bernoulli"}), json!({"model_type": "gaussian", "task": "multiclass"})],
        "factorization_machine" => of_tasks(|task| json!({"task": task, "epochs": 5})),
        // These learners need other inputs. The Python tests compare their weighted fits with those of other libraries.
        "aft" | "isotonic_regression" | "lda" => Vec::new(),
        // These learners always sample rows or thresholds.
        "extra_trees" | "isolation_forest" | "random_forest" => Vec::new(),
        other => panic!("add parameters with which `{other}` does not sample"),
    }
}

#[test]
fn a_weight_of_two_equals_a_duplicated_row() {
    const ROWS: usize = 2_000;
    each_variant(variants_without_sampling, |spec| {
        let once = training_rows(spec, 0..ROWS);
        // The weights correlate with the target, so a learner that ignores them gives very different predictions.
        let target = once.target.clone().unwrap();
        let count = |row: usize| 1 + usize::from(target[row] > 0.0 && row % 4 < 3);
        let twice = training_rows(spec, (0..ROWS).flat_map(|row| repeat_n(row, count(row))));
        let fit_and_predict = |shard: EncodedShard| predictions(spec, &fit(spec, &[round_values(shard)]).unwrap());
        let want = fit_and_predict(EncodedShard { weight: None, ..twice });
        let max_error =
            |shard: EncodedShard| fit_and_predict(shard).iter().zip(&want).map(|(a, b)| (a - b).abs()).fold(0.0, f64::max);
        let plain = max_error(EncodedShard { weight: None, ..once.clone() });
        let weighted = max_error(EncodedShard { weight: Some((0..ROWS).map(|row| count(row) as f64).collect()), ..once });
        // Trees round gradients to 16 bits.
        assert!(weighted < 1e-3 && plain > 1e-2, "off by {weighted} with weights, by {plain} without");
    });
}

#[test]
fn a_constant_column_and_an_unseen_category_do_no_harm() {
    each_spec(
        |_| true,
        |spec| {
            let model = fit(spec, &shards_of(spec, 1_536)).unwrap();
            predictions(spec, &model);
            assert!(model.kind().importances(&spec.schema).is_none_or(|split| !split.contains_key("constant")));
        },
    );
}

/// Asserts that training gives either a model with finite predictions or a data or parameter error.
fn assert_fits_or_rejects(spec: &ProgramSpec, shard: EncodedShard) {
    match fit(spec, &[shard]) {
        Ok(model) => drop(predictions(spec, &model)),
        Err(error) => assert!(matches!(error, LearnError::Data(_) | LearnError::Param { .. }), "{error}"),
    }
}

#[test]
fn a_single_row_gives_a_model_or_a_clear_error() {
    each_spec(|_| true, |spec| (0..4).for_each(|row| assert_fits_or_rejects(spec, training_rows(spec, row..row + 1))));
}

#[test]
fn all_constant_columns_give_a_model_or_a_clear_error() {
    each_spec(
        |_| true,
        |spec| {
            let columns = training_rows(spec, repeat_n(1, 100)).columns;
            assert_fits_or_rejects(spec, EncodedShard { columns, ..training_rows(spec, 0..100) });
        },
    );
}
