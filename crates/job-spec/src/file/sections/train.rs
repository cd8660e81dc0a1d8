//! Parser for the `train` section: the algorithm and its hyperparameters.
//!
//! The learner registry resolves parameter names and validates values. Each parameter is validated separately, so that
//! every error has its own location.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn::registry::{self, LearnerLookup, ParameterLookup, RegistryEntry};
use sheaf_model_spec::parameter::{ParameterSpec, schema_properties};
use sheaf_table_spec::ColumnRoles;

use super::columns;
use crate::file::SourceSpan;
use crate::file::reader::{JobFileReader, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{LearnerSteps, TrainSpec};

/// Returns the names of all trainable algorithms.
fn algorithms() -> Vec<&'static str> {
    registry::learners().map(|e| e.name).collect()
}

/// Parses the section, which holds one learner or a list of candidates. The shorthand keys `target` and `weight` are
/// stored in `roles`.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, roles: &mut ColumnRoles) -> Vec<TrainSpec> {
    let items = reader.items(node, "train");
    if items.is_empty() {
        reader.error_at("train", "`train` is empty").set_hint("write `train: {algorithm: …}`");
    }
    items.into_iter().filter_map(|(_, item)| read_learner(reader, item, roles)).collect()
}

fn read_learner(reader: &mut JobFileReader<'_>, node: &YamlNode, roles: &mut ColumnRoles) -> Option<TrainSpec> {
    let entries = reader.entries(node, "train")?;
    let initial_diagnostic_count = reader.diagnostics.len();
    let algorithm = entries.iter().find(|e| e.key == "algorithm" && !e.value.is_null());
    let learner = algorithm.and_then(|e| self::read_algorithm(reader, &e.value));
    let task_params = learner.map(|learner| read_task_params(learner, entries)).unwrap_or_default();
    let (mut params, mut features) = (BTreeMap::new(), None);
    for entry in entries.iter().filter(|e| !e.value.is_null()) {
        match entry.key.as_str() {
            "algorithm" => {}
            "features" => features = Some(read_learner_steps(reader, &entry.value)),
            "target" => read_role_shorthand(reader, entry, &mut roles.target),
            "weight" => read_role_shorthand(reader, entry, &mut roles.weight),
            _ => {
                if let Some((name, value)) = read_parameter(reader, entry, learner, &task_params)
                    && params.insert(name.to_owned(), value).is_some()
                {
                    let message = format!("`{}` and another key both set `{name}`", shorten(&entry.key));
                    reader.error(entry.span, &join("train", &entry.key), message).set_hint("keep one of them");
                }
            }
        }
    }
    columns::validate_role_conflicts(reader, roles);
    // Another error in this section may be a misspelling of `algorithm`, so do not report both.
    if !entries.iter().any(|e| e.key == "algorithm") && reader.diagnostics.len() == initial_diagnostic_count {
        let span = reader.span_of("train", node);
        reader
            .error(span, "train.algorithm", "`train.algorithm` is missing")
            .set_hint(format!("one of: {}", algorithms().join(", ")));
    }
    let learner = learner?;
    if reader.diagnostics.len() == initial_diagnostic_count {
        validate_combination(reader, node, learner, &params);
    }
    Some(TrainSpec { algorithm: learner.name.to_owned(), params, features })
}

/// Reads the `features` of one learner.
pub fn read_learner_steps(reader: &mut JobFileReader<'_>, node: &YamlNode) -> LearnerSteps {
    LearnerSteps { steps: super::features::read(reader, node, "train.features"), written: crate::file::winner::format_flow(node) }
}

fn read_algorithm(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<&'static RegistryEntry> {
    let key_path = "train.algorithm";
    let name = reader.name(node, key_path)?;
    let span = reader.span_of(key_path, node);
    let unknown_message = format!("unknown algorithm `{}`", shorten(&name));
    match registry::lookup_learner(&name) {
        LearnerLookup::Learner(learner) => return Some(learner),
        LearnerLookup::Alias(learner) => {
            reader.note(span, key_path, format!("`{}` is treated as `{}`", shorten(&name), learner.name));
            return Some(learner);
        }
        LearnerLookup::WithHint(learner, hint) => {
            reader.error(span, key_path, unknown_message).set_hint(format!("write `{}` {hint}", learner.name))
        }
        LearnerLookup::Reserved => {
            let quoted_name = format!("`{}`", shorten(&name));
            reader
                .not_supported_yet(span, key_path, &quoted_name)
                .set_hint(format!("available algorithms: {}", algorithms().join(", ")));
        }
        LearnerLookup::Unknown => reader.error(span, key_path, unknown_message).set_hint(did_you_mean(&name, &algorithms())),
    }
    None
}

/// Returns the `task` and `objective` parameters, which are needed to validate the others. Their own errors are
/// reported separately.
fn read_task_params(learner: &RegistryEntry, entries: &[YamlEntry]) -> BTreeMap<String, Value> {
    let task_param = |e: &YamlEntry| {
        let (ParameterLookup::Param(param) | ParameterLookup::Alias(param)) = learner.lookup_parameter(&e.key) else {
            return None;
        };
        let YamlValue::Scalar { text, .. } = &e.value.value else { return None };
        // Skip a value that contains `$`, because its job parameters have not been substituted yet.
        let selects_task = ["task", "objective"].contains(&param.name) && !text.contains('$');
        selects_task.then(|| (param.name.to_owned(), Value::String(text.clone())))
    };
    entries.iter().filter_map(task_param).collect()
}

