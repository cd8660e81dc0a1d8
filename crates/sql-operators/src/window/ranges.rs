//! Windows over ranges: a window partition is divided among tasks, each of which computes one range of its order.
//!
//! [`WindowContextExec`] assigns rows to ranges before a shuffle, and adds the [context](super::context) that the frames
//! of each range need from the others. [`RangeWindowExec`] computes the calls for the sorted rows of one range.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;
use tokio::sync::OnceCell;

use super::calls::WindowSpec;
use super::context::{ContextWriter, choose_bounds};
pub use super::range_calls::RangeWindow;
pub use super::range_state::RangeSizes;
use super::resources::WindowResources;
use super::stream::sliding_window_stream;

type PlanRef = Arc<dyn ExecutionPlan>;

fn create_properties(input: &PlanRef, schema: SchemaRef) -> Arc<PlanProperties> {
    let current = input.properties();
    let equivalences = EquivalenceProperties::new(schema);
    Arc::new(PlanProperties::new(equivalences, unknown_partitioning(input), current.emission_type, current.boundedness))
}

/// Appends two columns to its sorted second input: the context, and a label that a hash shuffle sends to the partition
/// of the row's range. The first input is a broadcast sample of all rows.
#[derive(Debug, Clone)]
pub struct WindowContextExec {
    sample: PlanRef,
    input: PlanRef,
    /// The calls whose context is added.
    pub window: RangeWindow,
    /// The number of partitions of the shuffle.
    pub ranges: usize,
    /// The first row of each range but the first. The partitions of a task share them.
    bounds: Arc<OnceCell<RecordBatch>>,
    properties: Arc<PlanProperties>,
}

impl WindowContextExec {
    /// Creates the operator.
    pub fn new(sample: PlanRef, input: PlanRef, window: RangeWindow, ranges: usize) -> Self {
        let added = [Field::new("__context", DataType::Binary, true), Field::new("__range", DataType::UInt32, false)];
        let schema = input.schema();
        let fields: Vec<_> = schema.fields().iter().cloned().chain(added.map(Arc::new)).collect();
        let properties = create_properties(&input, Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())));
        Self { sample, input, window, ranges, bounds: Arc::default(), properties }
    }

    async fn load_bounds(&self, context: &Arc<TaskContext>) -> Result<RecordBatch> {
        let batches: Vec<RecordBatch> = self.sample.execute(0, Arc::clone(context))?.try_collect().await?;
        choose_bounds(&self.window, &concat_batches(&self.sample.schema(), &batches)?, self.ranges)
    }
}

impl DisplayAs for WindowContextExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WindowContextExec: {} ranges", self.ranges)
    }
}

impl ExecutionPlan for WindowContextExec {
    fn name(&self) -> &str {
        Self::static_name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&PlanRef> {
        vec![&self.sample, &self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<PlanRef>) -> Result<PlanRef> {
        let [sample, input] = &children[..] else { return internal_err!("WindowContextExec needs two inputs") };
        Ok(Arc::new(Self::new(Arc::clone(sample), Arc::clone(input), self.window.clone(), self.ranges)))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let operator = self.clone();
        let batches = stream::once(async move {
            let bounds = operator.bounds.get_or_try_init(|| operator.load_bounds(&context)).await?.clone();
            let resources = WindowResources::new(&context, &ExecutionPlanMetricsSet::new(), partition);
            let mut writer =
                ContextWriter::try_new(operator.window.clone(), bounds, operator.ranges, operator.schema(), resources)?;
            let input = operator.input.execute(partition, context)?.map(Some).chain(stream::iter([None]));
            let output = input.map(move |batch| match batch {
                Some(batch) => writer.push(&batch?),
                None => writer.finish(),
            });
            Result::<_>::Ok(output.map_ok(|batches| stream::iter(batches).map(Ok)).try_flatten())
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }
}

/// Computes window calls for the own rows of a range. The last column of its sorted input is not part of the output. It
/// is the label for a global ranking, and otherwise the context.
#[derive(Debug, Clone)]
pub struct RangeWindowExec {
    input: PlanRef,
    /// The calls.
    pub window: RangeWindow,
    /// The sizes of the ranges.
    pub sizes: Arc<RangeSizes>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl RangeWindowExec {
    /// Creates the operator.
    pub fn new(input: PlanRef, window: RangeWindow, sizes: Arc<RangeSizes>) -> Self {
        let properties = create_properties(&input, window.template().schema());
        Self { input, window, sizes, properties, metrics: ExecutionPlanMetricsSet::new() }
    }

    fn with_input(&self, input: PlanRef) -> Result<Self> {
        Ok(Self::new(input, self.window.clone(), Arc::clone(&self.sizes)))
    }
}

impl DisplayAs for RangeWindowExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = self.window.result_fields();
        write!(f, "RangeWindowExec: {}", fields.iter().map(|field| field.name().as_str()).collect::<Vec<_>>().join(", "))
    }
}

impl ExecutionPlan for RangeWindowExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let resources = WindowResources::new(&context, &self.metrics, partition);
        let input = self.input.schema();
        let last_column = input.fields().len() - 1;
        let fields: Vec<_> = input.fields().iter().cloned().chain(self.window.result_fields()).collect();
        let windows = Arc::new(WindowSpec { range_sizes: Some(Arc::clone(&self.sizes)), ..self.window.windows.as_ref().clone() });
        let rows =
            sliding_window_stream(self.input.execute(partition, context)?, windows, Arc::new(Schema::new(fields)), resources)?;

        let schema = self.schema();
        let own_rows = rows.map(move |batch| {
            let mut columns = batch?.columns().to_vec();
            columns.remove(last_column);
            Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), own_rows)))
    }
}
