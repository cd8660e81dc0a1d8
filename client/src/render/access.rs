//! Text output of the access control commands, which shows selected keys of their JSON output.

use serde_json::Value;
use sheaf_model_report::table::ColumnAlign;

use super::{OutputStyle, key_value_list, table};

/// Renders objects as a table with one column per key. Identifiers and times are never wrapped.
pub fn list_objects(objects: &[Value], keys: &[&str], style: &OutputStyle) -> String {
    let headers: Vec<String> = keys.iter().map(|key| key.replace('_', " ")).collect();
    let align = |header: &str| match header {
        "id" | "time" | "created" | "expires" | "action" => ColumnAlign::NoWrap,
        _ => ColumnAlign::Left,
    };
    let columns: Vec<(&str, ColumnAlign)> = headers.iter().map(|header| (header.as_str(), align(header))).collect();
    let rows: Vec<Vec<String>> =
        objects.iter().map(|object| keys.iter().map(|key| format_value(&object[*key])).collect()).collect();
    table(style, &columns, &rows)
}

/// Renders one object with one line per key.
pub fn describe_object(object: &Value, keys: &[&str], style: &OutputStyle) -> String {
    let entries: Vec<(String, String)> = keys.iter().map(|key| (key.replace('_', " "), format_value(&object[*key]))).collect();
    key_value_list(&entries, style)
}

fn format_value(value: &Value) -> String {
    let items: Vec<String> = match value {
        Value::Null => Vec::new(),
        Value::Bool(is_set) => vec![if *is_set { "yes" } else { "no" }.to_owned()],
        Value::Number(number) => vec![number.to_string()],
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().map(format_value).collect(),
        Value::Object(entries) => entries.iter().map(|(key, value)| format!("{key}: {}", format_value(value))).collect(),
    };
    if items.is_empty() { "-".to_owned() } else { items.join(", ") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_shown_without_json_syntax() {
        let values = [json!(null), json!([]), json!(true), json!(["a", 2]), json!({"team-a": "editor"})];
        assert_eq!(values.map(|value| format_value(&value)), ["-", "-", "yes", "a, 2", "team-a: editor"]);
    }
}
