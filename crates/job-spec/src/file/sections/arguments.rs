//! Table-driven parsing of the arguments of feature steps and checks. Also generates their JSON Schema.

use serde_json::{Value, json};
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, schema_properties};

use crate::features::python::RETURNS;
use crate::features::step::ParsedArguments;
use crate::file::reader::{JobFileReader, join};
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
    key_path: &str,
) -> Option<ParsedArguments> {
    let initial_error_count = reader.diagnostics.len();
    let mut args = ParsedArguments::new();
    if let YamlValue::Map(_) = node.value {
        for entry in reader.entries(node, key_path)?.iter().filter(|entry| !entry.value.is_null()) {
            let Some(parameter) = find_parameter(reader, owner, params, entry, key_path) else { continue };
            let canonical_path = join(key_path, parameter.name);
            if let Some(span) = reader.spans.get(&join(key_path, &entry.key)) {
                reader.spans.insert(&canonical_path, span);
            }
            if let Some(value) = read_value(reader, parameter, &entry.value, &canonical_path)
                && args.insert(parameter.name.into(), value).is_some()
            {
                let message = format!("`{}` and another key both set `{}`", shorten(&entry.key), parameter.name);
                reader.error(entry.span, &canonical_path, message).set_hint("keep one of them");
            }
        }
    // A bare value is the short form for the first parameter, unless that parameter's default is `Depends`.
    } else if matches!(params[0].default, ParameterDefault::Depends(_)) {
        let keys: Vec<&str> = params.iter().map(|parameter| parameter.name).collect();
        reader.report_expected(node, key_path, "a map").set_hint(format!("valid keys: {}", keys.join(", ")));
    } else if let Some(value) = read_value(reader, &params[0], node, key_path) {
        args.insert(params[0].name.into(), value);
    }
    // The coordinator's errors refer to the `as` key of `hash` by its stored name, `output`.
    if let Some(span) = reader.spans.get(&join(key_path, "as")) {
        reader.spans.insert(join(key_path, "output"), span);
    }
    if reader.diagnostics.len() > initial_error_count {
        return None;
    }
    // Fill in defaults, and report missing required parameters.
    for parameter in params {
        match parameter.default.value() {
            _ if args.contains_key(parameter.name) => {}
            Some(value) => drop(args.insert(parameter.name.into(), value)),
            None if parameter.default == ParameterDefault::Required => {
                let required_parameters = params.iter().filter(|parameter| parameter.default == ParameterDefault::Required);
                let keys: Vec<String> = required_parameters.map(|parameter| format!("{}: …", parameter.name)).collect();
                let span = reader.span_of(key_path, node);
                let description = if parameter.range == ParameterRange::Columns {
                    parameter.doc.to_owned()
                } else {
                    parameter.range.describe()
                };
                let hint = format!("write `{}: {{{}}}`, with {description}", owner.name, keys.join(", "));
                reader
                    .error(span, &join(key_path, parameter.name), format!("`{key_path}` requires `{}`", parameter.name))
                    .set_hint(hint);
            }
            None => drop(args.insert(parameter.name.into(), Value::Null)),
        }
    }
    (reader.diagnostics.len() == initial_error_count).then_some(args)
}

/// Finds the parameter that a key refers to by name or alias. Records an error if there is none.
fn find_parameter(
    reader: &mut JobFileReader<'_>,
    owner: &ArgumentOwner,
    params: &'static [ParameterSpec],
    entry: &YamlEntry,
    key_path: &str,
) -> Option<&'static ParameterSpec> {
    let (name, key_path) = (shorten(&entry.key), join(key_path, &entry.key));
    if let Some(parameter) = params.iter().find(|parameter| parameter.name == entry.key) {
        return Some(parameter);
    }
    if let Some(parameter) = params.iter().find(|parameter| parameter.matches_name(&entry.key)) {
        reader.note(entry.span, &key_path, format!("`{name}` is treated as `{}`", parameter.name));
        return Some(parameter);
    }
    if let Some((_, hint)) =
        owner.migration_hints.iter().find(|(other_tool_key, _)| normalize_name(other_tool_key) == normalize_name(&entry.key))
    {
        reader.error(entry.span, &key_path, format!("`{}` has no key `{name}`", owner.name)).set_hint(*hint);
    } else if owner.reserved.contains(&entry.key.as_str()) {
        reader.not_supported_yet(entry.span, &key_path, &format!("`{name}` of `{}`", owner.name));
    } else {
        let names: Vec<&str> = params.iter().map(|parameter| parameter.name).collect();
        reader
            .error(entry.span, &key_path, format!("`{}` has no key `{name}`", owner.name))
            .set_hint(did_you_mean(&entry.key, &names));
    }
    None
}

