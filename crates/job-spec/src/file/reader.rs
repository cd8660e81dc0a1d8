//! [`JobFileReader`], the typed accessors with which the section parsers read the YAML tree of a job file.
//!
//! An accessor records an error with its location and returns `None` instead of stopping, so that one pass reports all
//! errors. A `path` argument is the key path of the node, such as `features[1].one_hot.columns`, unless stated
//! otherwise.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::suggest::closest_name;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::SqlDialect;

use super::key_aliases::standard_key;
use super::substitution::{ParamScope, is_url};
use super::suggest::{did_you_mean, normalize_name};
use super::yaml::{YamlEntry, YamlNode, YamlScalar, YamlScalarStyle, YamlValue, describe_scalar, resolve_scalar, shorten};
use super::{JobDiagnostic, JobOverrides, SourceSpan, SpanMap};
use crate::features::step::ParsedArguments;

/// The keys that a YAML map may contain.
pub struct MapGrammar {
    /// Description of the map, for messages.
    pub description: &'static str,
    /// Supported keys, by their standard names. Their deprecated names are in [`super::key_aliases`].
    pub keys: &'static [&'static str],
    /// Supported keys that are not documented or suggested.
    pub hidden: &'static [&'static str],
    /// Reserved keys, which this build rejects as not supported yet.
    pub reserved: &'static [&'static str],
    /// Key names from other tools, each with the hint to show.
    pub migration_hints: &'static [(&'static str, &'static str)],
}

/// A map whose keys have been validated. Keys are looked up by their standard names.
pub struct MapFields<'n> {
    /// Key path of the map.
    pub path: String,
    /// The location to report if a key is missing.
    pub span: SourceSpan,
    /// Whether a key was rejected. If so, callers should not also report missing keys, since it may be a misspelling of
    /// one.
    pub has_rejected_key: bool,
    entries: BTreeMap<&'n str, &'n YamlEntry>,
}

impl<'n> MapFields<'n> {
    /// Returns the value of a key, if it is present and was not rejected.
    pub fn get(&self, key: &str) -> Option<&'n YamlNode> {
        self.entries.get(key).map(|e| &e.value)
    }

    /// Returns the entry of a key, which includes the key's location.
    pub fn entry(&self, key: &str) -> Option<&'n YamlEntry> {
        self.entries.get(key).copied()
    }

    /// Returns the name that the file uses for a key, which may be a deprecated name.
    pub fn written_name<'k>(&'k self, key: &'k str) -> &'k str {
        self.entry(key).map_or(key, |entry| entry.key.as_str())
    }

    /// Returns the full path of a key, as the file spells it.
    pub fn path_of(&self, key: &str) -> String {
        join(&self.path, self.written_name(key))
    }
}

/// Appends a key to a key path.
pub fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// Returns the location for errors about an entry: the value if it is on the key's line, and otherwise the key.
fn entry_span(entry: &YamlEntry) -> SourceSpan {
    let prefer_key = match &entry.value.value {
        YamlValue::Scalar { style, text } => {
            *style == YamlScalarStyle::Block || (text.is_empty() && *style == YamlScalarStyle::Plain)
        }
        YamlValue::List(_) | YamlValue::Map(_) => false,
    };
    if prefer_key || entry.value.span.line != entry.span.line { entry.span } else { entry.value.span }
}

/// The parser state for one job file, including the diagnostics collected so far.
pub struct JobFileReader<'s> {
    /// The source text, without a byte order mark.
    text: &'s str,
    pub overrides: &'s JobOverrides,
    pub params: ParamScope,
    /// The dialect of the job's queries and expressions.
    pub dialect: SqlDialect,
    /// Whether the job has a `forecast` section, which extends the grammar of others.
    pub is_forecast: bool,
    /// The first pool that the job, a function or a table has named.
    pub pool: Option<String>,
    /// The errors found so far.
    pub diagnostics: Vec<JobDiagnostic>,
    /// Notes that do not prevent the job from running, such as the use of an alias.
    pub notes: Vec<JobDiagnostic>,
    pub spans: SpanMap,
    /// The parsed arguments of each feature step, by key path. A hyperparameter search overrides some of them.
    pub steps: BTreeMap<String, ParsedArguments>,
}

