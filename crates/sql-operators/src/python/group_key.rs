//! Shuffle and sort keys for the input of a Python function.
//!
//! Each row gets a 128-bit hash of its `by` columns, or of all columns if there are none, and a bucket, which is a
//! range of such hashes. Rows are shuffled by bucket and sorted by hash, so groups and buckets are contiguous.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::nullif;
use arrow::datatypes::{DataType, Field, Float32Type, Float64Type, Schema, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::StreamExt;
use sheaf_data_formats::columns::batches::{canonical_values, cast_strict};
use sheaf_data_formats::columns::rowid::{self, RowValues};
use sheaf_data_formats::types;
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;

/// The number of columns that are appended: the bucket, and then the hash.
pub(super) const KEY_COLUMNS: usize = 2;

/// Returns the fields of the bucket and the hash.
pub(super) fn key_fields() -> [Arc<Field>; KEY_COLUMNS] {
    let fields = [("__group_bucket", DataType::UInt32), ("__group_hash", DataType::FixedSizeBinary(16))];
    fields.map(|(name, data_type)| Arc::new(Field::new(name, data_type, false)))
}

/// Returns the bucket column and the hash column of a schema that ends with them.
pub(crate) fn key_columns(schema: &Schema) -> [PhysicalExprRef; KEY_COLUMNS] {
    let first = schema.fields().len() - KEY_COLUMNS;
    [first, first + 1].map(|index| Arc::new(Column::new(schema.field(index).name(), index)) as PhysicalExprRef)
}

/// Returns a column of big-endian bytes, which sort like the numbers.
pub(super) fn encode_hashes(hashes: impl IntoIterator<Item = u128>) -> Result<ArrayRef> {
    Ok(rowid::to_array(&hashes.into_iter().map(u128::swap_bytes).collect::<Vec<_>>())?)
}

/// Reverses [`encode_hashes`].
pub(super) fn decode_hashes(column: &ArrayRef) -> Result<Vec<u128>> {
    let hashes = rowid::from_array(column).map_err(|e| DataFusionError::External(Box::new(e)))?;
    Ok(hashes.into_iter().map(u128::swap_bytes).collect())
}

/// Returns the type in which a function receives a column.
pub(super) fn to_plain_type(data_type: &DataType) -> DataType {
    types::source_type(data_type).unwrap_or_else(|| data_type.clone())
}

/// Returns a column as a table's function receives it. Rows with equal hashes arrive in any order, so they must be
/// indistinguishable.
pub(super) fn canonicalize(column: &ArrayRef) -> Result<ArrayRef> {
    Ok(canonical_values(&cast_strict(column, &to_plain_type(column.data_type()))?))
}

/// An operator that appends the bucket and the hash of each row. It also canonicalizes the values of groups.
#[derive(Debug)]
pub struct GroupKeyExec {
    input: Arc<dyn ExecutionPlan>,
    by: Vec<String>,
    buckets: u32,
    properties: Arc<PlanProperties>,
}

impl GroupKeyExec {
    /// Creates the operator for groups with equal values in the columns `by` or, without any, for `buckets` buckets.
    pub fn new(input: Arc<dyn ExecutionPlan>, by: Vec<String>, buckets: u32) -> Self {
        let to_output_field = |field: &Arc<Field>| match by.is_empty() {
            true => Arc::clone(field),
            false => Arc::new(Field::new(field.name(), to_plain_type(field.data_type()), true)),
        };
        let fields: Vec<Arc<Field>> = input.schema().fields().iter().map(to_output_field).chain(key_fields()).collect();
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::new(Schema::new_with_metadata(fields, input.schema().metadata().clone()))),
            unknown_partitioning(&input),
            input.properties().emission_type,
            input.properties().boundedness,
        ));
        Self { input, by, buckets, properties }
    }

    /// Returns the columns that identify a group.
    pub fn by(&self) -> &[String] {
        &self.by
    }

    /// Returns the number of buckets if there are no groups.
    pub fn buckets(&self) -> u32 {
        self.buckets
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self::new(input, self.by.clone(), self.buckets))
    }
}

impl DisplayAs for GroupKeyExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupKeyExec: by=[{}]", self.by.join(", "))
    }
}

impl ExecutionPlan for GroupKeyExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (schema, by) = (self.schema(), self.by.clone());
        let buckets = if by.is_empty() { u128::from(self.buckets) } else { 1_u128 << u32::BITS };
        let rows = self.input.execute(partition, context)?.map(move |batch| append_keys(&batch?, &by, buckets, &schema));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

fn append_keys(batch: &RecordBatch, by: &[String], buckets: u128, schema: &SchemaRef) -> Result<RecordBatch> {
    let (mut columns, mut hashed_columns) = (Vec::<ArrayRef>::new(), Vec::<ArrayRef>::new());
    for (column, field) in batch.columns().iter().zip(schema.fields()) {
        let is_key = by.contains(field.name());
        let canonical = canonicalize(column)?;
        let canonical = if is_key { replace_nan_with_null(canonical)? } else { canonical };
        // Beside the arguments of a SQL function, a row may have values of any type.
        if is_key || (by.is_empty() && types::prepared_type(field.data_type()).is_some()) {
            let is_timestamp = matches!(canonical.data_type(), DataType::Timestamp(..));
            hashed_columns.push(if is_timestamp { cast_strict(&canonical, &DataType::Int64)? } else { Arc::clone(&canonical) });
        }
        columns.push(if by.is_empty() { Arc::clone(column) } else { canonical });
    }
    let hashes = RowValues::new(&hashed_columns).map_err(|e| DataFusionError::External(Box::new(e)))?.hash_rows(batch.num_rows());
    let find_bucket = |hash: &u128| (((*hash >> u64::BITS) * buckets) >> u64::BITS) as u32;
    columns.push(Arc::new(UInt32Array::from_iter_values(hashes.iter().map(find_bucket))));
    columns.push(encode_hashes(hashes)?);
    Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
}

/// Merges NaN and null, which pandas cannot tell apart.
fn replace_nan_with_null(column: ArrayRef) -> Result<ArrayRef> {
    let is_nan = match column.data_type() {
        DataType::Float32 => BooleanArray::from_unary(column.as_primitive::<Float32Type>(), f32::is_nan),
        DataType::Float64 => BooleanArray::from_unary(column.as_primitive::<Float64Type>(), f64::is_nan),
        _ => return Ok(column),
    };
    Ok(nullif(&column, &is_nan)?)
}
