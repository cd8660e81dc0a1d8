//! The JSON protocol of MLflow's scoring server, plus plain lists of rows.

use std::collections::{BTreeMap, HashMap};

use arrow::array::RecordBatch;
use arrow::datatypes::FieldRef;
use serde_json::Value;
use sheaf_errors::ExecutionError;
use sheaf_model_score::columns::{JsonColumns, RequestRows, to_json_values};
use sheaf_model_score::json_document::{JsonDocument, JsonPosition, JsonToken};

use crate::body::{check_request_size, from_columns, from_rows};
use crate::http_error::{HttpError, bad_request};

/// The keys under which an MLflow request may hold its rows. A request must use exactly one.
const INPUT_KEYS: [&str; 4] = ["dataframe_split", "dataframe_records", "instances", "inputs"];

/// Extracts the rows from a request. Unnamed values are matched to `expected_columns`, in order.
pub fn parse_rows(request: JsonDocument, expected_columns: &[FieldRef]) -> Result<RequestRows, HttpError> {
    let columns = find_columns(&request, expected_columns)?;
    Ok(RequestRows::Json(request, columns))
}

fn find_columns(request: &JsonDocument, expected_columns: &[FieldRef]) -> Result<JsonColumns, HttpError> {
    let default_names = || expected_columns.iter().map(|field| field.name().clone()).collect();
    let from_lists = |names, rows| from_rows(names, request.items(rows).map(|row| Ok(request.items(row))));
    if request.get(JsonPosition::ROOT, "params").is_some_and(|params| request.members(params).next().is_some()) {
        return Err(bad_request("`params` is not supported"));
    }
    let inputs: Vec<_> = INPUT_KEYS.into_iter().filter_map(|key| Some((key, request.get(JsonPosition::ROOT, key)?))).collect();
    let (key, rows) = match inputs[..] {
        [] if matches!(request.token(JsonPosition::ROOT), JsonToken::Array(_)) => ("", JsonPosition::ROOT),
        [input] => input,
        _ => {
            return Err(bad_request(format!(
                "send a list of rows, or an object with exactly one of `{}`",
                INPUT_KEYS.join("`, `")
            )));
        }
    };
    match request.token(rows) {
        JsonToken::Object(_) if key == "dataframe_split" => {
            // A data frame built from a matrix has the column names 0, 1, 2, ..., which count as unnamed.
            let column_names = request
                .get(rows, "columns")
                .map(|names| request.items(names).map(|name| request.to_value(name)).collect::<Vec<_>>())
                .filter(|names| !names.iter().enumerate().all(|(index, name)| *name == index));
            let name = |name: &Value| name.as_str().map_or_else(|| name.to_string(), str::to_owned);
            let data = request.get(rows, "data").ok_or_else(|| bad_request("`dataframe_split` has no `data`"))?;
            from_lists(column_names.map_or_else(default_names, |names| names.iter().map(name).collect()), data)
        }
        JsonToken::Object(_) => {
            let mut columns = BTreeMap::new();
            columns.extend(request.members(rows));
            from_columns(columns.into_iter().map(|(name, values)| (name.to_owned(), request.items(values).collect())))
        }
        _ if request.items(rows).next().is_some_and(|row| is_object(request, row)) => from_records(request, rows),
        _ => from_lists(default_names(), rows),
    }
}

fn is_object(request: &JsonDocument, value: JsonPosition) -> bool {
    matches!(request.token(value), JsonToken::Object(_))
}

/// Converts a list of JSON objects to columns. A key that is absent from a row is null there.
fn from_records(request: &JsonDocument, rows: JsonPosition) -> Result<JsonColumns, HttpError> {
    let row_count = request.items(rows).count();
    let mut columns: Vec<(&str, Vec<JsonPosition>)> = Vec::new();
    let mut indices_by_name = HashMap::new();
    for (row_index, row) in request.items(rows).enumerate() {
        if !is_object(request, row) {
            return Err(bad_request(format!("row {} is not an object, unlike the first row", row_index + 1)));
        }
        let mut index = 0;
        for (name, value) in request.members(row) {
            check_request_size(row_count, columns.len())?;
            // Rows usually have their keys in the same order, which saves the lookup.
            if columns.get(index).is_none_or(|(expected, _)| *expected != name) {
                index = *indices_by_name.entry(name).or_insert_with(|| {
                    columns.push((name, vec![JsonPosition::NULL; row_count]));
                    columns.len() - 1
                });
            }
            columns[index].1[row_index] = value;
            index += 1;
        }
    }
    from_columns(columns.into_iter().map(|(name, values)| (name.to_owned(), values)))
}