impl<'s> JobFileReader<'s> {
    pub fn new(text: &'s str, overrides: &'s JobOverrides) -> Self {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        Self {
            text,
            overrides,
            params: ParamScope::default(),
            dialect: SqlDialect::default(),
            is_forecast: false,
            pool: None,
            diagnostics: Vec::new(),
            notes: Vec::new(),
            spans: SpanMap::default(),
            steps: BTreeMap::new(),
        }
    }

    /// Records a note, such as the use of an alias.
    pub fn note(&mut self, span: SourceSpan, path: &str, message: impl Into<String>) {
        self.notes.push(JobDiagnostic::new(span, path, message));
    }

    /// Records an error and returns it, so that the caller can add a hint.
    pub fn error(&mut self, span: SourceSpan, path: &str, message: impl Into<String>) -> &mut JobDiagnostic {
        self.diagnostics.push(JobDiagnostic::new(span, path, message));
        self.diagnostics.last_mut().expect("pushed on the line above")
    }

    /// Records an error at a key path that has already been parsed.
    pub fn error_at(&mut self, path: &str, message: impl Into<String>) -> &mut JobDiagnostic {
        self.error(self.spans.nearest(path).unwrap_or_default(), path, message)
    }

    /// Returns the location for errors about a path.
    pub fn span_of(&self, path: &str, node: &YamlNode) -> SourceSpan {
        self.spans.get(path).unwrap_or(node.span)
    }

    /// Records that a value has the wrong shape or type.
    pub fn report_expected(&mut self, node: &YamlNode, path: &str, expectation: &str) -> &mut JobDiagnostic {
        let span = self.span_of(path, node);
        let subject = if path.is_empty() { "the job".to_owned() } else { format!("`{path}`") };
        let message = format!("{subject} must be {expectation}, found {}", node.describe());
        self.error(span, path, message)
    }

    /// Records that a required key is missing.
    pub fn report_missing(&mut self, fields: &MapFields<'_>, key: &str) -> &mut JobDiagnostic {
        let path = fields.path_of(key);
        self.error(fields.span, &path, format!("`{path}` is missing"))
    }

    /// Records that a reserved feature is not supported yet.
    pub fn not_supported_yet(&mut self, span: SourceSpan, path: &str, feature: &str) -> &mut JobDiagnostic {
        self.error(span, path, format!("{feature} is not supported yet"))
    }

