//! Streams large shuffle blocks from other machines. A block is the shuffle output of one task for one partition.
//!
//! Ballista 55 buffers each remote block completely, outside the task's memory pool. The number of partitions keeps
//! blocks small as far as the planner can tell, but an expanding join or a skewed key can make a block of any size.
//! Such blocks are taken out of Ballista's reader and read batch by batch.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use ballista_core::client_pool::BallistaClientPool;
use ballista_core::execution_plans::ShuffleReaderExec;
use ballista_core::serde::protobuf;
use ballista_core::serde::scheduler::PartitionLocation;
use ballista_core::utils::GrpcClientConfig;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use sheaf_sql::physical::estimate_row_bytes;
use sheaf_sql::traversal::TreeTraversal;
use sheaf_sql::unary;

use crate::bucket::external_error;
use crate::shuffle::fetch_proxy::FetchProxyPool;

/// Rewrites a task's plan so that blocks above `limit` bytes are streamed, unless they are in the local directory
/// `work_dir`.
pub(crate) fn stream_large_blocks(
    plan: Arc<dyn ExecutionPlan>,
    limit: usize,
    work_dir: &str,
    fetch_proxies: &FetchProxyPool,
) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_up(|node| {
        let Some(reader) = node.downcast_ref::<ShuffleReaderExec>() else { return Ok(Transformed::no(node)) };
        let row_bytes = estimate_row_bytes(reader);
        let is_large = |block: &PartitionLocation| {
            decoded_bytes(block, row_bytes) > limit && !block.path(work_dir).is_ok_and(|path| path.exists())
        };
        // Leave broadcast readers and readers without large blocks unchanged.
        if reader.broadcast || !reader.partition.iter().flatten().any(is_large) {
            return Ok(Transformed::no(node));
        }
        let mut small_block_reader = reader.clone();
        let large_blocks = small_block_reader
            .partition
            .iter_mut()
            .map(|blocks| blocks.extract_if(.., |block| is_large(block)).collect())
            .collect();
        let large_blocks_exec =
            LargeBlocksExec { input: Arc::new(small_block_reader), blocks: large_blocks, fetch_proxies: fetch_proxies.clone() };
        Ok(Transformed::yes(Arc::new(large_blocks_exec) as Arc<dyn ExecutionPlan>))
    })?;
    Ok(rewritten.data)
}

/// Returns the estimated size of a block in memory. The reported size may be that of compressed data.
fn decoded_bytes(block: &PartitionLocation, row_bytes: usize) -> usize {
    let statistics: protobuf::PartitionStats = block.partition_stats.into();
    let count = |value: i64| usize::try_from(value).unwrap_or(0);
    count(statistics.num_bytes).max(count(statistics.num_rows).saturating_mul(row_bytes))
}

/// Returns the rows of a shuffle reader, followed by those of its large blocks. A shuffle reader guarantees no order
/// among blocks.
#[derive(Debug)]
struct LargeBlocksExec {
    input: Arc<dyn ExecutionPlan>,
    /// The large blocks of each partition.
    blocks: Vec<Vec<PartitionLocation>>,
    fetch_proxies: FetchProxyPool,
}

impl LargeBlocksExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, blocks: self.blocks.clone(), fetch_proxies: self.fetch_proxies.clone() })
    }
}

impl DisplayAs for LargeBlocksExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LargeBlocksExec: blocks={}", self.blocks.iter().map(Vec::len).sum::<usize>())
    }
}

impl ExecutionPlan for LargeBlocksExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let small_block_rows = self.input.execute(partition, context)?;
        // Unread rows fill the flow-control window of a connection, so each block gets a connection of its own.
        let fetch_proxies = self.fetch_proxies.clone();
        let blocks = futures::stream::iter(self.blocks[partition].clone())
            .then(move |block| open_block(fetch_proxies.with_separate_connections(), block));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), small_block_rows.chain(blocks.try_flatten()))))
    }
}

/// Starts fetching one block from the worker that holds it.
async fn open_block(fetch_proxies: FetchProxyPool, block: PartitionLocation) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    let worker = &block.executor_meta;
    tracing::debug!(worker = worker.id, partition = block.partition_id.partition_id, "streaming a large shuffle block");
    let mut client =
        fetch_proxies.acquire(&worker.host, worker.port, &GrpcClientConfig::default(), None).await.map_err(external_error)?;
    // Passing `false` for `flight_transport` fetches raw blocks instead of Flight record batches.
    let rows = client.fetch_partition(&worker.id, &block.partition_id, block.file_id, block.layout(), false).await;
    let rows = rows.map_err(external_error)?.map(move |batch| {
        // The connection must live until all rows are read.
        let _connection = &fetch_proxies;
        batch
    });
    Ok(rows.boxed())
}
