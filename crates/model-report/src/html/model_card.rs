//! The HTML model card: a model's details, inputs, evaluation, monitoring history and lineage.

use serde_json::Value;
use sheaf_model_registry::job_result::JobResult;
use sheaf_model_registry::observation::MonitoringObservation;

use super::charts::{escape_html, format_number};
use super::{
    analysis, checks_table, evaluation, feature_importance_chart, html_document, metrics_summary, monitoring, section, table,
    warning_list,
};
use crate::content::lineage::lineage_properties;
use crate::content::monitoring::alias_history_table;
use crate::content::regression_summary::summary_tables;
use crate::format;

/// Renders the model card for a manifest as returned by `sheaf models show`, extended with `inputs` and `observations`.
pub fn render_model_card(model: &str, manifest: &Value, result: &JobResult, observations: &[MonitoringObservation]) -> String {
    let job = &manifest["job"];
    let aliases = list(manifest, "aliases").iter().filter_map(Value::as_str);
    let subtitle_parts: Vec<&str> = aliases.chain(text(manifest, "algorithm")).chain(text(manifest, "created")).collect();
    let details = [
        ("target", &job["columns"]["target"]),
        ("parameters", &manifest["parameters"]),
        ("prepare", &job["prepare"]),
        ("sha256", &manifest["sha256"]),
    ];
    let details = details.into_iter().filter(|(_, value)| !value.is_null());
    let sections = [
        Some(format!(
            "<header><h1>{}</h1><p class=\"quiet\">{}</p></header>\n",
            escape_html(model),
            escape_html(subtitle_parts.join(" · "))
        )),
        metrics_summary(result),
        section(
            "Model details",
            key_value_table(
                details.map(|(name, value)| (name.to_owned(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))),
            ),
        ),
        section("Inputs and training data", inputs_table(manifest)),
        section("Calibration and decision threshold", analysis::decision_threshold(result)),
        section("Prediction intervals", analysis::prediction_intervals(result)),
        section("Confidence intervals", analysis::confidence_intervals(result)),
        section("Evaluation plots", evaluation::evaluation_plots(result)),
        section("Regression summary", analysis::html_tables(summary_tables(result))),
        section("Metrics by slice", analysis::metrics_by_slice(result)),
        section("Feature importance", feature_importance_chart(result)),
        section("Data quality checks", checks_table(result)),
        section("Warnings", warning_list(result)),
        section("Monitoring", observations.last().and_then(|newest| monitoring::monitoring_section(newest, observations))),
        section("Promotion history", analysis::html_tables([alias_history_table(&manifest["history"])])),
        section("Lineage", key_value_table(lineage_properties(manifest, result))),
    ];
    html_document(model, sections)
}

/// Returns the string under `key`.
fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key)?.as_str()
}

/// Returns the array under `key`, or an empty slice if there is none.
fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn key_value_table(entries: impl IntoIterator<Item = (String, String)>) -> Option<String> {
    let rows: Vec<Vec<String>> = entries
        .into_iter()
        .map(|(name, value)| vec![escape_html(name), format!("<code>{}</code>", escape_html(value))])
        .collect();
    table(&[("", false), ("", false)], &rows)
}

/// Renders each model input with its type, its share of missing values, and its range or most frequent values in the
/// training data.
fn inputs_table(manifest: &Value) -> Option<String> {
    let row = |input: &Value| {
        // Each input is a `[name, type]` pair.
        let [name, type_name] = [0, 1].map(|index| input[index].as_str().unwrap_or_default());
        let column = list(&manifest["profile"], "columns").iter().find(|column| column["name"] == name).unwrap_or(&Value::Null);
        let missing =
            column["missing"].as_f64().zip(column["rows"].as_f64()).map(|(missing, rows)| format::percent(missing / rows));
        // The profile stores timestamps as nanoseconds and dates as days since the epoch. A date is shown as the first
        // ten characters of its timestamp.
        let format_bound = |key: &str| {
            column["numbers"][key].as_f64().map(|x| match type_name {
                "timestamp" => sheaf_data_storage::timestamp::format_rfc3339(x as i64),
                "date" => format!("{:.10}", sheaf_data_storage::timestamp::format_rfc3339((x * 86_400e9) as i64)),
                _ => format_number(x),
            })
        };
        let top_values =
            || list(column, "top").iter().filter_map(|top| text(top, "value")).take(5).collect::<Vec<_>>().join(", ");
        let values = format_bound("min").zip(format_bound("max")).map_or_else(top_values, |(min, max)| format!("{min} to {max}"));
        vec![escape_html(name), escape_html(type_name), missing.unwrap_or_default(), escape_html(values)]
    };
    table(
        &[("column", false), ("type", false), ("missing", true), ("range or top values", false)],
        &list(manifest, "inputs").iter().map(row).collect::<Vec<_>>(),
    )
}
