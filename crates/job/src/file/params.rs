//! Job parameters: the `params` section and `$name` substitution.
//!
//! A parameter's type is inferred from its value, and `--set` can override the value. Parameters are substituted in
//! strings. In SQL they are only checked here, and are bound when the query is planned.

use std::collections::BTreeMap;

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, SecondsFormat, Utc};
use serde_json::{Value, json};
use sheaf_table_spec::sql_tokens::SqlTokens;
use sheaf_table_spec::{JobParam, SqlDialect};

use super::SourceSpan;
use super::overrides::is_key_path;
use super::reader::{JobFileReader, MapGrammar, is_url, join};
use super::suggest::did_you_mean;
use super::yaml::{YamlEntry, YamlNode, YamlScalar, YamlScalarStyle, YamlValue, resolve_scalar, shorten};

/// The keys of a parameter whose value comes from an environment variable.
const ENVIRONMENT: MapGrammar = MapGrammar {
    description: "a parameter from the environment",
    keys: &["env", "default"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("value", "give the value directly: `name: value`"),
        ("type", "a parameter's type is inferred from its value"),
    ],
};

/// The name of the built-in parameter that holds the submission time.
const NOW: &str = "now";

/// Declared parameters and `$now`.
#[derive(Debug, Default)]
pub struct ParamScope {
    pub declared: BTreeMap<String, JobParam>,
    /// Parameters whose declaration had an error. Using them does not cause another error.
    invalid_names: Vec<String>,
    /// The value of `$now`, in RFC 3339 format.
    now: String,
}

/// An error in a placeholder: the message and the suggested fix.
type MessageAndHint = (String, String);

impl ParamScope {
    fn names(&self) -> Vec<&str> {
        self.declared.keys().map(String::as_str).chain([NOW]).collect()
    }

    /// Returns an error if `name` is neither declared nor built in.
    fn undeclared_error(&self, name: &str) -> Option<MessageAndHint> {
        let known_names = self.names();
        if known_names.contains(&name) || self.invalid_names.iter().any(|invalid_name| invalid_name == name) {
            return None;
        }
        Some((format!("`${name}` is not a declared parameter"), did_you_mean(name, &known_names)))
    }

    /// Finds undeclared or malformed placeholders in SQL. Returns the text of each, with a message and a hint.
    pub fn placeholder_errors(&self, sql: &str) -> Vec<(String, String, String)> {
        let mut errors = Vec::new();
        let is_spark = SqlDialect::split(sql).0 == SqlDialect::Spark;
        let names = if is_spark { SqlTokens::new(sql).list_parameters() } else { placeholders(sql) };
        for name in names {
            if let Some(identifier) = name.strip_prefix('{') {
                let message = format!("`${{{identifier}}}` is not valid in SQL");
                errors.push((
                    format!("${{{identifier}"),
                    message,
                    format!("write `${identifier}` in SQL; the value is bound as a parameter, not substituted as text"),
                ));
            } else if let Some((message, hint)) = self.undeclared_error(&name) {
                errors.push((format!("${name}"), message, hint));
            }
        }
        errors.dedup();
        errors
    }

    /// Substitutes `$name` and `${name}`. `$$` is a literal dollar sign. A string that consists of a single placeholder
    /// takes the parameter's type.
    pub fn substitute(&self, text: &str) -> Result<YamlScalar, MessageAndHint> {
        self.expand(text, /* is_path */ false)
    }

    /// Substitutes parameters in a path. A parameter in the value of a `column=value` directory is percent-encoded, as
    /// in Hive.
    pub fn substitute_in_path(&self, text: &str) -> Result<YamlScalar, MessageAndHint> {
        self.expand(text, /* is_path */ true)
    }

