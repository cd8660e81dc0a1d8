//! Parser for `evaluate.limits`: thresholds on the metrics of splits and slices, given as numbers or as baseline
//! models.

use serde_json::{Value, json};
use sheaf_learn::metrics::fairness;

use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::sections::metric_names::{all_metrics, resolve_metric};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{BaselineModel, EvaluateSpec, FOLDS, Job, MetricThreshold};

/// The splits that a threshold may refer to, including the cross-validation mean.
const THRESHOLD_SPLITS: &[&str] = &["train", "validation", "test", FOLDS];

const METRIC_THRESHOLD: MapGrammar = MapGrammar {
    description: "a limit on a metric",
    keys: &["min", "max", "not_below", "not_above", "min_rows"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("at_least", "write `min`"), ("at_most", "write `max`"), ("ge", "write `min`"), ("le", "write `max`")],
};

const BASELINE: MapGrammar =
    MapGrammar { description: "a baseline model", keys: &["model", "by"], migration_hints: &[], ..METRIC_THRESHOLD };

/// Parses the thresholds. `evaluate` holds the rest of the section, which is already parsed.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, evaluate: &EvaluateSpec) -> Vec<MetricThreshold> {
    let key_path = "evaluate.limits";
    let Some(entries) = reader.entries(node, key_path) else { return Vec::new() };
    let mut thresholds = Vec::new();
    for entry in entries.iter().filter(|e| !e.value.is_null()) {
        let path = join(key_path, &entry.key);
        if let Some(threshold) = read_threshold(reader, entry, &path, evaluate) {
            // Later errors refer to a threshold by its index, so record its location under that path too.
            if let Some(span) = reader.spans.get(&path) {
                reader.spans.insert(format!("{key_path}[{}]", thresholds.len()), span);
            }
            thresholds.push(threshold);
        }
    }
    thresholds
}

/// Parses one entry, such as `test.auc: {min: 0.8}`.
fn read_threshold(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    key_path: &str,
    evaluate: &EvaluateSpec,
) -> Option<MetricThreshold> {
    let parsed_key = parse_threshold_key(reader, entry, key_path, evaluate);
    if let YamlValue::Scalar { text, .. } = &entry.value.value {
        let hint = format!("write `{}: {{min: {}}}`, or `max`", shorten(&entry.key), shorten(text));
        reader.report_expected(&entry.value, key_path, "a map with `min`, `max` or both").set_hint(hint);
        return None;
    }
    let fields = reader.fields(&entry.value, key_path, &METRIC_THRESHOLD)?;
    let (min_node, max_node) = (fields.get("min"), fields.get("max"));
    let min = min_node.and_then(|n| reader.number(n, &fields.path_of("min")));
    let max = max_node.and_then(|n| reader.number(n, &fields.path_of("max")));
    // A bound was given but is invalid. The error is already recorded.
    if min.is_some() != min_node.is_some() || max.is_some() != max_node.is_some() {
        return None;
    }
    let valid = validate_bounds(reader, &fields, min, max);
    let [not_below, not_above] =
        ["not_below", "not_above"].map(|key| read_baseline(reader, fields.get(key)?, &fields.path_of(key)));
    let min_rows = fields.get("min_rows").and_then(|n| reader.integer(n, &fields.path_of("min_rows"), 1, u32::MAX.into()));
    valid.then_some(MetricThreshold { min, max, not_below, not_above, min_rows: min_rows.map(|rows| rows as u64), ..parsed_key? })
}

/// Checks that there is at least one bound, and that `min` does not exceed `max`.
pub(super) fn validate_bounds(
    reader: &mut JobFileReader<'_>,
    fields: &MapFields<'_>,
    min: Option<f64>,
    max: Option<f64>,
) -> bool {
    match (min, max) {
        (None, None) if fields.get("not_below").or(fields.get("not_above")).is_none() => {
            if !fields.has_rejected_key {
                let message = format!("`{}` has no bound", fields.path);
                reader.error(fields.span, &fields.path, message).set_hint("set `min`, `max` or both");
            }
            false
        }
        (Some(min), Some(max)) if min > max => {
            let message = format!("`{}`: min {min} is greater than max {max}", fields.path);
            reader.error(fields.span, &fields.path, message);
            false
        }
        _ => true,
    }
}

