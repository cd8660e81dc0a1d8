//! The Open Inference Protocol (KServe V2). A request has one tensor per column, or a single matrix.

mod binary;

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use sheaf_data_formats::types;
use sheaf_errors::ExecutionError;
use sheaf_model_registry::models::ModelRecord;
use sheaf_model_score::columns::{RequestRows, to_json_values};
use sheaf_model_score::json_document::{JsonDocument, JsonPosition, JsonToken};
use sheaf_model_score::model::{LoadedModel, ScoringPlan};

pub use self::binary::split_body;
use crate::body::{JSON_LENGTH_HEADER, from_columns, from_rows};
use crate::http_error::{HttpError, bad_request};
use crate::json_response;

/// Returns the model metadata response, which lists the inputs and outputs.
pub fn metadata(model: &LoadedModel, plan: &Arc<ScoringPlan>) -> Value {
    let describe = |field: &FieldRef| {
        // Every dimension is dynamic. A list column has a second one.
        let shape = vec![-1; 1 + usize::from(is_list_column(field))];
        json!({"name": field.name(), "datatype": tensor_datatype(field.data_type()), "shape": shape, "parameters": {"type": types::name(field.data_type())}})
    };
    // Report whether the model takes raw table rows, or rows to which its SQL has already been applied.
    let (record, row_kind) = (&model.record, if Arc::ptr_eq(plan, &model.prepared_plan) { "prepared" } else { "table" });
    json!({
        "name": record.name.as_ref().unwrap_or(&record.job_id),
        "versions": Vec::from_iter(record.version.map(|version| version.to_string())),
        "platform": "sheaf",
        "inputs": plan.required_columns.iter().map(describe).collect::<Value>(),
        "outputs": plan.output_schema().fields().iter().map(describe).collect::<Value>(),
        "parameters": {"sha256": record.sha256, "rows": row_kind, "only_prepared": model.prepared_only_reason().unwrap_or_default()},
    })
}

/// Returns whether a column has a second dimension. Maps, structs and inner lists are sent as strings of JSON.
fn is_list_column(field: &FieldRef) -> bool {
    matches!(field.data_type(), DataType::List(_))
}

/// Returns the protocol's name for the element type of a column.
fn tensor_datatype(data_type: &DataType) -> String {
    match data_type {
        DataType::Boolean => "BOOL".into(),
        DataType::Float32 => "FP32".into(),
        DataType::Float64 => "FP64".into(),
        DataType::List(item) if !item.data_type().is_nested() => tensor_datatype(item.data_type()),
        integer if integer.is_integer() => types::name(integer).to_uppercase(),
        _ => "BYTES".into(),
    }
}

/// One input tensor of a request.
struct Tensor {
    name: String,
    /// Number of values per row.
    width: usize,
    /// The values in row-major order.
    data: Vec<JsonPosition>,
}

impl Tensor {
    /// Reads one entry of the request's `inputs`. If it is binary, its data is taken from the front of `binary_data`.
    fn read(request: &mut JsonDocument, input: JsonPosition, binary_data: &mut &[u8]) -> Result<Self, HttpError> {
        let name = request.get(input, "name").and_then(|name| request.text(name));
        let name = name.ok_or_else(|| bad_request("an input has no `name`"))?.to_owned();
        let data = if let Some(size) = request.get_value(input, "parameters")["binary_data_size"].as_u64() {
            let tensor_bytes = usize::try_from(size).ok().and_then(|size| binary_data.split_off(..size));
            let tensor_bytes = tensor_bytes.ok_or_else(|| {
                bad_request(format!("input `{name}` has the `binary_data_size` {size}, but the body ends before that"))
            })?;
            let datatype = request.get_value(input, "datatype");
            binary::decode(request, &name, datatype.as_str().unwrap_or_default(), tensor_bytes)?
        } else {
            request.flatten(request.get(input, "data").ok_or_else(|| bad_request(format!("input `{name}` has no `data`")))?)
        };
        let written_shape = request.get_value(input, "shape");
        let shape: Vec<usize> = serde_json::from_value(written_shape.clone()).unwrap_or_default();
        match shape[..] {
            [rows] if rows == data.len() => Ok(Self { name, width: 1, data }),
            [rows, width @ (1..)] if rows.checked_mul(width) == Some(data.len()) => Ok(Self { name, width, data }),
            _ => Err(bad_request(format!(
                "input `{name}` has {} values and the shape {written_shape}; the shape must be [ROWS] or [ROWS, COLUMNS] and \
                 match the values",
                data.len()
            ))),
        }
    }
}

