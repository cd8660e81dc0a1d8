//! Parser for the `evaluate` section and its built-in and custom metrics. The other keys are parsed in `decisions`,
//! `model_analysis` and `limits`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_learn::metrics::{self, MetricDefinition};
use sheaf_learn::registry::RegistryEntry as Learner;
use sheaf_learn::task::PredictionTask;

use super::{decisions, limits, model_analysis};
use crate::EvaluateSpec;

use crate::file::read::{JobFileReader, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};

const SEGMENTS: &[&str] = &["train", "validation", "test"];

const EVALUATE: MapGrammar = MapGrammar {
    description: "`evaluate`",
    keys: &["metrics", "segments", "calibrate", "threshold", "slices", "fairness", "confidence", "explain", "limits"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("metric", "write `metrics`"),
        ("scoring", "write `metrics`"),
        ("thresholds", "write `limits: {test.auc: {min: …}}`"),
        ("calibration", "write `calibrate`"),
        ("intervals", "write `confidence: 0.95`"),
        ("bootstrap", "write `confidence: 0.95`"),
        ("importance", "write `explain: true`"),
        ("on", "write `segments`"),
        ("splits", "write `segments`"),
        ("gates", "write `limits: {test.auc: {min: …}}`"),
    ],
};

/// Returns the distinct names of the metrics of all tasks.
pub(super) fn all_metrics() -> Vec<&'static str> {
    let mut all: Vec<&str> = Vec::new();
    for metric in metrics::all_metrics() {
        if !all.contains(&metric.name) {
            all.push(metric.name);
        }
    }
    all
}

/// Reads the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> EvaluateSpec {
    let Some(fields) = reader.fields(node, "evaluate", &EVALUATE) else { return EvaluateSpec::default() };
    let mut evaluate = EvaluateSpec::default();
    if let Some(node) = fields.get("metrics") {
        read_metrics(reader, node, &mut evaluate);
    }
    evaluate.segments = fields.get("segments").map(|n| segment_names(reader, n)).unwrap_or_default();
    evaluate.calibrate = fields.get("calibrate").and_then(|n| decisions::read_calibration(reader, n));
    evaluate.threshold = fields.get("threshold").and_then(|n| decisions::read_threshold(reader, n, &evaluate));
    evaluate.slices = fields.get("slices").map(|n| model_analysis::slices(reader, n, "evaluate.slices")).unwrap_or_default();
    evaluate.fairness = fields.get("fairness").and_then(|n| model_analysis::fairness(reader, n));
    evaluate.confidence = fields.get("confidence").and_then(|n| model_analysis::confidence(reader, n));
    evaluate.explain = fields.get("explain").and_then(|n| model_analysis::explain(reader, n));
    evaluate.limits = fields.get("limits").map(|n| limits::read(reader, n, &evaluate)).unwrap_or_default();
    for (i, limit) in evaluate.limits.iter().enumerate().filter(|(_, limit)| !evaluate.evaluates_split(&limit.segment)) {
        let at = format!("evaluate.limits[{i}]");
        let place = reader.spans.get(&at).unwrap_or_default();
        let (segment, metric) = (&limit.segment, &limit.metric);
        let message = format!("the threshold on `{segment}.{metric}` cannot be checked, because `segments` excludes `{segment}`");
        reader.error(place, &at, message).help(format!("add `{segment}` to `evaluate.segments`"));
    }
    evaluate
}

fn segment_names(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<String> {
    let at = "evaluate.segments";
    let Some(names) = reader.names(node, at) else { return Vec::new() };
    let items = reader.items(node, at);
    for (name, (at, item)) in names.iter().zip(&items).filter(|(name, _)| !SEGMENTS.contains(&name.as_str())) {
        let place = reader.place(at, item);
        reader.error(place, at, format!("`{}` is not a data split", shorten(name))).help(did_you_mean(name, SEGMENTS));
    }
    names
}

/// Reads `evaluate.metrics`, whose items are metric names or maps of custom metrics.
fn read_metrics(reader: &mut JobFileReader<'_>, node: &YamlNode, evaluate: &mut EvaluateSpec) {
    let items = reader.items(node, "evaluate.metrics");
    if items.is_empty() {
        reader.error_at("evaluate.metrics", "`evaluate.metrics` is empty").help("list at least one metric, or remove the key");
    }
    for (at, item) in items {
        if let YamlValue::Map(_) = item.value {
            let entries = reader.entries(item, "evaluate.metrics").unwrap_or_default();
            entries.iter().filter(|entry| !entry.value.is_null()).for_each(|entry| read_custom_metric(reader, entry, evaluate));
            continue;
        }
        let place = reader.place(&at, item);
        // Later errors index into the list of built-in metrics only, so record the location under that index.
        reader.spans.insert(format!("evaluate.metrics[{}]", evaluate.metrics.len()), place);
        match reader.name(item, &at).and_then(|name| resolve_metric(reader, &name, place, &at)) {
            Some(canonical) if evaluate.metrics.contains(&canonical) => {
                reader.error(place, &at, format!("`{canonical}` is listed twice"));
            }
            found => evaluate.metrics.extend(found),
        }
    }
}

fn read_custom_metric(reader: &mut JobFileReader<'_>, entry: &YamlEntry, evaluate: &mut EvaluateSpec) {
    let (name, at) = (&entry.key, join("evaluate.metrics", &entry.key));
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
        reader
            .error(entry.place, &at, format!("`{}` is not a valid metric name", shorten(name)))
            .help("use letters, digits and underscores");
    } else if !evaluate.is_built_in(name) || all_metrics().contains(&metrics::canonical_name(name)) {
        reader
            .error(entry.place, &at, format!("a metric named `{name}` already exists"))
            .help("choose another name for the custom metric");
    } else if let Some(sql) = reader.sql(&entry.value, &at) {
        evaluate.own.insert(name.clone(), sql);
    }
}

