//! Parameter substitution: replaces `$name` in the strings of a job file.
//!
//! In SQL, placeholders are only checked here, and are bound when the query is planned.

use std::collections::BTreeMap;

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::scanner::list_foreign_parameters;
use sheaf_sql_syntax::statement::parse_tree;
use sheaf_sql_syntax::tree::NodeKind;
use sheaf_table_spec::{JobParam, SqlDialect};

use super::suggest::did_you_mean;
use super::yaml::{YamlScalar, shorten};

/// The name of the built-in parameter that holds the submission time.
pub const NOW: &str = "now";

/// Declared parameters and `$now`.
#[derive(Debug, Default)]
pub struct ParamScope {
    pub declared: BTreeMap<String, JobParam>,
    /// Parameters whose declaration had an error. Using them does not cause another error.
    pub invalid_names: Vec<String>,
    /// The value of `$now`, in RFC 3339 format.
    pub now: String,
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
    pub fn placeholder_errors(&self, sql: &SqlQuery) -> Vec<(String, String, String)> {
        let tree = parse_tree(sql);
        let mut parameters: Vec<_> = tree.iter().flat_map(|tree| tree.find(NodeKind::Parameter)).collect();
        parameters.sort_by_key(|parameter| parameter.span.start);

        let mut errors = Vec::new();
        for parameter in parameters {
            let name = parameter.name();
            let text = parameter.text(sql.text());
            if text.starts_with("${") && sql.dialect() == SqlDialect::Sheaf {
                let hint = format!("write `${name}` in SQL; the value is bound as a parameter, not substituted as text");
                errors.push((format!("${{{name}"), format!("`{text}` is not valid in SQL"), hint));
            } else if let Some((message, hint)) = self.undeclared_error(name).filter(|_| text.starts_with('$')) {
                errors.push((format!("${name}"), message, hint));
            }
        }
        errors.dedup();
        errors
    }

    /// Like [`Self::placeholder_errors`], for the query of a database, whose syntax is unknown.
    pub fn foreign_placeholder_errors(&self, sql: &str) -> Vec<(String, String, String)> {
        let check = |text: &str| self.undeclared_error(&text[1..]).map(|(message, hint)| (text.to_owned(), message, hint));
        let mut errors: Vec<_> = list_foreign_parameters(sql).filter_map(|parameter| check(parameter.text)).collect();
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
pub fn identifier_len(text: &str) -> usize {
    if !text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        return 0;
    }
    text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(text.len())
}

/// Returns whether the path starts with `scheme://`.
pub fn is_url(path: &str) -> bool {
    path.split_once("://").is_some_and(|(scheme, _)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '.' | '-'))
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn placeholders_are_found_outside_of_strings_and_comments() {
        let sql = "SELECT '$a', \"$b\", $c -- $d\n/* $e */ WHERE x < $f_1 AND $$ $g $$ AND ${h}";
        let errors = ParamScope::default().placeholder_errors(&SqlQuery::plain(sql));
        assert_eq!(errors.iter().map(|(text, ..)| text).collect::<Vec<_>>(), ["$c", "$f_1", "${h"]);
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
