//! The conformance cases of learners that need other inputs than the common dataset: counts, times, items or edges.

use serde_json::{Value, json};
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};

use super::cases::{ConformanceCase, schema};
use super::recommenders::convert_to_ratings;

/// Derives about 100 distinct times from the first feature, and censors the negative class.
fn convert_to_times(shard: EncodedShard) -> EncodedShard {
    let time = |(row, class): (usize, &f64)| {
        (2.0 * class - 1.0) * ((shard.columns[0].number(row).unwrap() + 2.1) * 25.0 + (row % 40) as f64).ceil()
    };
    EncodedShard { target: shard.target.as_ref().map(|target| target.iter().enumerate().map(time).collect()), ..shard }
}

fn convert_to_counts(shard: EncodedShard) -> EncodedShard {
    let count = |column: &EncodedColumn| {
        EncodedColumn::F64((0..shard.rows).map(|row| (column.number(row).unwrap() + 3.0).floor()).collect())
    };
    shard.with_columns(shard.columns.iter().map(count).collect())
}

/// Makes a sequence of two itemsets from four features.
fn convert_to_sequences(shard: EncodedShard) -> EncodedShard {
    let rows = (0..shard.rows).map(|row| {
        let [a, b, c, d] = [0, 1, 2, 3].map(|column| shard.columns[column].number(row).unwrap().floor());
        (row % 50 != 7).then(|| format!("{a},{b};{c},{d}").into_bytes().into())
    });
    shard.with_columns(vec![EncodedColumn::from_byte_values(rows)])
}

pub fn list_cases() -> Vec<ConformanceCase> {
    let case = |name: &str, params: Value, columns: usize, convert: fn(EncodedShard) -> EncodedShard| {
        let schema = EncodedSchema {
            features: schema().features[..columns].to_vec(),
            classes: ["no", "maybe", "yes"].map(Into::into).into(),
        };
        ConformanceCase::Converted(ProgramSpec { name: name.into(), params, schema }, convert)
    };
    vec![
        case("aft", json!({"distribution": "lognormal"}), 8, convert_to_times),
        case("aft", json!({"l1": 0.01, "solver": "lbfgs", "max_iterations": 6}), 9, convert_to_times),
        case("cox", json!({"max_times": 30, "l2": 0.01}), 9, convert_to_times),
        case("lda", json!({"k": 3, "epochs": 2}), 4, convert_to_counts),
        case("naive_bayes", json!({"task": "multiclass", "model_type": "complement"}), 4, convert_to_counts),
        case("isotonic_regression", json!({"max_bins": 200}), 1, |shard| shard),
        case("one_vs_rest", json!({"classifier": {"l2": 0.01}}), 9, |shard| shard),
        case("linear_svm", json!({"task": "multiclass", "loss": "squared_hinge", "max_iterations": 3}), 9, |shard| shard),
        case("fp_growth", json!({"min_support": 0.002}), 4, convert_to_sequences),
        case("prefix_span", json!({"min_support": 0.01}), 4, convert_to_sequences),
        case("power_iteration_clustering", json!({"k": 3, "max_iterations": 4}), 2, convert_to_ratings),
    ]
}
