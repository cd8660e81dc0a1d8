//! Parser for `evaluate.limits`: thresholds on the metrics of splits and slices, given as numbers or as baseline
//! models.

use serde_json::{Value, json};
use sheaf_learn::metrics::fairness;

use super::evaluate::{all_metrics, resolve_metric};
use crate::file::read::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{BaselineModel, EvaluateSpec, FOLDS, Job, MetricThreshold};

/// The splits that a threshold may refer to, including the cross-validation mean.
const THRESHOLD_SPLITS: &[&str] = &["train", "validation", "test", FOLDS];

const LIMIT: MapGrammar = MapGrammar {
    description: "a metric threshold",
    keys: &["min", "max", "not_below", "not_above", "min_rows"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("at_least", "write `min`"), ("at_most", "write `max`"), ("ge", "write `min`"), ("le", "write `max`")],
};

const BASELINE: MapGrammar =
    MapGrammar { description: "a baseline model", keys: &["model", "by"], migration_hints: &[], ..LIMIT };

/// Parses the thresholds. `evaluate` holds the rest of the section, which is already parsed.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, evaluate: &EvaluateSpec) -> Vec<MetricThreshold> {
    let at = "evaluate.limits";
    let Some(entries) = reader.entries(node, at) else { return Vec::new() };
    let mut read = Vec::new();
    for entry in entries.iter().filter(|e| !e.value.is_null()) {
        let path = join(at, &entry.key);
        if let Some(limit) = read_threshold(reader, entry, &path, evaluate) {
            if let Some(place) = reader.spans.get(&path) {
                reader.spans.insert(format!("{at}[{}]", read.len()), place);
            }
            read.push(limit);
        }
    }
    read
}

fn read_threshold(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    at: &str,
    evaluate: &EvaluateSpec,
) -> Option<MetricThreshold> {
    let subject = parse_threshold_key(reader, entry, at, evaluate);
    if let YamlValue::Scalar { text, .. } = &entry.value.value {
        let hint = format!("write `{}: {{min: {}}}`, or `max`", shorten(&entry.key), shorten(text));
        reader.expected(&entry.value, at, "a map with `min`, `max` or both").help(hint);
        return None;
    }
    let fields = reader.fields(&entry.value, at, &LIMIT)?;
    let (min_node, max_node) = (fields.get("min"), fields.get("max"));
    let min = min_node.and_then(|n| reader.number(n, &fields.path_of("min")));
    let max = max_node.and_then(|n| reader.number(n, &fields.path_of("max")));
    if min.is_some() != min_node.is_some() || max.is_some() != max_node.is_some() {
        return None;
    }
    let valid = validate_bounds(reader, &fields, min, max);
    let [not_below, not_above] = ["not_below", "not_above"].map(|key| baseline(reader, fields.get(key)?, &fields.path_of(key)));
    let min_rows = fields.get("min_rows").and_then(|n| reader.integer(n, &fields.path_of("min_rows"), 1, u32::MAX.into()));
    valid.then_some(MetricThreshold { min, max, not_below, not_above, min_rows: min_rows.map(|rows| rows as u64), ..subject? })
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
                reader.error(fields.place, &fields.path, message).help("set `min`, `max` or both");
            }
            false
        }
        (Some(min), Some(max)) if min > max => {
            let message = format!("`{}`: min {min} is greater than max {max}", fields.path);
            reader.error(fields.place, &fields.path, message);
            false
        }
        _ => true,
    }
}

/// Parses the split, metric and slice columns from a key such as `test.pr_auc[region]`.
fn parse_threshold_key(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    at: &str,
    evaluate: &EvaluateSpec,
) -> Option<MetricThreshold> {
    let (key, slice) = match entry.key.strip_suffix(']').and_then(|key| key.split_once('[')) {
        Some((key, columns)) => (key, columns.split(',').map(|column| column.trim().to_owned()).collect()),
        None => (entry.key.as_str(), Vec::new()),
    };
    let Some((segment, metric)) = key.split_once('.') else {
        let hint = if all_metrics().contains(&key) { format!("write `test.{key}`") } else { "write `test.auc`".to_owned() };
        reader.error(entry.place, at, format!("`{}` must have the form SPLIT.METRIC", shorten(key))).help(hint);
        return None;
    };
    let segment_known = THRESHOLD_SPLITS.contains(&segment);
    if !segment_known {
        let hint = did_you_mean(segment, THRESHOLD_SPLITS);
        reader.error(entry.place, at, format!("`{}` is not a data split", shorten(segment))).help(hint);
    }
    let metric = match fairness::find_fairness_metric(metric) {
        Some(disparity) => disparity.name.to_owned(),
        None if evaluate.own.contains_key(metric) => metric.to_owned(),
        None => self::resolve_metric(reader, metric, entry.place, at)?,
    };
    segment_known.then(|| MetricThreshold { segment: segment.to_owned(), metric, slice, ..MetricThreshold::default() })
}

fn baseline(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str) -> Option<BaselineModel> {
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(BaselineModel { model: reader.name(node, at)?, by: 0.0 });
    }
    let fields = reader.fields(node, at, &BASELINE)?;
    let Some(model) = fields.get("model") else {
        reader.missing(&fields, "model").help("write `{model: production, by: 0.01}`");
        return None;
    };
    let by = fields.get("by").map_or(Some(0.0), |n| reader.number(n, &fields.path_of("by")))?;
    Some(BaselineModel { model: reader.name(model, &fields.path_of("model"))?, by })
}

/// Records an error for each threshold on something that the job does not compute.
pub fn validate_job(reader: &mut JobFileReader<'_>, job: &Job) {
    for (i, limit) in job.evaluate.limits.iter().enumerate() {
        let (at, name) = (format!("evaluate.limits[{i}]"), limit.name());
        let trains_final_model = limit.segment == FOLDS || (limit.segment == "validation" && job.refits());
        let is_declared = job.evaluate.fairness.as_ref().is_some_and(|fairness| fairness.columns.contains(&limit.slice));
        if fairness::find_fairness_metric(&limit.metric).is_some() && !is_declared {
            let hint = format!("write `fairness: {{columns: [COLUMN]}}`, and `{}.{}[COLUMN]`", limit.segment, limit.metric);
            reader.error_at(&at, format!("`{name}` does not refer to group columns declared in `evaluate.fairness`")).help(hint);
        } else if trains_final_model && (!limit.slice.is_empty() || limit.baselines().next().is_some()) {
            let message = format!(
                "`{name}`: slices and baseline models are evaluated only with the final model, which is trained on \
                     these rows"
            );
            reader.error_at(&at, message).help("set the threshold on `test`");
        } else if limit.min_rows.is_some() && limit.slice.is_empty() {
            reader
                .error_at(&at, format!("`min_rows` applies only to slices, and `{name}` has none"))
                .help(format!("write `{name}[COLUMN]`"));
        }
    }
}

/// JSON Schema of the limits.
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
