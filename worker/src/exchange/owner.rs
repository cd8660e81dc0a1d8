//! The owner of a partition: fetches its piece of every accepted partial, merges the pieces, and reduces them to a result.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_learn::algorithm::MergeStrategy;
use sheaf_learn::program::reduce_scatter::ErasedOwnerCache;
use sheaf_learn::reduction_tree::covering_blocks;
use sheaf_learn::shared_merger::SharedMerger;
use sheaf_proto::v1;
use sheaf_records::error::ExecutionError;
use sheaf_runtime::memory::MemoryGrant;
use tonic::Status;

use super::{HeldPartials, WorkerExchange, lock};
use crate::error::retryable;
use crate::fetch;
use crate::stage::WorkerResources;
use crate::steps::IterativeStage;

/// The number of holders that an owner reads from at once.
const CONCURRENT_HOLDERS: usize = 64;
/// Pieces up to this size are merged where they arrive, because a change of threads would take longer.
const INLINE_MERGE_BYTES: usize = 16 << 10;
/// The number of steps after which the cache of an unused partition is dropped. The partition has probably moved.
const MAX_IDLE_STEPS: u64 = 256;

/// The caches of the partitions that this worker owns in one stage.
#[derive(Default)]
pub(crate) struct OwnerCaches(Mutex<BTreeMap<u32, PartitionCache>>);

struct PartitionCache {
    last_step: u64,
    cache: ErasedOwnerCache,
    _grant: Option<MemoryGrant>,
}

impl OwnerCaches {
    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    /// Takes the cache of a partition. A reduction from an aborted step may still run, and then one of the two finds none.
    fn take(&self, partition: u32) -> ErasedOwnerCache {
        lock(&self.0).remove(&partition).map(|entry| entry.cache).unwrap_or_default()
    }

    fn put(&self, partition: u32, entry: PartitionCache) {
        let (mut caches, step) = (lock(&self.0), entry.last_step);
        caches.retain(|_, other| other.last_step + MAX_IDLE_STEPS > step);
        if caches.get(&partition).is_none_or(|other| other.last_step < step) {
            caches.insert(partition, entry);
        }
    }
}

impl WorkerExchange {
    /// Carries out a `Reduce` command and returns the encoded result.
    pub(crate) async fn reduce(
        &self,
        command: &v1::Reduce,
        steps: Arc<IterativeStage>,
        held: &HeldPartials,
        resources: &WorkerResources,
    ) -> Result<Vec<u8>, ExecutionError> {
        let request = match command.request_key.as_str() {
            "" => command.request.clone(),
            key => fetch::document(&self.client, key, resources.piece_bytes())
                .await
                .map_err(|status| retryable(&format!("fetch the request: {}", status.message())))?,
        };
        let merger = Arc::new(SharedMerger::new(steps.count_shards(), steps.program().merge_strategy()));
        // Each owner starts with the holders after itself, so that not all of them read from the same worker at once.
        let (before, after) = command.holders.split_at(command.holders.partition_point(|holder| holder.worker < self.worker));
        let merges = after.iter().chain(before).map(|holder| async {
            let pieces = self.fetch_pieces(command, holder.worker, list_partials(holder, &steps), held).await;
            let pieces =
                pieces.map_err(|status| retryable(&format!("read from worker {}: {}", holder.worker, status.message())))?;
            let is_small =
                pieces.iter().filter_map(|(_, piece)| piece.as_ref()).map(Bytes::len).sum::<usize>() <= INLINE_MERGE_BYTES;
            let (steps, merger) = (Arc::clone(&steps), Arc::clone(&merger));
            let merge = move || {
                pieces.into_iter().try_for_each(|(shards, piece)| {
                    let partial = piece.map(|bytes| steps.program().decode_partial(&bytes)).transpose()?;
                    Ok(merger.insert(shards, partial, |left, right| steps.program().merge(left, right))?)
                })
            };
            if is_small { merge() } else { run_on_pool(resources, merge).await }
        });
        let merges = futures::stream::iter(merges.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_HOLDERS);
        merges.try_collect::<()>().await?;
        let total = if command.holders.is_empty() { None } else { merger.take_total()? };
        let (broadcasts, shard_cache, partition, last_step) =
            (steps.lock_broadcasts().await, resources.cache.clone(), command.partition, command.step);
        let reduce = move || {
            let exchanger = steps
                .program()
                .as_reduce_scatter()
                .ok_or_else(|| ExecutionError::internal("the algorithm does not support reduce-scatter"))?;
            let mut cache = steps.owner_caches.take(partition);
            let result = exchanger.reduce_partition(&request, broadcasts.variables(), total, &mut cache)?;
            let _grant = shard_cache.reserve_with_eviction(cache.bytes() as u64);
            steps.owner_caches.put(partition, PartitionCache { last_step, cache, _grant });
            Ok(result)
        };
        run_on_pool(resources, reduce).await
    }

