//! Table-driven parsing of the arguments of feature steps and checks. Also generates their JSON Schema.

use serde_json::{Value, json};
use sheaf_learn::parameter::{ParameterDefault, ParameterRange, ParameterSpec, schema_properties};

use crate::features::step::ParsedArguments;
use crate::file::read::{JobFileReader, join};
use crate::file::suggest::{did_you_mean, normalize_name};
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};

/// The step or check whose arguments are being parsed.
pub struct ArgumentOwner {
    /// Its name in job files.
    pub name: &'static str,
    /// Keys from other tools that have no direct equivalent, each with the hint to show.
    pub migration_hints: &'static [(&'static str, &'static str)],
    /// Reserved keys, which are not supported yet.
    pub reserved: &'static [&'static str],
}

/// Parses the arguments of a step or check against its parameter definitions, and fills in defaults.
pub fn read_arguments(
    reader: &mut JobFileReader<'_>,
    owner: &ArgumentOwner,
    params: &'static [ParameterSpec],
    node: &YamlNode,
    at: &str,
) -> Option<ParsedArguments> {
    let before = reader.diagnostics.len();
    let mut args = ParsedArguments::new();
    if let YamlValue::Map(_) = node.value {
        for entry in reader.entries(node, at)?.iter().filter(|entry| !entry.value.is_null()) {
            let Some(row) = find_parameter(reader, owner, params, entry, at) else { continue };
            let canonical_path = join(at, row.name);
            if let Some(place) = reader.spans.get(&join(at, &entry.key)) {
                reader.spans.insert(&canonical_path, place);
            }
            if let Some(value) = read_value(reader, row, &entry.value, &canonical_path)
                && args.insert(row.name.into(), value).is_some()
            {
                let message = format!("`{}` and another key both set `{}`", shorten(&entry.key), row.name);
                reader.error(entry.place, &canonical_path, message).help("keep one of them");
            }
        }
    } else if matches!(params[0].default, ParameterDefault::Depends(_)) {
        let keys: Vec<&str> = params.iter().map(|row| row.name).collect();
        reader.expected(node, at, "a map").help(format!("valid keys: {}", keys.join(", ")));
    } else if let Some(value) = read_value(reader, &params[0], node, at) {
        args.insert(params[0].name.into(), value);
    }
    // The coordinator's errors refer to the `as` key of `hash` by its stored name, `output`.
    if let Some(place) = reader.spans.get(&join(at, "as")) {
        reader.spans.insert(join(at, "output"), place);
    }
    if reader.diagnostics.len() > before {
        return None;
    }
    // Fill in defaults, and report missing required parameters.
    for row in params {
        match row.default.value() {
            _ if args.contains_key(row.name) => {}
            Some(value) => drop(args.insert(row.name.into(), value)),
            None if row.default == ParameterDefault::Required => {
                let needed = params.iter().filter(|row| row.default == ParameterDefault::Required);
                let keys: Vec<String> = needed.map(|row| format!("{}: …", row.name)).collect();
                let place = reader.place(at, node);
                let what = if row.range == ParameterRange::Columns { row.doc.to_owned() } else { row.range.describe() };
                let hint = format!("write `{}: {{{}}}`, with {what}", owner.name, keys.join(", "));
                reader.error(place, &join(at, row.name), format!("`{at}` requires `{}`", row.name)).help(hint);
            }
            None => drop(args.insert(row.name.into(), Value::Null)),
        }
    }
    (reader.diagnostics.len() == before).then_some(args)
}