    /// Substitutes the placeholders in `text`. If `is_path` is set, values in partition directories are
    /// percent-encoded.
    fn expand(&self, text: &str, is_path: bool) -> Result<YamlScalar, MessageAndHint> {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(dollar_offset) = rest.find('$') {
            out.push_str(&rest[..dollar_offset]);
            let after_dollar = &rest[dollar_offset + 1..];
            if let Some(tail) = after_dollar.strip_prefix('$') {
                out.push('$');
                rest = tail;
                continue;
            }
            let (name, tail) = match after_dollar.strip_prefix('{') {
                Some(inner) => inner
                    .split_once('}')
                    .filter(|(name, _)| identifier_len(name) == name.len() && !name.is_empty())
                    .ok_or_else(|| {
                    (
                        format!("`${{` must be followed by a name and `}}` in `{}`", shorten(text)),
                        "write `${name}`, or `$${` for a literal `${`".to_owned(),
                    )
                })?,
                None => after_dollar.split_at(identifier_len(after_dollar)),
            };
            // A `$` that is not followed by a name is literal.
            if name.is_empty() {
                out.push('$');
                rest = after_dollar;
                continue;
            }
            if let Some(error) = self.undeclared_error(name) {
                return Err(error);
            }
            let value = self.value(name);
            // The placeholder is the entire string, so the value keeps its type.
            if dollar_offset == 0 && tail.is_empty() && rest.len() == text.len() {
                return Ok(value);
            }
            let prefix = &text[..text.len() - rest.len() + dollar_offset];
            let in_partition = is_path && prefix.rsplit('/').next().is_some_and(|directory| directory.contains('='));
            let value = if in_partition { escape_partition_value(&as_text(&value), is_url(&out)) } else { as_text(&value) };
            out.push_str(&value);
            rest = tail;
        }
        out.push_str(rest);
        Ok(YamlScalar::Text(out))
    }

    fn value(&self, name: &str) -> YamlScalar {
        match self.declared.get(name) {
            None if name == NOW => YamlScalar::Text(self.now.clone()),
            // The declaration is invalid, and that error has already been recorded.
            None => YamlScalar::Text(String::from("?")),
            Some(JobParam::Bool(b)) => YamlScalar::Bool(*b),
            Some(JobParam::Int(i)) => YamlScalar::Int(i128::from(*i)),
            Some(JobParam::Float(f)) => YamlScalar::Float(*f),
            Some(JobParam::Date(t) | JobParam::Timestamp(t) | JobParam::Text(t)) => YamlScalar::Text(t.clone()),
        }
    }
}

fn as_text(value: &YamlScalar) -> String {
    match value {
        YamlScalar::Null => String::new(),
        YamlScalar::Bool(b) => b.to_string(),
        YamlScalar::Int(i) => i.to_string(),
        YamlScalar::Float(f) => f.to_string(),
        YamlScalar::Text(t) => t.clone(),
    }
}

