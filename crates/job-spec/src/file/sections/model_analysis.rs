//! Parser for the model analysis keys of `evaluate`: `slices`, `fairness`, `confidence` and `explain`.

use serde_json::{Value, json};

use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::sections::metric_names::read_metric_name;
use crate::file::yaml::{YamlNode, YamlScalar, YamlValue};
use crate::{ConfidenceSpec, EvaluateSpec, ExplanationSpec, FairnessSpec};

const FAIRNESS: MapGrammar = MapGrammar {
    description: "`fairness`",
    keys: &["columns", "favorable"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("sensitive_features", "write `columns`"), ("protected", "write `columns`")],
};
const CONFIDENCE: MapGrammar = MapGrammar {
    description: "`confidence`",
    keys: &["level", "replicates"],
    migration_hints: &[("n_resamples", "write `replicates`")],
    ..FAIRNESS
};
const EXPLAIN: MapGrammar = MapGrammar {
    description: "`explain`",
    keys: &["metric", "repeats", "dependence"],
    migration_hints: &[("scoring", "write `metric`")],
    ..FAIRNESS
};

/// Minimum and maximum number of bootstrap replicates.
const REPLICATES: (u32, u32) = (20, 10_000);
/// Default and maximum number of permutation repeats.
const REPEATS: (u32, u32) = (3, 100);

/// Reads slice columns. A nested list slices by the combination of its columns.
pub fn read_slices(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Vec<Vec<String>> {
    let items = reader.items(node, key_path);
    if items.is_empty() {
        reader.error_at(key_path, format!("`{key_path}` is empty")).set_hint("list at least one column, or remove the key");
    }
    items.into_iter().filter_map(|(key_path, item)| reader.names(item, &key_path)).collect()
}

/// Reads `evaluate.fairness`: the group columns, or a map with `columns` and `favorable`.
pub fn read_fairness(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<FairnessSpec> {
    let key_path = "evaluate.fairness";
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(FairnessSpec { columns: read_slices(reader, node, key_path), favorable: true.to_string() });
    }
    let fields = reader.fields(node, key_path, &FAIRNESS).filter(|fields| !fields.has_rejected_key)?;
    let Some(columns) = fields.get("columns") else {
        reader.report_missing(&fields, "columns").set_hint("list the columns that define the groups: `columns: [sex]`");
        return None;
    };
    let favorable = fields.get("favorable").map_or(Some(Value::Bool(true)), |n| reader.json(n, &fields.path_of("favorable")))?;
    let favorable = favorable.as_str().map_or_else(|| favorable.to_string(), str::to_owned);
    Some(FairnessSpec { columns: read_slices(reader, columns, &fields.path_of("columns")), favorable })
}

/// Reads `evaluate.confidence`: a boolean, a confidence level, or a map with `level` and `replicates`.
pub fn read_confidence(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<ConfidenceSpec> {
    let (key_path, defaults) = ("evaluate.confidence", ConfidenceSpec::default());
    let level = |reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str| match reader.scalar(node, key_path)? {
        YamlScalar::Bool(enabled) => enabled.then_some(defaults.level),
        YamlScalar::Float(level) if (0.5..1.0).contains(&level) => Some(level),
        other => {
            reader
                .invalid_value(node, key_path, "a confidence level of at least 0.5 and less than 1", &other)
                .set_hint("write 0.95 for 95 %");
            None
        }
    };
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(ConfidenceSpec { level: level(reader, node, key_path)?, ..defaults });
    }
    let fields = reader.fields(node, key_path, &CONFIDENCE)?;
    let replicates = fields
        .get("replicates")
        .and_then(|n| reader.integer(n, &fields.path_of("replicates"), REPLICATES.0.into(), REPLICATES.1.into()));
    let level = fields.get("level").map_or(Some(defaults.level), |n| level(reader, n, &fields.path_of("level")))?;
    Some(ConfidenceSpec { level, replicates: replicates.map_or(defaults.replicates, |count| count as u32) })
}

/// Reads `evaluate.explain`: a boolean, or a map with the settings for permutation importance and partial dependence.
pub fn read_explain(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<ExplanationSpec> {
    let key_path = "evaluate.explain";
    if !matches!(node.value, YamlValue::Map(_)) {
        return reader.boolean(node, key_path)?.then(|| ExplanationSpec {
            metric: None,
            repeats: REPEATS.0,
            dependence: Vec::new(),
        });
    }
    let fields = reader.fields(node, key_path, &EXPLAIN)?;
    let repeats = fields.get("repeats").and_then(|n| reader.integer(n, &fields.path_of("repeats"), 1, REPEATS.1.into()));
    Some(ExplanationSpec {
        metric: fields
            .get("metric")
            .and_then(|n| read_metric_name(reader, n, &fields.path_of("metric"), &EvaluateSpec::default())),
        repeats: repeats.map_or(REPEATS.0, |count| count as u32),
        dependence: fields.get("dependence").and_then(|n| reader.names(n, &fields.path_of("dependence"))).unwrap_or_default(),
    })
}

pub fn slices_schema() -> Value {
    json!({"type": ["string", "array"], "minItems": 1, "items": super::columns_schema()})
}

pub fn fairness_schema() -> Value {
    json!({"oneOf": [slices_schema(), {"type": "object", "required": ["columns"], "additionalProperties": false,
        "properties": {"columns": slices_schema(), "favorable": {"type": ["string", "number", "boolean"], "default": true}}}]})
}

pub fn confidence_schema() -> Value {
    let level = json!({"type": "number", "minimum": 0.5, "exclusiveMaximum": 1});
    json!({"anyOf": [{"type": "boolean"}, level, {"type": "object", "additionalProperties": false,
        "properties": {"level": level, "replicates": {"type": "integer", "minimum": REPLICATES.0, "maximum": REPLICATES.1}}}]})
}

pub fn explain_schema() -> Value {
    json!({"oneOf": [{"type": "boolean"}, {"type": "object", "additionalProperties": false, "properties": {
        "metric": {"type": "string"}, "repeats": {"type": "integer", "minimum": 1, "maximum": REPEATS.1}, "dependence": super::columns_schema()
    }}]})
}