/// Parses the split, metric and slice columns from a key such as `test.pr_auc[region]`.
fn parse_threshold_key(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    key_path: &str,
    evaluate: &EvaluateSpec,
) -> Option<MetricThreshold> {
    let (key, slice) = match entry.key.strip_suffix(']').and_then(|key| key.split_once('[')) {
        Some((key, columns)) => (key, columns.split(',').map(|column| column.trim().to_owned()).collect()),
        None => (entry.key.as_str(), Vec::new()),
    };
    let Some((data_split, metric)) = key.split_once('.') else {
        let hint = if all_metrics().contains(&key) { format!("write `test.{key}`") } else { "write `test.auc`".to_owned() };
        reader.error(entry.span, key_path, format!("`{}` must have the form SPLIT.METRIC", shorten(key))).set_hint(hint);
        return None;
    };
    let is_known_split = THRESHOLD_SPLITS.contains(&data_split);
    if !is_known_split {
        let hint = did_you_mean(data_split, THRESHOLD_SPLITS);
        reader.error(entry.span, key_path, format!("`{}` is not a data split", shorten(data_split))).set_hint(hint);
    }
    let metric = match fairness::find_fairness_metric(metric) {
        Some(disparity) => disparity.name.to_owned(),
        None if evaluate.custom_metrics.contains_key(metric) => metric.to_owned(),
        None => self::resolve_metric(reader, metric, entry.span, key_path)?,
    };
    is_known_split.then(|| MetricThreshold { split: data_split.to_owned(), metric, slice, ..MetricThreshold::default() })
}

/// Reads a baseline: a model reference, or a map with `model` and the tolerance `by`.
fn read_baseline(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<BaselineModel> {
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(BaselineModel { model: reader.name(node, key_path)?, tolerance: 0.0 });
    }
    let fields = reader.fields(node, key_path, &BASELINE)?;
    let Some(model) = fields.get("model") else {
        reader.report_missing(&fields, "model").set_hint("write `{model: production, by: 0.01}`");
        return None;
    };
    let tolerance_value = fields.get("by").map_or(Some(0.0), |n| reader.number(n, &fields.path_of("by")))?;
    Some(BaselineModel { model: reader.name(model, &fields.path_of("model"))?, tolerance: tolerance_value })
}

/// Records an error for each threshold on something that the job does not compute.
pub fn validate_job(reader: &mut JobFileReader<'_>, job: &Job) {
    for (i, threshold) in job.evaluate.metric_thresholds.iter().enumerate() {
        let (key_path, name) = (format!("evaluate.limits[{i}]"), threshold.name());
        // The final model is trained on the cross-validation folds, and on the validation rows if it is refitted.
        let is_training_data = threshold.split == FOLDS || (threshold.split == "validation" && job.refits());
        let is_declared = job.evaluate.fairness.as_ref().is_some_and(|fairness| fairness.columns.contains(&threshold.slice));
        if fairness::find_fairness_metric(&threshold.metric).is_some() && !is_declared {
            let hint = format!("write `fairness: {{columns: [COLUMN]}}`, and `{}.{}[COLUMN]`", threshold.split, threshold.metric);
            reader
                .error_at(&key_path, format!("`{name}` does not refer to group columns declared in `evaluate.fairness`"))
                .set_hint(hint);
        } else if is_training_data && (!threshold.slice.is_empty() || threshold.baselines().next().is_some()) {
            let message = format!(
                "`{name}`: slices and baseline models are evaluated only with the final model, which is trained on \
                     these rows"
            );
            reader.error_at(&key_path, message).set_hint("set the limit on `test`");
        } else if threshold.min_rows.is_some() && threshold.slice.is_empty() {
            reader
                .error_at(&key_path, format!("`min_rows` applies only to slices, and `{name}` has none"))
                .set_hint(format!("write `{name}[COLUMN]`"));
        }
    }
}

/// Returns the JSON Schema of `evaluate.limits`.
pub fn schema() -> Value {
    let baseline = json!({"type": ["string", "object"], "required": ["model"], "additionalProperties": false,
        "properties": {"model": {"type": "string"}, "by": {"type": "number"}}});
    json!({
        "type": "object",
        "propertyNames": {"pattern": format!(r"^({})\.[^.\[]+(\[.+\])?$", THRESHOLD_SPLITS.join("|"))},
        "additionalProperties": {
            "type": "object",
            "minProperties": 1,
            "additionalProperties": false,
            "properties": {
                "min": {"type": "number"}, "max": {"type": "number"}, "not_below": baseline, "not_above": baseline,
                "min_rows": {"type": "integer", "minimum": 1}
            }
        }
    })
}
