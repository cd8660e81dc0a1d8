//! Calls of Python handlers that take and return Arrow IPC streams.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use arrow::row::{RowConverter, SortField};
use serde_json::Value;
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment, UserCodeRequest, UserCodeRunner};
use sheaf_sql_core::blocking::run_blocking;

/// One call of a handler with a batch of rows.
#[derive(Debug, Clone)]
pub struct ArrowCall<'a> {
    /// The environment of the subprocess.
    pub environment: &'a PythonEnvironment,
    /// The module and function in the runner package.
    pub handler: &'a str,
    /// The user's name for what is called, for error messages.
    pub label: &'a str,
    /// The handler's arguments.
    pub arguments: &'a Value,
    /// Further files, such as a pretrained model.
    pub bundles: &'a [FileBundle],
    /// The rows.
    pub input: &'a RecordBatch,
    /// The schema of the result.
    pub output: SchemaRef,
    /// Whether equal calls of one job run only once.
    pub is_memoized: bool,
}

/// Runs a call and blocks until it has finished. The result has the requested schema and any number of rows.
pub fn call_arrow(runner: &UserCodeRunner, call: ArrowCall<'_>) -> Result<RecordBatch, UserCodeError> {
    let ArrowCall { environment, handler, label, arguments, bundles, input, output, is_memoized } = call;
    let send_error = |error: String| UserCodeError::Failed(format!("cannot send rows to `{label}`: {error}"));
    let rows = encode_rows(input, is_memoized).map_err(|e| send_error(e.to_string()))?;
    let schema = write_stream(&output, None).map_err(|e| send_error(e.to_string()))?;
    let arguments = serde_json::value::to_raw_value(arguments).map_err(|e| send_error(e.to_string()))?;
    let payloads = [rows.as_slice(), schema.as_slice()];
    let request = UserCodeRequest {
        environment,
        handler,
        label,
        arguments: &arguments,
        bundles,
        payloads: &payloads,
        callback: None,
        is_memoized,
    };
    let reply = run_blocking(|| runner.call(request))?;
    decode_rows(&reply.payloads, &output).map_err(|e| UserCodeError::Failed(format!("`{label}` returned invalid rows: {e}")))
}

/// Encodes rows without field metadata. With `is_canonical`, equal values give equal bytes.
fn encode_rows(rows: &RecordBatch, is_canonical: bool) -> Result<Vec<u8>, ArrowError> {
    let columns: Vec<ArrayRef> = match is_canonical {
        true => rows.columns().iter().map(canonicalize_buffers).collect::<Result<_, _>>()?,
        false => rows.columns().to_vec(),
    };
    let fields = rows.schema_ref().fields().iter().zip(&columns);
    let fields: Vec<Field> = fields.map(|(field, column)| Field::new(field.name(), column.data_type().clone(), true)).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    let rows = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?;
    write_stream(rows.schema_ref(), Some(&rows))
}

/// Rebuilds an array whose buffers may hold more than its values: data under nulls, or bits beyond the end of a slice.
fn canonicalize_buffers(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let data_type = array.data_type();
    if array.null_count() == 0 && (data_type.is_primitive() || matches!(data_type, DataType::Utf8 | DataType::Binary)) {
        return Ok(Arc::clone(array));
    }
    let converter = RowConverter::new(vec![SortField::new(data_type.clone())])?;
    let rows = converter.convert_columns(std::slice::from_ref(array))?;
    let mut columns = converter.convert_rows(&rows)?;
    Ok(columns.remove(0))
}

fn write_stream(schema: &Schema, rows: Option<&RecordBatch>) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), schema)?;
    if let Some(rows) = rows {
        writer.write(rows)?;
    }
    writer.into_inner()
}

fn decode_rows(payloads: &[Vec<u8>], schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let [payload] = payloads else {
        return Err(ArrowError::IpcError(format!("expected one stream, but got {}", payloads.len())));
    };
    let mut batches = Vec::new();
    for batch in StreamReader::try_new(payload.as_slice(), None)? {
        // This checks the number and the types of the columns.
        batches.push(RecordBatch::try_new(Arc::clone(schema), batch?.columns().to_vec())?);
    }
    concat_batches(schema, &batches)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{BooleanArray, Int64Array, StringArray};

    use super::*;

    fn encode(array: impl Array + 'static) -> Vec<u8> {
        encode_rows(&RecordBatch::try_from_iter([("x", Arc::new(array) as ArrayRef)]).unwrap(), true).unwrap()
    }

    #[test]
    fn equal_values_give_equal_bytes() {
        let hidden = Int64Array::new(vec![1_i64, 99, 3].into(), Some(vec![true, false, true].into()));
        assert_eq!(encode(hidden.slice(0, 2)), encode(Int64Array::from(vec![Some(1), None])));
        assert_eq!(encode(hidden.slice(2, 1)), encode(Int64Array::from(vec![3])));
        assert_eq!(encode(BooleanArray::from(vec![true; 5]).slice(0, 2)), encode(BooleanArray::from(vec![true; 2])));
        assert_eq!(encode(StringArray::from(vec!["a", "bc", "d"]).slice(1, 1)), encode(StringArray::from(vec!["bc"])));
    }
}