/// Extracts the rows from a request. `binary_data` is the part of the body that follows the JSON. The columns of a
/// single matrix are `columns`, in order.
pub fn parse_rows(mut request: JsonDocument, mut binary_data: &[u8], columns: &[FieldRef]) -> Result<RequestRows, HttpError> {
    let inputs = request.get(JsonPosition::ROOT, "inputs").filter(|inputs| matches!(request.token(*inputs), JsonToken::Array(_)));
    let inputs =
        inputs.ok_or_else(|| bad_request("send `inputs`: a list of tensors with `name`, `shape`, `datatype` and `data`"))?;
    let inputs: Vec<JsonPosition> = request.items(inputs).collect();
    let tensors = inputs.into_iter().map(|input| Tensor::read(&mut request, input, &mut binary_data));
    let tensors = tensors.collect::<Result<Vec<_>, _>>()?;
    if !binary_data.is_empty() {
        return Err(bad_request(format!(
            "{} bytes of the body belong to no input; check each `binary_data_size`",
            binary_data.len()
        )));
    }
    let field = |name: &String| columns.iter().find(|field| field.name() == name);
    // A single tensor that is not named after a column is the feature matrix.
    if let [matrix] = &tensors[..]
        && field(&matrix.name).is_none()
    {
        let names = columns.iter().map(|field| field.name().clone()).collect();
        let values = from_rows(names, matrix.data.chunks(matrix.width).map(|row| Ok(row.iter().copied())))?;
        return Ok(RequestRows::Json(request, values));
    }
    let values = from_columns(tensors.into_iter().map(|Tensor { name, width, data }| {
        let is_list = width > 1 || field(&name).is_some_and(is_list_column);
        (name, if is_list { data.chunks(width).map(|row| request.push_array(row)).collect() } else { data })
    }))?;
    Ok(RequestRows::Json(request, values))
}

/// Returns the part of a request that [`build_response`] reads.
pub fn read_response_options(request: &JsonDocument) -> Value {
    ["id", "outputs", "parameters"].into_iter().map(|key| (key, request.get_value(JsonPosition::ROOT, key))).collect()
}

/// Builds the response with the requested outputs, or with all outputs if the request names none.
pub fn build_response(record: &ModelRecord, request: &Value, scored: &RecordBatch) -> Result<Response, HttpError> {
    let output_names: Vec<&str> = scored.schema_ref().fields().iter().map(|field| field.name().as_str()).collect();
    let requested_names: Vec<&str> =
        request["outputs"].as_array().into_iter().flatten().map(|output| output["name"].as_str().unwrap_or_default()).collect();
    if let Some(name) = requested_names.iter().find(|name| !output_names.contains(name)) {
        return Err(bad_request(format!("unknown output `{name}`; the model has {}", output_names.join(", "))));
    }
    let mut selected_columns: Vec<(&str, &ArrayRef)> = output_names.iter().copied().zip(scored.columns()).collect();
    selected_columns.retain(|(name, _)| requested_names.is_empty() || requested_names.contains(name));
    selected_columns.sort_by_key(|(name, _)| requested_names.iter().position(|other| other == name));
    let (mut outputs, mut binary_data) = (Vec::new(), None::<Vec<u8>>);
    for (name, column) in selected_columns {
        let column = cast_if_has_nulls(column)?;
        let mut output = json!({"name": name, "datatype": tensor_datatype(column.data_type()), "shape": [scored.num_rows()]});
        // An output's `binary_data` parameter overrides the request's `binary_data_output`.
        let binary_override = requested_names
            .iter()
            .position(|other| *other == name)
            .and_then(|index| request["outputs"][index]["parameters"]["binary_data"].as_bool());
        if binary_override.unwrap_or(request["parameters"]["binary_data_output"] == true) {
            let binary_data = binary_data.get_or_insert_default();
            let start = binary_data.len();
            binary::encode(&column, binary_data)?;
            output["parameters"] = json!({"binary_data_size": binary_data.len() - start});
        } else {
            output["data"] = to_json_values(&column)?.into();
        }
        outputs.push(output);
    }
    let mut response = json!({
        "model_name": record.name.as_ref().unwrap_or(&record.job_id),
        "model_version": record.version.unwrap_or(0).to_string(),
        "id": request["id"].as_str().unwrap_or_default(),
    });
    response["outputs"] = outputs.into();
    // With binary outputs, the body is the JSON followed by their data, and a header gives the length of the JSON.
    let Some(binary_data) = binary_data else { return Ok(json_response::json(&response)) };
    let mut bytes = response.to_string().into_bytes();
    let length = [(JSON_LENGTH_HEADER, bytes.len().to_string())];
    bytes.extend(binary_data);
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], length, bytes).into_response())
}

/// Casts an integer or boolean output that has nulls to FP64, because such tensors cannot hold nulls. Clients read them
/// as NaN.
fn cast_if_has_nulls(column: &ArrayRef) -> Result<ArrayRef, ExecutionError> {
    let is_discrete = column.data_type().is_integer() || *column.data_type() == DataType::Boolean;
    if is_discrete && column.null_count() > 0 {
        return cast(column, &DataType::Float64).map_err(ExecutionError::internal);
    }
    Ok(Arc::clone(column))
}
