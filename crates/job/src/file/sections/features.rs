//! Parser for the `features` section: the list of feature steps and their IDs. The arguments of each step are parsed in
//! `steps`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::FeatureStep;
use crate::features::{STEPS, StepDefinition};

use super::steps;
use crate::file::SourceSpan;
use crate::file::read::{JobFileReader, join};
use crate::file::suggest::{did_you_mean, normalize_name};
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};

/// Reserved steps, which are not supported yet.
const RESERVED_STEPS: &[&str] =
    &["bin", "multi_hot", "frequency_encode", "spline", "random_projection", "lsh", "formula", "clip", "cast"];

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

/// Reads the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<FeatureStep> {
    if let YamlValue::Map(entries) = &node.value
        && let Some(from) = entries.iter().find(|e| e.key == "from")
    {
        reader.not_supported_yet(from.place, "features.from", "`features: {from: …}`").help("write the steps as a list");
        return Vec::new();
    }
    if !matches!(node.value, YamlValue::List(_)) {
        reader.expected(node, "features", "a list of steps").help("start each with a dash: `- standardize: \"*\"`");
        return Vec::new();
    }
    let mut taken: BTreeMap<String, SourceSpan> = BTreeMap::new();
    let mut unnamed = Vec::new();
    let mut read = Vec::new();
    for (at, item) in reader.items(node, "features") {
        let Some((name, args, id)) = read_step(reader, item, &at) else { continue };
        match &id {
            Some((id, place)) => register_explicit_id(reader, id, *place, &at, &mut taken),
            None => unnamed.push(read.len()),
        }
        read.push(FeatureStep { id: id.map_or_else(|| name.to_owned(), |(id, _)| id), name: name.to_owned(), args });
    }
    // Each kind of step continues from its last number, so that thousands of steps take linear time.
    let mut last_numbers: BTreeMap<String, usize> = BTreeMap::new();
    for index in unnamed {
        let base = read[index].id.clone();
        let number = last_numbers.entry(base.clone()).or_default();
        read[index].id = loop {
            *number += 1;
            let id = if *number == 1 { base.clone() } else { format!("{base}_{number}") };
            if !taken.contains_key(&id) {
                break id;
            }
        };
        taken.insert(read[index].id.clone(), SourceSpan::default());
    }
    read
}

fn register_explicit_id(
    reader: &mut JobFileReader<'_>,
    id: &str,
    place: SourceSpan,
    at: &str,
    taken: &mut BTreeMap<String, SourceSpan>,
) {
    if let Some(first) = taken.get(id) {
        let message = format!("duplicate step id `{}`; it is first used on line {}", shorten(id), first.line);
        reader.error(place, &format!("{at}.id"), message).help("give each step a unique id");
    } else {
        taken.insert(id.to_owned(), place);
    }
}

/// A step's name, its arguments, and its explicit ID with the ID's location.
type ParsedStep = (&'static str, Value, Option<(String, SourceSpan)>);

fn read_step(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str) -> Option<ParsedStep> {
    if let YamlValue::Scalar { text, .. } = &node.value {
        let hint = format!("write `- {}: \"*\"`, or name the columns", shorten(text));
        reader.expected(node, at, "a map with one step").help(hint);
        return None;
    }
    let before = reader.diagnostics.len();
    let entries = reader.entries(node, at)?;
    let mut id = None;
    let mut found: Vec<(&'static StepDefinition, &YamlEntry)> = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.value.is_null()) {
        if entry.key == "id" {
            let at = join(at, "id");
            let place = reader.place(&at, &entry.value);
            id = self::read_step_id(reader, &entry.value, &at).map(|id| (id, place));
        } else {
            found.extend(resolve_step(reader, entry, &join(at, &entry.key)).map(|step| (step, entry)));
        }
    }
    let place = reader.place(at, node);
    match found.as_slice() {
        [(step, entry)] => {
            let canonical_path = join(at, step.name);
            if let Some(place) = reader.spans.get(&join(at, &entry.key)) {
                reader.spans.insert(&canonical_path, place);
            }
            let args = steps::read(reader, step, &entry.value, &canonical_path)?;
            (reader.diagnostics.len() == before).then_some((step.name, args, id))
        }
        [] => {
            if reader.diagnostics.len() == before {
                let names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
                reader.error(place, at, format!("`{at}` has no step")).help(format!("one of: {}", names.join(", ")));
            }
            None
        }
        [(first, _), (second, _), ..] => {
            let message = format!("`{at}` has two steps, `{}` and `{}`", first.name, second.name);
            reader.error(place, at, message).help("make each step a separate list item, with its own dash");
            None
        }
    }
}

/// Finds the step that a key refers to by name or alias. Records an error if there is none.
fn resolve_step(reader: &mut JobFileReader<'_>, entry: &YamlEntry, at: &str) -> Option<&'static StepDefinition> {
    let name = shorten(&entry.key);
    let found = steps::find_step(&entry.key);
    if let Some(step) = found {
        if step.name != entry.key {
            reader.note(entry.place, at, format!("`{name}` is treated as `{}`", step.name));
        }
        return found;
    }
    let migration_hint = MIGRATION_HINTS
        .iter()
        .find(|(known, _)| normalize_name(known) == normalize_name(&entry.key))
        .map(|(_, migration_hint)| *migration_hint);
    if RESERVED_STEPS.iter().any(|later| normalize_name(later) == normalize_name(&entry.key)) {
        reader.not_supported_yet(entry.place, at, &format!("`{name}`")).hint = migration_hint.map(str::to_owned);
        return None;
    }
    let names: Vec<&str> = ["id"].into_iter().chain(STEPS.iter().map(|step| step.name)).collect();
    let hint = migration_hint.map_or_else(|| did_you_mean(&entry.key, &names), str::to_owned);
    reader.error(entry.place, at, format!("unknown feature step `{name}`")).help(hint);
    None
}

fn read_step_id(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str) -> Option<String> {
    let id = reader.name(node, at)?;
    if id.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Some(id);
    }
    let place = reader.place(at, node);
    reader.error(place, at, format!("`{}` is not a valid step id", shorten(&id))).help("use letters, digits and underscores");
    None
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let kinds: Vec<Value> = STEPS.iter().map(|step| json!({"required": [step.name]})).collect();
    let mut properties = steps::schema();
    properties.insert("id".into(), json!({"type": "string", "pattern": "^[A-Za-z0-9_]+$"}));
    json!({"type": "array", "items": {"type": "object", "oneOf": kinds, "additionalProperties": false, "properties": properties}})
}