/// Reads the name of a built-in or custom metric.
pub(super) fn read_metric_name(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    at: &str,
    evaluate: &EvaluateSpec,
) -> Option<String> {
    let (name, place) = (reader.name(node, at)?, reader.place(at, node));
    if evaluate.own.contains_key(&name) { Some(name) } else { resolve_metric(reader, &name, place, at) }
}

/// Resolves a metric name or alias to its canonical name. Records an error if it is unknown.
pub(super) fn resolve_metric(
    reader: &mut JobFileReader<'_>,
    name: &str,
    place: crate::file::SourceSpan,
    at: &str,
) -> Option<String> {
    let known = all_metrics();
    if known.contains(&name) {
        return Some(name.to_owned());
    }
    let canonical = metrics::canonical_name(name);
    if known.contains(&canonical) {
        reader.note(place, at, format!("`{}` is treated as `{canonical}`", shorten(name)));
        return Some(canonical.to_owned());
    }
    if metrics::UNIMPLEMENTED_METRICS.contains(&name) {
        reader.not_supported_yet(place, at, &format!("`{name}`"));
        return None;
    }
    // Strip the arguments from a scikit-learn call such as `f1_score(average="macro")`.
    let function_name = name.split('(').next().unwrap_or(name).trim();
    let canonical = metrics::canonical_name(function_name);
    let kinds: Vec<&str> = known.iter().copied().filter(|known| is_variant_of(known, function_name)).collect();
    let hint = match metrics::find_negated_metric(function_name) {
        Some(metric) => format!("write `{}`: it is not negated here, so bound it with `max` instead of `min`", metric.name),
        None if known.contains(&canonical) => metric_name_hint(canonical),
        None if !kinds.is_empty() => format!("write one of: {}", kinds.join(", ")),
        None => did_you_mean(name, &known),
    };
    reader.error(place, at, format!("unknown metric `{}`", shorten(name))).help(hint);
    None
}

/// Returns whether `known` is a variant of `name`. For example, `lift@10` is a variant of `lift` and of `lift@7`, and
/// `gamma_deviance` is a variant of `deviance`.
fn is_variant_of(known: &str, name: &str) -> bool {
    let family = name.split('@').next().unwrap_or(name);
    known.starts_with(&format!("{family}@")) || known.ends_with(&format!("_{family}"))
}

/// Returns the multiclass averages of a binary classification metric.
fn multiclass_averages(metric: &str) -> Vec<&'static str> {
    let multiclass_metrics = metrics::metric_names(PredictionTask::Multiclass);
    if multiclass_metrics.contains(&metric) {
        return Vec::new();
    }
    metrics::suggest_metrics(PredictionTask::Multiclass, metric).into_iter().filter(|name| name.starts_with(metric)).collect()
}

/// Returns a hint that gives the metric's name for binary and for multiclass classification.
fn metric_name_hint(metric: &str) -> String {
    let averages = multiclass_averages(metric);
    match averages.is_empty() {
        true => format!("write `{metric}`"),
        false => format!("write `{metric}` for binary classification, or for multiclass one of: {}", averages.join(", ")),
    }
}

/// Records an error for each requested or thresholded metric that does not apply to the learner's task.
pub fn validate_metrics_for_task(
    reader: &mut JobFileReader<'_>,
    evaluate: &EvaluateSpec,
    learner: &Learner,
    params: &BTreeMap<String, Value>,
) {
    let Some(task) = (learner.task)(params) else { return };
    let named = evaluate.metrics.iter().enumerate().map(|(i, m)| (format!("evaluate.metrics[{i}]"), m));
    let limited = evaluate.limits.iter().enumerate().map(|(i, l)| (format!("evaluate.limits[{i}]"), &l.metric));
    for (at, metric) in named.chain(limited).filter(|(_, metric)| evaluate.is_built_in(metric)) {
        if MetricDefinition::parse(task, metric).is_err() {
            let place = reader.spans.nearest(&at).unwrap_or_default();
            let alternatives = metrics::suggest_metrics(task, metric);
            let message = format!("metric `{metric}` does not apply to `{}`", learner.name);
            reader.error(place, &at, message).help(format!("available metrics: {}", alternatives.join(", ")));
        }
    }
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let custom = json!({"type": "object", "additionalProperties": {"type": "string"}, "description": "Custom metrics, defined as SQL over the predictions"});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "metrics": {"oneOf": [
                {"enum": all_metrics()},
                {"type": "array", "items": {"oneOf": [{"enum": all_metrics()}, custom]}, "minItems": 1, "uniqueItems": true},
                custom
            ]},
            "segments": {"oneOf": [
                {"enum": SEGMENTS},
                {"type": "array", "items": {"enum": SEGMENTS}, "minItems": 1, "uniqueItems": true}
            ]},
            "calibrate": {"enum": decisions::CALIBRATIONS},
            "threshold": decisions::schema(),
            "slices": model_analysis::slices_schema(),
            "fairness": model_analysis::fairness_schema(),
            "confidence": model_analysis::confidence_schema(),
            "explain": model_analysis::explain_schema(),
            "limits": limits::schema()
        }
    })
}
