//! Parser for the `checks` section: data quality checks on the rows of a table.
//!
//! Each entry has one kind of check and an optional name, severity, table and filter. [`KINDS`] defines the parameters
//! of each kind.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};
use sheaf_model_spec::parameter::ParameterDefault;

use super::arguments::{ArgumentOwner, arguments_schema, read_arguments};
use crate::checks::{CheckDefinition, KINDS, find_check, no_look_ahead};
use crate::file::SourceSpan;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{CheckRule, CheckSeverity, CheckSpec, Job};

/// Keys that every check accepts in addition to its kind.
const COMMON_KEYS: &[&str] = &["name", "severity", "table", "where"];

/// Reserved kinds of check, which are not supported yet.
const RESERVED_KINDS: &[&str] = &[];

/// Key names from other tools, each with the hint to show.
const MIGRATION_HINTS: &[(&str, &str)] = &[
    ("filter", "write `where`"),
    ("level", "write `severity`"),
    ("distinct", "write `unique`"),
    ("expect_column_distinct_values_to_be_in_set", "write `in_set`"),
];

/// The names of all kinds of check, plus the common keys.
static KEYS: LazyLock<Vec<&str>> =
    LazyLock::new(|| KINDS.iter().map(|kind| kind.name).chain(COMMON_KEYS.iter().copied()).collect());

/// Keys that are accepted but not suggested: aliases of the kinds, and their parameters, which may be written next to
/// the kind as in `{sql: SELECT …, max: 0}`.
static HIDDEN_KEYS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let hidden_keys_of =
        |kind: &'static CheckDefinition| kind.aliases.iter().copied().chain(kind.keys.iter().map(|key| key.name));
    KINDS.iter().flat_map(hidden_keys_of).collect()
});

fn grammar() -> MapGrammar {
    MapGrammar {
        description: "a check",
        keys: &KEYS,
        hidden: &HIDDEN_KEYS,
        reserved: RESERVED_KINDS,
        migration_hints: MIGRATION_HINTS,
    }
}

/// Reads the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<CheckSpec> {
    if !matches!(node.value, YamlValue::List(_)) {
        reader.report_expected(node, "checks", "a list of checks").set_hint("start each with a dash: `- {not_null: [column]}`");
        return Vec::new();
    }
    let mut used_names: Vec<(String, SourceSpan)> = Vec::new();
    let mut unnamed_indices = Vec::new();
    let mut checks = Vec::new();
    for (key_path, item) in reader.items(node, "checks") {
        let Some((check, name)) = read_check(reader, item, &key_path) else { continue };
        match name {
            Some(name_span) => register_explicit_name(reader, &check.name, name_span, &key_path, &mut used_names),
            None => unnamed_indices.push(checks.len()),
        }
        checks.push(check);
    }
    // Make the default names unique by appending a number.
    for index in unnamed_indices {
        let base = checks[index].name.clone();
        let candidates = (1..).map(|n| if n == 1 { base.clone() } else { format!("{base} #{n}") });
        let name = candidates
            .into_iter()
            .find(|n| used_names.iter().all(|(used_name, _)| used_name != n))
            .expect("the sequence of candidate names is infinite");
        used_names.push((name.clone(), SourceSpan::default()));
        checks[index].name = name;
    }
    checks
}

/// Adds a name to `used_names`, and records an error if another check already has it.
fn register_explicit_name(
    reader: &mut JobFileReader<'_>,
    name: &str,
    span: SourceSpan,
    key_path: &str,
    used_names: &mut Vec<(String, SourceSpan)>,
) {
    if let Some((_, first_span)) = used_names.iter().find(|(used_name, _)| used_name == name) {
        let message = format!("duplicate check name `{}`; it is first used on line {}", shorten(name), first_span.line);
        reader.error(span, &format!("{key_path}.name"), message).set_hint("give each check a unique name");
    }
    used_names.push((name.to_owned(), span));
}

