//! Table-driven parsing of the arguments of feature steps and checks. Also generates their JSON Schema.

use serde_json::{Value, json};
use sheaf_learn::parameter::{Param, Range, Unsaid, properties};

use crate::features::step::Written;
use crate::file::read::{Reader, join};
use crate::file::suggest::{did_you_mean, folded};
use crate::file::yaml::{Entry, Node, Yaml, shorten};

/// The step or check whose arguments are being parsed.
pub struct Owner {
    /// Its name in job files.
    pub name: &'static str,
    /// Keys from other tools that have no direct equivalent, each with the hint to show.
    pub foreign: &'static [(&'static str, &'static str)],
    /// Reserved keys, which are not supported yet.
    pub later: &'static [&'static str],
}

/// Parses the arguments of a step or check against its parameter definitions, and fills in defaults.
pub fn arguments(reader: &mut Reader<'_>, owner: &Owner, rows: &'static [Param], node: &Node, at: &str) -> Option<Written> {
    let before = reader.diagnostics.len();
    let mut args = Written::new();
    if let Yaml::Map(_) = node.value {
        for entry in reader.entries(node, at)?.iter().filter(|entry| !entry.value.is_null()) {
            let Some(row) = key(reader, owner, rows, entry, at) else { continue };
            let own = join(at, row.name);
            if let Some(place) = reader.spans.get(&join(at, &entry.key)) {
                reader.spans.insert(&own, place);
            }
            if let Some(value) = value(reader, row, &entry.value, &own)
                && args.insert(row.name.into(), value).is_some()
            {
                let message = format!("`{}` and another key both set `{}`", shorten(&entry.key), row.name);
                reader.error(entry.place, &own, message).help("keep one of them");
            }
        }
    } else if matches!(rows[0].unsaid, Unsaid::Depends(_)) {
        let keys: Vec<&str> = rows.iter().map(|row| row.name).collect();
        reader.expected(node, at, "a map").help(format!("valid keys: {}", keys.join(", ")));
    } else if let Some(value) = value(reader, &rows[0], node, at) {
        args.insert(rows[0].name.into(), value);
    }
    // The coordinator's errors refer to the `as` key of `hash` by its stored name, `output`.
    if let Some(place) = reader.spans.get(&join(at, "as")) {
        reader.spans.insert(join(at, "output"), place);
    }
    if reader.diagnostics.len() > before {
        return None;
    }
    // Fill in defaults, and report missing required parameters.
    for row in rows {
        match row.unsaid.value() {
            _ if args.contains_key(row.name) => {}
            Some(value) => drop(args.insert(row.name.into(), value)),
            None if row.unsaid == Unsaid::Needed => {
                let needed = rows.iter().filter(|row| row.unsaid == Unsaid::Needed);
                let keys: Vec<String> = needed.map(|row| format!("{}: …", row.name)).collect();
                let place = reader.place(at, node);
                let what = if row.range == Range::Columns { row.doc.to_owned() } else { row.range.expected() };
                let hint = format!("write `{}: {{{}}}`, with {what}", owner.name, keys.join(", "));
                reader.error(place, &join(at, row.name), format!("`{at}` requires `{}`", row.name)).help(hint);
            }
            None => drop(args.insert(row.name.into(), Value::Null)),
        }
    }
    (reader.diagnostics.len() == before).then_some(args)
}

/// Finds the parameter that a key refers to by name or alias. Records an error if there is none.
fn key(reader: &mut Reader<'_>, owner: &Owner, rows: &'static [Param], entry: &Entry, at: &str) -> Option<&'static Param> {
    let (name, at) = (shorten(&entry.key), join(at, &entry.key));
    if let Some(row) = rows.iter().find(|row| row.name == entry.key) {
        return Some(row);
    }
    if let Some(row) = rows.iter().find(|row| row.is_called(&entry.key)) {
        reader.note(entry.place, &at, format!("`{name}` is treated as `{}`", row.name));
        return Some(row);
    }
    if let Some((_, answer)) = owner.foreign.iter().find(|(known, _)| folded(known) == folded(&entry.key)) {
        reader.error(entry.place, &at, format!("`{}` has no key `{name}`", owner.name)).help(*answer);
    } else if owner.later.contains(&entry.key.as_str()) {
        reader.not_yet(entry.place, &at, &format!("`{name}` of `{}`", owner.name));
    } else {
        let names: Vec<&str> = rows.iter().map(|row| row.name).collect();
        reader.error(entry.place, &at, format!("`{}` has no key `{name}`", owner.name)).help(did_you_mean(&entry.key, &names));
    }
    None
}

/// Reads the value of a parameter and validates it against the parameter's range.
pub fn value(reader: &mut Reader<'_>, row: &Param, node: &Node, at: &str) -> Option<Value> {
    match row.range {
        Range::Columns => patterns(reader, node, at),
        Range::Text(_) => reader.name(node, at).map(Value::from),
        Range::Sql => reader.sql(node, at).map(Value::from),
        Range::Flag => reader.boolean(node, at).map(Value::from),
        Range::Word(words) => reader.word(node, at, words, &[]).map(Value::from),
        Range::Words(words) => {
            reader.names(node, at)?;
            let items = reader.items(node, at);
            let read: Vec<_> = items.iter().map(|(at, item)| reader.word(item, at, words, &[]).map(Value::from)).collect();
            read.into_iter().collect::<Option<Vec<Value>>>().map(Value::Array)
        }
        Range::Whole(least, most) => {
            let value = reader.integer(node, at, least.into(), most.into())?;
            u64::try_from(value).ok().map(Value::from)
        }
        Range::Number(..) | Range::Scalar | Range::Other(..) => {
            let value = reader.json(node, at)?;
            if row.range.holds(&value) {
                return Some(value);
            }
            reader.expected(node, at, &row.range.expected());
            None
        }
    }
}

/// Reads column patterns: names, `*`, `prefix_*` and `-name`.
fn patterns(reader: &mut Reader<'_>, node: &Node, at: &str) -> Option<Value> {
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
pub fn schema_of(rows: &[Param]) -> Value {
    let required: Vec<&str> = rows.iter().filter(|row| row.unsaid == Unsaid::Needed).map(|row| row.name).collect();
    let long = json!({"type": "object", "required": required, "additionalProperties": false, "properties": properties(rows)});
    match required.as_slice() {
        [first] if *first == rows[0].name => json!({"oneOf": [{"type": "string"}, {"type": "array"}, long]}),
        [] if matches!(rows[0].unsaid, Unsaid::Is(_)) => json!({"oneOf": [rows[0].range.schema(), long]}),
        _ => long,
    }
}
