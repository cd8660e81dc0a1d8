//! Job parameters: the `params` section.
//!
//! A parameter's type is inferred from its value, and `--set` can override the value.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, SecondsFormat, Utc};
use serde_json::{Value, json};
use sheaf_table_spec::JobParam;

use super::SourceSpan;
use super::overrides::is_key_path;
use super::reader::{JobFileReader, MapGrammar, join};
use super::substitution::{NOW, identifier_len};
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
}
