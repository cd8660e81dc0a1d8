//! The JSON protocol of MLflow's scoring server, plus plain lists of rows.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use arrow::datatypes::FieldRef;
use serde_json::{Value, json};
use sheaf_errors::ExecutionError;
use sheaf_score::columns::{RequestRows, to_json_values};

use crate::body::{check_request_size, from_columns, from_rows};
use crate::http_error::{HttpError, bad_request};

/// The keys under which an MLflow request may hold its rows. A request must use exactly one.
const INPUT_KEYS: [&str; 4] = ["dataframe_split", "dataframe_records", "instances", "inputs"];

/// Extracts the rows from a request. Unnamed values are matched to `expected_columns`, in order.
pub fn parse_rows(mut request: Value, expected_columns: &[FieldRef]) -> Result<RequestRows, HttpError> {
    let default_names = || expected_columns.iter().map(|field| field.name().clone()).collect();
    if request["params"].as_object().is_some_and(|params| !params.is_empty()) {
        return Err(bad_request("`params` is not supported"));
    }
    let keys: Vec<&str> = INPUT_KEYS.into_iter().filter(|key| request.get(key).is_some()).collect();
    let rows = match keys[..] {
        [] if request.is_array() => request,
        [key] => request[key].take(),
        _ => {
            return Err(bad_request(format!(
                "send a list of rows, or an object with exactly one of `{}`",
                INPUT_KEYS.join("`, `")
            )));
        }
    };
    match rows {
        Value::Object(mut split) if keys == ["dataframe_split"] => {
            // A data frame built from a matrix has the column names 0, 1, 2, ..., which count as unnamed.
            let column_names = split
                .remove("columns")
                .map(into_list)
                .filter(|names| !names.iter().enumerate().all(|(index, name)| *name == index));
            let name = |name: &Value| name.as_str().map_or_else(|| name.to_string(), str::to_owned);
            let data = split.remove("data").ok_or_else(|| bad_request("`dataframe_split` has no `data`"))?;
            from_rows(
                column_names.map_or_else(default_names, |names| names.iter().map(name).collect()),
                into_list(data).into_iter().map(into_list).map(Ok),
            )
        }
        Value::Object(columns) => from_columns(columns.into_iter().map(|(name, values)| (name, into_list(values)))),
        Value::Array(rows) if rows.first().is_some_and(Value::is_object) => from_records(rows),
        rows => from_rows(default_names(), into_list(rows).into_iter().map(into_list).map(Ok)),
    }
}

/// Returns the elements of an array, or a list of one for any other value.
fn into_list(value: Value) -> Vec<Value> {
    if let Value::Array(values) = value { values } else { vec![value] }
}

/// Converts a list of JSON objects to columns. A key that is absent from a row is null there.
fn from_records(rows: Vec<Value>) -> Result<RequestRows, HttpError> {
    let (row_count, mut columns) = (rows.len(), BTreeMap::<String, Vec<Value>>::new());
    for (index, row) in rows.into_iter().enumerate() {
        let Value::Object(row) = row else {
            return Err(bad_request(format!("row {} is not an object, unlike the first row", index + 1)));
        };
        for (name, value) in row {
            check_request_size(row_count, columns.len())?;
            columns.entry(name).or_insert_with(|| vec![Value::Null; row_count])[index] = value;
        }
    }
    from_columns(columns)
}

/// Builds the response as MLflow does: a list of values for one output column, or a list of records for several.
pub fn build_response(scored: &RecordBatch) -> Result<Value, ExecutionError> {
    let mut columns = scored.columns().iter().map(to_json_values).collect::<Result<Vec<_>, _>>()?;
    let names = || scored.schema_ref().fields().iter().map(|field| field.name().clone());
    let mut response = json!({});
    response["predictions"] = match &mut columns[..] {
        [only] => std::mem::take(only).into(),
        output_columns => (0..scored.num_rows())
            .map(|row| names().zip(output_columns.iter_mut().map(|column| column[row].take())).collect::<Value>())
            .collect(),
    };
    Ok(response)
}