/// Percent-encodes the characters that would not round-trip through a partition directory name. Others, such as the
/// colons of a timestamp, are unchanged.
fn escape_partition_value(value: &str, in_url: bool) -> String {
    let mut out = String::with_capacity(value.len());
    for (offset, c) in value.char_indices() {
        let starts_escape = c == '%'
            && value.as_bytes().get(offset + 1..offset + 3).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        if starts_escape || c.is_ascii_control() || matches!(c, '/' | '*' | '?') {
            out.push_str(&format!("%{:02X}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    // A URL is decoded once to obtain the directory name, so encode it again.
    if in_url { out.replace('%', "%25").replace('#', "%23") } else { out }
}

/// Returns the length in bytes of the identifier at the start of `text`.
fn identifier_len(text: &str) -> usize {
    if !text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        return 0;
    }
    text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(text.len())
}

/// Returns the `$name` placeholders in SQL, skipping strings, quoted identifiers and comments. `${name}` is returned as
/// `{name`.
fn placeholders(sql: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut rest = sql;
    while let Some(offset) = rest.find(['\'', '"', '-', '/', '$']) {
        let token_start = &rest[offset..];
        let skip = |opener_len: usize, terminator: &str| {
            token_start[opener_len..].find(terminator).map_or(token_start.len(), |end| opener_len + end + terminator.len())
        };
        let token_len = match token_start.as_bytes() {
            [b'\'', ..] => skip(1, "'"),
            [b'"', ..] => skip(1, "\""),
            [b'-', b'-', ..] => skip(2, "\n"),
            [b'/', b'*', ..] => skip(2, "*/"),
            [b'$', b'$', ..] => skip(2, "$$"),
            [b'$', b'{', ..] => {
                let length = identifier_len(&token_start[2..]);
                names.push(format!("{{{}", &token_start[2..2 + length]));
                2 + length
            }
            [b'$', ..] => {
                let length =
                    token_start[1..].find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(token_start.len() - 1);
                if length > 0 {
                    names.push(token_start[1..=length].to_owned());
                }
                1 + length
            }
            _ => 1,
        };
        rest = &token_start[token_len..];
    }
    names
}

/// Parses the `params` section, applies the overrides, and stores the result in the reader.
pub fn read(reader: &mut JobFileReader<'_>, node: Option<&YamlNode>) {
    reader.params.now = DateTime::<Utc>::from_timestamp_nanos(reader.overrides.now_ns)
        .to_rfc3339_opts(SecondsFormat::AutoSi, /* use_z */ true);
    if let Some(entries) = node.and_then(|n| reader.entries(n, "params")) {
        for entry in entries.iter().filter(|e| !e.value.is_null()) {
            match read_declaration(reader, entry) {
                Some(param) => {
                    reader.params.declared.insert(entry.key.clone(), param);
                }
                None => reader.params.invalid_names.push(entry.key.clone()),
            }
        }
    }
    reject_undeclared_overrides(reader);
}

/// Parses one parameter declaration and applies any `--set` override.
fn read_declaration(reader: &mut JobFileReader<'_>, entry: &YamlEntry) -> Option<JobParam> {
    let path = join("params", &entry.key);
    let key = shorten(&entry.key);
    if identifier_len(&entry.key) != entry.key.len() || entry.key.is_empty() {
        reader
            .error(entry.span, &path, format!("`{key}` is not a valid parameter name"))
            .set_hint("use letters, digits and underscores, not starting with a digit");
        return None;
    }
    if entry.key == NOW {
        reader
            .error(entry.span, &path, "`now` is a built-in parameter that holds the submission time")
            .set_hint("choose another name");
        return None;
    }
    if looks_secret(&entry.key) {
        reader
            .error(entry.span, &path, format!("`{key}` looks like a secret, but parameters are stored with the job"))
            .set_hint("the operator configures credentials per URL prefix; do not put them in a job file");
        return None;
    }
    let declared = match &entry.value.value {
        YamlValue::Map(_) => read_environment_param(reader, &entry.value, &path)?,
        YamlValue::Scalar { .. } => Some(read_literal(reader, &entry.value, &path)?),
        YamlValue::List(_) => {
            reader.report_expected(&entry.value, &path, "a single value or {env: NAME, default: value}");
            return None;
        }
    };
    apply_override(reader, entry, &path, declared)
}

/// Returns the value of the last `--set` for this parameter, converted to the declared type, or else the declared
/// value.
fn apply_override(reader: &mut JobFileReader<'_>, entry: &YamlEntry, path: &str, declared: Option<JobParam>) -> Option<JobParam> {
    let Some((_, text)) =
        reader.overrides.set.iter().rev().find(|(name, _)| name.strip_prefix("params.").unwrap_or(name) == entry.key)
    else {
        if declared.is_none() {
            let span = reader.span_of(path, &entry.value);
            reader
                .error(span, path, format!("`{path}` has no default, and its environment variable is not set"))
                .set_hint(format!("set the variable, add `default:`, or pass --set {}=…", entry.key));
        }
        return declared;
    };
    let converted = match &declared {
        Some(declared) => {
            parse_as_declared_type(text, declared).ok_or_else(|| format!("`{path}` must be {}", describe_type(declared)))
        }
        None => infer_param(resolve_scalar(text), text),
    };
    match converted {
        Ok(param) => Some(param),
        Err(reason) => {
            let message = format!("--set {}={}: {reason}", entry.key, shorten(text));
            reader
                .error(SourceSpan::default(), path, message)
                .set_hint("a --set value must have the same type as the declared value");
            None
        }
    }
}

/// Reads a parameter value that is written in the job file. A quoted value is never a number or a boolean.
fn read_literal(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<JobParam> {
    let YamlValue::Scalar { text, style } = &node.value else {
        reader.report_expected(node, path, "a single value");
        return None;
    };
    let value = if *style == YamlScalarStyle::Plain { resolve_scalar(text) } else { YamlScalar::Text(text.clone()) };
    match infer_param(value, text) {
        Ok(param) => Some(param),
        Err(message) => {
            let span = reader.span_of(path, node);
            reader.error(span, path, message);
            None
        }
    }
}

/// Parses `{env: NAME, default: value}`. Returns `Some(None)` if it is valid, but the variable is unset and there is no
/// default.
fn read_environment_param(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<Option<JobParam>> {
    let fields = reader.fields(node, path, &ENVIRONMENT)?;
    if fields.has_rejected_key {
        return None;
    }
    let Some(env) = fields.get("env") else {
        reader.report_missing(&fields, "env");
        return None;
    };
    let YamlValue::Scalar { text: variable, .. } = &env.value else {
        reader.report_expected(env, &fields.path_of("env"), "the name of an environment variable");
        return None;
    };
    let default = match fields.get("default") {
        Some(node) => Some(read_literal(reader, node, &fields.path_of("default"))?),
        None => None,
    };
    let Some(text) = (reader.overrides.env)(variable) else { return Some(default) };
    let value = match &default {
        Some(default) => parse_as_declared_type(&text, default).ok_or_else(|| format!("it must be {}", describe_type(default))),
        None => infer_param(resolve_scalar(&text), &text),
    };
    match value {
        Ok(param) => Some(Some(param)),
        Err(reason) => {
            let span = reader.span_of(&fields.path_of("env"), env);
            // Do not show the value, because environment variables may contain secrets.
            reader.error(span, path, format!("invalid value in environment variable {variable}: {reason}"));
            None
        }
    }
}

/// Records an error for each `--set` name that is neither a declared parameter nor a key path.
fn reject_undeclared_overrides(reader: &mut JobFileReader<'_>) {
    let known_names: Vec<String> = reader.params.declared.keys().chain(&reader.params.invalid_names).cloned().collect();
    let known_names: Vec<&str> = known_names.iter().map(String::as_str).collect();
    for (name, _) in &reader.overrides.set {
        let name = name.strip_prefix("params.").unwrap_or(name);
        if !known_names.contains(&name) && !is_key_path(name, &known_names) {
            let hint =
                if known_names.is_empty() { "the job declares no `params`".into() } else { did_you_mean(name, &known_names) };
            reader
                .error(SourceSpan::default(), "params", format!("--set {name}: `{name}` is not a declared parameter"))
                .set_hint(hint);
        }
    }
}

/// Parses a parameter that is not declared in a job file, inferring its type from the value.
pub fn parse_query_param(name: &str, text: &str) -> Result<JobParam, String> {
    if name == NOW {
        return Err("`now` is a built-in parameter that holds the time of the query".to_owned());
    }
    if identifier_len(name) != name.len() {
        return Err(format!(
            "`{}` is not a valid parameter name: use letters, digits and underscores, not starting with a digit",
            shorten(name)
        ));
    }
    infer_param(resolve_scalar(text), text)
}

/// Infers a parameter's type from its value.
fn infer_param(value: YamlScalar, text: &str) -> Result<JobParam, String> {
    match value {
        YamlScalar::Null => Ok(JobParam::Text(String::new())),
        YamlScalar::Bool(b) => Ok(JobParam::Bool(b)),
        YamlScalar::Int(i) => i64::try_from(i).map(JobParam::Int).map_err(|_| format!("{i} does not fit in a 64-bit integer")),
        YamlScalar::Float(f) if f.is_finite() => Ok(JobParam::Float(f)),
        YamlScalar::Float(_) => Err(format!("`{text}` is not a finite number")),
        YamlScalar::Text(text) => parse_temporal(&text).unwrap_or(Ok(JobParam::Text(text))),
    }
}

/// Parses a date or timestamp. Returns `None` if the string does not look like one.
fn parse_temporal(text: &str) -> Option<Result<JobParam, String>> {
    let bytes = text.as_bytes();
    // Match the first 10 bytes against `YYYY-MM-DD`.
    let looks_like_date = bytes.len() >= 10
        && bytes[..10].iter().enumerate().all(|(i, b)| match i {
            4 | 7 => *b == b'-',
            _ => b.is_ascii_digit(),
        });
    let looks_like_date = looks_like_date && matches!(bytes.get(10), None | Some(b'T' | b't' | b' '));
    // A value such as `2026-10-01 and more` is a plain string.
    if !looks_like_date || (bytes.len() > 10 && !bytes.get(11).is_some_and(u8::is_ascii_digit)) {
        return None;
    }
    if bytes.len() == 10 {
        let date = NaiveDate::parse_from_str(text, "%Y-%m-%d");
        return Some(date.map(|_| JobParam::Date(text.to_owned())).map_err(|_| format!("`{text}` is not a valid date")));
    }
    let utc = parse_timestamp(text).map(|t| JobParam::Timestamp(t.to_rfc3339_opts(SecondsFormat::AutoSi, /* use_z */ true)));
    Some(utc.ok_or_else(|| format!("`{}` is not an ISO date and time", shorten(text))))
}

/// Parses a date or timestamp into nanoseconds since the Unix epoch.
pub fn parse_instant(text: &str) -> Option<i64> {
    let midnight = || NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()?.and_hms_opt(0, 0, 0).map(|time| time.and_utc());
    parse_timestamp(text).or_else(midnight)?.timestamp_nanos_opt()
}

/// Parses an ISO 8601 date and time. Without an offset, it is interpreted as UTC.
fn parse_timestamp(text: &str) -> Option<DateTime<Utc>> {
    let text = text.replacen(['t', ' '], "T", 1).replace('z', "Z");
    for format in ["%Y-%m-%dT%H:%M:%S%.f%:z", "%Y-%m-%dT%H:%M%:z"] {
        let with_offset = text.strip_suffix('Z').map_or_else(|| text.clone(), |t| format!("{t}+00:00"));
        if let Ok(t) = DateTime::<FixedOffset>::parse_from_str(&with_offset, format) {
            return Some(t.with_timezone(&Utc));
        }
    }
    ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M"]
        .iter()
        .find_map(|format| NaiveDateTime::parse_from_str(&text, format).ok())
        .map(|t| t.and_utc())
}

/// Parses `text` as the type of the `declared` parameter.
fn parse_as_declared_type(text: &str, declared: &JobParam) -> Option<JobParam> {
    let param = infer_param(resolve_scalar(text), text).ok()?;
    match (declared, param) {
        (JobParam::Text(_), _) => Some(JobParam::Text(text.to_owned())),
        (JobParam::Float(_), JobParam::Int(i)) => Some(JobParam::Float(i as f64)),
        (JobParam::Bool(_), p @ JobParam::Bool(_))
        | (JobParam::Int(_), p @ JobParam::Int(_))
        | (JobParam::Float(_), p @ JobParam::Float(_))
        | (JobParam::Date(_), p @ JobParam::Date(_))
        | (JobParam::Timestamp(_), p @ JobParam::Timestamp(_)) => Some(p),
        _ => None,
    }
}

fn describe_type(param: &JobParam) -> &'static str {
    match param {
        JobParam::Bool(_) => "true or false",
        JobParam::Int(_) => "an integer",
        JobParam::Float(_) => "a number",
        JobParam::Date(_) => "a date (YYYY-MM-DD)",
        JobParam::Timestamp(_) => "a date and time (YYYY-MM-DDTHH:MM:SSZ)",
        JobParam::Text(_) => "a string",
    }
}

/// Returns whether a parameter name suggests a password, token or key.
fn looks_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_secret_word =
        |p: &str| matches!(p, "password" | "passwd" | "secret" | "secrets" | "credential" | "credentials" | "token" | "apikey");
    name.split('_').any(is_secret_word) || ["api_key", "access_key", "private_key"].iter().any(|k| name.ends_with(k))
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let value = json!({"type": ["boolean", "number", "string"]});
    json!({
        "type": "object",
        "description": "Job parameters, which --set can override. `$name` is substituted in strings and bound as a parameter in SQL",
        "propertyNames": {"pattern": "^[A-Za-z_][A-Za-z0-9_]*$", "not": {"const": NOW}},
        "additionalProperties": {"anyOf": [value, {
            "type": "object",
            "properties": {"env": {"type": "string"}, "default": value},
            "required": ["env"],
            "additionalProperties": false
        }]}
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn types_are_inferred_from_values() {
        let read = |text: &str| infer_param(resolve_scalar(text), text).unwrap();
        assert_eq!(read("2026-10-01"), JobParam::Date("2026-10-01".into()));
        assert_eq!(read("2026-10-01T12:30:00+02:00"), JobParam::Timestamp("2026-10-01T10:30:00Z".into()));
        assert_eq!(read("2026-10-01 12:30"), JobParam::Timestamp("2026-10-01T12:30:00Z".into()));
        assert_eq!(read("2026-10-01T12:30:00.25Z"), JobParam::Timestamp("2026-10-01T12:30:00.250Z".into()));
        assert_eq!(read("2026-10-01 report"), JobParam::Text("2026-10-01 report".into()));
        assert_eq!(read("7"), JobParam::Int(7));
        assert_eq!(read("1e-3"), JobParam::Float(0.001));
        assert_eq!(read("yes"), JobParam::Text("yes".into()));
        assert!(infer_param(resolve_scalar("2026-02-30"), "2026-02-30").is_err());
        assert!(infer_param(resolve_scalar("2026-10-01T25:00"), "2026-10-01T25:00").is_err());
    }

    #[test]
    fn placeholders_are_found_outside_of_strings_and_comments() {
        let sql = "SELECT '$a', \"$b\", $c -- $d\n/* $e */ WHERE x < $f_1 AND $$ $g $$ AND ${h}";
        assert_eq!(placeholders(sql), ["c", "f_1", "{h"]);
    }

    #[test]
    fn substitution_keeps_the_type_of_a_lone_placeholder() {
        let mut params = ParamScope::default();
        params.declared.insert("n".into(), JobParam::Int(3));
        assert_eq!(params.substitute("$n").unwrap(), YamlScalar::Int(3));
        assert_eq!(params.substitute("a/$n/${n}b $$n 5$").unwrap(), YamlScalar::Text("a/3/3b $n 5$".into()));
        assert!(params.substitute("$m").is_err());
        assert!(params.substitute("${n").is_err());
    }
}
