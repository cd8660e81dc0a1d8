//! The reduce side of a reduce-scatter step, in which workers merge large partial results ("partials") among
//! themselves.
//!
//! Each *holder*, a worker that has computed partials, splits them into one piece per partition. The *owner* of a
//! partition fetches its piece of every partial that the coordinator accepted, merges the pieces, and reduces them to a
//! result for the coordinator.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_errors::ExecutionError;
use sheaf_learn_core::algorithm::MergeStrategy;
use sheaf_learn_core::program::ErasedPartial;
use sheaf_learn_core::shared_merger::SharedMerger;
use sheaf_numeric::reduction_tree::covering_blocks;
use sheaf_proto::v1;

use crate::error::retryable;
use crate::exchange::owner_cache::PartitionCache;
use crate::exchange::{HeldPartials, WorkerExchange, fetch};
use crate::resources::WorkerResources;
use crate::stage::iterative_stage::IterativeStage;

/// The number of holders (workers that have computed partials) that an owner reads from concurrently.
const CONCURRENT_HOLDERS: usize = 64;
/// Pieces up to this size are merged on the receiving task, because switching to the compute pool would take longer.
const INLINE_MERGE_BYTES: usize = 16 << 10;

impl WorkerExchange {
    /// Executes a `Reduce` command and returns the encoded result.
    pub(crate) async fn reduce(
        &self,
        command: &v1::Reduce,
        stage: Arc<IterativeStage>,
        held_partials: &HeldPartials,
        resources: &WorkerResources,
    ) -> Result<Vec<u8>, ExecutionError> {
        let request = match command.request_key.as_str() {
            "" => command.request.clone(),
            key => fetch::document(&self.client, key, resources.piece_bytes())
                .await
                .map_err(|status| retryable(&format!("fetch the request: {}", status.message())))?,
        };
        let (step, partition) = (command.step, command.partition);
        let source = v1::FetchPartialsRequest { stage: command.stage.clone(), step, partition, ..Default::default() };
        let total = self.merge_partition(&source, &command.holders, &stage, held_partials, resources).await?;
        let (broadcasts, shard_cache) = (stage.lock_broadcasts().await, resources.cache.clone());
        let reduce = move || {
            let algorithm = stage
                .program()
                .as_reduce_scatter()
                .ok_or_else(|| ExecutionError::internal("the algorithm does not support reduce-scatter"))?;
            let mut cache = stage.owner_caches.take(partition);
            let result = algorithm.reduce_partition(&request, broadcasts.variables(), total, &mut cache)?;
            let _grant = shard_cache.reserve_with_eviction(cache.bytes() as u64);
            stage.owner_caches.put(partition, PartitionCache { last_step: step, cache, _grant });
            Ok(result)
        };
        run_on_pool(resources, reduce).await
    }

    /// Fetches and merges the holders' pieces of the partition that `source` names.
    pub(crate) async fn merge_partition(
        &self,
        source: &v1::FetchPartialsRequest,
        holders: &[v1::PartialHolder],
        stage: &Arc<IterativeStage>,
        held_partials: &HeldPartials,
        resources: &WorkerResources,
    ) -> Result<Option<ErasedPartial>, ExecutionError> {
        let merger = Arc::new(SharedMerger::new(stage.count_shards(), stage.program().merge_strategy()));
        // Each owner starts with the holders after itself, so that not all of them read from the same worker at once.
        let (earlier_holders, later_holders) = holders.split_at(holders.partition_point(|holder| holder.worker < self.worker));
        let merges = later_holders.iter().chain(earlier_holders).map(|holder| async {
            let partials = list_partials(holder, stage);
            let ranges = partials.iter().map(|range| v1::ShardRange { start: range.start, end: range.end }).collect();
            let pieces =
                self.fetch_held(holder.worker, v1::FetchPartialsRequest { ranges, ..source.clone() }, held_partials).await?;
            if pieces.len() != partials.len() {
                return Err(retryable(&format!("worker {} sent {} of {} partials", holder.worker, pieces.len(), partials.len())));
            }
            let is_small = pieces.iter().flatten().map(Bytes::len).sum::<usize>() <= INLINE_MERGE_BYTES;
            let (stage, merger) = (Arc::clone(stage), Arc::clone(&merger));
            let merge = move || {
                partials.into_iter().zip(pieces).try_for_each(|(shards, piece)| {
                    let partial = piece.map(|bytes| stage.program().decode_partial(&bytes)).transpose()?;
                    Ok(merger.insert(shards, partial, |left, right| stage.program().merge(left, right))?)
                })
            };
            if is_small { merge() } else { run_on_pool(resources, merge).await }
        });
        let merges = futures::stream::iter(merges.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_HOLDERS);
        merges.try_collect::<()>().await?;
        Ok(if holders.is_empty() { None } else { merger.take_total()? })
    }

    /// Returns values that a worker holds, as soon as it has computed them. It may be this worker.
    pub(crate) async fn fetch_held(
        &self,
        holder: u64,
        request: v1::FetchPartialsRequest,
        held_partials: &HeldPartials,
    ) -> Result<Vec<Option<Bytes>>, ExecutionError> {
        let values = match holder == self.worker {
            true => held_partials.wait_for(&request).await,
            false => self.peers.retry_while_member(holder, || self.peers.fetch_partials(holder, request.clone())).await,
        };
        values.map_err(|status| retryable(&format!("read from worker {holder}: {}", status.message())))
    }
}

/// Returns the shards of each partial of a holder: one integer sum per range, or the blocks of the reduction tree that cover it.
fn list_partials(holder: &v1::PartialHolder, stage: &IterativeStage) -> Vec<Range<u32>> {
    let (ranges, shard_count) = (holder.ranges.iter().map(|range| range.start..range.end), stage.count_shards());
    match stage.program().merge_strategy() {
        MergeStrategy::Sum => ranges.collect(),
        MergeStrategy::Tree => {
            ranges.flat_map(|range| covering_blocks(range, shard_count)).map(|block| block.range(shard_count)).collect()
        }
    }
}

/// Runs a task on the compute thread pool, and converts a panic into a retryable error.
pub(crate) async fn run_on_pool<T: Send + 'static>(
    resources: &WorkerResources,
    task: impl FnOnce() -> Result<T, ExecutionError> + Send + 'static,
) -> Result<T, ExecutionError> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    resources.pool.spawn(move || {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(task));
        // The receiver is gone if the step has ended in the meantime.
        let _ = sender.send(result.unwrap_or_else(|_| Err(retryable("a computation panicked; see the worker's log"))));
    });
    receiver.await.map_err(|_| retryable("the compute thread pool has shut down"))?
}
