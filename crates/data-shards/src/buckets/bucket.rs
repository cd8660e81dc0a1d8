//! Hash bucketing for the shard writer, which writes and commits a query's result one bucket at a time.
//!
//! Materialized rows are stored in *canonical order*: sorted by a hash of the row (see [`RowOrdering`]), so that the
//! order does not depend on the cluster. A row's bucket is the top bits of that hash. Each bucket goes to one writer, in
//! round-robin order, so the written data does not depend on their number. Rows of buckets that an earlier attempt has
//! committed are filtered out.
//!
//! For a partitioned output, such a bucket would have only a few rows of each partition. Some bits of the partition's hash
//! therefore precede those of the row's hash. Together they select a *sort group*, and a bucket is a range of these. It
//! has fewer partitions and more rows of each, while even a single partition is sorted in parts of the usual size.
//!
//! The buckets of a *keyed* output come from the query instead, which may then need no shuffle for them. Each is sorted by
//! the row's hash.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use datafusion::common::hash_utils::create_hashes;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, lit};
use datafusion::physical_plan::repartition::{REPARTITION_RANDOM_STATE, RepartitionExec};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use futures::{Stream, StreamExt};
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::gather::take_rows;
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;

use crate::sink::{self, RowOrdering};

/// Name of the column that routes a row. From the top, it has 16 bits of shuffle key, 16 bits of sort group, and the 32
/// bits of the row's hash that follow those in the sort group.
const BUCKET_COLUMN: &str = "__bucket";
const SHUFFLE_KEY_SHIFT: u64 = 48;
const SORT_GROUP_SHIFT: u64 = 32;

/// Returns the sort group in a value of the bucket column.
pub(super) fn to_sort_group(route: u64) -> u32 {
    u32::from((route >> SORT_GROUP_SHIFT) as u16)
}

/// Specifies how rows are assigned to buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketSpec {
    /// The columns that determine the canonical order of rows.
    #[serde(rename = "by")]
    pub ordering: RowOrdering,
    /// Number of hash bits that form the bucket number, from 0 to 16.
    pub bits: u32,
    /// The buckets that are already committed and must be skipped, in ascending order.
    #[serde(rename = "done")]
    pub committed: Vec<u32>,
    /// The partition columns of the output.
    pub partition_by: Vec<String>,
    /// The number of bits of their hash in a sort group. Together with `bits`, there are at most 16.
    pub partition_bits: u32,
    /// Whether floats are left as they are instead of being canonicalized.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_float_bits: bool,
    /// Whether the last column of the input is the bucket. It is not a part of the rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_keyed: bool,
    /// For each writer, a key that the shuffle sends to it. It is empty if there is no shuffle.
    pub shuffle_keys: Vec<u64>,
}

impl BucketSpec {
    /// Converts a batch to canonical form, appends the bucket column, and drops the rows of committed buckets.
    ///
    /// The rows are grouped by bucket while the batch is in the cache, so that the shuffle and the writer copy runs of rows.
    fn assign_buckets(&self, batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        let mut batch = batch.clone();
        let key_buckets = self.is_keyed.then(|| batch.remove_column(batch.num_columns() - 1));
        let row_schema = Arc::new(schema.project(&(0..batch.num_columns()).collect::<Vec<_>>())?);
        let rows = match self.keeps_float_bits {
            true => sheaf_data_formats::columns::batches::new_batch(&row_schema, batch.columns().to_vec(), batch.num_rows())?,
            false => sink::canonicalize_batch(&batch, &row_schema).map_err(external_error)?,
        };
        let routes = UInt64Array::from(self.route_rows(&rows, key_buckets.as_ref())?);
        let mut columns: Vec<ArrayRef> = rows.columns().to_vec();
        columns.push(Arc::new(routes.clone()));
        let bucketed = RecordBatch::try_new(Arc::clone(schema), columns)?;

        let groups: Vec<u32> = routes.values().iter().copied().map(to_sort_group).collect();
        if self.committed.is_empty() && groups.is_sorted() {
            return Ok(bucketed);
        }
        Ok(take_rows(&bucketed, &self.rows_by_group(&groups))?)
    }

