//! Schema inference for one JSON document, as in `schema_of_json`.

use std::collections::BTreeMap;

use sheaf_table_spec::SqlDialect;

use super::document::{JsonSyntax, JsonValue};

/// The deepest document that has a schema.
const MAX_DEPTH: usize = 50;

#[derive(Default, PartialEq)]
enum InferredType {
    #[default]
    Null,
    Named(&'static str),
    /// An integer of this many digits that exceeds BIGINT.
    Decimal(usize),
    Array(Box<InferredType>),
    Struct(BTreeMap<String, InferredType>),
}

/// Returns the type of a document as DDL, or `None` if it is malformed, is too deep or repeats a key.
pub(crate) fn infer_schema(text: &str) -> Option<String> {
    let inferred = infer(&JsonValue::parse(text, JsonSyntax::NonFiniteNumbers)?, 0)?;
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
