//! Declared output columns: the predictions of a model of the task `custom`, which its module returns as Arrow streams.

use arrow::array::{ArrayRef, new_empty_array};
use arrow::compute::concat_batches;
use arrow::datatypes::Field;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::record_batch::RecordBatch;
use sheaf_learn::model::Model;

use crate::features::FitError;

/// Returns the prediction columns that a model declares.
pub(super) fn list_declared_fields(model: &Model) -> Result<Vec<Field>, FitError> {
    let to_field = |(name, type_name): &(String, String)| match sheaf_data_formats::types::parse(type_name) {
        Some(data_type) => Ok(Field::new(name, data_type, true)),
        None => Err(FitError::Data(format!("the model's output column `{name}` has the unknown type `{type_name}`"))),
    };
    model.kind().declared_columns().iter().map(to_field).collect()
}

/// Decodes and concatenates streams whose columns are `fields`.
pub(super) fn read_declared_columns(streams: &[Vec<u8>], fields: &[Field]) -> Result<Vec<ArrayRef>, ArrowError> {
    let mut batches: Vec<RecordBatch> = Vec::new();
    for stream in streams {
        for batch in StreamReader::try_new(stream.as_slice(), None)? {
            batches.push(batch?);
        }
    }
    let Some(first) = batches.first() else { return Ok(fields.iter().map(|field| new_empty_array(field.data_type())).collect()) };
    let rows = concat_batches(&first.schema(), &batches)?;
    rows.columns().iter().zip(fields).map(|(column, field)| arrow::compute::cast(column, field.data_type())).collect()
}
