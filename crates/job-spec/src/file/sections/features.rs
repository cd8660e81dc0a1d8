//! Parser for the `features` section: the list of feature steps and their IDs. The arguments of each step are parsed in
//! `steps`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::FeatureStep;
use crate::features::{STEPS, StepDefinition};

use super::steps;
use crate::file::SourceSpan;
use crate::file::reader::{JobFileReader, join};
use crate::file::suggest::{did_you_mean, normalize_name};
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};

/// Reserved steps, which are not supported yet.
const RESERVED_STEPS: &[&str] = &["bin", "frequency_encode", "spline", "random_projection", "lsh", "formula", "clip", "cast"];

const TEXT_STEPS_HINT: &str =
    "use `tf_idf`, `count_words` or `hash_words`, which have the keys `pattern`, `stop_words` and `ngrams`";

/// Names from other tools, each with the hint to show.
const MIGRATION_HINTS: &[(&str, &str)] = &[
    ("tokenize", TEXT_STEPS_HINT),
    ("stop_words", TEXT_STEPS_HINT),
    ("ngram", TEXT_STEPS_HINT),
    ("scale", "write `standardize`, `min_max`, `max_abs` or `robust`"),
    ("LabelEncoder", "remove it: the target may be a string column, with `columns: {positive: …}`"),
    ("VectorAssembler", "remove it: the columns that remain after the last step are the features"),
    ("VectorSizeHint", "remove it: the columns that remain after the last step are the features"),
    ("ElementwiseProduct", "write `sql: {x: 2 * x}`"),
    ("name", "write `id`"),
    ("columns", "columns belong inside the step: `standardize: [a, b]`"),
];

/// Reads the steps of the job or of a learner.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Vec<FeatureStep> {
    if let YamlValue::Map(entries) = &node.value
        && let Some(from) = entries.iter().find(|e| e.key == "from")
    {
        reader.not_supported_yet(from.span, "features.from", "`features: {from: …}`").set_hint("write the steps as a list");
        return Vec::new();
    }
    if !matches!(node.value, YamlValue::List(_)) {
        reader.report_expected(node, path, "a list of steps").set_hint("start each with a dash: `- standardize: \"*\"`");
        return Vec::new();
    }
    let mut used_ids: BTreeMap<String, SourceSpan> = BTreeMap::new();
    let mut unnamed_indices = Vec::new();
    let mut feature_steps = Vec::new();
    for (key_path, item) in reader.items(node, path) {
        let Some((name, args, id)) = read_step(reader, item, &key_path) else { continue };
        match &id {
            Some((id, id_span)) => register_explicit_id(reader, id, *id_span, &key_path, &mut used_ids),
            None => unnamed_indices.push(feature_steps.len()),
        }
        feature_steps.push(FeatureStep { id: id.map_or_else(|| name.to_owned(), |(id, _)| id), name: name.to_owned(), args });
    }
    // Make the default IDs unique by appending a number. Each kind of step continues from its last number, so that
    // thousands of steps take linear time.
    let mut last_numbers: BTreeMap<String, usize> = BTreeMap::new();
    for index in unnamed_indices {
        let base = feature_steps[index].id.clone();
        let number = last_numbers.entry(base.clone()).or_default();
        feature_steps[index].id = loop {
            *number += 1;
            let id = if *number == 1 { base.clone() } else { format!("{base}_{number}") };
            if !used_ids.contains_key(&id) {
                break id;
            }
        };
        used_ids.insert(feature_steps[index].id.clone(), SourceSpan::default());
    }
    feature_steps
}

/// Adds an ID to `used_ids`, or records an error if another step already has it.
fn register_explicit_id(
    reader: &mut JobFileReader<'_>,
    id: &str,
    span: SourceSpan,
    key_path: &str,
    used_ids: &mut BTreeMap<String, SourceSpan>,
) {
    if let Some(first_span) = used_ids.get(id) {
        let message = format!("duplicate step id `{}`; it is first used on line {}", shorten(id), first_span.line);
        reader.error(span, &format!("{key_path}.id"), message).set_hint("give each step a unique id");
    } else {
        used_ids.insert(id.to_owned(), span);
    }
}

