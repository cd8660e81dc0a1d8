//! A parsed JSON document as one flat list of tokens, so that a value needs no allocation of its own.
//!
//! The columns of a request are lists of positions in it, from which [`crate::columns`] fills Arrow arrays. They cannot
//! be filled while parsing, because the keys that give the rows their meaning, such as `columns` and `shape`, may follow
//! the rows. If an object repeats a key, the last value counts.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// An object with more tokens than this gets an index when a key is first looked up in it.
const MAX_SCANNED_TOKENS: usize = 64;

/// The position of a value in its [`JsonDocument`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct JsonPosition(usize);

impl JsonPosition {
    /// A null that every document has.
    pub const NULL: Self = Self(0);
    /// The outermost value of a parsed document.
    pub const ROOT: Self = Self(1);
}

/// A scalar, or the start of an array or object.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum JsonToken {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean(bool),
    /// An integer that fits an `i64`.
    Integer(i64),
    /// An integer above `i64::MAX`.
    UnsignedInteger(u64),
    /// Any other number. It is finite.
    Float(f64),
    /// A string, by its number among the document's strings.
    Text(usize),
    /// An array, with the number of following tokens that belong to it.
    Array(usize),
    /// An object, with the number of following tokens that belong to it. Each value follows its key.
    Object(usize),
}

impl From<u64> for JsonToken {
    fn from(value: u64) -> Self {
        i64::try_from(value).map_or(Self::UnsignedInteger(value), Self::Integer)
    }
}

/// JSON values, either parsed or added one by one.
pub struct JsonDocument {
    tokens: Vec<JsonToken>,
    /// All strings and keys, concatenated.
    text: String,
    /// The start of each string in `text`, and the end of the last one.
    text_offsets: Vec<usize>,
    /// The positions of the keys of large objects, sorted by their text.
    sorted_keys: RefCell<HashMap<JsonPosition, Vec<JsonPosition>>>,
}

impl Default for JsonDocument {
    fn default() -> Self {
        Self { tokens: vec![JsonToken::Null], text: String::new(), text_offsets: vec![0], sorted_keys: RefCell::default() }
    }
}

impl JsonDocument {
    /// Parses a document, whose value is at [`JsonPosition::ROOT`].
    pub fn parse(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        let mut document = Self::default();
        let mut parser = serde_json::Deserializer::from_slice(bytes);
        TokenWriter(&mut document).deserialize(&mut parser)?;
        parser.end()?;
        Ok(document)
    }

    /// Adds a null, a boolean or a number.
    pub fn push(&mut self, token: JsonToken) -> JsonPosition {
        self.tokens.push(token);
        JsonPosition(self.tokens.len() - 1)
    }

    /// Adds a string.
    pub fn push_text(&mut self, text: &str) -> JsonPosition {
        self.text.push_str(text);
        self.text_offsets.push(self.text.len());
        self.push(JsonToken::Text(self.text_offsets.len() - 2))
    }

    /// Adds an array with copies of the given values.
    pub fn push_array(&mut self, items: &[JsonPosition]) -> JsonPosition {
        let start = self.push(JsonToken::Array(0));
        for item in items {
            self.tokens.extend_from_within(item.0..self.find_end(*item));
        }
        self.close(start, JsonToken::Array);
        start
    }

    /// Completes the array or object at `start`, to which all later tokens belong.
    fn close(&mut self, start: JsonPosition, container: fn(usize) -> JsonToken) {
        self.tokens[start.0] = container(self.tokens.len() - start.0 - 1);
    }

    /// Returns the first token of a value.
    pub fn token(&self, value: JsonPosition) -> JsonToken {
        self.tokens[value.0]
    }

    /// Returns the index that follows the last token of a value.
    fn find_end(&self, value: JsonPosition) -> usize {
        match self.token(value) {
            JsonToken::Array(length) | JsonToken::Object(length) => value.0 + 1 + length,
            _ => value.0 + 1,
        }
    }

    /// Returns the text of a string.
    pub fn text(&self, value: JsonPosition) -> Option<&str> {
        let JsonToken::Text(number) = self.token(value) else { return None };
        Some(&self.text[self.text_offsets[number]..self.text_offsets[number + 1]])
    }

    /// Returns the values that start at the token `start` and end before the token `end`.
    fn list_values(&self, mut start: usize, end: usize) -> impl Iterator<Item = JsonPosition> {
        std::iter::from_fn(move || {
            let value = (start < end).then_some(JsonPosition(start))?;
            start = self.find_end(value);
            Some(value)
        })
    }

    /// Returns the elements of an array. Any other value counts as an array of itself.
    pub fn items(&self, value: JsonPosition) -> impl Iterator<Item = JsonPosition> {
        let is_array = matches!(self.token(value), JsonToken::Array(_));
        self.list_values(value.0 + usize::from(is_array), self.find_end(value))
    }

    /// Returns the values of nested arrays in order, without the arrays themselves.
    pub fn flatten(&self, value: JsonPosition) -> Vec<JsonPosition> {
        let (mut next, end) = (value, self.find_end(value));
        let mut values = Vec::new();
        while next.0 < end {
            if matches!(self.token(next), JsonToken::Array(_)) {
                next.0 += 1;
            } else {
                values.push(next);
                next.0 = self.find_end(next);
            }
        }
        values
    }

    /// Returns the keys and values of an object as they were written. Any other value has none.
    pub fn members(&self, value: JsonPosition) -> impl Iterator<Item = (&str, JsonPosition)> {
        let end = if matches!(self.token(value), JsonToken::Object(_)) { self.find_end(value) } else { 0 };
        let mut children = self.list_values(value.0 + 1, end);
        std::iter::from_fn(move || Some((self.text(children.next()?)?, children.next()?)))
    }

