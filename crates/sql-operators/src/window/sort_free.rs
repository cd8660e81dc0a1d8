//! Evaluates windows without a global sort when results are needed only for *marked* rows, that is, rows with a true
//! flag column.
//!
//! The operator replaces both the window and the sort below it, as long as the task's input fits in memory. Otherwise
//! it passes the buffered and remaining rows to a regular sort, which can spill.

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_sql_core::unary;

use super::SlidingExec;
use super::input_buffer::WindowInputBuffer;
use super::resources::WindowResources;
use crate::sort::substitute_sort;
use crate::window::bucket_results::MarkedWindowSpec;

/// The name of this operator's consumer in the memory pool.
pub const CONSUMER: &str = "window input buffer";

/// Fuses `sliding` and the sort below it into one operator if possible, and otherwise returns `sliding`.
pub(super) fn fuse_with_sort(sliding: SlidingExec) -> Arc<dyn ExecutionPlan> {
    let sort = sliding.input.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_none());
    let spec_and_input =
        sort.and_then(|sort| Some((MarkedWindowSpec::try_new(&sliding, sort.expr())?, Arc::clone(sort.input()))));
    match spec_and_input {
        Some((spec, input)) => Arc::new(SortFreeWindowExec { input, sliding, spec: Arc::new(spec) }),
        None => Arc::new(sliding),
    }
}

/// Replaces a [`SlidingExec`] and the `SortExec` below it.
#[derive(Debug)]
struct SortFreeWindowExec {
    input: Arc<dyn ExecutionPlan>,
    /// The replaced operators: the window over the sort over `input`.
    sliding: SlidingExec,
    spec: Arc<MarkedWindowSpec>,
}

impl SortFreeWindowExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        let sort = replace_children_if_necessary(Arc::clone(&self.sliding.input), vec![Arc::clone(&input)])?;
        Ok(Self { input, sliding: self.sliding.with_input(sort)?, spec: Arc::clone(&self.spec) })
    }
}

impl DisplayAs for SortFreeWindowExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SortFreeWindowExec: ")?;
        self.sliding.fmt_as(format, f)
    }
}

impl ExecutionPlan for SortFreeWindowExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.sliding.properties()
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.sliding.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, Arc::clone(&context))?;
        let memory = MemoryConsumer::new(CONSUMER).with_can_spill(true).register(context.memory_pool());
        let buffer = WindowInputBuffer::new(Arc::clone(&self.spec), memory)?;
        let resources = WindowResources::new(&context, &self.sliding.metrics, partition);
        let rows = stream::once(buffer_and_evaluate(input, buffer, Arc::clone(&self.spec), context, resources)).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.spec.output), rows)))
    }
}

/// Buffers all input and computes the results. Falls back to sorting if the buffer cannot hold or process the rows.
async fn buffer_and_evaluate(
    mut input: SendableRecordBatchStream,
    mut buffer: WindowInputBuffer,
    spec: Arc<MarkedWindowSpec>,
    context: Arc<TaskContext>,
    resources: WindowResources,
) -> Result<SendableRecordBatchStream> {
    while let Some(batch) = input.next().await {
        if !buffer.add(batch?)? {
            return fall_back_to_sort(buffer.into_batches(), input, &spec, context, resources);
        }
    }
    let batch_size = context.session_config().batch_size();
    if !buffer.reserve_for_processing(batch_size) {
        let empty_input = RecordBatchStreamAdapter::new(Arc::clone(&spec.input), stream::empty());
        return fall_back_to_sort(buffer.into_batches(), Box::pin(empty_input), &spec, context, resources);
    }
    // Release the resources of the exhausted input before computing the results.
    drop(input);
    let rows = buffer.into_results(batch_size, resources)?;
    Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&spec.output), stream::iter(rows))))
}

/// Sorts the buffered rows and the remaining input, then evaluates the windows as a stream.
fn fall_back_to_sort(
    buffered_batches: Vec<RecordBatch>,
    remaining_input: SendableRecordBatchStream,
    spec: &MarkedWindowSpec,
    context: Arc<TaskContext>,
    resources: WindowResources,
) -> Result<SendableRecordBatchStream> {
    let rows = stream::iter(buffered_batches).map(Ok::<RecordBatch, DataFusionError>).chain(remaining_input);
    let rows: SendableRecordBatchStream = Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&spec.input), rows));
    let partition: Arc<dyn PartitionStream> =
        Arc::new(OneShotPartition { schema: Arc::clone(&spec.input), rows: Mutex::new(Some(rows)) });
    let table = StreamingTableExec::try_new(
        Arc::clone(&spec.input),
        vec![partition],
        None,
        None::<LexOrdering>,
        /* infinite */ false,
        None,
    )?;
    let sort: Arc<dyn ExecutionPlan> = Arc::new(SortExec::new(spec.sort.clone(), Arc::new(table)));
    let rows = substitute_sort(&sort)?.unwrap_or(sort).execute(0, context)?;
    super::stream::sliding_window_stream(rows, Arc::clone(&spec.windows), Arc::clone(&spec.output), resources)
}

/// Adapts a partially consumed stream to a table partition that can be read once.
struct OneShotPartition {
    schema: SchemaRef,
    rows: Mutex<Option<SendableRecordBatchStream>>,
}

impl fmt::Debug for OneShotPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OneShotPartition")
    }
}

impl PartitionStream for OneShotPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        self.rows.lock().ok().and_then(|mut rows| rows.take()).expect("a sort reads its input once")
    }
}
