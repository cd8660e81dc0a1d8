//! Parser for `evaluate.calibrate` and `evaluate.threshold`: probability calibration and the decision threshold of a
//! binary classifier.

use serde_json::{Value, json};
use sheaf_learn::decision::calibration::Method;
use sheaf_learn::decision::threshold::Threshold;
use sheaf_learn::metrics;
use sheaf_learn::task::Task;

use super::evaluate::named;
use crate::file::read::{Grammar, Reader};
use crate::file::yaml::{Node, Yaml};
use crate::{Evaluate, Job, Split};

/// Calibration methods. `sigmoid` is scikit-learn's name for Platt scaling.
pub const CALIBRATIONS: &[&str] = &["isotonic", "platt", "sigmoid"];

const AT: &str = "evaluate.threshold";

const THRESHOLD: Grammar = Grammar {
    what: "a threshold",
    keys: &["maximize", "minimize", "precision", "recall", "costs"],
    hidden: &[],
    later: &[],
    peers: &[("metric", "write `maximize`"), ("scoring", "write `maximize`")],
};

const COSTS: Grammar = Grammar {
    what: "`costs`",
    keys: &["false_positive", "false_negative"],
    peers: &[("fp", "write `false_positive`"), ("fn", "write `false_negative`")],
    ..THRESHOLD
};

pub fn calibrate(reader: &mut Reader<'_>, node: &Node) -> Option<Method> {
    let word = reader.word(node, "evaluate.calibrate", CALIBRATIONS, &[])?;
    Some(if word == "isotonic" { Method::Isotonic } else { Method::Platt })
}

pub fn threshold(reader: &mut Reader<'_>, node: &Node, evaluate: &Evaluate) -> Option<Threshold> {
    let Yaml::Map(entries) = &node.value else { return share(reader, node, AT).map(Threshold::At) };
    let fields = reader.fields(node, AT, &THRESHOLD).filter(|fields| !fields.refused)?;
    let [entry] = &entries[..] else {
        reader.error_at(AT, "`evaluate.threshold` must have exactly one criterion").help(format!("write one of: {}", THRESHOLD.keys.join(", ")));
        return None;
    };
    let (node, at) = (&entry.value, &fields.at(&entry.key));
    match entry.key.as_str() {
        "maximize" => of_decisions(reader, node, at, evaluate).map(Threshold::Maximize),
        "minimize" => of_decisions(reader, node, at, evaluate).map(Threshold::Minimize),
        "precision" => share(reader, node, at).map(Threshold::Precision),
        "recall" => share(reader, node, at).map(Threshold::Recall),
        _ => costs(reader, node, at),
    }
}

fn share(reader: &mut Reader<'_>, node: &Node, at: &str) -> Option<f64> {
    let share = Some(reader.number(node, at)?).filter(|share| (0.0..=1.0).contains(share));
    if share.is_none() {
        reader.expected(node, at, "a number from 0 to 1");
    }
    share
}

/// Reads the name of a metric, which must depend on the decision threshold.
fn of_decisions(reader: &mut Reader<'_>, node: &Node, at: &str, evaluate: &Evaluate) -> Option<String> {
    let name = named(reader, node, at, evaluate)?;
    let known: Vec<&str> = metrics::of(Task::Binary).filter(|m| m.of_decisions().is_some()).map(|m| m.name).collect();
    if evaluate.is_built_in(&name) && !known.contains(&name.as_str()) {
        let hint = format!("use a custom metric, or one of: {}", known.join(", "));
        reader.error_at(at, format!("`{name}` does not depend on the decision threshold")).help(hint);
    }
    Some(name)
}

fn costs(reader: &mut Reader<'_>, node: &Node, at: &str) -> Option<Threshold> {
    let fields = reader.fields(node, at, &COSTS).filter(|fields| !fields.refused)?;
    let mut cost = |key: &str| {
        let cost = fields.get(key).map_or(Some(0.0), |node| reader.number(node, &fields.at(key)))?;
        if cost <= 0.0 {
            let hint = "write `costs: {false_positive: 5, false_negative: 40}`";
            reader.error_at(&fields.at(key), format!("`{key}` must be a cost greater than 0")).help(hint);
        }
        Some(cost)
    };
    Some(Threshold::Costs { false_positive: cost("false_positive")?, false_negative: cost("false_negative")? })
}

/// Checks that calibration and threshold settings appear only in a job that trains a model, and that there are held-out
/// rows to fit them on.
pub fn whole(reader: &mut Reader<'_>, job: &Job) {
    let at = match (&job.evaluate.calibrate, &job.evaluate.threshold) {
        (Some(_), _) => "evaluate.calibrate",
        (None, Some(_)) => AT,
        (None, None) => return,
    };
    if job.model.is_some() {
        reader
            .error_at(at, format!("`{at}` cannot be used with `model`, because an existing model cannot be changed"))
            .help("set it in the job that trains the model");
    } else if job.evaluate.chooses() && job.folds().is_none() && !job.split.as_ref().is_some_and(Split::has_validation) {
        let message = format!("`{at}` requires validation rows or cross-validation folds, but the job has neither");
        reader.error_at(at, message).help("add `validation: 0.1` or `folds: 5` to `split`");
    }
}

/// Returns the JSON Schema of `evaluate.threshold`.
pub fn schema() -> Value {
    let (share, cost) = (json!({"type": "number", "minimum": 0, "maximum": 1}), json!({"type": "number", "exclusiveMinimum": 0}));
    let costs = json!({"type": "object", "required": COSTS.keys, "additionalProperties": false,
        "properties": {"false_positive": cost, "false_negative": cost}});
    json!({"oneOf": [share, {"type": "object", "minProperties": 1, "maxProperties": 1, "additionalProperties": false, "properties": {
        "maximize": {"type": "string"}, "minimize": {"type": "string"}, "precision": share, "recall": share, "costs": costs
    }}]})
}
