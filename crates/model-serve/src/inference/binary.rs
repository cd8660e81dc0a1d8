//! The binary tensor extension of the Open Inference Protocol, which the Triton and KServe clients use by default.
//!
//! The body is a JSON header followed by the raw tensors, in row-major order and little-endian. A `BYTES` element is its
//! length as four bytes, followed by its content.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use axum::http::HeaderMap;
use sheaf_errors::ExecutionError;
use sheaf_model_score::json_document::{JsonDocument, JsonPosition, JsonToken};

use crate::body::{JSON_LENGTH_HEADER, check_request_size};
use crate::http_error::{HttpError, bad_request};

/// Splits a request body into its JSON and its raw tensors.
pub fn split_body<'a>(headers: &HeaderMap, body: &'a [u8]) -> Result<(&'a [u8], &'a [u8]), HttpError> {
    let Some(length) = headers.get(JSON_LENGTH_HEADER) else { return Ok((body, &[])) };
    let parts = length.to_str().ok().and_then(|length| body.split_at_checked(length.trim().parse().ok()?));
    parts.ok_or_else(|| {
        bad_request(format!(
            "`Inference-Header-Content-Length` is {length:?}; it must be a number of at most {} bytes",
            body.len()
        ))
    })
}

/// Decodes the raw data of the input `name`, and adds its values to `request`.
pub fn decode(request: &mut JsonDocument, name: &str, datatype: &str, bytes: &[u8]) -> Result<Vec<JsonPosition>, HttpError> {
    fn decode_fixed_width<const N: usize>(
        bytes: &[u8],
        push: impl FnMut([u8; N]) -> JsonPosition,
    ) -> Result<Option<Vec<JsonPosition>>, HttpError> {
        let (elements, rest) = bytes.as_chunks::<N>();
        check_request_size(1, elements.len())?;
        Ok(rest.is_empty().then(|| elements.iter().copied().map(push).collect()))
    }

    let mut push_integer = |integer: i64| request.push(JsonToken::Integer(integer));
    let values = match datatype {
        "BOOL" => decode_fixed_width(bytes, |[byte]| request.push(JsonToken::Boolean(byte != 0)))?,
        "INT8" => decode_fixed_width(bytes, |raw| push_integer(i8::from_le_bytes(raw).into()))?,
        "INT16" => decode_fixed_width(bytes, |raw| push_integer(i16::from_le_bytes(raw).into()))?,
        "INT32" => decode_fixed_width(bytes, |raw| push_integer(i32::from_le_bytes(raw).into()))?,
        "INT64" => decode_fixed_width(bytes, |raw| push_integer(i64::from_le_bytes(raw)))?,
        "UINT8" => decode_fixed_width(bytes, |raw| push_integer(u8::from_le_bytes(raw).into()))?,
        "UINT16" => decode_fixed_width(bytes, |raw| push_integer(u16::from_le_bytes(raw).into()))?,
        "UINT32" => decode_fixed_width(bytes, |raw| push_integer(u32::from_le_bytes(raw).into()))?,
        "UINT64" => decode_fixed_width(bytes, |raw| request.push(u64::from_le_bytes(raw).into()))?,
        "FP32" => decode_fixed_width(bytes, |raw| push_float(request, f32::from_le_bytes(raw).into()))?,
        "FP64" => decode_fixed_width(bytes, |raw| push_float(request, f64::from_le_bytes(raw)))?,
        "BYTES" => decode_strings(request, bytes),
        other => {
            return Err(bad_request(format!(
                "input `{name}` has the datatype `{other}`; send BOOL, an integer type, FP32, FP64 or BYTES"
            )));
        }
    };
    values.ok_or_else(|| {
        bad_request(format!(
            "the {} bytes of input `{name}` are not a valid {datatype} tensor; strings must be UTF-8",
            bytes.len()
        ))
    })
}

/// Adds a float. NaN becomes null and infinities become strings, as in a JSON request.
fn push_float(request: &mut JsonDocument, value: f64) -> JsonPosition {
    if value.is_infinite() {
        return request.push_text(&value.to_string());
    }
    request.push(if value.is_nan() { JsonToken::Null } else { JsonToken::Float(value) })
}

/// Decodes the elements of a `BYTES` tensor. Returns `None` if one is truncated or is not valid UTF-8.
fn decode_strings(request: &mut JsonDocument, mut bytes: &[u8]) -> Option<Vec<JsonPosition>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let text;
        (text, bytes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        values.push(request.push_text(std::str::from_utf8(text).ok()?));
    }
    Some(values)
}

/// Appends the raw data of an output. A null is NaN in a float tensor and an empty string in a `BYTES` tensor.
/// Integer and boolean outputs have no nulls.
pub fn encode(column: &ArrayRef, out: &mut Vec<u8>) -> Result<(), ExecutionError> {
    let as_type = |to: DataType| cast(column, &to).map_err(ExecutionError::internal);
    match column.data_type() {
        DataType::Boolean => out.extend(column.as_boolean().values().iter().map(u8::from)),
        DataType::Float32 | DataType::Float64 => {
            for value in as_type(DataType::Float64)?.as_primitive::<Float64Type>() {
                let value = value.unwrap_or(f64::NAN);
                match column.data_type() {
                    DataType::Float32 => out.extend((value as f32).to_le_bytes()),
                    _ => out.extend(value.to_le_bytes()),
                }
            }
        }
        integer if integer.is_integer() => {
            // Arrow stores integers in the byte order of the machine, and all supported machines are little-endian.
            let (data, width) = (column.to_data(), integer.primitive_width().unwrap_or_default());
            out.extend_from_slice(&data.buffers()[0].as_slice()[data.offset() * width..][..data.len() * width]);
        }
        _ => {
            for text in as_type(DataType::Utf8)?.as_string::<i32>() {
                let text = text.unwrap_or_default();
                out.extend((text.len() as u32).to_le_bytes());
                out.extend_from_slice(text.as_bytes());
            }
        }
    }
    Ok(())
}