    /// Returns the value of a key, if `object` is an object that has it.
    pub fn get(&self, object: JsonPosition, key: &str) -> Option<JsonPosition> {
        if !matches!(self.token(object), JsonToken::Object(length) if length > MAX_SCANNED_TOKENS) {
            return self.members(object).filter(|(name, _)| *name == key).last().map(|(_, value)| value);
        }
        let mut sorted_keys = self.sorted_keys.borrow_mut();
        let keys = sorted_keys.entry(object).or_insert_with(|| {
            let mut keys: Vec<_> = self.members(object).map(|(_, value)| JsonPosition(value.0 - 1)).collect();
            keys.sort_by_key(|name| self.text(*name));
            keys
        });
        // The sort is stable, so this is the last one of equal keys.
        let found = keys[..keys.partition_point(|name| self.text(*name) <= Some(key))].last()?;
        (self.text(*found) == Some(key)).then_some(JsonPosition(found.0 + 1))
    }

    /// Returns a value as a tree.
    pub fn to_value(&self, value: JsonPosition) -> Value {
        match self.token(value) {
            JsonToken::Null => Value::Null,
            JsonToken::Boolean(boolean) => boolean.into(),
            JsonToken::Integer(integer) => integer.into(),
            JsonToken::UnsignedInteger(integer) => integer.into(),
            JsonToken::Float(float) => float.into(),
            JsonToken::Text(_) => self.text(value).into(),
            JsonToken::Array(_) => self.items(value).map(|item| self.to_value(item)).collect(),
            JsonToken::Object(_) => self.members(value).map(|(name, member)| (name, self.to_value(member))).collect(),
        }
    }

    /// Returns the value of a key as a tree, or null if there is none.
    pub fn get_value(&self, object: JsonPosition, key: &str) -> Value {
        self.to_value(self.get(object, key).unwrap_or(JsonPosition::NULL))
    }
}

/// Appends the tokens of one parsed value to a document.
struct TokenWriter<'a>(&'a mut JsonDocument);

impl<'de> DeserializeSeed<'de> for TokenWriter<'_> {
    type Value = JsonPosition;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<JsonPosition, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for TokenWriter<'_> {
    type Value = JsonPosition;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<JsonPosition, E> {
        Ok(self.0.push(JsonToken::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<JsonPosition, E> {
        Ok(self.0.push(JsonToken::Boolean(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<JsonPosition, E> {
        Ok(self.0.push(JsonToken::Integer(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<JsonPosition, E> {
        Ok(self.0.push(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<JsonPosition, E> {
        Ok(self.0.push(JsonToken::Float(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<JsonPosition, E> {
        Ok(self.0.push_text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<JsonPosition, A::Error> {
        let start = self.0.push(JsonToken::Array(0));
        while items.next_element_seed(TokenWriter(self.0))?.is_some() {}
        self.0.close(start, JsonToken::Array);
        Ok(start)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<JsonPosition, A::Error> {
        let start = self.0.push(JsonToken::Object(0));
        while members.next_key_seed(TokenWriter(self.0))?.is_some() {
            members.next_value_seed(TokenWriter(self.0))?;
        }
        self.0.close(start, JsonToken::Object);
        Ok(start)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    /// Asserts that parsing gives the same value or the same error as `serde_json`'s own tree.
    fn assert_matches_serde_json(bytes: &[u8]) {
        let parsed = JsonDocument::parse(bytes).map(|document| document.to_value(JsonPosition::ROOT).to_string());
        let expected = serde_json::from_slice::<Value>(bytes).map(|value| value.to_string());
        assert_eq!(parsed.map_err(|e| e.to_string()), expected.map_err(|e| e.to_string()), "{}", bytes.escape_ascii());
    }

    #[test]
    fn values_and_errors_match_serde_json_for_truncated_and_damaged_documents() {
        let document = r#" {"a": [1, -0, 1.0, 2e-7, 9223372036854775808, -9223372036854775809, 18446744073709551616],
            "é\n": {"": [[], {}, [null, true]], "b": "\ud83d\ude00\u0000", "b": false}, "\u0061": [{"c": "x"}, 0.1]} "#;
        assert!(JsonDocument::parse(document.as_bytes()).is_ok());
        for position in 0..=document.len() {
            let (before, after) = document.as_bytes().split_at(position);
            assert_matches_serde_json(before);
            for insertion in [&b"\""[..], b",", b"]", b"{", b"\\", b"0", b"e999", b"\xff"] {
                assert_matches_serde_json(&[before, insertion, after].concat());
            }
        }
        for depth in [127, 128] {
            assert_matches_serde_json(["[".repeat(depth), "]".repeat(depth)].concat().as_bytes());
        }
    }

    #[test]
    fn the_last_of_equal_keys_counts_in_small_and_in_indexed_objects() {
        for count in [3, MAX_SCANNED_TOKENS] {
            let members: Vec<String> = (0..2 * count).map(|index| format!(r#""k{}": [{index}]"#, index % count)).collect();
            let document = JsonDocument::parse(format!("{{{}}}", members.join(",")).as_bytes()).unwrap();
            for index in 0..count {
                assert_eq!(document.get_value(JsonPosition::ROOT, &format!("k{index}")), json!([count + index]));
            }
            assert!(["", "k", "k00", "z"].iter().all(|key| document.get(JsonPosition::ROOT, key).is_none()));
        }
    }

    #[test]
    fn flattened_values_can_be_regrouped() {
        let mut document = JsonDocument::parse(br#"[[1, "a"], [], [[{"b": [2]}], null]]"#).unwrap();
        let values = document.flatten(JsonPosition::ROOT);
        let array = document.push_array(&values);
        assert_eq!(document.to_value(array), json!([1, "a", {"b": [2]}, null]));
    }
}
