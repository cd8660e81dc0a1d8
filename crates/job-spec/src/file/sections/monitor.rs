//! Parser for the `monitor` section: thresholds on drift, predictions, fairness and quality of a model in production.

use serde_json::{Value, json};
use sheaf_learn::metrics::fairness::{self, FAIRNESS_METRICS};
use sheaf_learn_statistics::drift::{self, DRIFT_METRICS};

use super::{columns_schema, metric_thresholds};
use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::sections::metric_names::read_metric_name;
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlNode, YamlValue, shorten};
use crate::{EvaluateSpec, Job, MonitorSpec, MonitorThreshold};

const ALERTS_HINT: &str = "a webhook URL is a secret: pass `--alerts` to `sheaf coordinator`, `serve` or `monitor`";

const MONITOR: MapGrammar = MapGrammar {
    description: "`monitor`",
    keys: &["drift", "prediction", "fairness", "quality", "slices", "favorable", "labels", "min_rows", "false_alarms"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("features", "write `drift`"),
        ("outputs", "write `prediction: {metric: mean, max: …}`"),
        ("limits", "write `quality: {metric: auc, min: …}`"),
        ("metrics", "write `quality: {metric: auc, min: …}`"),
        ("alpha", "write `false_alarms`"),
        ("alerts", ALERTS_HINT),
        ("webhook", ALERTS_HINT),
        ("retrain", "use a trigger: `sheaf triggers add NAME job.yaml --on-limit MODEL@production`"),
    ],
};
/// The keys of a `drift` or `prediction` threshold.
const COLUMN_THRESHOLD: MapGrammar = MapGrammar {
    description: "a `monitor` limit",
    keys: &["metric", "min", "max", "columns", "except"],
    migration_hints: &[("method", "write `metric`"), ("threshold", "write `max`")],
    ..MONITOR
};
/// The keys of a `fairness` or `quality` threshold.
const GROUP_THRESHOLD: MapGrammar = MapGrammar { keys: &["metric", "min", "max", "columns"], ..COLUMN_THRESHOLD };

/// Parses the section. `true` enables monitoring with the default thresholds.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &Job) -> Option<MonitorSpec> {
    if job.train.is_none() && job.model.is_none() && reader.diagnostics.is_empty() {
        reader
            .error_at("monitor", "`monitor` requires a model")
            .set_hint("add `train`, or name an existing model: `model: NAME@production`");
    }
    if !matches!(node.value, YamlValue::Map(_)) {
        return reader.boolean(node, "monitor")?.then(MonitorSpec::default);
    }
    let fields = reader.fields(node, "monitor", &MONITOR)?;
    let [drift, prediction, fairness, quality] = ["drift", "prediction", "fairness", "quality"].map(|key| {
        let items = fields.get(key).map(|node| reader.items(node, &fields.path_of(key))).unwrap_or_default();
        items.into_iter().filter_map(|(key_path, item)| read_threshold(reader, item, &key_path, key, &job.evaluate)).collect()
    });
    let favorable = fields.get("favorable").and_then(|n| reader.json(n, &fields.path_of("favorable")));
    let favorable = favorable.map(|class| class.as_str().map_or_else(|| class.to_string(), str::to_owned));
    let false_alarms = fields.get("false_alarms").and_then(|n| reader.number(n, &fields.path_of("false_alarms")));
    if false_alarms.is_some_and(|rate| rate <= 0.0 || rate > 1.0) {
        reader
            .error_at("monitor.false_alarms", "`false_alarms` must be greater than 0 and at most 1")
            .set_hint("write 0.01 to allow a false alarm in one of a hundred monitoring runs");
    }
    let labels = fields.get("labels").and_then(|n| reader.name(n, &fields.path_of("labels")));
    if let Some(name) = labels.as_ref().filter(|name| job.model.is_none() && job.tables.iter().all(|table| table.name != **name))
    {
        reader
            .error_at("monitor.labels", format!("unknown table `{}`", shorten(name)))
            .set_hint("use a table that is declared in `tables`");
    }
    let min_rows = fields.get("min_rows").and_then(|n| reader.integer(n, &fields.path_of("min_rows"), 1, u32::MAX.into()));
    Some(MonitorSpec {
        drift,
        prediction,
        fairness,
        quality,
        slices: fields.get("slices").and_then(|n| reader.names(n, &fields.path_of("slices"))).unwrap_or_default(),
        favorable: favorable.or_else(|| Some(job.evaluate.fairness.as_ref()?.favorable.clone())),
        labels,
        min_rows: min_rows.map(|rows| rows as u64),
        false_alarms,
    })
}

