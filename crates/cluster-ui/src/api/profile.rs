//! Query results as text, with a profile of each column. Text keeps 64-bit integers and decimals exact in a browser.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::Field;
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::{Value, json};
use sheaf_model_registry::job_history::abbreviate;

use super::budget::limit_list;

const MAX_SHOWN_ROWS: usize = 1_000;
const MAX_COLUMNS: usize = 200;
const MAX_CELL_CHARS: usize = 300;
const MAX_LABEL_CHARS: usize = 60;
const FREQUENT_VALUES: usize = 5;
const HISTOGRAM_BINS: usize = 20;

/// Returns the list of column profiles and the list of leading rows.
pub fn describe_rows(batch: &RecordBatch) -> Result<(Value, Value), ArrowError> {
    let (mut profiles, mut rows) = (Vec::new(), vec![Vec::<Value>::new(); batch.num_rows().min(MAX_SHOWN_ROWS)]);
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()).take(MAX_COLUMNS) {
        let cells = format_cells(column.as_ref())?;
        for (row, cell) in rows.iter_mut().zip(&cells) {
            row.push(json!(cell.as_ref().map(|text| abbreviate(text, MAX_CELL_CHARS))));
        }
        profiles.push(profile_column(field, &cells));
    }
    let (mut profiles, mut rows) = (limit_list(150, profiles), limit_list(300, rows.into_iter().map(Value::Array).collect()));
    (profiles["total"], rows["total"]) = (json!(batch.num_columns()), json!(batch.num_rows()));
    Ok((profiles, rows))
}

fn format_cells(column: &dyn Array) -> Result<Vec<Option<String>>, ArrowError> {
    let (options, nulls) = (FormatOptions::default().with_null("NULL"), column.logical_nulls());
    let formatter = ArrayFormatter::try_new(column, &options)?;
    let is_valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
    (0..column.len()).map(|row| is_valid(row).then(|| formatter.value(row).try_to_string()).transpose()).collect()
}

fn profile_column(field: &Field, cells: &[Option<String>]) -> Value {
    let mut counts = BTreeMap::<&str, u64>::new();
    for text in cells.iter().flatten() {
        *counts.entry(text.as_str()).or_default() += 1;
    }
    let mut frequent = Vec::from_iter(counts);
    frequent.sort_by_key(|(_, count)| Reverse(*count));
    let describe = |(text, count): &(&str, u64)| json!({"name": abbreviate(text, MAX_LABEL_CHARS), "value": count});
    json!({
        "name": abbreviate(field.name(), MAX_CELL_CHARS),
        "type": abbreviate(&field.data_type().to_string(), MAX_LABEL_CHARS),
        "nulls": cells.iter().filter(|cell| cell.is_none()).count(),
        "distinct": frequent.len(),
        "frequent": frequent.iter().take(FREQUENT_VALUES).map(describe).collect::<Value>(),
        "numbers": field.data_type().is_numeric().then(|| summarize_numbers(cells)).flatten(),
    })
}

/// Returns the range, the mean and a histogram of the finite values, if there are any.
fn summarize_numbers(cells: &[Option<String>]) -> Option<Value> {
    let values: Vec<f64> = cells.iter().flatten().filter_map(|text| text.parse::<f64>().ok()).filter(|x| x.is_finite()).collect();
    let (min, max) = (values.iter().copied().reduce(f64::min)?, values.iter().copied().reduce(f64::max)?);
    let mut histogram = [0u64; HISTOGRAM_BINS];
    for value in &values {
        // Halving avoids overflow. A constant column gives NaN, which converts to the first bin.
        let position = (value / 2.0 - min / 2.0) / (max / 2.0 - min / 2.0);
        histogram[((position * HISTOGRAM_BINS as f64) as usize).min(HISTOGRAM_BINS - 1)] += 1;
    }
    let mean: f64 = values.iter().map(|value| value / values.len() as f64).sum();
    Some(json!({"min": min, "max": max, "mean": mean.clamp(min, max), "histogram": histogram}))
}