/// Finds the parameter that a key refers to by name or alias. Records an error if there is none.
fn find_parameter(
    reader: &mut JobFileReader<'_>,
    owner: &ArgumentOwner,
    params: &'static [ParameterSpec],
    entry: &YamlEntry,
    at: &str,
) -> Option<&'static ParameterSpec> {
    let (name, at) = (shorten(&entry.key), join(at, &entry.key));
    if let Some(row) = params.iter().find(|row| row.name == entry.key) {
        return Some(row);
    }
    if let Some(row) = params.iter().find(|row| row.matches_name(&entry.key)) {
        reader.note(entry.place, &at, format!("`{name}` is treated as `{}`", row.name));
        return Some(row);
    }
    if let Some((_, hint)) = owner.migration_hints.iter().find(|(known, _)| normalize_name(known) == normalize_name(&entry.key)) {
        reader.error(entry.place, &at, format!("`{}` has no key `{name}`", owner.name)).help(*hint);
    } else if owner.reserved.contains(&entry.key.as_str()) {
        reader.not_supported_yet(entry.place, &at, &format!("`{name}` of `{}`", owner.name));
    } else {
        let names: Vec<&str> = params.iter().map(|row| row.name).collect();
        reader.error(entry.place, &at, format!("`{}` has no key `{name}`", owner.name)).help(did_you_mean(&entry.key, &names));
    }
    None
}

/// Reads the value of a parameter and validates it against the parameter's range.
pub fn read_value(reader: &mut JobFileReader<'_>, param: &ParameterSpec, node: &YamlNode, at: &str) -> Option<Value> {
    match param.range {
        ParameterRange::Columns => read_column_patterns(reader, node, at),
        ParameterRange::Text(_) => reader.name(node, at).map(Value::from),
        ParameterRange::Sql => reader.sql(node, at).map(Value::from),
        ParameterRange::Boolean => reader.boolean(node, at).map(Value::from),
        ParameterRange::OneOf(words) => reader.keyword(node, at, words, &[]).map(Value::from),
        ParameterRange::AnyOf(words) => {
            reader.names(node, at)?;
            let items = reader.items(node, at);
            let read: Vec<_> = items.iter().map(|(at, item)| reader.keyword(item, at, words, &[]).map(Value::from)).collect();
            read.into_iter().collect::<Option<Vec<Value>>>().map(Value::Array)
        }
        ParameterRange::Integer(least, most) => {
            let value = reader.integer(node, at, least.into(), most.into())?;
            u64::try_from(value).ok().map(Value::from)
        }
        ParameterRange::Number(..) | ParameterRange::Scalar | ParameterRange::Other(..) => {
            let value = reader.json(node, at)?;
            if param.range.accepts(&value) {
                return Some(value);
            }
            reader.expected(node, at, &param.range.describe());
            None
        }
    }
}

/// Reads column patterns: names, `*`, `prefix_*` and `-name`.
fn read_column_patterns(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str) -> Option<Value> {
    let columns = reader.names(node, at)?;
    let items = reader.items(node, at);
    for (pattern, (at, item)) in columns.iter().zip(&items) {
        let body = pattern.strip_prefix('-').unwrap_or(pattern);
        if body.is_empty() || body.trim_end_matches('*').contains('*') || body.ends_with("**") {
            let place = reader.place(at, item);
            reader
                .error(place, at, format!("`{}` is not a valid column pattern", shorten(pattern)))
                .help("use a name, \"*\", \"prefix_*\" or \"-name\"; a wildcard is allowed only at the end");
            return None;
        }
    }
    // `-name` may be an exclusion or the name of a column. That is decided once the columns are known.
    Some(columns.into())
}

/// Returns the JSON Schema for a list of parameters. If no parameter other than the first is required, its value may be
/// given without the key.
pub fn arguments_schema(params: &[ParameterSpec]) -> Value {
    let required: Vec<&str> = params.iter().filter(|row| row.default == ParameterDefault::Required).map(|row| row.name).collect();
    let long =
        json!({"type": "object", "required": required, "additionalProperties": false, "properties": schema_properties(params)});
    match required.as_slice() {
        [first] if *first == params[0].name => json!({"oneOf": [{"type": "string"}, {"type": "array"}, long]}),
        [] if matches!(params[0].default, ParameterDefault::Fixed(_)) => json!({"oneOf": [params[0].range.schema(), long]}),
        _ => long,
    }
}
