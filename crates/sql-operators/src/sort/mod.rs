//! The sort operator that replaces DataFusion's when a task starts.
//!
//! Deterministic orders end with all other columns as tie-breakers. DataFusion encodes every key of every row, sorts each
//! batch, and merges the batches. This operator sorts all rows that fit in memory at once, and reads a key only for the rows
//! that tie in the keys before it.

pub(crate) mod keys;
pub(crate) mod permutation;

use std::fmt;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_sql_core::unary;
use sheaf_sql_spill::external_sort::{ExternalSorter, RowComparison, RowOrder};
use sheaf_sql_spill::row_buffer::RowBuffer;
use sheaf_sql_spill::spill_file::SpillDisk;

use keys::{KeyProjection, RowComparator, SortKey, key_columns};
use permutation::Permutation;

/// Returns the replacement for a sort, unless that has a limit or its input is already sorted.
pub(crate) fn substitute_sort(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(sort) = node.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_none()) else { return Ok(None) };
    let order = sort.expr().clone();
    if sort.input().equivalence_properties().ordering_satisfy(order.clone())? {
        return Ok(None);
    }
    let mut projection = KeyProjection::new(sort.input());
    let keys = Arc::new(KeyOrder(projection.add_order(&order)?));
    let properties = Arc::clone(node.properties());
    Ok(Some(Arc::new(RadixSortExec {
        input: projection.finish()?,
        order,
        keys,
        properties,
        metrics: ExecutionPlanMetricsSet::new(),
    })))
}

/// The order of rows by some of their columns.
#[derive(Debug)]
struct KeyOrder(Vec<SortKey>);

impl RowOrder for KeyOrder {
    fn sort(&self, rows: &RecordBatch) -> Result<UInt32Array> {
        Ok(Permutation::sort(rows.num_rows(), &key_columns(&self.0, rows)?)?.into_indices())
    }

    fn compare<'a>(&'a self, left: &'a RecordBatch, right: &'a RecordBatch) -> Result<RowComparison<'a>> {
        let mut comparator = RowComparator::new(key_columns(&self.0, left)?, key_columns(&self.0, right)?);
        Ok(Box::new(move |left_row, right_row| comparator.compare(left_row, right_row)))
    }
}

#[derive(Debug, Clone)]
struct RadixSortExec {
    /// The columns of the output, followed by the computed keys.
    input: Arc<dyn ExecutionPlan>,
    order: LexOrdering,
    keys: Arc<KeyOrder>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl RadixSortExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, ..self.clone() })
    }
}

impl DisplayAs for RadixSortExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SortExec: radix, expr=[{}]", self.order)
    }
}

impl ExecutionPlan for RadixSortExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let buffer = RowBuffer::new("sort", self.input.schema(), &context);
        let disk = SpillDisk::new(&context, &self.metrics, partition);
        let sorter = ExternalSorter::new(Arc::<KeyOrder>::clone(&self.keys), buffer, disk, context.session_config().batch_size());
        let sorted = stream::once(sorter.sort(self.input.execute(partition, context)?.boxed())).try_flatten();

        let schema = self.schema();
        let rows = sorted.map(move |batch| {
            let batch = batch?;
            new_batch(&schema, batch.columns()[..schema.fields().len()].to_vec(), batch.num_rows())
        });
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows))))
    }
}
