//! Streaming evaluation of the window function of forecasts, which returns lists, a few window partitions at a time.
//!
//! `WindowAggExec` buffers its whole input and emits one batch, which lists can make many times larger than the input.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::{concat_batches, partition};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, WindowExpr};
use futures::{StreamExt, TryStreamExt, future, stream};
use sheaf_sql_core::unary;

/// Returns the streaming operator for a partitioned window with one function, if that returns a list.
pub(crate) fn substitute_list_window(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let window = node.downcast_ref::<WindowAggExec>()?;
    let [function] = window.window_expr() else { return None };
    let returns_list = matches!(node.schema().fields().last()?.data_type(), DataType::List(_));
    if !returns_list || function.partition_by().is_empty() {
        return None;
    }
    let input = Arc::clone(window.input());
    Some(Arc::new(ListWindowExec { input, function: Arc::clone(function), properties: Arc::clone(node.properties()) }))
}

#[derive(Debug, Clone)]
struct ListWindowExec {
    /// The rows, sorted by the window's partition and order.
    input: Arc<dyn ExecutionPlan>,
    function: Arc<dyn WindowExpr>,
    properties: Arc<PlanProperties>,
}

impl ListWindowExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, ..self.clone() })
    }
}

impl DisplayAs for ListWindowExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ListWindowExec")
    }
}

impl ExecutionPlan for ListWindowExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, index: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let mut buffer = PartitionBuffer { function: Arc::clone(&self.function), schema: self.schema(), pending: Vec::new() };
        let input = self.input.execute(index, context)?.map_ok(Some).chain(stream::iter([Ok(None)]));
        let output = input.try_filter_map(move |batch| future::ready(buffer.push(batch)));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), output)))
    }
}

/// Collects the rows of a window partition until the next one begins.
struct PartitionBuffer {
    function: Arc<dyn WindowExpr>,
    schema: SchemaRef,
    /// The nonempty pieces of the current partition.
    pending: Vec<RecordBatch>,
}

impl PartitionBuffer {
    /// Returns the results of the partitions that a batch completes. `None` is the end of the input.
    fn push(&mut self, batch: Option<RecordBatch>) -> Result<Option<RecordBatch>> {
        let Some(batch) = batch else { return self.finish_partition() };
        let mut results = Vec::new();
        for rows in self.find_partitions(&batch)? {
            if rows.start > 0 || !self.continues_partition(&batch)? {
                results.extend(self.finish_partition()?);
            }
            self.pending.push(batch.slice(rows.start, rows.len()));
        }
        Ok(if results.is_empty() { None } else { Some(concat_batches(&self.schema, &results)?) })
    }

    fn find_partitions(&self, batch: &RecordBatch) -> Result<Vec<Range<usize>>> {
        let keys = self.function.partition_by().iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows()));
        Ok(partition(&keys.collect::<Result<Vec<_>>>()?)?.ranges())
    }

    fn continues_partition(&self, batch: &RecordBatch) -> Result<bool> {
        let Some(previous) = self.pending.last() else { return Ok(false) };
        let first_rows = concat_batches(batch.schema_ref(), &[previous.slice(0, 1), batch.slice(0, 1)])?;
        Ok(self.find_partitions(&first_rows)?.len() == 1)
    }

    fn finish_partition(&mut self) -> Result<Option<RecordBatch>> {
        let pieces = std::mem::take(&mut self.pending);
        let Some(first) = pieces.first() else { return Ok(None) };
        let rows = concat_batches(first.schema_ref(), &pieces)?;
        let mut columns = rows.columns().to_vec();
        columns.push(self.function.evaluate(&rows)?);
        Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), columns)?))
    }
}
