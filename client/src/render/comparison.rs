//! Model comparison: the output of `sheaf models compare`.

use serde_json::Value;
use sheaf_model_report::content::analysis;
use sheaf_model_report::content::json_access::{count, entries, list, number, text};
use sheaf_model_report::format;
use sheaf_model_report::table::ColumnAlign;

use super::{OutputStyle, tables, titled_table};

/// Renders the metrics of the models side by side, then compares each further model with the first.
///
/// A comparison shows the differences in the metrics and the rows on which the predictions differ most. The output ends
/// with a newline.
pub fn model_comparison(result: &Value, style: &OutputStyle) -> String {
    let models = list(result, "models");
    let mut parts = vec![metrics_table(models, style)];
    let baseline = models.first().and_then(|model| text(model, "reference")).unwrap_or_default();
    for difference in list(result, "differences") {
        let title = format!(
            "metric differences: {} minus {baseline}, with 95 % confidence intervals",
            text(difference, "model").unwrap_or_default()
        );
        let tests = Some(entries(difference, "tests")).filter(|tests| !tests.is_empty());
        parts.extend(tests.map(|tests| titled_table::render(&analysis::metric_difference_table(title, tests), style)));
        parts.push(prediction_differences(baseline, difference, style));
    }
    parts.join("\n")
}

/// Renders a table with one row per metric and one column per model, followed by the row counts.
fn metrics_table(models: &[Value], style: &OutputStyle) -> String {
    let mut names: Vec<&str> = models.iter().flat_map(|model| entries(model, "metrics")).map(|(name, _)| name).collect();
    names.sort_unstable();
    names.dedup();
    let headers = models.iter().map(|model| (text(model, "reference").unwrap_or_default(), ColumnAlign::Right));
    let columns: Vec<(&str, ColumnAlign)> = std::iter::once(("", ColumnAlign::Left)).chain(headers).collect();
    let metric_cell = |model: &Value, name: &str| number(&model["metrics"], name).map_or_else(|| "-".to_owned(), format::number);
    let mut rows: Vec<Vec<String>> = Vec::new();
    for name in names {
        rows.push(std::iter::once(name.to_owned()).chain(models.iter().map(|model| metric_cell(model, name))).collect());
    }
    let counts = models.iter().map(|model| count(model, "rows").map(format::count).unwrap_or_default());
    rows.push(std::iter::once("rows".to_owned()).chain(counts).collect());
    tables::table(style, &columns, &rows)
}

/// Summarizes how two models' predictions differ, and lists the rows with the largest differences.
///
/// In `difference`, the key `other_class` counts the rows whose predicted class differs, and `furthest` lists the rows
/// with the largest differences.
fn prediction_differences(baseline: &str, difference: &Value, style: &OutputStyle) -> String {
    let other = text(difference, "model").unwrap_or_default();
    let rows = count(difference, "rows").unwrap_or_default();
    let mean = format::number(number(difference, "mean").unwrap_or_default());
    let largest = format::number(number(difference, "largest").unwrap_or_default());
    let mut out = format!(
        "predictions of {baseline} and {other} differ by {mean} on average and {largest} at most, over {} rows",
        format::count(rows)
    );
    if let Some(class_changes) = count(difference, "other_class") {
        out += &format!("; the predicted class differs for {}", format::count(class_changes));
    }
    let top_rows = list(difference, "furthest");
    let Some(first_row) = top_rows.first() else { return out + "\n" };
    let names: Vec<&str> = entries(first_row, "columns").into_iter().map(|(name, _)| name).collect();
    let format_predictions = |row: &Value, model: usize| {
        let scores = row["predictions"][model].as_array().into_iter().flatten().filter_map(Value::as_f64);
        scores.map(format::number).collect::<Vec<_>>().join(" ")
    };
    let mut columns: Vec<(&str, ColumnAlign)> = if names.is_empty() { vec![("row", ColumnAlign::Right)] } else { Vec::new() };
    columns.extend(names.iter().map(|name| (*name, ColumnAlign::Left)));
    columns.extend([("target", ColumnAlign::Right), (baseline, ColumnAlign::Right), (other, ColumnAlign::Right)]);
    let row = |row: &Value| {
        let id_values = names.iter().map(|name| text(&row["columns"], name).unwrap_or_default().to_owned());
        let mut cells: Vec<String> = if names.is_empty() { vec![row["row"].to_string()] } else { id_values.collect() };
        cells.push(number(row, "target").map(format::number).unwrap_or_default());
        cells.extend([format_predictions(row, 0), format_predictions(row, 1)]);
        cells
    };
    format!("{out}\n{}", tables::table(style, &columns, &top_rows.iter().map(row).collect::<Vec<_>>()))
}
