//! Parser for the settings of `evaluate` that are fitted on held-out rows: the probability calibration and decision
//! threshold of a binary classifier, and the prediction intervals of a regression model.

use serde_json::{Value, json};
use sheaf_learn::decision::calibration::CalibrationMethod;
use sheaf_learn::decision::threshold::ThresholdCriterion;
use sheaf_learn::metrics;
use sheaf_model_spec::task::PredictionTask;

use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::sections::metric_names::read_metric_name;
use crate::file::yaml::{YamlNode, YamlScalar, YamlValue};
use crate::{EvaluateSpec, Job, SplitSpec};

/// Calibration methods. `sigmoid` is scikit-learn's name for Platt scaling.
pub const CALIBRATIONS: &[&str] = &["isotonic", "platt", "sigmoid"];

const INTERVALS_PATH: &str = "evaluate.prediction_intervals";
const THRESHOLD_PATH: &str = "evaluate.threshold";

const THRESHOLD: MapGrammar = MapGrammar {
    description: "a threshold",
    keys: &["maximize", "minimize", "precision", "recall", "costs"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("metric", "write `maximize`"), ("scoring", "write `maximize`")],
};

const COSTS: MapGrammar = MapGrammar {
    description: "`costs`",
    keys: &["false_positive", "false_negative"],
    migration_hints: &[("fp", "write `false_positive`"), ("fn", "write `false_negative`")],
    ..THRESHOLD
};

/// Reads `evaluate.calibrate`.
pub fn read_calibration(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<CalibrationMethod> {
    let method_name = reader.keyword(node, "evaluate.calibrate", CALIBRATIONS, &[])?;
    Some(if method_name == "isotonic" { CalibrationMethod::Isotonic } else { CalibrationMethod::Platt })
}

/// Reads `evaluate.prediction_intervals`. `true` means 90%.
pub fn read_interval_level(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<f64> {
    match reader.scalar(node, INTERVALS_PATH)? {
        YamlScalar::Bool(is_enabled) => is_enabled.then_some(0.9),
        YamlScalar::Float(level) if (0.5..1.0).contains(&level) => Some(level),
        other => {
            reader
                .invalid_value(node, INTERVALS_PATH, "a level of at least 0.5 and less than 1", &other)
                .set_hint("write 0.9 for intervals that contain 90% of the targets");
            None
        }
    }
}

/// Reads `evaluate.threshold`, which is either a fixed number or a map with one criterion for choosing it.
pub fn read_threshold(reader: &mut JobFileReader<'_>, node: &YamlNode, evaluate: &EvaluateSpec) -> Option<ThresholdCriterion> {
    let YamlValue::Map(entries) = &node.value else {
        return read_fraction(reader, node, THRESHOLD_PATH).map(ThresholdCriterion::Fixed);
    };
    let fields = reader.fields(node, THRESHOLD_PATH, &THRESHOLD).filter(|fields| !fields.has_rejected_key)?;
    let [entry] = &entries[..] else {
        reader
            .error_at(THRESHOLD_PATH, "`evaluate.threshold` must have exactly one criterion")
            .set_hint(format!("write one of: {}", THRESHOLD.keys.join(", ")));
        return None;
    };
    let (node, key_path) = (&entry.value, &fields.path_of(&entry.key));
    match entry.key.as_str() {
        "maximize" => read_threshold_metric(reader, node, key_path, evaluate).map(ThresholdCriterion::Maximize),
        "minimize" => read_threshold_metric(reader, node, key_path, evaluate).map(ThresholdCriterion::Minimize),
        "precision" => read_fraction(reader, node, key_path).map(ThresholdCriterion::Precision),
        "recall" => read_fraction(reader, node, key_path).map(ThresholdCriterion::Recall),
        _ => read_costs(reader, node, key_path),
    }
}

fn read_fraction(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<f64> {
    let fraction = Some(reader.number(node, key_path)?).filter(|fraction| (0.0..=1.0).contains(fraction));
    if fraction.is_none() {
        reader.report_expected(node, key_path, "a number from 0 to 1");
    }
    fraction
}

/// Reads the name of a metric, which must depend on the decision threshold.
fn read_threshold_metric(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    evaluate: &EvaluateSpec,
) -> Option<String> {
    let name = read_metric_name(reader, node, key_path, evaluate)?;
    // Only metrics that are computed from the confusion matrix depend on the threshold.
    let threshold_metrics: Vec<&str> =
        metrics::metrics_for_task(PredictionTask::Binary).filter(|m| m.confusion_fn().is_some()).map(|m| m.name).collect();
    if evaluate.is_built_in(&name) && !threshold_metrics.contains(&name.as_str()) {
        let hint = format!("use a custom metric, or one of: {}", threshold_metrics.join(", "));
        reader.error_at(key_path, format!("`{name}` does not depend on the decision threshold")).set_hint(hint);
    }
    Some(name)
}

/// Reads the misclassification costs, both of which are required and must be positive.
fn read_costs(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<ThresholdCriterion> {
    let fields = reader.fields(node, key_path, &COSTS).filter(|fields| !fields.has_rejected_key)?;
    let mut cost = |key: &str| {
        let cost = fields.get(key).map_or(Some(0.0), |node| reader.number(node, &fields.path_of(key)))?;
        if cost <= 0.0 {
            let hint = "write `costs: {false_positive: 5, false_negative: 40}`";
            reader.error_at(&fields.path_of(key), format!("`{key}` must be a cost greater than 0")).set_hint(hint);
        }
        Some(cost)
    };
    Some(ThresholdCriterion::Costs { false_positive: cost("false_positive")?, false_negative: cost("false_negative")? })
}

/// Checks that these settings appear only in a job that trains a model, and that there are held-out rows to fit them on.
pub fn validate_job(reader: &mut JobFileReader<'_>, job: &Job) {
    let key_path = match (&job.evaluate.calibrate, &job.evaluate.threshold) {
        (Some(_), _) => "evaluate.calibrate",
        (None, Some(_)) => THRESHOLD_PATH,
        (None, None) if job.evaluate.prediction_intervals.is_some() => INTERVALS_PATH,
        (None, None) => return,
    };
    if job.model.is_some() {
        reader
            .error_at(key_path, format!("`{key_path}` cannot be used with `model`, because an existing model cannot be changed"))
            .set_hint("set it in the job that trains the model");
    } else if job.evaluate.needs_holdout()
        && job.folds().is_none()
        && !job.split.as_ref().is_some_and(SplitSpec::has_validation)
        && !(key_path == INTERVALS_PATH && job.allows_inner_holdout())
    {
        let message = format!("`{key_path}` requires validation rows or cross-validation folds, but the job has neither");
        reader.error_at(key_path, message).set_hint("add `validation: 0.1` or `folds: 5` to `split`");
    }
}

/// Returns the JSON Schema of `evaluate.threshold`.
pub fn schema() -> Value {
    let (fraction, cost) =
        (json!({"type": "number", "minimum": 0, "maximum": 1}), json!({"type": "number", "exclusiveMinimum": 0}));
    let costs = json!({"type": "object", "required": COSTS.keys, "additionalProperties": false,
        "properties": {"false_positive": cost, "false_negative": cost}});
    json!({"oneOf": [fraction, {"type": "object", "minProperties": 1, "maxProperties": 1, "additionalProperties": false, "properties": {
        "maximize": {"type": "string"}, "minimize": {"type": "string"}, "precision": fraction, "recall": fraction, "costs": costs
    }}]})
}
