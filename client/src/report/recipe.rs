//! The training recipe of a model: data, split and feature steps. Keys read, all optional: `recipe {tables, target, target_transform, split, steps}`, `rows`.

use serde_json::Value;

use super::charts::plain;
use super::{list, table, text};
use crate::render::format;

pub fn data(result: &Value) -> Option<String> {
    let recipe = result.get("recipe")?;
    let said = ["tables", "target", "target_transform", "split"].into_iter().filter(|key| !recipe[*key].is_null());
    let facts: Vec<Vec<String>> = said.map(|key| vec![key.to_owned(), plain(written(&recipe[key]))]).collect();
    let all = result["rows"]["prepared"].as_u64()?;
    let counted = |name| Some((name, result["rows"][name].as_u64()?));
    let used: Vec<(&str, u64)> = ["train", "validation", "test"].into_iter().filter_map(counted).collect();
    // As those in the gap of a split by time.
    let rest = all.saturating_sub(used.iter().map(|(_, rows)| rows).sum());
    let rest = (rest > 0 && counted("train").is_some()).then_some(("left out", rest));
    let row =
        |(name, rows): (&str, u64)| vec![name.to_owned(), format::count(rows), format::percent(rows as f64 / all.max(1) as f64)];
    let segments: Vec<Vec<String>> = [("prepared", all)].into_iter().chain(used).chain(rest).map(row).collect();
    let segments = table(&[("", false), ("rows", true), ("share", true)], &segments)?;
    Some(table(&[("", false), ("", false)], &facts)? + &segments)
}

pub fn steps(result: &Value) -> Option<String> {
    let row = |step: &Value| {
        vec![plain(text(step, "name").unwrap_or_default()), format!("<code>{}</code>", plain(written(&step["arguments"])))]
    };
    table(&[("step", false), ("with", false)], &list(&result["recipe"], "steps").iter().map(row).collect::<Vec<_>>())
}

/// The parameters of a run, each of which is its value under the name of its type.
pub fn parameters(params: &Value) -> Option<String> {
    let of = |(name, typed): (&String, &Value)| {
        let value = typed.as_object().and_then(|typed| typed.values().next()).unwrap_or(typed);
        format!("{name}: {}", written(value))
    };
    Some(params.as_object()?.iter().map(of).collect::<Vec<_>>().join("; ")).filter(|said| !said.is_empty())
}

/// A value without the marks of JSON.
fn written(value: &Value) -> String {
    match value {
        Value::String(word) => word.clone(),
        Value::Array(items) => items.iter().map(written).collect::<Vec<_>>().join(", "),
        Value::Object(keys) => {
            let said = keys.iter().filter(|(_, value)| !value.is_null());
            said.map(|(key, value)| format!("{key}: {}", written(value))).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}
