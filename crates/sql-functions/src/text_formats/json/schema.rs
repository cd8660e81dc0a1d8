//! Schema inference for JSON: of one document, as in `schema_of_json`, and of the records of files.

use std::collections::BTreeMap;

use datafusion::common::{Result, exec_err};
use sheaf_table_spec::SqlDialect;

use super::document::{JsonSyntax, JsonValue, write_key};

/// The deepest document that has a schema.
const MAX_DEPTH: usize = 50;

/// The type of the JSON values that have been seen so far.
#[derive(Default, PartialEq)]
pub enum InferredType {
    /// No value, or only nulls.
    #[default]
    Null,
    /// A type without parameters, by its name in Spark.
    Named(&'static str),
    /// An integer of this many digits that exceeds BIGINT.
    Decimal(usize),
    /// An array, with the type of its elements.
    Array(Box<InferredType>),
    /// An object, with the types of its fields.
    Struct(BTreeMap<String, InferredType>),
}

/// Returns the type of a document as DDL, or `None` if it is malformed, is too deep or repeats a key.
pub fn infer_schema(text: &str) -> Option<String> {
    let inferred = infer(&JsonValue::parse(text, JsonSyntax::NON_FINITE)?, 0)?;
    inferred.print().or_else(|| matches!(inferred, InferredType::Struct(_)).then(|| "STRUCT<>".to_owned()))
}

fn infer(value: &JsonValue<'_>, depth: usize) -> Option<InferredType> {
    use InferredType as T;
    Some(match value {
        _ if depth > MAX_DEPTH => return None,
        JsonValue::Null => T::Null,
        JsonValue::String(text) if text.is_empty() => T::Null,
        JsonValue::String(_) => T::Named("STRING"),
        JsonValue::Boolean(_) => T::Named("BOOLEAN"),
        JsonValue::Integer(digits) if digits.parse::<i64>().is_ok() => T::Named("BIGINT"),
        JsonValue::Integer(digits) if digits.trim_start_matches('-').len() <= 38 => {
            T::Decimal(digits.trim_start_matches('-').len())
        }
        JsonValue::Integer(_) | JsonValue::Float(..) => T::Named("DOUBLE"),
        JsonValue::Array(items) => {
            T::Array(Box::new(items.iter().try_fold(T::Null, |merged, item| Some(merged.merge(infer(item, depth + 1)?)))?))
        }
        JsonValue::Object(members) => {
            let fields = members.iter().map(|(key, member)| Some((key.to_string(), infer(member, depth + 1)?)));
            T::Struct(fields.collect::<Option<BTreeMap<_, _>>>().filter(|fields| fields.len() == members.len())?)
        }
    })
}

impl InferredType {
    /// Widens the type for the objects of a record. Returns `false` if the record is malformed, or has other values.
    pub(crate) fn observe(&mut self, record: &str, syntax: JsonSyntax) -> Result<bool> {
        let Some(document) = JsonValue::parse(record, syntax) else { return Ok(false) };
        let rows = if let JsonValue::Array(items) = &document { items.as_slice() } else { std::slice::from_ref(&document) };
        if !rows.iter().all(|row| matches!(row, JsonValue::Object(_))) {
            return Ok(false);
        }
        for row in rows {
            if self.covers(row) {
                continue;
            }
            let Some(found) = infer(row, 0) else {
                return exec_err!("the record `{record:.200}` repeats a key or is nested too deeply; pass a schema");
            };
            *self = std::mem::take(self).merge(found);
        }
        Ok(true)
    }

    /// Returns whether a value is known to leave the type as it is. Most do, and need no type of their own.
    fn covers(&self, value: &JsonValue<'_>) -> bool {
        match (self, value) {
            (_, JsonValue::Null)
            | (Self::Named("STRING"), _)
            | (Self::Named("BOOLEAN"), JsonValue::Boolean(_))
            | (Self::Named("DOUBLE"), JsonValue::Integer(_) | JsonValue::Float(..)) => true,
            (_, JsonValue::String(text)) => text.is_empty(),
            (Self::Named("BIGINT"), JsonValue::Integer(digits)) => digits.len() < 19 || digits.parse::<i64>().is_ok(),
            (Self::Array(item), JsonValue::Array(items)) => items.iter().all(|value| item.covers(value)),
            (Self::Struct(fields), JsonValue::Object(members)) => {
                members.iter().all(|(key, member)| fields.get(&**key).is_some_and(|field| field.covers(member)))
            }
            _ => false,
        }
    }

