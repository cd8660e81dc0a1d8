//! Shuffle and sort keys for the input of a Python table.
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
use datafusion::physical_expr::EquivalenceProperties;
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

/// An operator that canonicalizes values, and appends the bucket and the hash of each row.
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
        let to_plain_field = |field: &Arc<Field>| {
            Field::new(field.name(), types::source_type(field.data_type()).unwrap_or_else(|| field.data_type().clone()), true)
        };
        let mut fields: Vec<Field> = input.schema().fields().iter().map(to_plain_field).collect();
        fields.push(Field::new("__group_bucket", DataType::UInt32, false));
        fields.push(Field::new("__group_hash", DataType::FixedSizeBinary(16), false));
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::new(Schema::new(fields))),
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
        // Rows with equal hashes arrive in any order, so they must be indistinguishable.
        let column = canonical_values(&cast_strict(column, field.data_type())?);
        let column = if is_key { replace_nan_with_null(column)? } else { column };
        if is_key || by.is_empty() {
            let is_timestamp = matches!(field.data_type(), DataType::Timestamp(..));
            hashed_columns.push(if is_timestamp { cast_strict(&column, &DataType::Int64)? } else { Arc::clone(&column) });
        }
        columns.push(column);
    }
    let hashes = RowValues::new(&hashed_columns).map_err(|e| DataFusionError::External(Box::new(e)))?.hash_rows(batch.num_rows());
    let find_bucket = |hash: &u128| (((*hash >> u64::BITS) * buckets) >> u64::BITS) as u32;
    columns.push(Arc::new(UInt32Array::from_iter_values(hashes.iter().map(find_bucket))));
    // Big-endian bytes sort like the numbers.
    columns.push(rowid::to_array(&hashes.into_iter().map(u128::swap_bytes).collect::<Vec<_>>())?);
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