/// Parses one threshold under the given key of the section.
fn read_threshold(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    key: &str,
    evaluate: &EvaluateSpec,
) -> Option<MonitorThreshold> {
    let is_group_metric = matches!(key, "fairness" | "quality");
    let fields = reader
        .fields(node, key_path, if is_group_metric { &GROUP_THRESHOLD } else { &COLUMN_THRESHOLD })
        .filter(|fields| !fields.has_rejected_key)?;
    let metric = match fields.get("metric") {
        Some(node) if key == "quality" => read_metric_name(reader, node, &fields.path_of("metric"), evaluate)?,
        Some(node) => read_monitor_metric(reader, node, &fields.path_of("metric"), key)?.to_owned(),
        None if is_group_metric => {
            reader.report_missing(&fields, "metric");
            return None;
        }
        // Drift and prediction thresholds default to the first drift metric.
        None => DRIFT_METRICS[0].name.to_owned(),
    };
    // `Some(None)` is an absent bound, and `None` is an invalid one.
    let [min, max] =
        ["min", "max"].map(|key| fields.get(key).map_or(Some(None), |n| reader.number(n, &fields.path_of(key)).map(Some)));
    let [columns, except] =
        ["columns", "except"].map(|key| fields.get(key).and_then(|n| reader.names(n, &fields.path_of(key))).unwrap_or_default());
    if key == "fairness" && fields.get("columns").is_none() {
        reader.report_missing(&fields, "columns").set_hint("list the columns that define the groups: `columns: [sex]`");
    }
    let (min, max) = (min?, max?);
    metric_thresholds::validate_bounds(reader, &fields, min, max).then_some(MonitorThreshold {
        metric,
        min,
        max,
        columns,
        except,
    })
}

/// Reads the name of a fairness metric if `key` is `fairness`, and otherwise that of a drift metric.
fn read_monitor_metric(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str, key: &str) -> Option<&'static str> {
    let name = reader.name(node, key_path)?;
    let (metric, candidates): (_, Vec<_>) = match key {
        "fairness" => (
            fairness::find_fairness_metric(&name).map(|metric| metric.name),
            FAIRNESS_METRICS.iter().map(|metric| metric.name).collect(),
        ),
        _ => {
            (drift::find_drift_metric(&name).map(|metric| metric.name), DRIFT_METRICS.iter().map(|metric| metric.name).collect())
        }
    };
    if metric.is_none() {
        reader
            .error_at(key_path, format!("`{}` is not a metric of `{key}`", shorten(&name)))
            .set_hint(did_you_mean(&name, &candidates));
    }
    metric
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let threshold = json!({"type": "object", "additionalProperties": false, "properties": {
        "metric": {"type": "string"}, "min": {"type": "number"}, "max": {"type": "number"}, "columns": columns_schema(), "except": columns_schema()
    }});
    let thresholds = json!({"oneOf": [threshold, {"type": "array", "items": threshold}]});
    json!({"oneOf": [{"type": "boolean"}, {"type": "object", "additionalProperties": false, "properties": {
        "drift": thresholds, "prediction": thresholds, "fairness": thresholds, "quality": thresholds,
        "slices": columns_schema(),
        "favorable": {"type": ["string", "number", "boolean"]},
        "labels": {"type": "string", "description": "The table that holds delayed ground-truth labels"},
        "min_rows": {"type": "integer", "minimum": 1, "default": MonitorSpec::default().effective_min_rows()},
        "false_alarms": {"type": "number", "exclusiveMinimum": 0, "maximum": 1, "default": MonitorSpec::default().alarm_rate()}
    }}]})
}
