//! Conversion of a Parquet file to an Arrow IPC stream, for the files that DataFusion's scan would misread.
//!
//! These have duplicate column names, dates in Spark's legacy calendar, structs that it cannot adapt to the table's
//! type, or structs with a constant field. The conversion decodes every column, so all other files are read in place.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::buffer::Buffer;
use arrow::datatypes::{Field, Schema};
use arrow::ipc::writer::StreamEncoder;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use datafusion::common::{DataFusionError, ScalarValue};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedObject;

use crate::columns::batches::new_batch;
use crate::lake::deleted_rows::DeletedRows;
use crate::lake::snapshot::decode_constant;
use crate::parquet_file::ParquetFile;

type ByteStream = BoxStream<'static, Result<Bytes, DataError>>;

/// Returns the rows that a file has in its table as an Arrow IPC stream.
pub(crate) fn convert_to_ipc(object: PinnedObject) -> ByteStream {
    stream::once(encode_ipc_stream(object)).try_flatten().boxed()
}

async fn encode_ipc_stream(object: PinnedObject) -> Result<ByteStream, DataError> {
    let location = object.file().location.clone();
    let to_data_error = move |error: DataFusionError| DataError::internal(&location, error);
    let deleted = DeletedRows::read(&object).await?;
    let file = ParquetFile::from_object(object.clone()).await?;
    let rows = file.read_selection(deleted.select_live(file.row_group_rows().sum()))?;

    let named_fields = file.schema().fields().iter().zip(file.unique_column_names());
    let fields: Vec<Field> = named_fields.map(|(field, name)| Field::clone(field).with_name(name)).collect();
    let stored_schema = Arc::new(Schema::new(fields));
    let mut constants = Vec::new();
    if let Some(rewrite) = object.file().parquet_rewrite() {
        let columns = rewrite.constants.iter().map(|(name, constant)| (vec![name.clone()], Some(constant.clone())));
        for (path, constant) in columns.chain(rewrite.nested_constants.clone()) {
            constants.push((path, constant.as_ref().map_or(Ok(ScalarValue::Null), decode_constant).map_err(&to_data_error)?));
        }
    }
    let empty = RecordBatch::new_empty(Arc::clone(&stored_schema));
    let convert = move |batch: RecordBatch| -> Result<RecordBatch, DataFusionError> {
        let mut columns = StructArray::from(new_batch(&stored_schema, batch.columns().to_vec(), batch.num_rows())?);
        for (path, value) in &constants {
            columns = set_field(&columns, path, value)?;
        }
        Ok(columns.into())
    };
    let schema = convert(empty).map_err(&to_data_error)?.schema();

    // The last item has no batch, and ends the stream.
    let mut encoder = Some(StreamEncoder::try_new(&schema).map_err(|error| to_data_error(error.into()))?);
    let mut encode = move |batch: Option<RecordBatch>| -> Result<Vec<Buffer>, DataFusionError> {
        let (Some(batch), Some(open_encoder)) = (batch, encoder.as_mut()) else {
            return Ok(encoder.take().map(StreamEncoder::finish).transpose()?.unwrap_or_default());
        };
        Ok(open_encoder.encode(&convert(batch)?)?)
    };
    let items = rows.map_ok(Some).chain(stream::iter([Ok(None)]));
    let buffers = items.map(move |batch: Result<Option<RecordBatch>, DataError>| encode(batch?).map_err(&to_data_error));
    let to_byte_stream = |buffers: Vec<Buffer>| stream::iter(buffers).map(|buffer| Ok(Bytes::copy_from_slice(&buffer)));
    Ok(buffers.map_ok(to_byte_stream).try_flatten().boxed())
}

/// Returns structs in which the field at a path has one value. The field and its ancestors are added if they are missing.
fn set_field(structs: &StructArray, path: &[String], value: &ScalarValue) -> Result<StructArray, DataFusionError> {
    let Some((name, rest)) = path.split_first() else { return Ok(structs.clone()) };
    let child: ArrayRef = if rest.is_empty() {
        value.to_array_of_size(structs.len())?
    } else {
        let missing = StructArray::new_empty_fields(structs.len(), None);
        let parents = structs.column_by_name(name).and_then(|column| column.as_struct_opt()).unwrap_or(&missing);
        Arc::new(set_field(parents, rest, value)?)
    };

    let children = structs.fields().iter().cloned().zip(structs.columns().iter().cloned());
    let new_child = (Arc::new(Field::new(name, child.data_type().clone(), true)), child);
    let (fields, columns): (Vec<_>, Vec<_>) = children.filter(|(field, _)| field.name() != name).chain([new_child]).unzip();
    Ok(StructArray::try_new(fields.into(), columns, structs.nulls().cloned())?)
}