    /// Returns this owner's piece of the partials of one holder, as soon as the holder has computed them.
    async fn fetch_pieces(
        &self,
        command: &v1::Reduce,
        holder: u64,
        ranges: Vec<Range<u32>>,
        held: &HeldPartials,
    ) -> Result<Vec<(Range<u32>, Option<Bytes>)>, Status> {
        let (stage, step, partition) = (command.stage.clone(), command.step, command.partition);
        if holder == self.worker {
            let pieces =
                futures::future::try_join_all(ranges.iter().map(|range| held.wait_for_piece(step, range, partition))).await?;
            return Ok(ranges.into_iter().zip(pieces).collect());
        }
        let wanted = ranges.iter().map(|range| v1::ShardRange { start: range.start, end: range.end }).collect();
        let request = v1::FetchPartialsRequest { stage, step, partition, ranges: wanted };
        let mut batches = self.peers.connect(holder).await?.fetch_partials(request).await?.into_inner();
        let (mut pieces, mut unfinished) = (Vec::new(), BytesMut::new());
        while let Some(batch) = batches.message().await? {
            for value in batch.values {
                if value.more == 0 && unfinished.is_empty() {
                    pieces.push(value.present.then_some(value.value));
                    continue;
                }
                unfinished.reserve(value.value.len() + value.more as usize);
                unfinished.extend_from_slice(&value.value);
                if value.more == 0 {
                    pieces.push(Some(unfinished.split().freeze()));
                }
            }
        }
        if pieces.len() != ranges.len() {
            return Err(Status::data_loss(format!("it sent {} of {} partials", pieces.len(), ranges.len())));
        }
        Ok(ranges.into_iter().zip(pieces).collect())
    }
}

/// Returns the shards of each partial of a holder: one integer sum per range, or the blocks of the reduction tree that cover it.
fn list_partials(holder: &v1::PartialHolder, steps: &IterativeStage) -> Vec<Range<u32>> {
    let (ranges, shards) = (holder.ranges.iter().map(|range| range.start..range.end), steps.count_shards());
    match steps.program().merge_strategy() {
        MergeStrategy::Sum => ranges.collect(),
        MergeStrategy::Tree => ranges.flat_map(|range| covering_blocks(range, shards)).map(|block| block.range(shards)).collect(),
    }
}

async fn run_on_pool<T: Send + 'static>(
    resources: &WorkerResources,
    work: impl FnOnce() -> Result<T, ExecutionError> + Send + 'static,
) -> Result<T, ExecutionError> {
    let (send, done) = tokio::sync::oneshot::channel();
    resources.pool.spawn(move || {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        // Nobody waits for the result if the step has ended meanwhile.
        let _ = send.send(result.unwrap_or_else(|_| Err(retryable("the reduction panicked; see the worker's log"))));
    });
    done.await.map_err(|_| retryable("the compute thread pool has shut down"))?
}
