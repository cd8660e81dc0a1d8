//! Avro object container files, decoded with arrow-avro.

mod framing;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UnionArray};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Schema};
use arrow_avro::reader::ReaderBuilder;

use super::{BATCH_ROWS, BatchIterator, FileInput, RowFormat};
use crate::batches::cast_strict;
use crate::{table, types};
pub(super) use framing::SYNC_MARKER_BYTES;
use framing::{BlockPosition, FramedInput};

/// The Avro format.
pub(super) struct AvroFormat;

impl RowFormat for AvroFormat {
    fn read_batches(&self, file: FileInput, _: Option<&Schema>) -> Result<BatchIterator, String> {
        let read_error = |error| format!("not readable as Avro: {error}");
        let position = Rc::new(Cell::new(BlockPosition::Header));
        let file = FramedInput { file, position: Rc::clone(&position) };
        let reader = ReaderBuilder::new().with_batch_size(BATCH_ROWS).build(file).map_err(read_error)?;
        position.set(BlockPosition::Start);
        // Start with an empty batch, so that a file without rows still reports its schema.
        let empty_batch = RecordBatch::new_empty(reader.schema());
        let batches = std::iter::once(Ok(empty_batch)).chain(reader);
        Ok(Box::new(batches.map(move |batch| batch.and_then(|batch| flatten_numeric_unions(&batch)).map_err(read_error))))
    }
}

/// Returns the length of the header, including its sync marker, if these first bytes of a file contain a valid one.
pub(super) fn measure_header(head: &[u8]) -> Option<usize> {
    let mut rest = head;
    let is_valid = ReaderBuilder::new().build(&mut rest).is_ok();
    is_valid.then_some(head.len() - rest.len())
}

/// Converts each column that is a union of numeric types to a single type that holds all of them.
fn flatten_numeric_unions(batch: &RecordBatch) -> Result<RecordBatch, arrow::error::ArrowError> {
    let schema = batch.schema_ref();
    if !schema.fields().iter().any(|field| matches!(field.data_type(), DataType::Union(_, _))) {
        return Ok(batch.clone());
    }
    let column = |values: &ArrayRef| values.as_union_opt().and_then(union_to_numeric).unwrap_or_else(|| Arc::clone(values));
    let columns: Vec<ArrayRef> = batch.columns().iter().map(column).collect();
    let fields = schema.fields().iter().zip(&columns);
    let fields =
        fields.map(|(field, values)| field.as_ref().clone().with_data_type(values.data_type().clone()).with_nullable(true));
    RecordBatch::try_new(Arc::new(Schema::new(fields.collect::<Vec<_>>())), columns)
}

/// Returns the values of a union as one numeric array, or `None` if a member type is neither numeric nor null.
fn union_to_numeric(union: &UnionArray) -> Option<ArrayRef> {
    let DataType::Union(fields, _) = union.data_type() else { return None };
    let mut type_names = fields.iter().map(|(_, field)| types::name(field.data_type()));
    let first = type_names.next()?;
    let common_type = types::parse(&type_names.try_fold(first, |widest, next| table::common_type(&widest, &next))?)
        .filter(DataType::is_numeric)?;
    let values =
        fields.iter().map(|(id, _)| cast_strict(union.child(id), &common_type).ok()).collect::<Option<Vec<ArrayRef>>>()?;
    let child_index = |id: i8| fields.iter().position(|(type_id, _)| type_id == id);
    let rows = (0..union.len()).map(|row| Some((child_index(union.type_id(row))?, union.value_offset(row))));
    let values: Vec<&dyn Array> = values.iter().map(AsRef::as_ref).collect();
    interleave(&values, &rows.collect::<Option<Vec<_>>>()?).ok()
}
