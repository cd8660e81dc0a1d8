//! The isolation forest learner (Liu, Ting and Zhou, 2008), for unsupervised anomaly detection.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::algorithm::LearnError;
use crate::isolation::forest::IsolationForest;
use crate::kernels::Level;
use crate::model::Task;
use crate::parameter::{Param, Range, SHARE, Unsaid, row};
use crate::params::{Params, map_of, wrong};
use crate::program::{Erased, Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;
use crate::trees::params::seed;

/// The registry entry.
pub const ENTRY: Entry = Entry {
    name: "isolation_forest",
    summary: "unsupervised anomaly detection; gives each row an anomaly score between 0 and 1",
    kind: Kind::Learner,
    same: &["iforest"],
    answers: &[],
    params: PARAMS,
    foreign: FOREIGN,
    tasks: &[Task::Anomaly],
    task: |_| Some(Task::Anomaly),
    takes_text: true,
    takes_missing: true,
    wants_shuffled: false,
    details: &[],
    build,
    check,
};

#[rustfmt::skip]
const PARAMS: &[Param] = &[
    row("trees", Range::Whole(1, 10_000), Unsaid::Is("100"), "number of trees in the forest").same(&["n_estimators", "ntrees", "num_estimators"]),
    row("max_samples", Range::Whole(2, 65_536), Unsaid::Is("256"), "number of rows sampled without replacement for each tree").same(&["sample_size"]),
    row("max_features", SHARE, Unsaid::Is("1"), "fraction of the features sampled for each tree"),
    row("contamination", CONTAMINATION, Unsaid::Is("none"), "expected fraction of anomalies in the training rows; if set, predictions include an `anomaly` column"),
    row("seed", Range::Whole(0, u64::MAX), Unsaid::Depends("the job's `seed`"), "seed for sampling rows and features and for choosing splits").same(&["random_state", "random_seed"]),
];

const CONTAMINATION: Range = Range::Other(
    "none or a number above 0 and at most 0.5",
    r#"{"oneOf": [{"const": "none"}, {"type": "number", "exclusiveMinimum": 0, "maximum": 0.5}]}"#,
);

const FOREIGN: &[(&str, &str)] = &[
    ("bootstrap", "remove it: rows are always sampled without replacement"),
    ("max_depth", "remove it: the depth is derived from `max_samples`"),
];

fn from_params(values: &BTreeMap<String, Value>, schema: &Schema) -> Result<IsolationForest, LearnError> {
    let params = Params::new(values, PARAMS)?;
    schema.check_unmixed("isolation forests")?;
    let forest = IsolationForest {
        seed: seed(&params)?,
        trees: params.whole("trees")?,
        max_samples: params.whole("max_samples")?,
        max_features: params.number("max_features")?,
        contamination: contamination(&params)?,
        schema: schema.clone(),
    };
    forest.check()?;
    Ok(forest)
}

fn contamination(params: &Params<'_>) -> Result<Option<f64>, LearnError> {
    let value = match params.get("contamination") {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::String(none)) if none == "none" => return Ok(None),
        Some(value) => value,
    };
    let share = value.as_f64().filter(|share| *share > 0.0 && *share <= 0.5);
    share.map(Some).ok_or_else(|| wrong("contamination", value, &CONTAMINATION.expected()))
}

fn build(spec: &ProgramSpec, _level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(Box::new(Erased(from_params(&map_of(&spec.params)?, &spec.schema)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &Schema::default()).map(|_| ())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_are_checked() {
        let refused = |params: Value, part: &str| {
            let text = check(&map_of(&params).unwrap()).unwrap_err().to_string();
            assert!(text.contains(part), "{params}: {text}");
        };
        check(&map_of(&json!({"trees": 50, "max_samples": 128, "contamination": 0.02, "max_features": 0.5})).unwrap()).unwrap();
        check(&map_of(&json!({"contamination": "none"})).unwrap()).unwrap();
        refused(json!({"max_samples": 1}), "max_samples: 1 is not an integer from 2 to 65536");
        refused(json!({"contamination": 0.7}), "none or a number above 0 and at most 0.5");
        refused(json!({"contamination": "auto"}), "none or a number");
        refused(json!({"max_features": 0}), "a number above 0 and at most 1");
        refused(json!({"n_estimators": 9}), "use `trees` instead");
        refused(json!({"trees": 10_001}), "10001 is not an integer from 1 to 10000");
        refused(json!({"tress": 9}), "did you mean `trees`?");
    }
}
