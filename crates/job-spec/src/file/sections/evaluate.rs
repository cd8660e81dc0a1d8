//! Parser for the `evaluate` section and its built-in and custom metrics. The other keys are parsed in
//! `calibration_and_threshold`, `model_analysis` and `metric_thresholds`.
//!
//! In a job file, `splits` lists the data splits to evaluate, and `limits` holds the metric thresholds.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_learn::metrics::{self, MetricDefinition};
use sheaf_learn::registry::RegistryEntry;

use super::{calibration_and_threshold, metric_thresholds, model_analysis};
use crate::file::key_aliases::EVALUATED_SPLITS;
use crate::file::reader::{JobFileReader, MapGrammar, join};
use crate::file::sections::metric_names::{all_metrics, resolve_metric};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{EvaluateSpec, forecast};

const DATA_SPLITS: &[&str] = &["train", "validation", "test"];

const EVALUATE: MapGrammar = MapGrammar {
    description: "`evaluate`",
    keys: &[
        "metrics",
        "splits",
        "calibrate",
        "threshold",
        "prediction_intervals",
        "slices",
        "fairness",
        "confidence",
        "explain",
        "limits",
    ],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("metric", "write `metrics`"),
        ("scoring", "write `metrics`"),
        ("thresholds", "write `limits: {test.auc: {min: …}}`"),
        ("calibration", "write `calibrate`"),
        ("intervals", "write `prediction_intervals: 0.9` for predictions, or `confidence: 0.95` for metrics"),
        ("bootstrap", "write `confidence: 0.95`"),
        ("importance", "write `explain: true`"),
        ("on", "write `splits`"),
        ("gates", "write `limits: {test.auc: {min: …}}`"),
    ],
};

/// Reads the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> EvaluateSpec {
    let Some(fields) = reader.fields(node, "evaluate", &EVALUATE) else { return EvaluateSpec::default() };
    let mut evaluate = EvaluateSpec::default();
    if let Some(node) = fields.get("metrics") {
        read_metrics(reader, node, &mut evaluate);
    }
    evaluate.splits = fields.get("splits").map(|n| read_split_names(reader, n, &fields.path_of("splits"))).unwrap_or_default();
    evaluate.calibrate = fields.get("calibrate").and_then(|n| calibration_and_threshold::read_calibration(reader, n));
    evaluate.threshold = fields.get("threshold").and_then(|n| calibration_and_threshold::read_threshold(reader, n, &evaluate));
    evaluate.prediction_intervals = match fields.get("prediction_intervals") {
        Some(node) => calibration_and_threshold::read_interval_level(reader, node),
        None => reader.is_forecast.then_some(forecast::DEFAULT_INTERVAL_LEVEL),
    };
    evaluate.slices = fields.get("slices").map(|n| model_analysis::read_slices(reader, n, "evaluate.slices")).unwrap_or_default();
    if reader.is_forecast {
        evaluate.add_forecast_metrics();
    }
    evaluate.fairness = fields.get("fairness").and_then(|n| model_analysis::read_fairness(reader, n));
    evaluate.confidence = fields.get("confidence").and_then(|n| model_analysis::read_confidence(reader, n));
    evaluate.explain = fields.get("explain").and_then(|n| model_analysis::read_explain(reader, n));
    evaluate.metric_thresholds = fields.get("limits").map(|n| metric_thresholds::read(reader, n, &evaluate)).unwrap_or_default();
    // A metric threshold can be checked only on a split that is evaluated.
    for (i, threshold) in
        evaluate.metric_thresholds.iter().enumerate().filter(|(_, threshold)| !evaluate.evaluates_split(&threshold.split))
    {
        let key_path = format!("evaluate.limits[{i}]");
        let span = reader.spans.get(&key_path).unwrap_or_default();
        let (data_split, metric, key) = (&threshold.split, &threshold.metric, fields.written_name("splits"));
        let message = format!("the limit on `{data_split}.{metric}` cannot be checked, because `{key}` excludes `{data_split}`");
        reader.error(span, &key_path, message).set_hint(format!("add `{data_split}` to `evaluate.{key}`"));
    }
    evaluate
}

