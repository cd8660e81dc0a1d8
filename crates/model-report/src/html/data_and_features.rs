//! The sections of the HTML report that describe the input data, the data splits and the feature steps.
//!
//! They are rendered from two optional keys of the job result: `rows`, and `recipe`, which summarizes the job file as
//! `{tables, target, target_transform, split, steps}`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_model_registry::job_result::{JobResult, PREPARED_ROWS, RecipeStep};
use sheaf_table_spec::JobParam;

use super::charts::escape_html;
use super::table;
use crate::format;

/// Renders the input tables, the target, the split method and the number of rows in each data split.
pub fn data_and_split(result: &JobResult) -> Option<String> {
    let recipe = result.recipe.as_ref()?;
    let properties = [
        ("tables", Some(recipe.tables.join(", "))),
        ("target", recipe.target.clone()),
        ("target_transform", recipe.target_transform.map(|transform| transform.name().to_owned())),
        ("split", Some(recipe.split.clone())),
    ];
    let property_rows: Vec<Vec<String>> =
        properties.into_iter().filter_map(|(key, value)| Some(vec![key.to_owned(), escape_html(value?)])).collect();
    let prepared_rows = result.row_count(PREPARED_ROWS)?;
    let split_count = |name| Some((name, result.row_count(name)?));
    let split_counts: Vec<(&str, u64)> = ["train", "validation", "test"].into_iter().filter_map(split_count).collect();
    // Some rows may be in no split, such as those in the gap of a time-based split.
    let excluded = prepared_rows.saturating_sub(split_counts.iter().map(|(_, rows)| rows).sum());
    let excluded = (excluded > 0 && split_count("train").is_some()).then_some(("excluded", excluded));
    let row = |(name, rows): (&str, u64)| {
        vec![name.to_owned(), format::count(rows), format::percent(rows as f64 / prepared_rows.max(1) as f64)]
    };
    let splits: Vec<Vec<String>> =
        [("prepared", prepared_rows)].into_iter().chain(split_counts).chain(excluded).map(row).collect();
    let splits = table(&[("", false), ("rows", true), ("share", true)], &splits)?;
    Some(table(&[("", false), ("", false)], &property_rows)? + &splits)
}

/// Renders the feature steps and their arguments.
pub fn feature_steps(result: &JobResult) -> Option<String> {
    let row =
        |step: &RecipeStep| vec![escape_html(&step.name), format!("<code>{}</code>", escape_html(format_plain(&step.arguments)))];
    table(&[("step", false), ("arguments", false)], &result.recipe.as_ref()?.steps.iter().map(row).collect::<Vec<_>>())
}

/// Formats the parameters of a run. Each value is stored as an object whose only key is the name of its type.
pub fn format_parameters(params: &BTreeMap<String, JobParam>) -> Option<String> {
    let format_param = |(name, param): (&String, &JobParam)| {
        let typed = json!(param);
        let value = typed.as_object().and_then(|typed| typed.values().next()).unwrap_or(&typed);
        format!("{name}: {}", format_plain(value))
    };
    Some(params.iter().map(format_param).collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
}

/// Formats a JSON value without quotes, brackets or braces.
fn format_plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(format_plain).collect::<Vec<_>>().join(", "),
        Value::Object(keys) => {
            let entries = keys.iter().filter(|(_, value)| !value.is_null());
            entries.map(|(key, value)| format!("{key}: {}", format_plain(value))).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}
