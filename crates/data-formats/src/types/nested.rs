//! Nested column types: the canonical form of lists, maps and structs, and their serialized names.
//!
//! Writers disagree on the names of list elements and map entries, on nullability and on offset widths. The canonical
//! form removes these differences. Its names are `list(utf8)`, `map(utf8, int64)` and `struct(age int64, "a b" utf8)`.
//!
//! Older models record struct columns as opaque, with lowercased field names: `struct("age": int64)`. The parser must
//! keep rejecting that spelling.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use sheaf_table_spec::quote_identifier;

use super::{list, name, parse_scalar, prepared_type, source_type};

/// The deepest nesting of lists, maps and structs. Serialized plans and Arrow IPC schemas have recursion limits.
pub const MAX_NESTING_DEPTH: usize = 12;

/// Returns the canonical type of a map.
pub(crate) fn map(key: DataType, value: DataType) -> DataType {
    let fields = vec![Field::new("key", key, false), Field::new("value", value, true)];
    DataType::Map(Arc::new(Field::new("entries", DataType::Struct(fields.into()), false)), /* sorted */ false)
}

/// Returns the key and value types of a map, given the field of its entries.
pub(crate) fn entry_types(entries: &Field) -> Option<(&DataType, &DataType)> {
    match entries.data_type() {
        DataType::Struct(fields) if fields.len() == 2 => Some((fields[0].data_type(), fields[1].data_type())),
        _ => None,
    }
}

/// Returns whether a type is a struct, a map, or a list that is not a vector of numbers.
pub fn is_composite(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => !matches!(item.data_type(), DataType::Int64 | DataType::Float32 | DataType::Float64),
        DataType::Struct(_) | DataType::Map(..) => true,
        _ => false,
    }
}

/// Returns whether a canonical type, or a type nested in it, satisfies `predicate`.
pub fn contains_type(data_type: &DataType, predicate: &dyn Fn(&DataType) -> bool) -> bool {
    predicate(data_type)
        || match data_type {
            DataType::List(item) => contains_type(item.data_type(), predicate),
            DataType::Struct(fields) => fields.iter().any(|field| contains_type(field.data_type(), predicate)),
            DataType::Map(entries, _) => {
                entry_types(entries).is_some_and(|(key, value)| contains_type(key, predicate) || contains_type(value, predicate))
            }
            _ => false,
        }
}

/// Returns a struct type, or `None` if it has no fields or two fields of one name.
fn checked_struct(fields: Vec<Field>) -> Option<DataType> {
    let distinct_names = fields.iter().map(Field::name).collect::<HashSet<_>>().len();
    if fields.is_empty() || distinct_names < fields.len() { None } else { Some(DataType::Struct(fields.into())) }
}

/// Returns the canonical form of a type that is nested in `depth` others, or `None` if any part of it is not supported.
pub(super) fn canonicalize(data_type: &DataType, is_prepared: bool, depth: usize) -> Option<DataType> {
    use DataType as T;
    if depth > MAX_NESTING_DEPTH {
        return None;
    }
    let child = |data_type: &DataType| canonicalize(data_type, is_prepared, depth + 1);
    match data_type {
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) => Some(list(match child(item.data_type())? {
            // A column that is a list of integers is a vector.
            integer if depth == 0 && integer.is_integer() && integer != T::UInt64 => T::Int64,
            other => other,
        })),
        T::Struct(fields) => {
            let fields = fields.iter().map(|field| Some(Field::new(field.name(), child(field.data_type())?, true)));
            checked_struct(fields.collect::<Option<Vec<_>>>()?)
        }
        T::Map(entries, _) => {
            let (key, value) = entry_types(entries)?;
            Some(map(child(key)?, child(value)?))
        }
        // Tables keep the null type, so that schema merging can take the type from another file.
        T::Null if !is_prepared => Some(T::Null),
        T::Null | T::Time32(_) | T::Time64(_) => Some(T::Utf8),
        T::FixedSizeBinary(_) => Some(T::Binary),
        scalar if is_prepared => prepared_type(scalar),
        scalar => source_type(scalar),
    }
}

fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Returns the name of a supported list, map or struct type.
pub(super) fn format_name(data_type: &DataType) -> Option<String> {
    source_type(data_type)?;
    let format_field = |field: &Arc<Field>| match !field.name().is_empty() && field.name().chars().all(is_word_character) {
        true => format!("{} {}", field.name(), name(field.data_type())),
        false => format!("{} {}", quote_identifier(field.name()), name(field.data_type())),
    };
    match data_type {
        DataType::List(item) => Some(format!("list({})", name(item.data_type()))),
        DataType::Map(entries, _) => entry_types(entries).map(|(key, value)| format!("map({}, {})", name(key), name(value))),
        DataType::Struct(fields) => Some(format!("struct({})", fields.iter().map(format_field).collect::<Vec<_>>().join(", "))),
        _ => None,
    }
}

/// Parses the name of a list, map or struct type.
pub(super) fn parse_name(text: &str) -> Option<DataType> {
    let mut parser = TypeParser { rest: text };
    let data_type = parser.parse_type(0)?;
    (data_type.is_nested() && parser.rest.trim().is_empty()).then_some(data_type)
}

/// A recursive-descent parser of type names.
struct TypeParser<'a> {
    rest: &'a str,
}

impl<'a> TypeParser<'a> {
    /// Consumes `symbol` if it is the next character after white space.
    fn consume(&mut self, symbol: char) -> Option<()> {
        self.rest = self.rest.trim_start().strip_prefix(symbol)?;
        Some(())
    }

    /// Consumes the text up to and including `symbol`, and returns the part before it.
    fn read_until(&mut self, symbol: char) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(symbol)?;
        self.rest = rest;
        Some(text)
    }

    fn read_word(&mut self) -> Option<&'a str> {
        let text = self.rest.trim_start();
        let (word, rest) = text.split_at(text.find(|character: char| !is_word_character(character)).unwrap_or(text.len()));
        self.rest = rest;
        (!word.is_empty()).then_some(word)
    }

    fn parse_field_name(&mut self) -> Option<String> {
        if self.consume('"').is_none() {
            return self.read_word().map(str::to_owned);
        }
        let mut field_name = self.read_until('"')?.to_owned();
        // A doubled quote stands for one quote.
        while let Some(rest) = self.rest.strip_prefix('"') {
            self.rest = rest;
            field_name.push('"');
            field_name.push_str(self.read_until('"')?);
        }
        Some(field_name)
    }

    fn parse_type(&mut self, depth: usize) -> Option<DataType> {
        if depth > MAX_NESTING_DEPTH {
            return None;
        }
        let word = self.read_word()?.to_ascii_lowercase();
        if self.consume('(').is_none() {
            return if word == "null" { Some(DataType::Null) } else { parse_scalar(&word) };
        }
        let data_type = match word.as_str() {
            "list" => list(self.parse_type(depth + 1)?),
            "map" => {
                let key = self.parse_type(depth + 1)?;
                self.consume(',')?;
                map(key, self.parse_type(depth + 1)?)
            }
            "struct" => {
                let mut fields: Vec<Field> = Vec::new();
                while fields.is_empty() || self.consume(',').is_some() {
                    fields.push(Field::new(self.parse_field_name()?, self.parse_type(depth + 1)?, true));
                }
                checked_struct(fields)?
            }
            _ => return parse_scalar(&format!("{word}({})", self.read_until(')')?)),
        };
        self.consume(')')?;
        Some(data_type)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    #[test]
    fn names_round_trip() {
        for text in [
            "list(list(null))",
            "map(int32, list(decimal(9,2)))",
            r#"struct(Age int8, age date, "a ""b"", (c)" struct("" timestamp_us_utc, "größe" binary))"#,
        ] {
            assert_eq!(parse(text).as_ref().map(name).as_deref(), Some(text));
        }
    }

    #[test]
    fn opaque_and_malformed_names_are_rejected() {
        let opaque = [r#"struct("age": int64)"#, "list(utf8, field: 'element')", "null"];
        for text in opaque.into_iter().chain(["struct()", "struct(a int8, a int8)", "map(utf8)", "list(utf8", "list(utf8))"]) {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn types_and_names_have_the_same_depth_limit() {
        let deepest = (0..MAX_NESTING_DEPTH).fold(DataType::Utf8, |item, _| list(item));
        assert_eq!(parse(&name(&deepest)), Some(deepest.clone()));
        let too_deep = list(deepest);
        assert_eq!((source_type(&too_deep), parse(&name(&too_deep))), (None, None));
    }
}
