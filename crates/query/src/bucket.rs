//! Hash bucketing for the shard writer, which writes and commits a query's result one bucket at a time.
//!
//! Materialized rows are stored in *canonical order*: sorted by a hash of the row (see [`RowOrdering`]), so that the
//! order does not depend on the cluster. A row's bucket is the top bits of that hash. Ballista shuffles on the bucket
//! number alone, so the written data depends on neither its hash function nor its number of partitions. Rows of buckets
//! that an earlier attempt has committed are filtered out.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{Stream, StreamExt};
use serde::{Deserialize, Serialize};
use sheaf_dataset::sink::{self, RowOrdering};
use sheaf_sql::unary;
use sheaf_sql::unary::unknown_partitioning;

/// Name of the column that holds the bucket.
pub(super) const BUCKET_COLUMN: &str = "__bucket";

/// Specifies how rows are assigned to buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BucketSpec {
    /// The columns that determine the canonical order of rows.
    #[serde(rename = "by")]
    pub(super) ordering: RowOrdering,
    /// Number of hash bits that form the bucket number, from 0 to 16.
    pub(super) bits: u32,
    /// The buckets that are already committed and must be skipped, in ascending order.
    #[serde(rename = "done")]
    pub(super) committed: Vec<u32>,
}

impl BucketSpec {
    /// Converts a batch to canonical form, appends the bucket column, and drops the rows of committed buckets.
    ///
    /// The rows are grouped by bucket while the batch is in the cache, so that the shuffle and the writer copy runs of rows.
    fn assign_buckets(&self, batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        let rows = sink::canonicalize_batch(batch, &Arc::new(schema.project(&(0..batch.num_columns()).collect::<Vec<_>>())?));
        let rows = rows.map_err(external_error)?;
        let hashes =
            if self.bits == 0 { vec![0; rows.num_rows()] } else { self.ordering.bucket_hashes(&rows).map_err(external_error)? };
        // With 0 bits the shift overflows, and all rows go to bucket 0.
        let bucket = |hash: u128| hash.checked_shr(128 - self.bits).unwrap_or(0) as u32;
        let buckets: UInt32Array = hashes.into_iter().map(bucket).collect::<Vec<u32>>().into();
        let mut columns: Vec<ArrayRef> = rows.columns().to_vec();
        columns.push(Arc::new(buckets.clone()));
        let bucketed = RecordBatch::try_new(Arc::clone(schema), columns)?;
        if self.bits == 0 && self.committed.is_empty() {
            return Ok(bucketed);
        }
        Ok(take_record_batch(&bucketed, &self.rows_by_bucket(buckets.values()))?)
    }

    /// Returns the rows whose buckets are not committed, ordered by bucket with a counting sort.
    fn rows_by_bucket(&self, buckets: &[u32]) -> UInt32Array {
        let pending = || buckets.iter().zip(0..).filter(|(bucket, _)| self.committed.binary_search(bucket).is_err());
        let (mut positions, mut total) = (vec![0; 1 << self.bits], 0);
        pending().for_each(|(bucket, _)| positions[*bucket as usize] += 1);
        // Turn each bucket's count into the position of its first row.
        for position in &mut positions {
            total += std::mem::replace(position, total);
        }
        let mut rows = vec![0_u32; total];
        for (bucket, row) in pending() {
            rows[positions[*bucket as usize]] = row;
            positions[*bucket as usize] += 1;
        }
        rows.into()
    }
}

/// Wraps an error as a [`DataFusionError`].
pub(super) fn external_error(error: impl std::error::Error + Send + Sync + 'static) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// An operator that appends each row's bucket number as the last column, and groups the rows of each batch by it.
#[derive(Debug)]
pub(super) struct BucketExec {
    input: Arc<dyn ExecutionPlan>,
    buckets: BucketSpec,
    schema: SchemaRef,
    properties: Arc<PlanProperties>,
}

impl BucketExec {
    pub(super) fn try_new(input: Arc<dyn ExecutionPlan>, buckets: BucketSpec) -> Result<Self> {
        let mut fields: Vec<Field> = input.schema().fields().iter().map(|f| f.as_ref().clone()).collect();
        if fields.is_empty() {
            return Err(DataFusionError::Plan("the query returns no columns".to_owned()));
        }
        fields.push(Field::new(BUCKET_COLUMN, DataType::UInt32, false));
        let schema = Arc::new(Schema::new(fields));
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&schema)),
            unknown_partitioning(&input),
            input.properties().emission_type,
            input.properties().boundedness,
        ));
        Ok(Self { input, buckets, schema, properties })
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Self::try_new(input, self.buckets.clone())
    }

    pub(super) fn buckets(&self) -> &BucketSpec {
        &self.buckets
    }
}

impl DisplayAs for BucketExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "BucketExec: bits={}, key=[{}], done={}",
            self.buckets.bits,
            self.buckets.ordering.key.join(", "),
            self.buckets.committed.len()
        )
    }
}

impl ExecutionPlan for BucketExec {
    // Implements the methods that are common to all operators with one input.
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, context)?;
        Ok(Box::pin(BucketStream { input, buckets: self.buckets.clone(), schema: Arc::clone(&self.schema) }))
    }
}

/// The output stream of [`BucketExec`].
struct BucketStream {
    input: SendableRecordBatchStream,
    buckets: BucketSpec,
    schema: SchemaRef,
}

impl Stream for BucketStream {
    type Item = Result<RecordBatch>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let batch = ready!(this.input.poll_next_unpin(context));
        Poll::Ready(batch.map(|batch| this.buckets.assign_buckets(&batch?, &this.schema)))
    }
}

impl RecordBatchStream for BucketStream {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }
}
