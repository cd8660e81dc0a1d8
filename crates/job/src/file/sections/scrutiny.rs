//! Parser for the model analysis keys of `evaluate`: `slices`, `fairness`, `confidence` and `explain`.

use serde_json::{Value, json};

use super::evaluate::named;
use crate::file::read::{Grammar, Reader};
use crate::file::yaml::{Core, Node, Yaml};
use crate::{Confidence, Evaluate, Explanation, Fairness};

const FAIRNESS: Grammar = Grammar {
    what: "`fairness`",
    keys: &["columns", "favorable"],
    hidden: &[],
    later: &[],
    peers: &[("sensitive_features", "write `columns`"), ("protected", "write `columns`")],
};
const CONFIDENCE: Grammar =
    Grammar { what: "`confidence`", keys: &["level", "replicates"], peers: &[("n_resamples", "write `replicates`")], ..FAIRNESS };
const EXPLAIN: Grammar = Grammar {
    what: "`explain`",
    keys: &["metric", "repeats", "dependence"],
    peers: &[("scoring", "write `metric`")],
    ..FAIRNESS
};

/// Minimum and maximum number of bootstrap replicates.
const REPLICATES: (u32, u32) = (20, 10_000);
/// Default and maximum number of permutation repeats.
const REPEATS: (u32, u32) = (3, 100);

/// Reads slice columns. A nested list slices by the combination of its columns.
pub fn slices(reader: &mut Reader<'_>, node: &Node, at: &str) -> Vec<Vec<String>> {
    let items = reader.items(node, at);
    if items.is_empty() {
        reader.error_at(at, format!("`{at}` is empty")).help("list at least one column, or remove the key");
    }
    items.into_iter().filter_map(|(at, item)| reader.names(item, &at)).collect()
}

pub fn fairness(reader: &mut Reader<'_>, node: &Node) -> Option<Fairness> {
    let at = "evaluate.fairness";
    if !matches!(node.value, Yaml::Map(_)) {
        return Some(Fairness { columns: slices(reader, node, at), favorable: true.to_string() });
    }
    let fields = reader.fields(node, at, &FAIRNESS).filter(|fields| !fields.refused)?;
    let Some(columns) = fields.get("columns") else {
        reader.missing(&fields, "columns").help("list the columns that define the groups: `columns: [sex]`");
        return None;
    };
    let favorable = fields.get("favorable").map_or(Some(Value::Bool(true)), |n| reader.json(n, &fields.at("favorable")))?;
    let favorable = favorable.as_str().map_or_else(|| favorable.to_string(), str::to_owned);
    Some(Fairness { columns: slices(reader, columns, &fields.at("columns")), favorable })
}

pub fn confidence(reader: &mut Reader<'_>, node: &Node) -> Option<Confidence> {
    let (at, usual) = ("evaluate.confidence", Confidence::default());
    let level = |reader: &mut Reader<'_>, node: &Node, at: &str| match reader.scalar(node, at)? {
        Core::Bool(is_wanted) => is_wanted.then_some(usual.level),
        Core::Float(level) if (0.5..1.0).contains(&level) => Some(level),
        other => {
            reader.found(node, at, "a confidence level of at least 0.5 and less than 1", &other).help("write 0.95 for 95 %");
            None
        }
    };
    if !matches!(node.value, Yaml::Map(_)) {
        return Some(Confidence { level: level(reader, node, at)?, ..usual });
    }
    let fields = reader.fields(node, at, &CONFIDENCE)?;
    let replicates = fields
        .get("replicates")
        .and_then(|n| reader.integer(n, &fields.at("replicates"), REPLICATES.0.into(), REPLICATES.1.into()));
    let level = fields.get("level").map_or(Some(usual.level), |n| level(reader, n, &fields.at("level")))?;
    Some(Confidence { level, replicates: replicates.map_or(usual.replicates, |count| count as u32) })
}

pub fn explain(reader: &mut Reader<'_>, node: &Node) -> Option<Explanation> {
    let at = "evaluate.explain";
    if !matches!(node.value, Yaml::Map(_)) {
        return reader.boolean(node, at)?.then(|| Explanation { metric: None, repeats: REPEATS.0, dependence: Vec::new() });
    }
    let fields = reader.fields(node, at, &EXPLAIN)?;
    let repeats = fields.get("repeats").and_then(|n| reader.integer(n, &fields.at("repeats"), 1, REPEATS.1.into()));
    Some(Explanation {
        metric: fields.get("metric").and_then(|n| named(reader, n, &fields.at("metric"), &Evaluate::default())),
        repeats: repeats.map_or(REPEATS.0, |count| count as u32),
        dependence: fields.get("dependence").and_then(|n| reader.names(n, &fields.at("dependence"))).unwrap_or_default(),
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