    pub(crate) fn add_string_field(&mut self, name: &str) {
        *self = std::mem::take(self).merge(Self::Struct(BTreeMap::from([(name.to_owned(), Self::Named("STRING"))])));
    }

    /// Returns a document for each leaf, which together have this type. Few distinct ones describe any number of files.
    pub(crate) fn list_examples(&self, has_only_strings: bool, omits_nulls: bool) -> Vec<String> {
        let example = match self {
            Self::Array(item) => {
                return item.list_examples(has_only_strings, omits_nulls).iter().map(|text| format!("[{text}]")).collect();
            }
            Self::Struct(fields) if !fields.is_empty() => {
                let mut examples = Vec::new();
                for (name, field) in fields {
                    let mut start = "{".to_owned();
                    write_key(name, &mut start);
                    examples
                        .extend(field.list_examples(has_only_strings, omits_nulls).iter().map(|text| format!("{start}{text}}}")));
                }
                return examples;
            }
            Self::Struct(_) => "{}",
            Self::Null if omits_nulls => return Vec::new(),
            Self::Null => "null",
            Self::Decimal(digits) if !has_only_strings => return vec!["9".repeat(*digits)],
            Self::Named("BOOLEAN") if !has_only_strings => "true",
            Self::Named("BIGINT") if !has_only_strings => "1",
            Self::Named("DOUBLE") if !has_only_strings => "0.5",
            Self::Named(_) | Self::Decimal(_) => "\"a\"",
        };
        vec![example.to_owned()]
    }

    /// Returns the common type of documents as DDL, if it is a struct with a field.
    pub(crate) fn merge_examples(examples: &[String]) -> Option<String> {
        let mut merged = Self::Null;
        for text in examples {
            merged = merged.merge(infer(&JsonValue::parse(text, JsonSyntax::STANDARD)?, 0)?);
        }
        merged.print().filter(|_| matches!(merged, Self::Struct(_)))
    }

    fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, known) | (known, Self::Null) => known,
            (Self::Array(left), Self::Array(right)) => Self::Array(Box::new(left.merge(*right))),
            (Self::Struct(mut left), Self::Struct(right)) => {
                for (name, field) in right {
                    let merged = left.remove(&name).unwrap_or_default().merge(field);
                    left.insert(name, merged);
                }
                Self::Struct(left)
            }
            (left, right) if left == right => left,
            (Self::Decimal(left), Self::Decimal(right)) => Self::Decimal(left.max(right)),
            (Self::Decimal(digits), Self::Named("BIGINT")) | (Self::Named("BIGINT"), Self::Decimal(digits)) => {
                Self::Decimal(digits.max(20))
            }
            (Self::Decimal(_) | Self::Named("BIGINT" | "DOUBLE"), Self::Decimal(_) | Self::Named("BIGINT" | "DOUBLE")) => {
                Self::Named("DOUBLE")
            }
            _ => Self::Named("STRING"),
        }
    }

    /// Returns `None` for a struct without fields and for an array of those, which Spark leaves out.
    fn print(&self) -> Option<String> {
        match self {
            Self::Null => Some("STRING".to_owned()),
            Self::Named(name) => Some((*name).to_owned()),
            Self::Decimal(digits) => Some(format!("DECIMAL({digits},0)")),
            Self::Array(item) => Some(format!("ARRAY<{}>", item.print()?)),
            Self::Struct(fields) => {
                let named = fields.iter().filter(|(name, _)| !name.is_empty());
                let fields: Vec<String> =
                    named.filter_map(|(name, field)| Some(format!("{}: {}", print_name(name), field.print()?))).collect();
                (!fields.is_empty()).then(|| format!("STRUCT<{}>", fields.join(", ")))
            }
        }
    }
}

fn print_name(name: &str) -> String {
    let is_plain = !name.starts_with(|c: char| c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_plain { name.to_owned() } else { SqlDialect::Spark.quote(name) }
}
