//! Parser for the `publish` section of a job file, which names, promotes and exports the trained model, and validation
//! of model registry names.

use serde_json::{Value, json};
use sheaf_learn::metrics::MetricDefinition;
use sheaf_learn::registry;

use crate::carried_tables::REQUEST_TABLE_PATH;
use crate::{ExportFormat, Job, PromotionRule, PublishSpec};

use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::yaml::{YamlNode, YamlValue, shorten};

/// Pattern of a valid model name or alias.
pub const NAME_PATTERN: &str = "^[a-z0-9][a-z0-9._-]{0,99}$";
const MAX_NAME_LEN: usize = 100;

const PUBLISH: MapGrammar = MapGrammar {
    description: "`publish`",
    keys: &["model", "alias", "promote", "export", "request_table"],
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
    let model = fields.get("model").and_then(|n| read_registry_name(reader, n, "publish.model"));
    let alias = fields.get("alias").and_then(|n| read_alias(reader, n, "publish.alias"));
    if let Some(promotion) = fields.get("promote").and_then(|n| read_promotion_rule(reader, n, job)) {
        if alias.as_ref() == Some(&promotion.alias) {
            let message = format!("`alias` assigns `{}` to every new model, which bypasses `promote`", promotion.alias);
            reader.error_at("publish.alias", message).set_hint("remove it, or write `alias: candidate`");
        }
        job.evaluate.confidence.get_or_insert_default();
        job.evaluate.promotion = Some(promotion);
    }
    let export = fields.get("export").map(|n| read_export_formats(reader, n)).unwrap_or_default();
    let request_table = fields.get("request_table").and_then(|n| reader.name(n, REQUEST_TABLE_PATH));
    if let Some(Err(error)) = request_table.as_ref().map(|name| job.list_carried_tables(name)) {
        reader.error_at(REQUEST_TABLE_PATH, error.message).set_hint(error.hint.unwrap_or_default());
    }
    Some(PublishSpec { model, alias, export, request_table })
}

/// Reads `promote`, which is either an alias or a map with further settings.
fn read_promotion_rule(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &Job) -> Option<PromotionRule> {
    let key_path = "publish.promote";
    if job.script.is_some() {
        reader.error_at(key_path, "`promote` compares metrics, which a script's output does not have").set_hint("write `alias`");
    }
    let train = job.train.as_ref()?;
    let task = registry::task(&train.algorithm, &train.params).filter(|task| task.has_metrics());
    if task.is_none() && reader.diagnostics.is_empty() {
        reader
            .error_at(key_path, "`promote` needs a task that has metrics")
            .set_hint("with `auto`, set `task` in `train`; otherwise use `alias`");
    }
    let task = task?;
    // Report missing test rows only if the job has no other errors, which could be their cause.
    if reader.diagnostics.is_empty()
        && (super::empty_split_reason(job.split.as_ref(), "test").is_some() || !job.evaluate.evaluates_split("test"))
    {
        let hint = "hold out the most recent rows: `split: {by: time, test: 14d}`";
        reader
            .error_at(key_path, "`promote` compares two models on the test split, but no test rows are evaluated")
            .set_hint(hint);
    }
    // The short form is only an alias. It compares the models on the job's first metric.
    if !matches!(node.value, YamlValue::Map(_)) {
        let metric = job.evaluate.metric_names(task).into_iter().next()?;
        let maximize = MetricDefinition::parse(task, &metric).ok()?.higher_is_better;
        return Some(PromotionRule { alias: read_alias(reader, node, key_path)?, metric, maximize, margin: 0.0 });
    }
    let fields = reader.fields(node, key_path, &PROMOTE)?;
    let (metric, maximize) = super::tune::read_objective(reader, &fields, job, task)?;
    // `by` is the margin by which the new model must be better, and `to` is the alias that it then gets.
    let margin = fields.get("by").map_or(Some(0.0), |n| reader.number(n, &fields.path_of("by")))?;
    let alias = fields.get("to").map_or(Some("production".to_owned()), |n| read_alias(reader, n, &fields.path_of("to")))?;
    Some(PromotionRule { alias, metric, maximize, margin })
}

/// Reads one export format or a list of distinct formats.
fn read_export_formats(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<ExportFormat> {
    let format_names = ExportFormat::ALL.map(ExportFormat::name);
    let mut formats = Vec::new();
    for (key_path, item) in reader.items(node, "publish.export") {
        let Some(name) = reader.keyword(item, &key_path, &format_names, &["safetensors", "pmml"]) else { continue };
        let format = ExportFormat::ALL.into_iter().find(|format| format.name() == name);
        if format.is_some_and(|format| formats.contains(&format)) {
            let span = reader.span_of(&key_path, item);
            reader.error(span, &key_path, format!("`{name}` is listed twice"));
        }
        formats.extend(format);
    }
    formats
}

/// Returns whether a name matches [`NAME_PATTERN`].
pub fn is_registry_name(name: &str) -> bool {
    name.len() <= MAX_NAME_LEN
        && name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '_' | '-'))
}

/// Reads a registry name: lower-case letters, digits, `.`, `_` and `-`, starting with a letter or digit.
pub fn read_registry_name(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<String> {
    let name = reader.name(node, key_path)?;
    if is_registry_name(&name) {
        return Some(name);
    }
    let span = reader.span_of(key_path, node);
    let error = reader.error(span, key_path, format!("`{}` is not a valid registry name", shorten(&name)));
    error.set_hint(format!(
        "use up to {MAX_NAME_LEN} characters from a-z, 0-9, `.`, `_` and `-`, starting with a letter or digit"
    ));
    None
}

/// Reads an alias: a registry name that is neither `latest` nor a number.
fn read_alias(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<String> {
    let span = reader.span_of(key_path, node);
    let alias = read_registry_name(reader, node, key_path)?;
    if alias == "latest" {
        reader
            .error(span, key_path, "`latest` always points to the newest version")
            .set_hint("choose another alias, as in `candidate`");
        return None;
    }
    if alias.chars().all(|c| c.is_ascii_digit()) {
        reader
            .error(span, key_path, format!("the alias `{alias}` would be mistaken for a version number"))
            .set_hint("an alias may not be a number");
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
            "request_table": {"type": "string", "description": "The table whose rows a request gives; the model carries the others"},
            "export": {"anyOf": [{"enum": ["onnx"]}, {"type": "array", "items": {"enum": ["onnx"]}, "uniqueItems": true}]},
            "alias": {"type": "string", "pattern": NAME_PATTERN, "not": {"anyOf": [{"const": "latest"}, {"pattern": "^[0-9]+$"}]}}
        }
    })
}