/// Builds the response as MLflow does: a list of values for one output column, or a list of records for several. The
/// keys of a record are sorted. Warnings follow under a key of their own.
pub fn build_response(scored: &RecordBatch, warnings: &[String]) -> Result<Vec<u8>, ExecutionError> {
    let mut columns = BTreeMap::new();
    for (field, column) in scored.schema_ref().fields().iter().zip(scored.columns()) {
        columns.insert(field.name(), (format!("{}:", Value::from(field.name().as_str())), to_json_values(column)?));
    }
    let has_records = columns.len() != 1;
    let mut body = br#"{"predictions":["#.to_vec();
    for row in 0..scored.num_rows() {
        body.extend((row > 0).then_some(b','));
        body.extend(has_records.then_some(b'{'));
        for (index, (key, values)) in columns.values().enumerate() {
            body.extend((index > 0).then_some(b','));
            if has_records {
                body.extend_from_slice(key.as_bytes());
            }
            serde_json::to_writer(&mut body, &values[row]).map_err(ExecutionError::internal)?;
        }
        body.extend(has_records.then_some(b'}'));
    }
    body.push(b']');
    if !warnings.is_empty() {
        body.extend_from_slice(br#","warnings":"#);
        serde_json::to_writer(&mut body, warnings).map_err(ExecutionError::internal)?;
    }
    body.push(b'}');
    Ok(body)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Float64Array, StringArray};
    use arrow::datatypes::{DataType, Field};
    use serde_json::json;

    use super::*;

    /// Returns the columns of a request to a model that takes `a` and `b`, or the error message.
    fn read_columns(body: &str) -> Result<Value, String> {
        let request = JsonDocument::parse(body.as_bytes()).unwrap();
        let expected_columns = ["a", "b"].map(|name| Arc::new(Field::new(name, DataType::Float64, true)));
        let columns = find_columns(&request, &expected_columns).map_err(|error| error.1)?;
        let to_list = |values: Vec<JsonPosition>| values.into_iter().map(|value| request.to_value(value)).collect::<Value>();
        Ok(columns.into_iter().map(|(name, values)| (name, to_list(values))).collect())
    }

    #[test]
    fn every_shape_gives_the_same_columns_whatever_the_order_of_its_keys() {
        for body in [
            r#"[[1, [2]], ["x", null]]"#,
            r#"[{"a": 0, "b": [2], "a": 1}, {"a": "x"}]"#,
            r#"{"dataframe_records": [{"b": [2], "a": 1}, {"a": "x", "b": null}], "params": {}}"#,
            r#"{"dataframe_split": {"data": [[[2], 1], [null, "x"]], "index": [7, 8], "columns": ["b", "a"]}}"#,
            r#"{"dataframe_split": {"columns": [0, 1], "data": [[1, [2]], ["x", null]]}}"#,
            r#"{"inputs": 5, "inputs": {"b": [], "a": [1, "x"], "b": [[2], null]}}"#,
            r#"{"instances": [[1, [2]], ["x", null]]}"#,
        ] {
            assert_eq!(read_columns(body), Ok(json!({"a": [1, "x"], "b": [[2], null]})), "{body}");
        }
        assert_eq!(read_columns(r#"{"inputs": {"a": 1, "b": {"c": 2}}}"#), Ok(json!({"a": [1], "b": [{"c": 2}]})));
    }

    #[test]
    fn malformed_shapes_are_explained() {
        for (body, message) in [
            ("[[1, 2], [1, 2, 3]]", "row 2 has 3 values, not 2: a, b"),
            ("[1, 2]", "row 1 has 1 values, not 2: a, b"),
            (r#"[{"a": 1}, [1, 2]]"#, "row 2 is not an object, unlike the first row"),
            ("[{}]", "the rows have no columns"),
            (r#"{"inputs": {"b": [1], "a": [1, 2]}}"#, "column `b` has 1 values, `a` has 2"),
            (r#"{"dataframe_split": {"columns": ["a", "a"], "data": [[1, 2]]}}"#, "duplicate column `a`"),
            (r#"{"dataframe_split": {}}"#, "`dataframe_split` has no `data`"),
            (r#"{"inputs": [[1]], "params": {"a": 1}}"#, "`params` is not supported"),
        ] {
            assert_eq!(read_columns(body), Err(message.to_owned()), "{body}");
        }
    }

    #[test]
    fn responses_match_the_serialization_of_a_json_tree() {
        let labels: ArrayRef = Arc::new(StringArray::from(vec![Some("\"x\""), None]));
        let scores: ArrayRef = Arc::new(Float64Array::from(vec![1.0, f64::INFINITY]));
        let scored = RecordBatch::try_from_iter([("z\n", labels), ("a", scores)]).unwrap();
        for (scored, predictions) in [
            (scored.clone(), json!([{"a": 1.0, "z\n": "\"x\""}, {"a": null, "z\n": null}])),
            (scored.project(&[1]).unwrap(), json!([1.0, null])),
            (scored.slice(0, 0), json!([])),
        ] {
            assert_eq!(build_response(&scored, &[]).unwrap(), json!({"predictions": predictions}).to_string().into_bytes());
        }
    }
}
