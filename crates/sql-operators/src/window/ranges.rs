//! Windows over ranges: a window partition is divided among tasks, each of which computes one range of its order.
//!
//! [`WindowContextExec`] assigns rows to ranges before a shuffle, and adds the [context](super::context) that the frames
//! of each range need from the others. [`RangeWindowExec`] computes the calls for the sorted rows of one range.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_datafusion_err, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering, PhysicalExpr};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;
use tokio::sync::OnceCell;

use super::calls::WindowSpec;
use super::context::{ContextWriter, choose_bounds};
use super::reach::FrameReach;
use super::resources::WindowResources;
use super::stream::sliding_window_stream;

type PlanRef = Arc<dyn ExecutionPlan>;

/// Window calls that can be computed in ranges, and the keys that decide a row's range.
#[derive(Debug, Clone)]
pub struct RangeWindow {
    /// The serializable form: DataFusion's window operator, over a sort by the keys, over no rows.
    template: PlanRef,
    pub(super) windows: Arc<WindowSpec>,
    pub(super) keys: LexOrdering,
    pub(super) reach: FrameReach,
}

impl RangeWindow {
    /// Returns `None` if a call needs more than a bounded context. `keys` must not separate peers.
    pub fn try_new(calls: Vec<Arc<dyn WindowExpr>>, keys: LexOrdering, input: SchemaRef) -> Result<Option<Self>> {
        let Some(windows) = WindowSpec::from_window_exprs(&calls, &input) else { return Ok(None) };
        let Some(reach) = FrameReach::find(&windows) else { return Ok(None) };
        let sorted = Arc::new(SortExec::new(keys.clone(), Arc::new(EmptyExec::new(input))));
        let template = Arc::new(WindowAggExec::try_new(calls, sorted, /* can_repartition */ true)?);
        Ok(Some(Self { template, windows: Arc::new(windows), keys, reach }))
    }

    /// Returns the plan that stands for these calls in a serialized stage.
    pub fn template(&self) -> &PlanRef {
        &self.template
    }

    /// The inverse of [`Self::template`].
    pub fn from_template(template: &PlanRef) -> Result<Self> {
        let invalid = || internal_datafusion_err!("a window cannot be computed in ranges after its serialization");
        let window = template.downcast_ref::<WindowAggExec>().ok_or_else(invalid)?;
        let sort = window.input().downcast_ref::<SortExec>().ok_or_else(invalid)?;
        Self::try_new(window.window_expr().to_vec(), sort.expr().clone(), sort.schema())?.ok_or_else(invalid)
    }

    /// Returns whether the ranges need nothing of each other but their numbers of rows.
    pub fn is_global_ranking(&self) -> bool {
        self.windows.partition_by.is_empty() && self.reach.has_only_rankings
    }

    /// Returns the number of rows that each task adds to each range, apart from those of `RANGE` frames.
    pub fn count_context_rows(&self) -> usize {
        if self.is_global_ranking() { 0 } else { self.reach.preceding_rows + self.reach.following_rows }
    }

    pub(super) fn result_fields(&self) -> Vec<FieldRef> {
        let schema = self.template.schema();
        schema.fields()[schema.fields().len() - self.windows.calls.len()..].to_vec()
    }
}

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

/// The measured numbers of rows that a window over ranges needs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RangeSizes {
    /// The rows of all ranges, without their context.
    pub total_rows: usize,
    /// For a [global ranking](RangeWindow::is_global_ranking), the label of each range and the rows before it.
    pub offsets: Vec<(u32, usize)>,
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
        let properties = create_properties(&input, window.template.schema());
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