/// Reads the value of a parameter and validates it against the parameter's range.
pub fn read_value(reader: &mut JobFileReader<'_>, param: &ParameterSpec, node: &YamlNode, key_path: &str) -> Option<Value> {
    match param.range {
        // A function may return its columns by position, so their order is kept.
        _ if (param.name, param.doc) == (RETURNS.name, RETURNS.doc) => {
            crate::file::sections::arguments::read_pairs(reader, node, key_path, /* is_sql */ false).map(|pairs| json!(pairs))
        }
        ParameterRange::Columns => read_column_patterns(reader, node, key_path),
        ParameterRange::Text(_) => reader.name(node, key_path).map(Value::from),
        ParameterRange::Sql => reader.sql(node, key_path).map(Value::from),
        ParameterRange::Boolean => reader.boolean(node, key_path).map(Value::from),
        ParameterRange::OneOf(keywords) => reader.keyword(node, key_path, keywords, &[]).map(Value::from),
        ParameterRange::AnyOf(keywords) => {
            reader.names(node, key_path)?;
            let items = reader.items(node, key_path);
            let values: Vec<_> =
                items.iter().map(|(key_path, item)| reader.keyword(item, key_path, keywords, &[]).map(Value::from)).collect();
            values.into_iter().collect::<Option<Vec<Value>>>().map(Value::Array)
        }
        ParameterRange::Integer(min, max) => {
            let value = reader.integer(node, key_path, min.into(), max.into())?;
            u64::try_from(value).ok().map(Value::from)
        }
        ParameterRange::Number(..) | ParameterRange::Scalar | ParameterRange::Other(..) => {
            let value = reader.json(node, key_path)?;
            if param.range.accepts(&value) {
                return Some(value);
            }
            reader.report_expected(node, key_path, &param.range.describe());
            None
        }
    }
}

/// Reads column patterns: names, `*`, `prefix_*` and `-name`.
fn read_column_patterns(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<Value> {
    let columns = reader.names(node, key_path)?;
    let items = reader.items(node, key_path);
    for (pattern, (key_path, item)) in columns.iter().zip(&items) {
        let body = pattern.strip_prefix('-').unwrap_or(pattern);
        if body.is_empty() || body.trim_end_matches('*').contains('*') || body.ends_with("**") {
            let span = reader.span_of(key_path, item);
            reader
                .error(span, key_path, format!("`{}` is not a valid column pattern", shorten(pattern)))
                .set_hint("use a name, \"*\", \"prefix_*\" or \"-name\"; a wildcard is allowed only at the end");
            return None;
        }
    }
    // `-name` may be an exclusion or the name of a column. That is decided once the columns are known.
    Some(columns.into())
}

/// Returns the JSON Schema for a list of parameters. If no parameter other than the first is required, its value may be
/// given without the key.
pub fn arguments_schema(params: &[ParameterSpec]) -> Value {
    let required: Vec<&str> = params
        .iter()
        .filter(|parameter| parameter.default == ParameterDefault::Required)
        .map(|parameter| parameter.name)
        .collect();
    let long_form =
        json!({"type": "object", "required": required, "additionalProperties": false, "properties": schema_properties(params)});
    match required.as_slice() {
        [first] if *first == params[0].name => json!({"oneOf": [{"type": "string"}, {"type": "array"}, long_form]}),
        [] if matches!(params[0].default, ParameterDefault::Fixed(_)) => json!({"oneOf": [params[0].range.schema(), long_form]}),
        _ => long_form,
    }
}

/// Reads a map from column names to strings or SQL expressions, in file order.
pub fn read_pairs(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    is_sql: bool,
) -> Option<Vec<(String, String)>> {
    let entries = reader.entries(node, key_path)?;
    if entries.is_empty() {
        let span = reader.span_of(key_path, node);
        reader.error(span, key_path, format!("`{key_path}` is empty"));
        return None;
    }
    let mut pairs = Vec::new();
    for entry in entries {
        let key_path = join(key_path, &entry.key);
        if entry.key.trim().is_empty() {
            reader.error(entry.span, &key_path, "the column name is empty");
            continue;
        }
        let value = if entry.value.is_null() {
            None
        } else if is_sql {
            reader.sql(&entry.value, &key_path)
        } else {
            reader.name(&entry.value, &key_path)
        };
        pairs.extend(value.map(|v| (entry.key.clone(), v)));
    }
    (pairs.len() == entries.len()).then_some(pairs)
}
