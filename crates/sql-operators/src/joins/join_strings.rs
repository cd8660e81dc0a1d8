//! Passes the strings of a join's inputs through the join as views.
//!
//! Gathering plain strings waits for two cache misses per row, one after the other. The misses of views overlap, and a short
//! string needs no second one. The views also show how large the copies will be, so that a batch is cut before they are made.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{JoinSide, JoinType, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering};
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_sql_core::unary;
use sheaf_sql_functions::values::byte_views::{from_view_array, to_view_array};
use sheaf_sql_spill::measure::MAX_BATCH_BYTES;

/// Returns a replacement for a hash join whose inputs have strings that it does not compare.
pub(crate) fn substitute_join_strings(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(join) = node.downcast_ref::<HashJoinExec>() else { return Ok(None) };
    if !matches!(join.join_type(), JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full) {
        return Ok(None);
    }
    let convert_side = |side: JoinSide, input: &Arc<dyn ExecutionPlan>| {
        let keys = join.on().iter().map(|(left, right)| if side == JoinSide::Left { left } else { right });
        let mut compared: Vec<usize> = keys.flat_map(list_columns).collect();
        let filtered = join.filter().into_iter().flat_map(|filter| filter.column_indices());
        compared.extend(filtered.filter(|column| column.side == side).map(|column| column.index));
        // A join keeps unmatched probe rows in their places only if it knows that they are sorted.
        let ordering = input.properties().output_ordering().filter(|_| side == JoinSide::Right);
        compared.extend(ordering.into_iter().flatten().flat_map(|key| list_columns(&key.expr)));
        convert_to_views(input, &compared, ordering.cloned())
    };
    let build = convert_side(JoinSide::Left, join.left());
    let probe = convert_side(JoinSide::Right, join.right());
    if build.is_none() && probe.is_none() {
        return Ok(None);
    }

    let inputs = vec![build.unwrap_or_else(|| Arc::clone(join.left())), probe.unwrap_or_else(|| Arc::clone(join.right()))];
    Ok(Some(restore_strings(join.builder().with_new_children(inputs)?.recompute_properties().build_exec()?, node)))
}

fn list_columns(expr: &Arc<dyn PhysicalExpr>) -> Vec<usize> {
    collect_columns(expr).iter().map(|column| column.index()).collect()
}

/// Returns a join's input with views, or `None` if it has only `compared` strings.
pub(crate) fn convert_to_views(
    input: &Arc<dyn ExecutionPlan>,
    compared: &[usize],
    ordering: Option<LexOrdering>,
) -> Option<Arc<dyn ExecutionPlan>> {
    let schema = input.schema();
    let fields = schema.fields().iter().enumerate().map(|(index, field)| match field.data_type() {
        DataType::Utf8 if !compared.contains(&index) => Arc::new(Field::clone(field).with_data_type(DataType::BinaryView)),
        _ => Arc::clone(field),
    });
    let with_views = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    if with_views.fields() == schema.fields() {
        return None;
    }
    let equivalences = EquivalenceProperties::new_with_orderings(with_views, ordering);
    let properties = PlanProperties::clone(input.properties()).with_eq_properties(equivalences);
    Some(Arc::new(StringLayoutExec { input: Arc::clone(input), properties: Arc::new(properties) }))
}

/// Gives a join over views the schema of the `original` join.
pub(crate) fn restore_strings(join: Arc<dyn ExecutionPlan>, original: &Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    Arc::new(StringLayoutExec { input: join, properties: Arc::clone(original.properties()) })
}

/// Converts between plain strings and views, wherever its schema differs from that of its input.
#[derive(Debug)]
pub(crate) struct StringLayoutExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl StringLayoutExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, properties: Arc::clone(&self.properties) })
    }
}

/// Cuts a batch so that the views that `schema` turns into strings take about [`MAX_BATCH_BYTES`] in each part.
fn split_batch(batch: RecordBatch, schema: &Schema) -> Vec<RecordBatch> {
    let strings = batch.columns().iter().zip(schema.fields()).filter(|(_, field)| *field.data_type() == DataType::Utf8);
    let views = strings.filter_map(|(column, _)| column.as_binary_view_opt());
    let bytes: usize = views.map(|column| column.total_buffer_bytes_used()).sum();
    let (rows, half) = (batch.num_rows(), batch.num_rows() / 2);
    if bytes <= MAX_BATCH_BYTES || half == 0 {
        return vec![batch];
    }
    [split_batch(batch.slice(0, half), schema), split_batch(batch.slice(half, rows - half), schema)].concat()
}

fn convert_column(column: &ArrayRef, data_type: &DataType) -> Result<ArrayRef> {
    Ok(match (column.data_type(), data_type) {
        (DataType::Utf8, DataType::BinaryView) => Arc::new(to_view_array(column.as_string())),
        (DataType::BinaryView, DataType::Utf8) => Arc::new(from_view_array(column.as_binary_view())?),
        _ => Arc::clone(column),
    })
}

impl DisplayAs for StringLayoutExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StringLayoutExec")
    }
}

impl ExecutionPlan for StringLayoutExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let schema = self.schema();
        let split = move |batch| stream::iter(split_batch(batch, &schema)).map(Ok);
        let schema = self.schema();
        let batches =
            self.input.execute(partition, context)?.map_ok(split).try_flatten().map(move |batch: Result<RecordBatch>| {
                let batch = batch?;
                let columns =
                    batch.columns().iter().zip(schema.fields()).map(|(column, field)| convert_column(column, field.data_type()));
                new_batch(&schema, columns.collect::<Result<_>>()?, batch.num_rows())
            });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
