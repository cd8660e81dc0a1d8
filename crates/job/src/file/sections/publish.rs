//! Parser for the `publish` section, and validation of model registry names.

use serde_json::{Value, json};
use sheaf_learn::metrics::MetricDefinition;
use sheaf_learn::registry;

use crate::{ExportFormat, Job, PromotionRule, PublishSpec};

use crate::file::read::{JobFileReader, MapGrammar};
use crate::file::yaml::{YamlNode, YamlValue, shorten};

/// Pattern of a valid model name or alias.
pub const NAME_PATTERN: &str = "^[a-z0-9][a-z0-9._-]{0,99}$";
const MAX_NAME: usize = 100;

const PUBLISH: MapGrammar = MapGrammar {
    description: "`publish`",
    keys: &["model", "alias", "promote", "export"],
    hidden: &[],
    reserved: &["description", "tags", "card"],
    migration_hints: &[
        ("name", "write `model`"),
        ("registered_model_name", "write `model`"),
        ("stage", "write `alias`"),
        ("aliases", "write `alias`: one name"),
        ("format", "write `export: [onnx]`"),
        ("onnx", "write `export: [onnx]`"),
        ("version", "version numbers are assigned automatically"),
    ],
};

const PROMOTE: MapGrammar = MapGrammar {
    description: "`promote`",
    keys: &["to", "metric", "maximize", "minimize", "by"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("alias", "write `to`")],
};

/// Parses the section. A `promote` rule is stored in the job's evaluation settings, because it determines what is
/// evaluated.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &mut Job) -> Option<PublishSpec> {
    let fields = reader.fields(node, "publish", &PUBLISH)?;
    let model = fields.get("model").and_then(|n| registry_name(reader, n, "publish.model"));
    let alias = fields.get("alias").and_then(|n| alias(reader, n, "publish.alias"));
    if let Some(contest) = fields.get("promote").and_then(|n| read_promotion_rule(reader, n, job)) {
        if alias.as_ref() == Some(&contest.alias) {
            let message = format!("`alias` assigns `{}` to every new model, which bypasses `promote`", contest.alias);
            reader.error_at("publish.alias", message).help("remove it, or write `alias: candidate`");
        }
        job.evaluate.confidence.get_or_insert_default();
        job.evaluate.contest = Some(contest);
    }
    let export = fields.get("export").map(|n| exports(reader, n)).unwrap_or_default();
    Some(PublishSpec { model, alias, export })
}

/// Reads `promote`, which is either an alias or a map with further settings.
fn read_promotion_rule(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &Job) -> Option<PromotionRule> {
    let (at, train) = ("publish.promote", job.train.as_ref()?);
    let task = (registry::learner(&train.algorithm).ok()?.task)(&train.params)?;
    if reader.diagnostics.is_empty()
        && (super::empty_split_reason(job.split.as_ref(), "test").is_some() || !job.evaluate.evaluates_split("test"))
    {
        let hint = "hold out the most recent rows: `split: {by: time, test: 14d}`";
        reader.error_at(at, "`promote` compares two models on the test split, but no test rows are evaluated").help(hint);
    }
    if !matches!(node.value, YamlValue::Map(_)) {
        let metric = job.evaluate.metric_names(task).into_iter().next()?;
        let maximize = MetricDefinition::parse(task, &metric).ok()?.higher_is_better;
        return Some(PromotionRule { alias: alias(reader, node, at)?, metric, maximize, by: 0.0 });
    }
    let fields = reader.fields(node, at, &PROMOTE)?;
    let (metric, maximize) = super::tune::read_objective(reader, &fields, job, task)?;
    let by = fields.get("by").map_or(Some(0.0), |n| reader.number(n, &fields.path_of("by")))?;
    let alias = fields.get("to").map_or(Some("production".to_owned()), |n| alias(reader, n, &fields.path_of("to")))?;
    Some(PromotionRule { alias, metric, maximize, by })
}

/// Reads one export format or a list of distinct formats.
fn exports(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<ExportFormat> {
    let known = ExportFormat::ALL.map(ExportFormat::name);
    let mut out = Vec::new();
    for (at, item) in reader.items(node, "publish.export") {
        let Some(name) = reader.keyword(item, &at, &known, &["safetensors", "pmml"]) else { continue };
        let format = ExportFormat::ALL.into_iter().find(|format| format.name() == name);
        if format.is_some_and(|format| out.contains(&format)) {
            let place = reader.place(&at, item);
            reader.error(place, &at, format!("`{name}` is listed twice"));
        }
        out.extend(format);
    }
    out
}

/// Returns whether a name matches [`NAME_PATTERN`].
pub fn is_registry_name(name: &str) -> bool {
    name.len() <= MAX_NAME
        && name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '_' | '-'))
}

/// Reads a registry name: lower-case letters, digits, `.`, `_` and `-`, starting with a letter or digit.
pub fn registry_name(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str) -> Option<String> {
    let name = reader.name(node, at)?;
    if is_registry_name(&name) {
        return Some(name);
    }
    let place = reader.place(at, node);
    let error = reader.error(place, at, format!("`{}` is not a valid registry name", shorten(&name)));
    error.help(format!("use up to {MAX_NAME} characters from a-z, 0-9, `.`, `_` and `-`, starting with a letter or digit"));
    None
}

fn alias(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str) -> Option<String> {
    let place = reader.place(at, node);
    let alias = registry_name(reader, node, at)?;
    if alias == "latest" {
        reader.error(place, at, "`latest` always points to the newest version").help("choose another alias, as in `candidate`");
        return None;
    }
    if alias.chars().all(|c| c.is_ascii_digit()) {
        reader
            .error(place, at, format!("the alias `{alias}` would be mistaken for a version number"))
            .help("an alias may not be a number");
        return None;
    }
    Some(alias)
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "model": {"type": "string", "pattern": NAME_PATTERN},
            "promote": {"type": ["string", "object"], "additionalProperties": false, "properties": {
                "to": {"type": "string", "pattern": NAME_PATTERN, "default": "production"}, "by": {"type": "number", "default": 0},
                "metric": {"type": "string"}, "maximize": {"type": "string"}, "minimize": {"type": "string"}
            }},
            "export": {"anyOf": [{"enum": ["onnx"]}, {"type": "array", "items": {"enum": ["onnx"]}, "uniqueItems": true}]},
            "alias": {"type": "string", "pattern": NAME_PATTERN, "not": {"anyOf": [{"const": "latest"}, {"pattern": "^[0-9]+$"}]}}
        }
    })
}