/// Reads one parameter and returns its canonical name and value. If the algorithm is unknown, only the value's syntax
/// is checked.
fn read_parameter(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    learner: Option<&RegistryEntry>,
    task_params: &BTreeMap<String, Value>,
) -> Option<(&'static str, Value)> {
    let key_path = join("train", &entry.key);
    let Some(learner) = learner else {
        reader.json(&entry.value, &key_path);
        return None;
    };
    let name = resolve_parameter(reader, entry, learner, &key_path)?.name;
    if let Some(span) = reader.spans.get(&key_path) {
        // Later errors refer to the parameter by its canonical name.
        reader.spans.insert(join("train", name), span);
        reader.spans.insert(join("train.params", name), span);
    }
    let value = reader.json(&entry.value, &key_path)?;
    let mut params_to_check = task_params.clone();
    params_to_check.insert(name.to_owned(), value.clone());
    // Ignore errors about other parameters here. They are reported once all parameters have been read.
    let concerns_this_param =
        |error: &LearnError| !matches!(error, LearnError::Param { name: invalid_name, .. } if invalid_name != name);
    if let Some(error) = (learner.check)(&params_to_check).err().filter(concerns_this_param) {
        let span = reader.span_of(&key_path, &entry.value);
        report_learn_error(reader, span, &key_path, &error);
        return None;
    }
    Some((name, value))
}

/// Finds the parameter that a key refers to by name or alias. Records an error if there is none.
pub fn resolve_parameter(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    learner: &RegistryEntry,
    key_path: &str,
) -> Option<&'static ParameterSpec> {
    let key = shorten(&entry.key);
    match learner.lookup_parameter(&entry.key) {
        ParameterLookup::Param(param) => return Some(param),
        ParameterLookup::Alias(param) => {
            reader.note(entry.span, key_path, format!("`{key}` is treated as `{}`", param.name));
            return Some(param);
        }
        ParameterLookup::External(migration_hint) => {
            reader
                .error(entry.span, key_path, format!("`{key}` is not a parameter of `{}`", learner.name))
                .set_hint(migration_hint);
        }
        ParameterLookup::Reserved => {
            let hint = format!("run `sheaf algorithms {}` to list the supported parameters", learner.name);
            reader.not_supported_yet(entry.span, key_path, &format!("`{key}` of `{}`", learner.name)).set_hint(hint);
        }
        ParameterLookup::Unknown => {
            let names: Vec<&str> = learner.params.iter().map(|param| param.name).collect();
            reader
                .error(entry.span, key_path, format!("`{key}` is not a parameter of `{}`", learner.name))
                .set_hint(did_you_mean(&entry.key, &names));
        }
    }
    None
}

/// Validates the parameters in combination.
fn validate_combination(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    learner: &RegistryEntry,
    params: &BTreeMap<String, Value>,
) {
    if let Err(error) = (learner.check)(params) {
        let key_path = match &error {
            LearnError::Param { name, .. } => join("train", name),
            _ => "train".to_owned(),
        };
        let span = reader.spans.nearest(&key_path).unwrap_or(node.span);
        report_learn_error(reader, span, &key_path, &error);
    }
}

fn report_learn_error(reader: &mut JobFileReader<'_>, span: SourceSpan, key_path: &str, error: &LearnError) {
    match error {
        LearnError::Param { message, hint, .. } => {
            reader.error(span, key_path, format!("`{key_path}`: {message}")).hint.clone_from(hint);
        }
        other => drop(reader.error(span, key_path, other.to_string())),
    }
}

/// Reads `train.target` or `train.weight` into `role`, and rejects it if the `columns` section also sets that role.
fn read_role_shorthand(reader: &mut JobFileReader<'_>, entry: &YamlEntry, role: &mut Option<String>) {
    let key_path = join("train", &entry.key);
    let column_key_path = join("columns", &entry.key);
    let Some(name) = reader.name(&entry.value, &key_path) else { return };
    if role.is_some() {
        let first_span = reader.spans.get(&column_key_path).unwrap_or_default();
        let message = format!("`{key_path}` and `{column_key_path}` (line {}) both set the {}", first_span.line, entry.key);
        let span = reader.span_of(&key_path, &entry.value);
        reader.error(span, &key_path, message).set_hint("keep one of them");
        return;
    }
    if let Some(span) = reader.spans.get(&key_path) {
        reader.spans.insert(&column_key_path, span);
    }
    *role = Some(name);
}

/// Returns the JSON Schema of the section, in which the allowed parameters depend on the algorithm.
pub fn schema() -> Value {
    let learner_schema = |learner: &RegistryEntry| {
        let param_schemas = schema_properties(learner.params);
        let names: Vec<&str> =
            ["algorithm", "features", "target", "weight"].into_iter().chain(param_schemas.keys().map(String::as_str)).collect();
        json!({
            "if": {"required": ["algorithm"], "properties": {"algorithm": {"const": learner.name}}},
            "then": {"propertyNames": {"enum": names}, "properties": param_schemas}
        })
    };
    json!({
        // If the value is a list, each item has this same schema.
        "type": ["object", "array"],
        "items": {"$ref": "#/properties/train"},
        "required": ["algorithm"],
        "description": "The algorithm and its hyperparameters",
        "properties": {
            "algorithm": {"enum": algorithms()},
            "features": {"$ref": "#/properties/features"},
            "target": {"type": "string", "description": "Short for columns.target"},
            "weight": {"type": "string", "description": "Short for columns.weight"}
        },
        "allOf": registry::learners().map(learner_schema).collect::<Vec<_>>()
    })
}