    /// Validates a map against a grammar. Unknown keys and keys without a value are reported and omitted from the
    /// result.
    pub fn fields<'n>(&mut self, node: &'n YamlNode, path: &str, grammar: &MapGrammar) -> Option<MapFields<'n>> {
        let YamlValue::Map(entries) = &node.value else {
            self.report_expected(node, path, "a map (`key: value`)");
            return None;
        };
        let span = self.span_of(path, node);
        let mut fields = MapFields { path: path.to_owned(), span, has_rejected_key: false, entries: BTreeMap::new() };
        for (i, entry) in entries.iter().enumerate() {
            let key_path = join(path, &entry.key);
            let key = standard_key(path, &entry.key);
            if key != entry.key && node.entry(key).is_some() {
                self.error(entry.span, &key_path, format!("`{}` is a deprecated name of `{key}`, and both are set", entry.key))
                    .set_hint(format!("keep only `{key}`"));
                continue;
            }
            self.spans.insert(&key_path, entry_span(entry));
            // Top-level keys that start with `x-` are ignored, so that they can hold YAML anchors.
            if path.is_empty() && entry.key.starts_with("x-") {
                continue;
            }
            if !grammar.keys.contains(&key) && !grammar.hidden.contains(&key) {
                fields.has_rejected_key = true;
                self.reject_key(entries, i, &key_path, grammar);
            } else if entry.value.is_null() {
                fields.has_rejected_key = true;
                self.report_missing_value(entries, i, &key_path);
            } else {
                fields.entries.insert(key, entry);
            }
        }
        Some(fields)
    }

    /// Records an error for the reserved or unknown key of entry `i`.
    fn reject_key(&mut self, entries: &[YamlEntry], i: usize, key_path: &str, grammar: &MapGrammar) {
        let entry = &entries[i];
        let key = shorten(&entry.key);
        if grammar.reserved.contains(&entry.key.as_str()) {
            self.not_supported_yet(entry.span, key_path, &format!("`{key}`"));
            return;
        }
        if entry.value.is_null() && self.report_split_expression(entries, i, key_path) {
            return;
        }
        let migration_hint = grammar.migration_hints.iter().find(|(name, _)| normalize_name(name) == normalize_name(&entry.key));
        let known_keys: Vec<&str> = grammar.keys.iter().chain(grammar.reserved).copied().collect();
        let hint = match migration_hint {
            Some((_, advice)) => (*advice).to_owned(),
            None => match closest_name(&entry.key, known_keys) {
                Some(candidate) => format!("did you mean `{candidate}`?"),
                None => format!("valid keys for {}: {}", grammar.description, grammar.keys.join(", ")),
            },
        };
        self.error(entry.span, key_path, format!("unknown key `{key}`")).set_hint(hint);
    }

    /// Records that a key has no value.
    pub fn report_missing_value(&mut self, entries: &[YamlEntry], i: usize, key_path: &str) {
        if self.report_split_expression(entries, i, key_path) {
            return;
        }
        let span = entries[i].span;
        self.error(span, key_path, format!("`{}` has no value", shorten(&entries[i].key)))
            .set_hint("add a value, or remove the key");
    }

    /// Detects an unquoted expression that YAML split at a comma, and returns whether entry `i` is a piece of one.
    ///
    /// YAML parses `{x: ln(1 + a, 2)}` as the value `ln(1 + a` and the key `2)`, and splits `{sql: SELECT a, b}` in the
    /// same way. The error is reported once, at the first piece after the comma.
    fn report_split_expression(&mut self, entries: &[YamlEntry], i: usize, key_path: &str) -> bool {
        let Some(start) = entries[..i].iter().rposition(|e| !e.value.is_null()) else { return false };
        let YamlValue::Scalar { text, style: YamlScalarStyle::Plain } = &entries[start].value.value else { return false };
        let paren_balance = |s: &str| s.matches('(').count() as i64 - s.matches(')').count() as i64;
        let is_sql = matches!(entries[start].key.as_str(), "sql" | "where" | "prepare");
        // Outside SQL keys, only unbalanced parentheses indicate a split expression.
        if !is_sql && paren_balance(text) <= 0 && paren_balance(&entries[i].key) >= 0 {
            return false;
        }
        // The error was already reported at an earlier piece.
        if start + 1 < i {
            return true;
        }
        let rest = entries[i..].iter().take_while(|e| e.value.is_null());
        let pieces: Vec<String> = rest.map(|e| shorten(&e.key)).collect();
        let hint = format!("quote the whole expression: {}: \"{text}, {}\"", shorten(&entries[start].key), pieces.join(", "));
        let key = shorten(&entries[i].key);
        self.error(entries[i].span, key_path, format!("`{key}` looks like the rest of a value that was cut at a comma"))
            .set_hint(hint);
        true
    }

    /// Returns the entries of a map with user-defined keys, such as table, column or parameter names.
    pub fn entries<'n>(&mut self, node: &'n YamlNode, path: &str) -> Option<&'n [YamlEntry]> {
        let YamlValue::Map(entries) = &node.value else {
            self.report_expected(node, path, "a map (`name: value`)");
            return None;
        };
        for (i, entry) in entries.iter().enumerate() {
            let key_path = join(path, &entry.key);
            self.spans.insert(&key_path, entry_span(entry));
            if entry.value.is_null() {
                self.report_missing_value(entries, i, &key_path);
            }
        }
        Some(entries)
    }

    /// Reads a scalar and substitutes `$name`. A value that consists only of `$name` takes the parameter's type.
    pub fn scalar(&mut self, node: &YamlNode, path: &str) -> Option<YamlScalar> {
        match &node.value {
            YamlValue::Scalar { text, style } => {
                let literal =
                    if *style == YamlScalarStyle::Plain { resolve_scalar(text) } else { YamlScalar::Text(text.clone()) };
                let YamlScalar::Text(text) = literal else { return Some(literal) };
                match self.params.substitute(&text) {
                    Ok(value) => Some(value),
                    Err((message, hint)) => {
                        let span = self.span_of(path, node);
                        self.error(span, path, message).set_hint(hint);
                        None
                    }
                }
            }
            YamlValue::List(_) | YamlValue::Map(_) => {
                self.report_expected(node, path, "a single value");
                None
            }
        }
    }

    /// Reads a string. Numbers and booleans must be quoted or come from a parameter.
    pub fn text(&mut self, node: &YamlNode, path: &str) -> Option<String> {
        let YamlValue::Scalar { text, style } = &node.value else {
            self.report_expected(node, path, "a string");
            return None;
        };
        if *style == YamlScalarStyle::Plain && !matches!(resolve_scalar(text), YamlScalar::Text(_)) {
            let error = self.report_expected(node, path, "a string");
            if !node.is_null() {
                error.set_hint(format!("quote it: \"{text}\""));
            }
            return None;
        }
        match self.scalar(node, path)? {
            YamlScalar::Text(text) => Some(text),
            YamlScalar::Null => None,
            YamlScalar::Bool(b) => Some(b.to_string()),
            YamlScalar::Int(i) => Some(i.to_string()),
            YamlScalar::Float(f) => Some(f.to_string()),
        }
    }

    /// Reads a non-empty string.
    pub fn name(&mut self, node: &YamlNode, path: &str) -> Option<String> {
        let text = self.text(node, path)?;
        if text.trim().is_empty() {
            let span = self.span_of(path, node);
            self.error(span, path, format!("`{path}` is empty"));
            return None;
        }
        Some(text)
    }

    /// Reads the path of an output directory, escaping parameters that are the value of a partition directory.
    pub fn output_path(&mut self, node: &YamlNode, path: &str) -> Option<String> {
        // This records every error that the substitution can have.
        let unescaped = self.name(node, path)?;
        let YamlValue::Scalar { text, .. } = &node.value else { return Some(unescaped) };
        match self.params.substitute_in_path(text) {
            Ok(YamlScalar::Text(escaped)) => Some(escaped),
            _ => Some(unescaped),
        }
    }

    /// Reads SQL without substituting parameters, and checks that each `$name` is declared.
    pub fn sql(&mut self, node: &YamlNode, path: &str) -> Option<String> {
        let sql = SqlQuery::from_input(self.sql_text(node, path)?, self.dialect);
        self.report_placeholders(node, path, self.params.placeholder_errors(&sql));
        Some(sql.encode())
    }

    /// Reads the query of a database, to which the job's dialect does not apply.
    pub fn foreign_sql(&mut self, node: &YamlNode, path: &str) -> Option<String> {
        let sql = self.sql_text(node, path)?;
        self.report_placeholders(node, path, self.params.foreign_placeholder_errors(sql));
        Some(sql.to_owned())
    }

    fn sql_text<'n>(&mut self, node: &'n YamlNode, path: &str) -> Option<&'n str> {
        let YamlValue::Scalar { text, style } = &node.value else {
            self.report_expected(node, path, "a SQL string");
            return None;
        };
        // `1` and `true` are valid expressions, so unquoted numbers and booleans are accepted here.
        if text.trim().is_empty() {
            let span = self.span_of(path, node);
            self.error(span, path, format!("`{path}` is empty"));
            return None;
        }
        if *style == YamlScalarStyle::Plain && matches!(resolve_scalar(text), YamlScalar::Null) {
            self.report_expected(node, path, "a SQL string");
            return None;
        }
        Some(text.trim())
    }

    fn report_placeholders(&mut self, node: &YamlNode, path: &str, errors: Vec<(String, String, String)>) {
        for (name, message, hint) in errors {
            let span = self.locate(node, &name).unwrap_or_else(|| self.span_of(path, node));
            self.error(span, path, message).set_hint(hint);
        }
    }

    /// Finds the source location of a substring of a scalar.
    fn locate(&self, node: &YamlNode, needle: &str) -> Option<SourceSpan> {
        let byte_offset = |index: usize| self.text.char_indices().nth(index).map_or(self.text.len(), |(b, _)| b);
        // The node's range is in characters, so convert it to byte offsets.
        let start = byte_offset(node.range.0);
        let end = byte_offset(node.range.1).max(start);
        let ends_at_word_boundary = |offset: usize| {
            let next = self.text[offset + needle.len()..].chars().next();
            !next.is_some_and(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        let offset =
            self.text[start..end].match_indices(needle).map(|(i, _)| start + i).find(|offset| ends_at_word_boundary(*offset))?;
        let prefix = &self.text[..offset];
        let column = prefix.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        Some(SourceSpan { line: prefix.matches('\n').count() + 1, column, width: needle.chars().count() })
    }

    /// Reads a boolean.
    pub fn boolean(&mut self, node: &YamlNode, path: &str) -> Option<bool> {
        match self.scalar(node, path)? {
            YamlScalar::Bool(b) => Some(b),
            YamlScalar::Text(t) if matches!(t.to_lowercase().as_str(), "yes" | "on" | "no" | "off") => {
                let replacement = if matches!(t.to_lowercase().as_str(), "yes" | "on") { "true" } else { "false" };
                self.report_expected(node, path, "true or false")
                    .set_hint(format!("`{t}` is a string in YAML 1.2: write `{replacement}`"));
                None
            }
            other => {
                self.invalid_value(node, path, "true or false", &other);
                None
            }
        }
    }

    /// Reads an integer within inclusive bounds.
    pub fn integer(&mut self, node: &YamlNode, path: &str, min: i128, max: i128) -> Option<i128> {
        let expectation = format!("an integer from {min} to {max}");
        match self.scalar(node, path)? {
            YamlScalar::Int(i) if (min..=max).contains(&i) => Some(i),
            other => {
                self.invalid_value(node, path, &expectation, &other);
                None
            }
        }
    }

    /// Reads a finite number.
    pub fn number(&mut self, node: &YamlNode, path: &str) -> Option<f64> {
        match self.scalar(node, path)? {
            YamlScalar::Int(i) => Some(i as f64),
            YamlScalar::Float(f) if f.is_finite() => Some(f),
            other => {
                self.invalid_value(node, path, "a finite number", &other);
                None
            }
        }
    }

    /// Records that a scalar is invalid, showing its value after substitution.
    pub fn invalid_value(&mut self, node: &YamlNode, path: &str, expectation: &str, value: &YamlScalar) -> &mut JobDiagnostic {
        let span = self.span_of(path, node);
        self.error(span, path, format!("`{path}` must be {expectation}, found {}", describe_scalar(value)))
    }

    /// Reads one of the `allowed` keywords. The `reserved` keywords are rejected as not supported yet.
    pub fn keyword(&mut self, node: &YamlNode, path: &str, allowed: &[&'static str], reserved: &[&str]) -> Option<&'static str> {
        let word = self.text(node, path)?;
        let keyword = allowed.iter().find(|k| **k == word).copied();
        if keyword.is_none() {
            let span = self.span_of(path, node);
            if reserved.contains(&word.as_str()) {
                self.not_supported_yet(span, path, &format!("`{word}`"));
            } else {
                let hint = did_you_mean(&word, allowed);
                self.error(span, path, format!("`{path}` cannot be `{}`", shorten(&word))).set_hint(hint);
            }
        }
        keyword
    }

    /// Returns the items of a list with their paths. Any other node is treated as a single item.
    pub fn items<'n>(&mut self, node: &'n YamlNode, path: &str) -> Vec<(String, &'n YamlNode)> {
        match &node.value {
            YamlValue::List(items) => {
                let items: Vec<_> = items.iter().enumerate().map(|(i, n)| (format!("{path}[{i}]"), n)).collect();
                for (key_path, item) in &items {
                    self.spans.insert(key_path, item.span);
                }
                items
            }
            YamlValue::Scalar { .. } | YamlValue::Map(_) => vec![(path.to_owned(), node)],
        }
    }

    /// Reads one name or a non-empty list of distinct names, such as columns or metrics.
    pub fn names(&mut self, node: &YamlNode, path: &str) -> Option<Vec<String>> {
        let items = self.items(node, path);
        if items.is_empty() {
            let span = self.span_of(path, node);
            self.error(span, path, format!("`{path}` is empty")).set_hint("list at least one, or remove the key");
            return None;
        }
        let mut names: Vec<String> = Vec::new();
        let mut valid = true;
        for (key_path, item) in items {
            match self.name(item, &key_path) {
                Some(name) if names.contains(&name) => {
                    let span = self.span_of(&key_path, item);
                    self.error(span, &key_path, format!("`{name}` is listed twice"));
                    valid = false;
                }
                Some(name) => names.push(name),
                None => valid = false,
            }
        }
        valid.then_some(names)
    }

    /// Reads any value as JSON.
    pub fn json(&mut self, node: &YamlNode, path: &str) -> Option<Value> {
        match &node.value {
            YamlValue::Scalar { .. } => {
                let value = self.scalar(node, path)?;
                self.json_scalar(node, path, &value)
            }
            YamlValue::List(_) => {
                let items = self.items(node, path);
                // Read every item before failing, so that all errors are recorded.
                let values: Vec<_> = items.into_iter().map(|(key_path, n)| self.json(n, &key_path)).collect();
                values.into_iter().collect::<Option<Vec<_>>>().map(Value::Array)
            }
            YamlValue::Map(_) => {
                let entries = self.entries(node, path)?;
                let values: Vec<_> =
                    entries.iter().map(|e| Some((e.key.clone(), self.json(&e.value, &join(path, &e.key))?))).collect();
                values.into_iter().collect::<Option<serde_json::Map<_, _>>>().map(Value::Object)
            }
        }
    }

    /// Reads a value that a program writes, and that therefore needs no hints.
    pub fn deserialize<T: serde::de::DeserializeOwned>(&mut self, node: &YamlNode, path: &str) -> Option<T> {
        let parsed = serde_json::from_slice(self.json(node, path)?.to_string().as_bytes());
        if let Err(error) = &parsed {
            self.error_at(path, format!("`{path}` is invalid: {error}"));
        }
        parsed.ok()
    }

    fn json_scalar(&mut self, node: &YamlNode, path: &str, value: &YamlScalar) -> Option<Value> {
        let json_value = match value {
            YamlScalar::Null => None,
            YamlScalar::Bool(b) => Some(Value::Bool(*b)),
            YamlScalar::Text(t) => Some(Value::String(t.clone())),
            YamlScalar::Int(i) => i64::try_from(*i).map(Value::from).or_else(|_| u64::try_from(*i).map(Value::from)).ok(),
            YamlScalar::Float(f) => serde_json::Number::from_f64(*f).map(Value::Number),
        };
        if json_value.is_none() {
            self.invalid_value(node, path, "a string, a boolean or a finite 64-bit number", value);
        }
        json_value
    }

    /// Makes a file system path absolute and resolves `..` lexically. URLs are unchanged. Access control is applied to
    /// the result elsewhere.
    pub fn absolute_path(&self, path: &str) -> String {
        if is_url(path) {
            return path.to_owned();
        }
        let relative = path.strip_prefix("./").unwrap_or(path);
        resolve_parent_components(&self.overrides.base_dir.join(relative).to_string_lossy())
    }
}

/// Resolves `..` lexically by removing the preceding component. A path cannot go above the root.
fn resolve_parent_components(path: &str) -> String {
    if !path.split('/').any(|name| name == "..") {
        return path.to_owned();
    }
    let mut components: Vec<&str> = Vec::new();
    for name in path.split('/').filter(|name| !matches!(*name, "" | ".")) {
        match name {
            ".." => drop(components.pop()),
            name => components.push(name),
        }
    }
    let trailing_slash = if path.ends_with('/') && !components.is_empty() { "/" } else { "" };
    format!("/{}{trailing_slash}", components.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_components_are_resolved_lexically() {
        assert_eq!(resolve_parent_components("/jobs/a/../data/x.csv"), "/jobs/data/x.csv");
        assert_eq!(resolve_parent_components("/jobs/a/../../../../etc/passwd"), "/etc/passwd");
        assert_eq!(resolve_parent_components("/jobs/./a/../data/"), "/jobs/data/");
        assert_eq!(resolve_parent_components("/jobs/.."), "/");
        assert_eq!(resolve_parent_components("/jobs/..a/b..//c"), "/jobs/..a/b..//c");
        assert_eq!(resolve_parent_components("C/no"), "C/no");
    }
}