fn read_split_names(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Vec<String> {
    let Some(names) = reader.names(node, key_path) else { return Vec::new() };
    let items = reader.items(node, key_path);
    for (name, (key_path, item)) in names.iter().zip(&items).filter(|(name, _)| !DATA_SPLITS.contains(&name.as_str())) {
        let span = reader.span_of(key_path, item);
        reader
            .error(span, key_path, format!("`{}` is not a data split", shorten(name)))
            .set_hint(did_you_mean(name, DATA_SPLITS));
    }
    names
}

/// Reads `evaluate.metrics`, whose items are metric names or maps of custom metrics.
fn read_metrics(reader: &mut JobFileReader<'_>, node: &YamlNode, evaluate: &mut EvaluateSpec) {
    let items = reader.items(node, "evaluate.metrics");
    if items.is_empty() {
        reader
            .error_at("evaluate.metrics", "`evaluate.metrics` is empty")
            .set_hint("list at least one metric, or remove the key");
    }
    for (key_path, item) in items {
        if let YamlValue::Map(_) = item.value {
            let entries = reader.entries(item, "evaluate.metrics").unwrap_or_default();
            entries.iter().filter(|entry| !entry.value.is_null()).for_each(|entry| read_custom_metric(reader, entry, evaluate));
            continue;
        }
        let span = reader.span_of(&key_path, item);
        // Later errors index into the list of built-in metrics only, so record the location under that index.
        reader.spans.insert(format!("evaluate.metrics[{}]", evaluate.metrics.len()), span);
        let name = reader.name(item, &key_path);
        if let Some((name, sql)) = forecast::METRICS.into_iter().find(|(metric, _)| Some(*metric) == name.as_deref()) {
            evaluate.custom_metrics.insert(name.to_owned(), sql.to_owned());
            continue;
        }
        match name.and_then(|name| resolve_metric(reader, &name, span, &key_path)) {
            Some(canonical) if evaluate.metrics.contains(&canonical) => {
                reader.error(span, &key_path, format!("`{canonical}` is listed twice"));
            }
            metric_name => evaluate.metrics.extend(metric_name),
        }
    }
}

/// Returns whether a built-in metric has this name. A custom metric may replace one of prediction intervals, because
/// earlier releases allowed their names.
fn is_reserved_name(name: &str) -> bool {
    let canonical = metrics::canonical_name(name);
    all_metrics().contains(&canonical) && metrics::INTERVAL_METRICS.iter().all(|metric| metric.name != canonical)
}

/// Reads a `name: SQL` entry and adds it to the custom metrics, unless its name is invalid or taken.
fn read_custom_metric(reader: &mut JobFileReader<'_>, entry: &YamlEntry, evaluate: &mut EvaluateSpec) {
    let (name, key_path) = (&entry.key, join("evaluate.metrics", &entry.key));
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
        reader
            .error(entry.span, &key_path, format!("`{}` is not a valid metric name", shorten(name)))
            .set_hint("use letters, digits and underscores");
    } else if !evaluate.is_built_in(name) || is_reserved_name(name) {
        reader
            .error(entry.span, &key_path, format!("a metric named `{name}` already exists"))
            .set_hint("choose another name for the custom metric");
    } else if let Some(sql) = reader.sql(&entry.value, &key_path) {
        evaluate.custom_metrics.insert(name.clone(), sql);
    }
}

/// Records an error for each requested or thresholded metric that does not apply to the learner's task.
pub fn validate_metrics_for_task(
    reader: &mut JobFileReader<'_>,
    evaluate: &EvaluateSpec,
    learner: &RegistryEntry,
    params: &BTreeMap<String, Value>,
) {
    let Some(task) = (learner.task)(params) else { return };
    let is_secondary = |metric: &str| learner.is_recommender() && metrics::find_secondary_task(task, metric).is_some();
    let requested_metrics = evaluate.metrics.iter().enumerate().filter(|(_, metric)| !is_secondary(metric));
    let requested_metrics = requested_metrics.map(|(i, m)| (format!("evaluate.metrics[{i}]"), m));
    let threshold_metrics =
        evaluate.metric_thresholds.iter().enumerate().map(|(i, threshold)| (format!("evaluate.limits[{i}]"), &threshold.metric));
    for (key_path, metric) in requested_metrics.chain(threshold_metrics).filter(|(_, metric)| evaluate.is_built_in(metric)) {
        if MetricDefinition::parse(task, metric).is_err() {
            let span = reader.spans.nearest(&key_path).unwrap_or_default();
            let alternatives = metrics::suggest_metrics(task, metric);
            let subject = if learner.is_recommender() { format!("task: {}", task.name()) } else { learner.name.to_owned() };
            let message = format!("metric `{metric}` does not apply to `{subject}`");
            // A recommender's task only selects its metrics.
            let hint = match learner.tasks.iter().find(|other| MetricDefinition::parse(**other, metric).is_ok()) {
                Some(other) if learner.is_recommender() => {
                    format!("for a limit on it, set `task: {}` in `train`; the task does not affect the factors", other.name())
                }
                _ => format!("available metrics: {}", alternatives.join(", ")),
            };
            reader.error(span, &key_path, message).set_hint(hint);
        }
    }
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let custom = json!({"type": "object", "additionalProperties": {"type": "string"}, "description": "Custom metrics, defined as SQL over the predictions"});
    let names = [all_metrics(), forecast::METRICS.map(|(name, _)| name).to_vec()].concat();
    EVALUATED_SPLITS.add_to_schema(json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "metrics": {"oneOf": [
                {"enum": names},
                {"type": "array", "items": {"oneOf": [{"enum": names}, custom]}, "minItems": 1, "uniqueItems": true},
                custom
            ]},
            "splits": {"oneOf": [
                {"enum": DATA_SPLITS},
                {"type": "array", "items": {"enum": DATA_SPLITS}, "minItems": 1, "uniqueItems": true}
            ]},
            "calibrate": {"enum": calibration_and_threshold::CALIBRATIONS},
            "threshold": calibration_and_threshold::schema(),
            "prediction_intervals": {"type": ["number", "boolean"], "minimum": 0.5, "exclusiveMaximum": 1},
            "slices": model_analysis::slices_schema(),
            "fairness": model_analysis::fairness_schema(),
            "confidence": model_analysis::confidence_schema(),
            "explain": model_analysis::explain_schema(),
            "limits": metric_thresholds::schema()
        }
    }))
}
