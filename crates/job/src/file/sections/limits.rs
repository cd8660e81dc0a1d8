//! Parser for `evaluate.limits`: thresholds on the metrics of splits and slices, given as numbers or as baseline
//! models.

use serde_json::{Value, json};
use sheaf_learn::metrics::fairness;

use super::evaluate::{all_metrics, metric};
use crate::file::read::{Fields, Grammar, Reader, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{Entry, Node, Yaml, shorten};
use crate::{Baseline, Evaluate, FOLDS, Job, Limit};

/// The splits that a threshold may refer to, including the cross-validation mean.
const LIMITED: &[&str] = &["train", "validation", "test", FOLDS];

const LIMIT: Grammar = Grammar {
    what: "a metric threshold",
    keys: &["min", "max", "not_below", "not_above", "min_rows"],
    hidden: &[],
    later: &[],
    peers: &[("at_least", "write `min`"), ("at_most", "write `max`"), ("ge", "write `min`"), ("le", "write `max`")],
};

const BASELINE: Grammar = Grammar { what: "a baseline model", keys: &["model", "by"], peers: &[], ..LIMIT };

/// Parses the thresholds. `evaluate` holds the rest of the section, which is already parsed.
pub fn read(reader: &mut Reader<'_>, node: &Node, evaluate: &Evaluate) -> Vec<Limit> {
    let at = "evaluate.limits";
    let Some(entries) = reader.entries(node, at) else { return Vec::new() };
    let mut read = Vec::new();
    for entry in entries.iter().filter(|e| !e.value.is_null()) {
        let path = join(at, &entry.key);
        if let Some(limit) = limit(reader, entry, &path, evaluate) {
            if let Some(place) = reader.spans.get(&path) {
                reader.spans.insert(format!("{at}[{}]", read.len()), place);
            }
            read.push(limit);
        }
    }
    read
}

fn limit(reader: &mut Reader<'_>, entry: &Entry, at: &str, evaluate: &Evaluate) -> Option<Limit> {
    let subject = subject(reader, entry, at, evaluate);
    if let Yaml::Scalar { text, .. } = &entry.value.value {
        let hint = format!("write `{}: {{min: {}}}`, or `max`", shorten(&entry.key), shorten(text));
        reader.expected(&entry.value, at, "a map with `min`, `max` or both").help(hint);
        return None;
    }
    let fields = reader.fields(&entry.value, at, &LIMIT)?;
    let (min_node, max_node) = (fields.get("min"), fields.get("max"));
    let min = min_node.and_then(|n| reader.number(n, &fields.at("min")));
    let max = max_node.and_then(|n| reader.number(n, &fields.at("max")));
    if min.is_some() != min_node.is_some() || max.is_some() != max_node.is_some() {
        return None;
    }
    let good = bounds(reader, &fields, min, max);
    let [not_below, not_above] = ["not_below", "not_above"].map(|key| baseline(reader, fields.get(key)?, &fields.at(key)));
    let min_rows = fields.get("min_rows").and_then(|n| reader.integer(n, &fields.at("min_rows"), 1, u32::MAX.into()));
    good.then_some(Limit { min, max, not_below, not_above, min_rows: min_rows.map(|rows| rows as u64), ..subject? })
}

/// Checks that there is at least one bound, and that `min` does not exceed `max`.
pub(super) fn bounds(reader: &mut Reader<'_>, fields: &Fields<'_>, min: Option<f64>, max: Option<f64>) -> bool {
    match (min, max) {
        (None, None) if fields.get("not_below").or(fields.get("not_above")).is_none() => {
            if !fields.refused {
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
fn subject(reader: &mut Reader<'_>, entry: &Entry, at: &str, evaluate: &Evaluate) -> Option<Limit> {
    let (key, slice) = match entry.key.strip_suffix(']').and_then(|key| key.split_once('[')) {
        Some((key, columns)) => (key, columns.split(',').map(|column| column.trim().to_owned()).collect()),
        None => (entry.key.as_str(), Vec::new()),
    };
    let Some((segment, metric)) = key.split_once('.') else {
        let hint = if all_metrics().contains(&key) { format!("write `test.{key}`") } else { "write `test.auc`".to_owned() };
        reader.error(entry.place, at, format!("`{}` must have the form SPLIT.METRIC", shorten(key))).help(hint);
        return None;
    };
    let segment_known = LIMITED.contains(&segment);
    if !segment_known {
        let hint = did_you_mean(segment, LIMITED);
        reader.error(entry.place, at, format!("`{}` is not a data split", shorten(segment))).help(hint);
    }
    let metric = match fairness::called(metric) {
        Some(disparity) => disparity.name.to_owned(),
        None if evaluate.own.contains_key(metric) => metric.to_owned(),
        None => self::metric(reader, metric, entry.place, at)?,
    };
    segment_known.then(|| Limit { segment: segment.to_owned(), metric, slice, ..Limit::default() })
}

fn baseline(reader: &mut Reader<'_>, node: &Node, at: &str) -> Option<Baseline> {
    if !matches!(node.value, Yaml::Map(_)) {
        return Some(Baseline { model: reader.name(node, at)?, by: 0.0 });
    }
    let fields = reader.fields(node, at, &BASELINE)?;
    let Some(model) = fields.get("model") else {
        reader.missing(&fields, "model").help("write `{model: production, by: 0.01}`");
        return None;
    };
    let by = fields.get("by").map_or(Some(0.0), |n| reader.number(n, &fields.at("by")))?;
    Some(Baseline { model: reader.name(model, &fields.at("model"))?, by })
}

/// Records an error for each threshold on something that the job does not compute.
pub fn whole(reader: &mut Reader<'_>, job: &Job) {
    for (i, limit) in job.evaluate.limits.iter().enumerate() {
        let (at, name) = (format!("evaluate.limits[{i}]"), limit.name());
        let is_of_others = limit.segment == FOLDS || (limit.segment == "validation" && job.refits());
        let is_declared = job.evaluate.fairness.as_ref().is_some_and(|fairness| fairness.columns.contains(&limit.slice));
        if fairness::called(&limit.metric).is_some() && !is_declared {
            let hint = format!("write `fairness: {{columns: [COLUMN]}}`, and `{}.{}[COLUMN]`", limit.segment, limit.metric);
            reader.error_at(&at, format!("`{name}` does not refer to group columns declared in `evaluate.fairness`")).help(hint);
        } else if is_of_others && (!limit.slice.is_empty() || limit.baselines().next().is_some()) {
            let message =
                format!("`{name}`: slices and baseline models are evaluated only with the final model, which is trained on these rows");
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
        "propertyNames": {"pattern": format!(r"^({})\.[^.\[]+(\[.+\])?$", LIMITED.join("|"))},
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
