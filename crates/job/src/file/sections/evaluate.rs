//! Parser for the `evaluate` section and its built-in and custom metrics. The other keys are parsed in `decisions`,
//! `model_analysis` and `limits`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_learn::metrics::{self, Metric};
use sheaf_learn::registry::Entry as Learner;
use sheaf_learn::task::Task;

use super::{decisions, limits, scrutiny};
use crate::Evaluate;

use crate::file::read::{Grammar, Reader, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{Entry, Node, Yaml, shorten};

const SEGMENTS: &[&str] = &["train", "validation", "test"];

const EVALUATE: Grammar = Grammar {
    what: "`evaluate`",
    keys: &["metrics", "segments", "calibrate", "threshold", "slices", "fairness", "confidence", "explain", "limits"],
    hidden: &[],
    later: &[],
    peers: &[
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
    for metric in metrics::all() {
        if !all.contains(&metric.name) {
            all.push(metric.name);
        }
    }
    all
}

/// Reads the section.
pub fn read(reader: &mut Reader<'_>, node: &Node) -> Evaluate {
    let Some(fields) = reader.fields(node, "evaluate", &EVALUATE) else { return Evaluate::default() };
    let mut evaluate = Evaluate::default();
    if let Some(node) = fields.get("metrics") {
        metric_names(reader, node, &mut evaluate);
    }
    evaluate.segments = fields.get("segments").map(|n| segment_names(reader, n)).unwrap_or_default();
    evaluate.calibrate = fields.get("calibrate").and_then(|n| decisions::calibrate(reader, n));
    evaluate.threshold = fields.get("threshold").and_then(|n| decisions::threshold(reader, n, &evaluate));
    evaluate.slices = fields.get("slices").map(|n| scrutiny::slices(reader, n, "evaluate.slices")).unwrap_or_default();
    evaluate.fairness = fields.get("fairness").and_then(|n| scrutiny::fairness(reader, n));
    evaluate.confidence = fields.get("confidence").and_then(|n| scrutiny::confidence(reader, n));
    evaluate.explain = fields.get("explain").and_then(|n| scrutiny::explain(reader, n));
    evaluate.limits = fields.get("limits").map(|n| limits::read(reader, n, &evaluate)).unwrap_or_default();
    for (i, limit) in evaluate.limits.iter().enumerate().filter(|(_, limit)| !evaluate.measures(&limit.segment)) {
        let at = format!("evaluate.limits[{i}]");
        let place = reader.spans.get(&at).unwrap_or_default();
        let (segment, metric) = (&limit.segment, &limit.metric);
        let message = format!("the threshold on `{segment}.{metric}` cannot be checked, because `segments` excludes `{segment}`");
        reader.error(place, &at, message).help(format!("add `{segment}` to `evaluate.segments`"));
    }
    evaluate
}

fn segment_names(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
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
fn metric_names(reader: &mut Reader<'_>, node: &Node, evaluate: &mut Evaluate) {
    let items = reader.items(node, "evaluate.metrics");
    if items.is_empty() {
        reader.error_at("evaluate.metrics", "`evaluate.metrics` is empty").help("list at least one metric, or remove the key");
    }
    for (at, item) in items {
        if let Yaml::Map(_) = item.value {
            let entries = reader.entries(item, "evaluate.metrics").unwrap_or_default();
            entries.iter().filter(|entry| !entry.value.is_null()).for_each(|entry| own(reader, entry, evaluate));
            continue;
        }
        let place = reader.place(&at, item);
        // Later errors index into the list of built-in metrics only, so record the location under that index.
        reader.spans.insert(format!("evaluate.metrics[{}]", evaluate.metrics.len()), place);
        match reader.name(item, &at).and_then(|name| metric(reader, &name, place, &at)) {
            Some(ours) if evaluate.metrics.contains(&ours) => drop(reader.error(place, &at, format!("`{ours}` is listed twice"))),
            found => evaluate.metrics.extend(found),
        }
    }
}

fn own(reader: &mut Reader<'_>, entry: &Entry, evaluate: &mut Evaluate) {
    let (name, at) = (&entry.key, join("evaluate.metrics", &entry.key));
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
        reader
            .error(entry.place, &at, format!("`{}` is not a valid metric name", shorten(name)))
            .help("use letters, digits and underscores");
    } else if !evaluate.is_built_in(name) || all_metrics().contains(&metrics::canonical_name(name)) {
        reader.error(entry.place, &at, format!("a metric named `{name}` already exists")).help("choose another name for the custom metric");
    } else if let Some(sql) = reader.sql(&entry.value, &at) {
        evaluate.own.insert(name.clone(), sql);
    }
}

/// Reads the name of a built-in or custom metric.
pub(super) fn named(reader: &mut Reader<'_>, node: &Node, at: &str, evaluate: &Evaluate) -> Option<String> {
    let (name, place) = (reader.name(node, at)?, reader.place(at, node));
    if evaluate.own.contains_key(&name) { Some(name) } else { metric(reader, &name, place, at) }
}

/// Resolves a metric name or alias to its canonical name. Records an error if it is unknown.
pub(super) fn metric(reader: &mut Reader<'_>, name: &str, place: crate::file::Place, at: &str) -> Option<String> {
    let known = all_metrics();
    if known.contains(&name) {
        return Some(name.to_owned());
    }
    let ours = metrics::canonical_name(name);
    if known.contains(&ours) {
        reader.note(place, at, format!("`{}` is treated as `{ours}`", shorten(name)));
        return Some(ours.to_owned());
    }
    if metrics::LATER.contains(&name) {
        reader.not_yet(place, at, &format!("`{name}`"));
        return None;
    }
    // Strip the arguments from a scikit-learn call such as `f1_score(average="macro")`.
    let called = name.split('(').next().unwrap_or(name).trim();
    let ours = metrics::canonical_name(called);
    let kinds: Vec<&str> = known.iter().copied().filter(|known| is_kind_of(known, called)).collect();
    let hint = match metrics::negated(called) {
        Some(metric) => format!("write `{}`: it is not negated here, so bound it with `max` instead of `min`", metric.name),
        None if known.contains(&ours) => written(ours),
        None if !kinds.is_empty() => format!("write one of: {}", kinds.join(", ")),
        None => did_you_mean(name, &known),
    };
    reader.error(place, at, format!("unknown metric `{}`", shorten(name))).help(hint);
    None
}

/// Returns whether `known` is a variant of `name`. For example, `lift@10` is a variant of `lift` and of `lift@7`, and
/// `gamma_deviance` is a variant of `deviance`.
fn is_kind_of(known: &str, name: &str) -> bool {
    let family = name.split('@').next().unwrap_or(name);
    known.starts_with(&format!("{family}@")) || known.ends_with(&format!("_{family}"))
}

/// Returns the multiclass averages of a binary classification metric.
fn averages(ours: &str) -> Vec<&'static str> {
    let own = metrics::known(Task::Multiclass);
    if own.contains(&ours) {
        return Vec::new();
    }
    metrics::instead(Task::Multiclass, ours).into_iter().filter(|name| name.starts_with(ours)).collect()
}

/// Returns a hint that gives the metric's name for binary and for multiclass classification.
fn written(ours: &str) -> String {
    let averages = averages(ours);
    match averages.is_empty() {
        true => format!("write `{ours}`"),
        false => format!("write `{ours}` for binary classification, or for multiclass one of: {}", averages.join(", ")),
    }
}

/// Records an error for each requested or thresholded metric that does not apply to the learner's task.
pub fn fit_task(reader: &mut Reader<'_>, evaluate: &Evaluate, learner: &Learner, params: &BTreeMap<String, Value>) {
    let Some(task) = (learner.task)(params) else { return };
    let named = evaluate.metrics.iter().enumerate().map(|(i, m)| (format!("evaluate.metrics[{i}]"), m));
    let limited = evaluate.limits.iter().enumerate().map(|(i, l)| (format!("evaluate.limits[{i}]"), &l.metric));
    for (at, metric) in named.chain(limited).filter(|(_, metric)| evaluate.is_built_in(metric)) {
        if Metric::parse(task, metric).is_err() {
            let place = reader.spans.nearest(&at).unwrap_or_default();
            let own = metrics::instead(task, metric);
            let message = format!("metric `{metric}` does not apply to `{}`", learner.name);
            reader.error(place, &at, message).help(format!("available metrics: {}", own.join(", ")));
        }
    }
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let own = json!({"type": "object", "additionalProperties": {"type": "string"}, "description": "Custom metrics, defined as SQL over the predictions"});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "metrics": {"oneOf": [
                {"enum": all_metrics()},
                {"type": "array", "items": {"oneOf": [{"enum": all_metrics()}, own]}, "minItems": 1, "uniqueItems": true},
                own
            ]},
            "segments": {"oneOf": [
                {"enum": SEGMENTS},
                {"type": "array", "items": {"enum": SEGMENTS}, "minItems": 1, "uniqueItems": true}
            ]},
            "calibrate": {"enum": decisions::CALIBRATIONS},
            "threshold": decisions::schema(),
            "slices": scrutiny::slices_schema(),
            "fairness": scrutiny::fairness_schema(),
            "confidence": scrutiny::confidence_schema(),
            "explain": scrutiny::explain_schema(),
            "limits": limits::schema()
        }
    })
}
