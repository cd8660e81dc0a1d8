//! Holds the partial results ("partials") that this worker has computed in a reduce-scatter step.
//!
//! Each partial is split into partitions and encoded. The worker that owns a partition fetches its piece from here. The
//! partials are dropped when the stage advances to a later step.
//!
//! A step loop runs many *iterations* under one step number. Its owners also keep their results here, for the other
//! members to fetch. A single step has only iteration 0.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use sheaf_proto::v1;
use sheaf_runtime::memory::MemoryGrant;
use tokio::sync::Notify;
use tonic::Status;

use super::lock;
use crate::cache::ShardCache;
use crate::split_partial::SplitPartial;

/// The partials of the latest step of one stage.
#[derive(Default)]
pub(crate) struct HeldPartials {
    latest: Mutex<StepPartials>,
    /// Notified when a value is added or the step advances.
    changed: Notify,
}

#[derive(Default)]
struct StepPartials {
    step: u64,
    /// The key is the iteration, and the start and the end of the shard range.
    pieces: BTreeMap<(u64, u32, u32), Vec<Option<Bytes>>>,
    grants: Vec<MemoryGrant>,
    /// The key is the iteration and the partition.
    results: BTreeMap<(u64, u32), Vec<Option<Bytes>>>,
}

impl HeldPartials {
    /// Drops the partials of all earlier steps.
    pub(crate) fn advance_to(&self, step: u64) {
        let mut latest = lock(&self.latest);
        if latest.step < step {
            *latest = StepPartials { step, ..StepPartials::default() };
            self.changed.notify_waiters();
        }
    }

    /// Keeps a partial, unless its step is over.
    pub(crate) fn insert(&self, step: u64, iteration: u64, partial: SplitPartial, cache: &ShardCache) {
        // Reserve cached memory, not working memory. Other operations would wait for working memory to be released, and
        // the step may depend on them to finish.
        let grant = cache.reserve_with_eviction(partial.pieces.iter().flatten().map(|piece| piece.len() as u64).sum());
        let mut latest = lock(&self.latest);
        if latest.step == step {
            latest.pieces.insert((iteration, partial.shards.start, partial.shards.end), partial.pieces);
            latest.grants.extend(grant);
            self.changed.notify_waiters();
        }
    }

    /// Keeps the result of a partition, unless its step is over.
    pub(crate) fn insert_result(&self, request: &v1::FetchPartialsRequest, result: Vec<Option<Bytes>>) {
        let mut latest = lock(&self.latest);
        if latest.step == request.step {
            latest.results.insert((request.iteration, request.partition), result);
            self.changed.notify_waiters();
        }
    }

    /// Drops the partials once all owners have their results, and the results before the iteration `oldest_needed`.
    pub(crate) fn end_iteration(&self, step: u64, oldest_needed: u64) {
        let mut latest = lock(&self.latest);
        if latest.step == step {
            latest.pieces.clear();
            latest.grants.clear();
            latest.results.retain(|(iteration, _), _| *iteration >= oldest_needed);
        }
    }

    /// Returns the requested result, or the requested partition of each range, which is `None` if it is empty.
    ///
    /// Other workers request these while they are still being computed, so this waits for them. If they are never
    /// computed, the coordinator advances or closes the stage, which ends the wait.
    pub(crate) async fn wait_for(&self, request: &v1::FetchPartialsRequest) -> Result<Vec<Option<Bytes>>, Status> {
        let v1::FetchPartialsRequest { step, iteration, partition, .. } = *request;
        loop {
            let changed = self.changed.notified();
            {
                let latest = lock(&self.latest);
                if latest.step > step {
                    return Err(Status::not_found(format!("the worker no longer holds the partials of step {step}")));
                }
                let find_piece = |range: &v1::ShardRange| {
                    let pieces = latest.pieces.get(&(iteration, range.start, range.end))?;
                    Some(pieces.get(partition as usize).cloned().flatten())
                };
                let values = match request.wants_result {
                    true => latest.results.get(&(iteration, partition)).cloned(),
                    false => request.ranges.iter().map(find_piece).collect(),
                };
                if let Some(values) = values.filter(|_| latest.step == step) {
                    return Ok(values);
                }
            }
            changed.await;
        }
    }
}
