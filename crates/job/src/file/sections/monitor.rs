//! Parser for the `monitor` section: thresholds on drift, predictions, fairness and quality of a model in production.

use serde_json::{Value, json};
use sheaf_learn::drift::{self, FIGURES};
use sheaf_learn::metrics::fairness::{self, DISPARITIES};

use super::{columns_schema, evaluate, limits};
use crate::file::read::{Grammar, Reader};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{Node, Yaml, shorten};
use crate::{Bound, Evaluate, Job, Monitor};

const ALERTS: &str = "a webhook URL is a secret: pass `--alerts` to `sheaf coordinator`, `serve` or `monitor`";

const MONITOR: Grammar = Grammar {
    what: "`monitor`",
    keys: &["drift", "prediction", "fairness", "quality", "slices", "favorable", "labels", "min_rows", "false_alarms"],
    hidden: &[],
    later: &[],
    peers: &[
        ("features", "write `drift`"),
        ("outputs", "write `prediction: {metric: mean, max: …}`"),
        ("limits", "write `quality: {metric: auc, min: …}`"),
        ("metrics", "write `quality: {metric: auc, min: …}`"),
        ("alpha", "write `false_alarms`"),
        ("alerts", ALERTS),
        ("webhook", ALERTS),
        ("retrain", "use a trigger: `sheaf triggers add NAME job.yaml --on-limit MODEL@production`"),
    ],
};
const OF_COLUMNS: Grammar = Grammar {
    what: "a `monitor` threshold",
    keys: &["metric", "min", "max", "columns", "except"],
    peers: &[("method", "write `metric`"), ("threshold", "write `max`")],
    ..MONITOR
};
const OF_GROUPS: Grammar = Grammar { keys: &["metric", "min", "max", "columns"], ..OF_COLUMNS };

/// Parses the section. `true` enables monitoring with the default thresholds.
pub fn read(reader: &mut Reader<'_>, node: &Node, job: &Job) -> Option<Monitor> {
    if job.train.is_none() && job.model.is_none() && reader.diagnostics.is_empty() {
        reader
            .error_at("monitor", "`monitor` requires a model")
            .help("add `train`, or name an existing model: `model: NAME@production`");
    }
    if !matches!(node.value, Yaml::Map(_)) {
        return reader.boolean(node, "monitor")?.then(Monitor::default);
    }
    let fields = reader.fields(node, "monitor", &MONITOR)?;
    let [drift, prediction, fairness, quality] = ["drift", "prediction", "fairness", "quality"].map(|key| {
        let items = fields.get(key).map(|node| reader.items(node, &fields.at(key))).unwrap_or_default();
        items.into_iter().filter_map(|(at, item)| bound(reader, item, &at, key, &job.evaluate)).collect()
    });
    let favorable = fields.get("favorable").and_then(|n| reader.json(n, &fields.at("favorable")));
    let favorable = favorable.map(|class| class.as_str().map_or_else(|| class.to_string(), str::to_owned));
    let false_alarms = fields.get("false_alarms").and_then(|n| reader.number(n, &fields.at("false_alarms")));
    if false_alarms.is_some_and(|rate| rate <= 0.0 || rate > 1.0) {
        reader
            .error_at("monitor.false_alarms", "`false_alarms` must be greater than 0 and at most 1")
            .help("write 0.01 to allow a false alarm in one of a hundred monitoring runs");
    }
    let labels = fields.get("labels").and_then(|n| reader.name(n, &fields.at("labels")));
    if let Some(name) = labels.as_ref().filter(|name| job.model.is_none() && job.tables.iter().all(|table| table.name != **name))
    {
        reader.error_at("monitor.labels", format!("unknown table `{}`", shorten(name))).help("use a table that is declared in `tables`");
    }
    let min_rows = fields.get("min_rows").and_then(|n| reader.integer(n, &fields.at("min_rows"), 1, u32::MAX.into()));
    Some(Monitor {
        drift,
        prediction,
        fairness,
        quality,
        slices: fields.get("slices").and_then(|n| reader.names(n, &fields.at("slices"))).unwrap_or_default(),
        favorable: favorable.or_else(|| Some(job.evaluate.fairness.as_ref()?.favorable.clone())),
        labels,
        min_rows: min_rows.map(|rows| rows as u64),
        false_alarms,
    })
}

/// Parses one threshold under the given key of the section.
fn bound(reader: &mut Reader<'_>, node: &Node, at: &str, key: &str, evaluate: &Evaluate) -> Option<Bound> {
    let is_of_groups = matches!(key, "fairness" | "quality");
    let fields = reader.fields(node, at, if is_of_groups { &OF_GROUPS } else { &OF_COLUMNS }).filter(|fields| !fields.refused)?;
    let metric = match fields.get("metric") {
        Some(node) if key == "quality" => evaluate::named(reader, node, &fields.at("metric"), evaluate)?,
        Some(node) => figure(reader, node, &fields.at("metric"), key)?.to_owned(),
        None if is_of_groups => {
            reader.missing(&fields, "metric");
            return None;
        }
        None => FIGURES[0].name.to_owned(),
    };
    let [min, max] =
        ["min", "max"].map(|key| fields.get(key).map_or(Some(None), |n| reader.number(n, &fields.at(key)).map(Some)));
    let [columns, except] =
        ["columns", "except"].map(|key| fields.get(key).and_then(|n| reader.names(n, &fields.at(key))).unwrap_or_default());
    if key == "fairness" && fields.get("columns").is_none() {
        reader.missing(&fields, "columns").help("list the columns that define the groups: `columns: [sex]`");
    }
    let (min, max) = (min?, max?);
    limits::bounds(reader, &fields, min, max).then_some(Bound { metric, min, max, columns, except })
}

fn figure(reader: &mut Reader<'_>, node: &Node, at: &str, key: &str) -> Option<&'static str> {
    let name = reader.name(node, at)?;
    let (found, known): (_, Vec<_>) = match key {
        "fairness" => (fairness::called(&name).map(|found| found.name), DISPARITIES.iter().map(|known| known.name).collect()),
        _ => (drift::called(&name).map(|found| found.name), FIGURES.iter().map(|known| known.name).collect()),
    };
    if found.is_none() {
        reader.error_at(at, format!("`{}` is not a metric of `{key}`", shorten(&name))).help(did_you_mean(&name, &known));
    }
    found
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let bound = json!({"type": "object", "additionalProperties": false, "properties": {
        "metric": {"type": "string"}, "min": {"type": "number"}, "max": {"type": "number"}, "columns": columns_schema(), "except": columns_schema()
    }});
    let bounds = json!({"oneOf": [bound, {"type": "array", "items": bound}]});
    json!({"oneOf": [{"type": "boolean"}, {"type": "object", "additionalProperties": false, "properties": {
        "drift": bounds, "prediction": bounds, "fairness": bounds, "quality": bounds,
        "slices": columns_schema(),
        "favorable": {"type": ["string", "number", "boolean"]},
        "labels": {"type": "string", "description": "The table that holds delayed ground-truth labels"},
        "min_rows": {"type": "integer", "minimum": 1, "default": Monitor::default().least_rows()},
        "false_alarms": {"type": "number", "exclusiveMinimum": 0, "maximum": 1, "default": Monitor::default().alarm_rate()}
    }}]})
}
