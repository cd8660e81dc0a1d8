//! Sort-free window evaluation for marked rows.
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
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
};
use futures::{StreamExt, TryStreamExt, stream};

use super::SlidingExec;
use super::gathered::{Gathered, Shape};
use crate::unary;

/// The name of this operator's consumer in the memory pool.
pub(super) const CONSUMER: &str = "rows of windows";

/// Fuses `sliding` and the sort below it into one operator if possible, and otherwise returns `sliding`.
pub(super) fn swept(sliding: SlidingExec) -> Arc<dyn ExecutionPlan> {
    let sort = sliding.input.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_none());
    let found = sort.and_then(|sort| Some((Shape::of(&sliding, sort.expr())?, Arc::clone(sort.input()))));
    match found {
        Some((shape, input)) => Arc::new(SweptExec { input, sliding, shape: Arc::new(shape) }),
        None => Arc::new(sliding),
    }
}

/// Replaces a [`SlidingExec`] and the `SortExec` below it.
#[derive(Debug)]
struct SweptExec {
    input: Arc<dyn ExecutionPlan>,
    /// The replaced operators: the window over the sort over `input`.
    sliding: SlidingExec,
    shape: Arc<Shape>,
}

impl SweptExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        let mode = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        let sort = Arc::clone(&self.sliding.input).replace_children(vec![Arc::clone(&input)], mode)?;
        Ok(Self { input, sliding: self.sliding.with_input(sort)?, shape: Arc::clone(&self.shape) })
    }
}

impl DisplayAs for SweptExec {
    fn fmt_as(&self, kind: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SweptExec: ")?;
        self.sliding.fmt_as(kind, f)
    }
}

impl ExecutionPlan for SweptExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.sliding.properties()
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, Arc::clone(&context))?;
        let memory = MemoryConsumer::new(CONSUMER).with_can_spill(true).register(context.memory_pool());
        let gathered = Gathered::new(Arc::clone(&self.shape), memory)?;
        let rows = stream::once(over(input, gathered, Arc::clone(&self.shape), context)).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.shape.output), rows)))
    }
}

async fn over(
    mut input: SendableRecordBatchStream,
    mut gathered: Gathered,
    shape: Arc<Shape>,
    context: Arc<TaskContext>,
) -> Result<SendableRecordBatchStream> {
    while let Some(batch) = input.next().await {
        if !gathered.add(batch?)? {
            return sorted(gathered.given_up(), input, &shape, context);
        }
    }
    let step = context.session_config().batch_size();
    if !gathered.has_room(step) {
        let none = RecordBatchStreamAdapter::new(Arc::clone(&shape.input), stream::empty());
        return sorted(gathered.given_up(), Box::pin(none), &shape, context);
    }
    // Release the resources of the exhausted input before computing the results.
    drop(input);
    let rows = gathered.swept(step)?;
    Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&shape.output), stream::iter(rows))))
}

/// Sorts the buffered rows (`first`) and the remaining input, then evaluates the windows as a stream.
fn sorted(
    first: Vec<RecordBatch>,
    rest: SendableRecordBatchStream,
    shape: &Shape,
    context: Arc<TaskContext>,
) -> Result<SendableRecordBatchStream> {
    let rows = stream::iter(first).map(Ok::<RecordBatch, DataFusionError>).chain(rest);
    let rows: SendableRecordBatchStream = Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&shape.input), rows));
    let begun: Arc<dyn PartitionStream> = Arc::new(Begun { schema: Arc::clone(&shape.input), rows: Mutex::new(Some(rows)) });
    let table = StreamingTableExec::try_new(Arc::clone(&shape.input), vec![begun], None, None::<LexOrdering>, false, None)?;
    let rows = SortExec::new(shape.sort.clone(), Arc::new(table)).execute(0, context)?;
    Ok(super::stream::over(rows, Arc::clone(&shape.windows), Arc::clone(&shape.output)))
}

/// Adapts a partially consumed stream to a table partition that can be read once.
struct Begun {
    schema: SchemaRef,
    rows: Mutex<Option<SendableRecordBatchStream>>,
}

impl fmt::Debug for Begun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OneShotPartition")
    }
}

impl PartitionStream for Begun {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        self.rows.lock().ok().and_then(|mut rows| rows.take()).expect("a sort reads its input once")
    }
}
