//! The training recipe in the HTML report: the data, the split and the feature steps.
//!
//! Reads these optional keys: `recipe {tables, target, target_transform, split, steps}` and `rows`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_job::JobParam;
use sheaf_records::job_result::{JobResult, PREPARED_ROWS, RecipeStep};

use super::charts::escape_html;
use super::table;
use crate::render::format;

pub fn data_and_split(result: &JobResult) -> Option<String> {
    let recipe = result.recipe.as_ref()?;
    let said = [
        ("tables", Some(recipe.tables.join(", "))),
        ("target", recipe.target.clone()),
        ("target_transform", recipe.target_transform.map(|transform| transform.name().to_owned())),
        ("split", Some(recipe.split.clone())),
    ];
    let facts: Vec<Vec<String>> =
        said.into_iter().filter_map(|(key, value)| Some(vec![key.to_owned(), escape_html(value?)])).collect();
    let all = result.row_count(PREPARED_ROWS)?;
    let counted = |name| Some((name, result.row_count(name)?));
    let used: Vec<(&str, u64)> = ["train", "validation", "test"].into_iter().filter_map(counted).collect();
    // Some rows may be in no split, such as those in the gap of a time-based split.
    let rest = all.saturating_sub(used.iter().map(|(_, rows)| rows).sum());
    let rest = (rest > 0 && counted("train").is_some()).then_some(("excluded", rest));
    let row =
        |(name, rows): (&str, u64)| vec![name.to_owned(), format::count(rows), format::percent(rows as f64 / all.max(1) as f64)];
    let segments: Vec<Vec<String>> = [("prepared", all)].into_iter().chain(used).chain(rest).map(row).collect();
    let segments = table(&[("", false), ("rows", true), ("share", true)], &segments)?;
    Some(table(&[("", false), ("", false)], &facts)? + &segments)
}

pub fn feature_steps(result: &JobResult) -> Option<String> {
    let row =
        |step: &RecipeStep| vec![escape_html(&step.name), format!("<code>{}</code>", escape_html(format_plain(&step.arguments)))];
    table(&[("step", false), ("arguments", false)], &result.recipe.as_ref()?.steps.iter().map(row).collect::<Vec<_>>())
}

/// Formats the parameters of a run. Each value is stored as an object whose only key is the name of its type.
pub fn format_parameters(params: &BTreeMap<String, JobParam>) -> Option<String> {
    let of = |(name, param): (&String, &JobParam)| {
        let typed = json!(param);
        let value = typed.as_object().and_then(|typed| typed.values().next()).unwrap_or(&typed);
        format!("{name}: {}", format_plain(value))
    };
    Some(params.iter().map(of).collect::<Vec<_>>().join("; ")).filter(|said| !said.is_empty())
}

/// Formats a JSON value without quotes, brackets or braces.
fn format_plain(value: &Value) -> String {
    match value {
        Value::String(word) => word.clone(),
        Value::Array(items) => items.iter().map(format_plain).collect::<Vec<_>>().join(", "),
        Value::Object(keys) => {
            let said = keys.iter().filter(|(_, value)| !value.is_null());
            said.map(|(key, value)| format!("{key}: {}", format_plain(value))).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}