/// Parses one check. Also returns the location of its name, if the name was given explicitly.
fn read_check(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<(CheckSpec, Option<SourceSpan>)> {
    let node = &expand_shorthand(node);
    let fields = reader.fields(node, key_path, &grammar())?;
    let severity = match fields.get("severity").map(|n| reader.keyword(n, &fields.path_of("severity"), &["fail", "warn"], &[])) {
        None | Some(Some("fail")) => Some(CheckSeverity::Fail),
        Some(Some(_)) => Some(CheckSeverity::Warn),
        Some(None) => None,
    };
    let filter = fields.get("where").map(|n| reader.sql(n, &fields.path_of("where")));
    let table = fields.get("table").map(|n| reader.name(n, &fields.path_of("table")));
    let name = fields.get("name").map(|n| (reader.name(n, &fields.path_of("name")), reader.span_of(&fields.path_of("name"), n)));
    let rule = read_rule(reader, &fields)?;
    let (name, name_span) = match name {
        Some((name, span)) => (name?, Some(span)),
        None => (default_name(&rule), None),
    };
    let (filter, table) = (valid_or_absent(filter)?, valid_or_absent(table)?);
    // Omit the default table, so that the stored job is the same as before `table` was introduced.
    let table = table.filter(|table| table != "prepared");
    Some((CheckSpec { name, severity: severity?, filter, table, rule }, name_span))
}

/// Returns whether a check can be written without arguments.
fn allows_no_arguments(kind: &CheckDefinition) -> bool {
    matches!(kind.keys[0].default, ParameterDefault::Fixed(_))
}

/// Expands the shorthand `- no_look_ahead` to `- {no_look_ahead: {}}`.
fn expand_shorthand(node: &YamlNode) -> YamlNode {
    let YamlValue::Scalar { text, .. } = &node.value else { return node.clone() };
    match find_check(text).filter(|kind| allows_no_arguments(kind)) {
        Some(_) => {
            let empty_arguments = YamlNode { value: YamlValue::Map(Vec::new()), ..node.clone() };
            let entry = YamlEntry { key: text.clone(), span: node.span, value: empty_arguments };
            YamlNode { value: YamlValue::Map(vec![entry]), ..node.clone() }
        }
        None => node.clone(),
    }
}

/// Adds a `no_look_ahead` check to a training job whose tables have `time` columns, unless the job configures one.
/// Removes the check if it is disabled. Also adds the checks of the Python tables that tolerate errors.
pub fn add_implicit_checks(reader: &mut JobFileReader<'_>, job: &mut Job) {
    job.checks.extend(job.tables.iter().flat_map(super::python::list_error_checks));
    let is_look_ahead = |check: &CheckSpec| check.rule.kind == no_look_ahead::NAME;
    let configured = job.checks.iter().any(is_look_ahead);
    job.checks.retain(|check| !(is_look_ahead(check) && no_look_ahead::is_disabled(&check.rule.args)));
    let has_time_column = job.tables.iter().any(|table| table.time.is_some());
    if configured || !has_time_column || job.train.is_none() || job.model.is_some() {
        return;
    }
    if job.columns.key.is_empty() {
        let span = reader.spans.get("tables").unwrap_or_default();
        reader.note(
            span,
            "tables",
            "the check for look-ahead leakage is skipped because no key column is set (`columns: {key: …}`)",
        );
        return;
    }
    let Some(kind) = find_check(no_look_ahead::NAME) else { return };
    let args: Map<String, Value> = kind.keys.iter().map(|key| (key.name.to_owned(), key.default.value().into())).collect();
    let rule = CheckRule { kind: kind.name.to_owned(), args: args.into() };
    job.checks.push(CheckSpec { name: kind.name.to_owned(), severity: CheckSeverity::Fail, filter: None, table: None, rule });
}

/// Converts the result of reading an optional key. Returns `Some(None)` if the key is absent, `Some(Some(_))` if its
/// value is valid, and `None` if it is invalid.
fn valid_or_absent(value: Option<Option<String>>) -> Option<Option<String>> {
    match value {
        Some(value) => value.map(Some),
        None => Some(None),
    }
}

/// Parses the kind of a check and its arguments. Exactly one key must name a kind.
fn read_rule(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<CheckRule> {
    let kinds: Vec<(&YamlEntry, &'static CheckDefinition)> = KINDS
        .iter()
        .flat_map(|kind| std::iter::once(&kind.name).chain(kind.aliases).map(move |name| (name, kind)))
        .filter_map(|(name, kind)| Some((fields.entry(name)?, kind)))
        .collect();
    let (entry, kind) = match kinds.as_slice() {
        [(entry, kind)] => (*entry, *kind),
        [] => {
            if !fields.has_rejected_key {
                let message = format!("`{}` does not specify a kind of check", fields.path);
                let names: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
                reader.error(fields.span, &fields.path, message).set_hint(format!("one of: {}", names.join(", ")));
            }
            return None;
        }
        [(_, first), (_, second), ..] => {
            let message = format!("`{}` has two kinds of check, `{}` and `{}`", fields.path, first.name, second.name);
            reader.error(fields.span, &fields.path, message).set_hint("write two checks");
            return None;
        }
    };
    let key_path = fields.path_of(kind.name);
    if entry.key != kind.name {
        reader.note(entry.span, &key_path, format!("`{}` is treated as `{}`", shorten(&entry.key), kind.name));
        let span = reader.spans.get(&fields.path_of(&entry.key)).unwrap_or(entry.span);
        reader.spans.insert(&key_path, span);
    }
    let node = merge_sibling_keys(reader, fields, entry, kind)?;
    let owner = ArgumentOwner { name: kind.name, migration_hints: &[], reserved: &[] };
    match (kind.normalize)(read_arguments(reader, &owner, kind.keys, &node, &key_path)?) {
        Ok(args) => Some(CheckRule { kind: kind.name.to_owned(), args }),
        Err((key, message, hint)) => {
            let key_path = join(&key_path, key);
            let span = reader.spans.nearest(&key_path).unwrap_or(fields.span);
            reader.error(span, &key_path, message).set_hint(hint);
            None
        }
    }
}

/// Returns the check's arguments, merged with any of its parameters that were written next to the kind instead of
/// inside it.
fn merge_sibling_keys(
    reader: &mut JobFileReader<'_>,
    fields: &MapFields<'_>,
    entry: &YamlEntry,
    kind: &'static CheckDefinition,
) -> Option<YamlNode> {
    let mut siblings: Vec<YamlEntry> = Vec::new();
    for name in HIDDEN_KEYS.iter().filter(|name| find_check(name).is_none()) {
        let Some(sibling) = fields.entry(name).filter(|sibling| siblings.iter().all(|existing| existing.key != sibling.key))
        else {
            continue;
        };
        if kind.keys.iter().all(|key| key.name != *name) {
            let message = format!("`{name}` is not a parameter of `{}`", kind.name);
            let keys: Vec<&str> = kind.keys.iter().map(|key| key.name).collect();
            reader.error(sibling.span, &fields.path_of(name), message).set_hint(format!("valid keys: {}", keys.join(", ")));
            return None;
        }
        siblings.push(sibling.clone());
    }
    let mut node = entry.value.clone();
    if !siblings.is_empty() {
        let mut entries = match node.value {
            YamlValue::Map(entries) => entries,
            // Expand the short form, whose value is that of the first parameter.
            _ => vec![YamlEntry { key: kind.keys[0].name.to_owned(), span: entry.span, value: entry.value.clone() }],
        };
        entries.append(&mut siblings);
        node.value = YamlValue::Map(entries);
    }
    Some(node)
}

/// Returns the default name of a check, such as `range(amount, balance)` or `row_count`.
fn default_name(rule: &CheckRule) -> String {
    let column_names = |key: &str| match rule.args.get(key) {
        Some(Value::Array(columns)) => Some(columns.iter().filter_map(Value::as_str).collect::<Vec<_>>()),
        Some(Value::String(column)) => Some(vec![column.as_str()]),
        _ => None,
    };
    let columns = column_names("columns").or_else(|| column_names("column"));
    columns.map_or_else(|| rule.kind.clone(), |columns| format!("{}({})", rule.kind, columns.join(", ")))
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let kinds: Vec<Value> = KINDS.iter().map(|kind| json!({"required": [kind.name]})).collect();
    let mut properties = Map::new();
    for kind in KINDS {
        let mut schema = arguments_schema(kind.keys);
        schema["description"] = kind.doc.into();
        properties.insert(kind.name.to_owned(), schema);
    }
    for key in KINDS.iter().flat_map(|kind| kind.keys).filter(|key| key.default != ParameterDefault::Required) {
        properties.insert(
            key.name.to_owned(),
            json!({"description": "A parameter of the check, which may also be written next to its kind"}),
        );
    }
    let common = json!({
        "name": {"type": "string", "minLength": 1},
        "severity": {"enum": ["fail", "warn"], "default": "fail"},
        "table": {"type": "string", "minLength": 1, "default": "prepared"},
        "where": {"type": "string", "description": "Row-wise SQL condition that selects the rows to check"}
    });
    properties.extend(common.as_object().cloned().unwrap_or_default());
    let argumentless_kinds: Vec<&str> = KINDS.iter().filter(|kind| allows_no_arguments(kind)).map(|kind| kind.name).collect();
    let full_form = json!({"type": "object", "oneOf": kinds, "additionalProperties": false, "properties": properties});
    json!({"type": "array", "items": {"anyOf": [full_form, {"enum": argumentless_kinds}]}})
}
