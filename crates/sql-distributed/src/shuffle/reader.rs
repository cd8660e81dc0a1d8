//! Shuffle reader: the operator that takes the place of Ballista's reader when a task starts.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use ballista_core::execution_plans::ShuffleReaderExec;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream::{BoxStream, Fuse};
use futures::{StreamExt, TryStreamExt};
use sheaf_sql_operators::shuffle::partitioner::{MAX_BATCH_BYTES, count_batch_bytes};

use crate::shuffle::fetch::BlockFetcher;

type Batches = Fuse<BoxStream<'static, Result<RecordBatch>>>;

/// Reads the blocks of each partition, in no particular order.
#[derive(Debug)]
pub(crate) struct BlockReaderExec {
    source: ShuffleReaderExec,
    fetcher: BlockFetcher,
    /// The size in bytes above which a remote block is streamed instead of buffered.
    block_bytes: usize,
    metrics: ExecutionPlanMetricsSet,
}

impl BlockReaderExec {
    pub(crate) fn new(source: ShuffleReaderExec, fetcher: BlockFetcher, block_bytes: usize) -> Self {
        Self { source, fetcher, block_bytes, metrics: ExecutionPlanMetricsSet::new() }
    }
}

impl DisplayAs for BlockReaderExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt_as(format, f)?;
        write!(f, ", blocks per partition: {}", self.source.partition.iter().map(Vec::len).max().unwrap_or(0))
    }
}

impl ExecutionPlan for BlockReaderExec {
    fn name(&self) -> &str {
        self.source.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.source.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let mut blocks = self.source.partition[if self.source.broadcast { 0 } else { partition }].clone();
        // Each partition starts at another block, so that the readers do not all ask the same worker.
        let start = blocks.first().map_or(0, |block| block.partition_id.partition_id % blocks.len());
        blocks.rotate_left(start);

        let batch_rows = context.session_config().batch_size();
        let rows = MetricBuilder::new(&self.metrics).output_rows(partition);
        let batches = self.fetcher.read_blocks(blocks, self.block_bytes).fuse();
        let batches = futures::stream::try_unfold(batches, move |batches| combine_small_batches(batches, batch_rows));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.inspect_ok(move |batch| rows.add(batch.num_rows())))))
    }
}

/// Returns the next batch, together with its successors if it has less than a third of `batch_rows`.
async fn combine_small_batches(mut input: Batches, batch_rows: usize) -> Result<Option<(RecordBatch, Batches)>> {
    let mut batches = Vec::new();
    let mut rows = 0;
    let mut bytes = 0;
    while 3 * rows < batch_rows && bytes < MAX_BATCH_BYTES {
        let Some(batch) = input.try_next().await? else { break };
        rows += batch.num_rows();
        bytes += count_batch_bytes(&batch)?;
        batches.push(batch);
    }
    let combined = if batches.len() > 1 { Some(concat_batches(batches[0].schema_ref(), &batches)?) } else { batches.pop() };
    Ok(combined.map(|batch| (batch, input)))
}