/// A step's name, its arguments, and its explicit ID with the ID's location.
type ParsedStep = (&'static str, Value, Option<(String, SourceSpan)>);

/// Parses one item of the list: a map with exactly one step and an optional `id`.
fn read_step(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<ParsedStep> {
    if let YamlValue::Scalar { text, .. } = &node.value {
        let hint = format!("write `- {}: \"*\"`, or name the columns", shorten(text));
        reader.report_expected(node, key_path, "a map with one step").set_hint(hint);
        return None;
    }
    let initial_error_count = reader.diagnostics.len();
    let entries = reader.entries(node, key_path)?;
    let mut id = None;
    let mut step_entries: Vec<(&'static StepDefinition, &YamlEntry)> = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.value.is_null()) {
        if entry.key == "id" {
            let key_path = join(key_path, "id");
            let span = reader.span_of(&key_path, &entry.value);
            id = self::read_step_id(reader, &entry.value, &key_path).map(|id| (id, span));
        } else {
            step_entries.extend(resolve_step(reader, entry, &join(key_path, &entry.key)).map(|step| (step, entry)));
        }
    }
    let span = reader.span_of(key_path, node);
    match step_entries.as_slice() {
        [(step, entry)] => {
            let canonical_path = join(key_path, step.name);
            if let Some(span) = reader.spans.get(&join(key_path, &entry.key)) {
                reader.spans.insert(&canonical_path, span);
            }
            let args = steps::read(reader, step, &entry.value, &canonical_path)?;
            (reader.diagnostics.len() == initial_error_count).then_some((step.name, args, id))
        }
        [] => {
            if reader.diagnostics.len() == initial_error_count {
                let names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
                reader
                    .error(span, key_path, format!("`{key_path}` has no step"))
                    .set_hint(format!("one of: {}", names.join(", ")));
            }
            None
        }
        [(first, _), (second, _), ..] => {
            let message = format!("`{key_path}` has two steps, `{}` and `{}`", first.name, second.name);
            reader.error(span, key_path, message).set_hint("make each step a separate list item, with its own dash");
            None
        }
    }
}

/// Finds the step that a key refers to by name or alias. Records an error if there is none.
fn resolve_step(reader: &mut JobFileReader<'_>, entry: &YamlEntry, key_path: &str) -> Option<&'static StepDefinition> {
    let name = shorten(&entry.key);
    let definition = steps::find_step(&entry.key);
    if let Some(step) = definition {
        if step.name != entry.key {
            reader.note(entry.span, key_path, format!("`{name}` is treated as `{}`", step.name));
        }
        return definition;
    }
    let migration_hint = MIGRATION_HINTS
        .iter()
        .find(|(foreign_name, _)| normalize_name(foreign_name) == normalize_name(&entry.key))
        .map(|(_, migration_hint)| *migration_hint);
    if RESERVED_STEPS.iter().any(|reserved_name| normalize_name(reserved_name) == normalize_name(&entry.key)) {
        reader.not_supported_yet(entry.span, key_path, &format!("`{name}`")).hint = migration_hint.map(str::to_owned);
        return None;
    }
    let names: Vec<&str> = ["id"].into_iter().chain(STEPS.iter().map(|step| step.name)).collect();
    let hint = migration_hint.map_or_else(|| did_you_mean(&entry.key, &names), str::to_owned);
    reader.error(entry.span, key_path, format!("unknown feature step `{name}`")).set_hint(hint);
    None
}

fn read_step_id(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<String> {
    let id = reader.name(node, key_path)?;
    if id.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Some(id);
    }
    let span = reader.span_of(key_path, node);
    reader
        .error(span, key_path, format!("`{}` is not a valid step id", shorten(&id)))
        .set_hint("use letters, digits and underscores");
    None
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let kinds: Vec<Value> = STEPS.iter().map(|step| json!({"required": [step.name]})).collect();
    let mut properties = steps::schema();
    properties.insert("id".into(), json!({"type": "string", "pattern": "^[A-Za-z0-9_]+$"}));
    json!({"type": "array", "items": {"type": "object", "oneOf": kinds, "additionalProperties": false, "properties": properties}})
}