    /// Returns the values of the bucket column.
    fn route_rows(&self, rows: &RecordBatch, key_buckets: Option<&ArrayRef>) -> Result<Vec<u64>> {
        // The writer of a single bucket computes the hashes itself.
        if self.bits == 0 {
            return Ok(vec![0; rows.num_rows()]);
        }
        let hash_bits = SORT_GROUP_SHIFT as u32 + if self.is_keyed { 0 } else { self.bits };
        let hashes = self.ordering.bucket_hashes(rows).map_err(external_error)?;
        let mut routes: Vec<u64> = hashes.iter().map(|hash| (hash >> (u128::BITS - hash_bits)) as u64).collect();

        if let Some(buckets) = key_buckets {
            for (route, bucket) in routes.iter_mut().zip(buckets.as_primitive::<UInt64Type>().values()) {
                *route |= bucket << SORT_GROUP_SHIFT;
            }
        }
        if self.partition_bits > 0 {
            let partition_hashes = sink::sort_hashes(rows, &self.partition_by).map_err(external_error)?;
            for (route, hash) in routes.iter_mut().zip(partition_hashes) {
                *route |= ((hash >> (u128::BITS - self.partition_bits)) as u64) << hash_bits;
            }
        }
        if !self.shuffle_keys.is_empty() {
            for route in &mut routes {
                let writer = (to_sort_group(*route) >> self.partition_bits) % self.shuffle_keys.len() as u32;
                *route |= self.shuffle_keys[writer as usize] << SHUFFLE_KEY_SHIFT;
            }
        }
        Ok(routes)
    }

    /// Returns the rows whose buckets are not committed, ordered by sort group with a counting sort.
    fn rows_by_group(&self, groups: &[u32]) -> UInt32Array {
        let is_pending = |group: u32| self.committed.binary_search(&(group >> self.partition_bits)).is_err();
        let pending = || groups.iter().zip(0..).filter(|(group, _)| is_pending(**group));
        let group_count = 1_usize << (self.bits + self.partition_bits);
        // For a few rows, a comparison sort costs less than the counters.
        if 16 * groups.len() < group_count {
            let mut rows: Vec<u32> = pending().map(|(_, row)| row).collect();
            rows.sort_by_key(|row| groups[*row as usize]);
            return rows.into();
        }

        let (mut positions, mut total) = (vec![0_u32; group_count], 0_u32);
        pending().for_each(|(group, _)| positions[*group as usize] += 1);
        // Turn each group's count into the position of its first row.
        for position in &mut positions {
            total += std::mem::replace(position, total);
        }
        let mut rows = vec![0_u32; total as usize];
        for (group, row) in pending() {
            rows[positions[*group as usize] as usize] = row;
            positions[*group as usize] += 1;
        }
        rows.into()
    }
}

/// Extends a plan with bucketing, and a shuffle that deals the buckets to at most `partitions` writers.
///
/// A shuffle by the bucket number itself would give some writers several times their share, and others nothing.
pub fn shuffle_buckets(input: Arc<dyn ExecutionPlan>, buckets: BucketSpec, partitions: usize) -> Result<Arc<dyn ExecutionPlan>> {
    let writers = partitions.min(1 << buckets.bits);
    // There are enough candidates to reach almost every writer. One that is missed only stays idle.
    let candidates = (32 * writers).min(1 << u16::BITS);
    let keys: ArrayRef = Arc::new(UInt64Array::from_iter_values(0..candidates as u64));
    let mut hashes = vec![0_u64; candidates];
    create_hashes([&keys], REPARTITION_RANDOM_STATE.random_state(), &mut hashes)?;
    let keys_by_writer: BTreeMap<u64, u64> = hashes.iter().map(|hash| hash % writers as u64).zip(0..).collect();

    let bucketed = BucketExec::try_new(input, BucketSpec { shuffle_keys: keys_by_writer.into_values().collect(), ..buckets })?;
    let route = Arc::new(Column::new(BUCKET_COLUMN, bucketed.schema.fields().len() - 1));
    let key = BinaryExpr::new(route, Operator::BitwiseShiftRight, lit(SHUFFLE_KEY_SHIFT));
    Ok(Arc::new(RepartitionExec::try_new(Arc::new(bucketed), Partitioning::Hash(vec![Arc::new(key)], writers))?))
}

/// Wraps an error as a [`DataFusionError`].
pub fn external_error(error: impl std::error::Error + Send + Sync + 'static) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// An operator that appends the bucket column, and orders the rows of each batch by their sort group.
#[derive(Debug)]
pub struct BucketExec {
    input: Arc<dyn ExecutionPlan>,
    buckets: BucketSpec,
    schema: SchemaRef,
    properties: Arc<PlanProperties>,
}

impl BucketExec {
    /// Creates the operator. Its input must have at least one column.
    pub fn try_new(input: Arc<dyn ExecutionPlan>, buckets: BucketSpec) -> Result<Self> {
        let mut fields: Vec<Field> = input.schema().fields().iter().map(|f| f.as_ref().clone()).collect();
        fields.truncate(fields.len().saturating_sub(usize::from(buckets.is_keyed)));
        if fields.is_empty() {
            return Err(DataFusionError::Plan("the query returns no columns".to_owned()));
        }
        fields.push(Field::new(BUCKET_COLUMN, DataType::UInt64, false));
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

    /// Returns the assignment of rows to buckets.
    pub fn buckets(&self) -> &BucketSpec {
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
