//! Streams over the sorted timeline of an ASOF join. It holds one row between batches, however many rows a key has.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::{concat, partition, take_arrays};
use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use sheaf_sql_core::plan_rewriting::window_function_name;
use sheaf_sql_core::unary;
use sheaf_sql_functions::windows::asof_value::{NAME, find_partners};
use sheaf_sql_spill::measure::{compact_views, count_allowed_copies};

/// Returns the streaming operator for a window of `asof_value` calls.
pub(crate) fn substitute_asof_window(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let window = node.downcast_ref::<WindowAggExec>()?;
    let first = window.window_expr().first()?;
    let mut operands = vec![first.expressions().pop()?];
    operands.extend_from_slice(first.partition_by());
    for call in window.window_expr() {
        window_function_name(call.as_ref()).filter(|name| *name == NAME)?;
        operands.push(call.expressions().into_iter().next()?);
    }
    let input = Arc::clone(window.input());
    Some(Arc::new(AsofExec { input, operands, key_count: first.partition_by().len(), properties: Arc::clone(node.properties()) }))
}

#[derive(Debug, Clone)]
pub(crate) struct AsofExec {
    input: Arc<dyn ExecutionPlan>,
    /// The flag of the left rows, the keys, and the values to carry.
    operands: Vec<Arc<dyn PhysicalExpr>>,
    key_count: usize,
    properties: Arc<PlanProperties>,
}

impl AsofExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, ..self.clone() })
    }

    /// Appends the carried values. `last_right_row` has the operands of that row, and is empty before the first one.
    fn append_values(
        &self,
        batch: RecordBatch,
        last_right_row: &mut Vec<ArrayRef>,
    ) -> Result<impl Stream<Item = Result<RecordBatch>> + use<>> {
        let operands = self.operands.iter().map(|operand| operand.evaluate(&batch)?.into_array(batch.num_rows()));
        let mut operands = operands.collect::<Result<Vec<_>>>()?;
        for (operand, earlier) in operands.iter_mut().zip(&*last_right_row) {
            *operand = concat(&[earlier.as_ref(), operand.as_ref()])?;
        }

        let is_left = operands[0].as_boolean();
        let rows = is_left.len();
        let (keys, values) = operands[1..].split_at(self.key_count);
        let partners = match keys {
            [] => find_partners(is_left, std::iter::once(0..rows)),
            _ => find_partners(is_left, partition(keys)?.ranges()),
        };
        if let Some(row) = (0..rows).rfind(|row| !is_left.value(*row)) {
            *last_right_row = operands.iter().map(|operand| compact_views(&operand.slice(row, 1))).collect::<Result<_>>()?;
        }

        let (schema, values) = (self.schema(), values.to_vec());
        let max_rows = count_allowed_copies(&values);
        Ok(stream::iter((0..batch.num_rows()).step_by(max_rows)).map(move |start| -> Result<RecordBatch> {
            let count = max_rows.min(batch.num_rows() - start);
            let mut columns = batch.slice(start, count).columns().to_vec();
            columns.extend(take_arrays(&values, &partners.slice(rows - batch.num_rows() + start, count), None)?);
            Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
        }))
    }
}

impl DisplayAs for AsofExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AsofExec")
    }
}

impl ExecutionPlan for AsofExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, index: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let operator = self.clone();
        let mut last_right_row = Vec::new();
        let rows = self.input.execute(index, context)?.map(move |batch| operator.append_values(batch?, &mut last_right_row));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows.try_flatten())))
    }
}
