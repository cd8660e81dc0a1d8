//! Lenient accessors for JSON results. A key that is missing or has another type is treated as absent.

use serde_json::Value;

use crate::format;

/// Returns the string under `key`.
pub fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key)?.as_str()
}

/// Returns the number under `key`.
pub fn number(value: &Value, key: &str) -> Option<f64> {
    value.get(key)?.as_f64()
}

/// Returns the unsigned integer under `key`.
pub fn count(value: &Value, key: &str) -> Option<u64> {
    value.get(key)?.as_u64()
}

/// Returns the array under `key`, or an empty slice if there is none.
pub fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the entries of the object under `key` in order, or an empty list if there is none.
pub fn entries<'a>(value: &'a Value, key: &str) -> Vec<(&'a str, &'a Value)> {
    let object = value.get(key).and_then(Value::as_object);
    object.into_iter().flatten().map(|(k, v)| (k.as_str(), v)).collect()
}

/// Formats a value for display. Arrays and objects are written as compact JSON.
pub fn display_value(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Number(n) if n.is_f64() => n.as_f64().map_or_else(|| n.to_string(), format::number),
        other => other.to_string(),
    }
}

/// Formats a number, or a dash if it is `None`.
pub fn format_optional(number: Option<f64>) -> String {
    number.map_or_else(|| "-".to_owned(), format::number)
}
