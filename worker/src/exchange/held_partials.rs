//! Holds the partial results ("partials") that this worker has computed in a reduce-scatter step.
//!
//! Each partial is split into partitions and encoded. The worker that owns a partition fetches its piece from here. The
//! partials are dropped when the stage advances to a later step.
//!
//! A step loop takes the place of one step, and holds a [`LoopOutbox`] here instead.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_proto::v1;
use tokio::sync::Notify;
use tonic::Status;

use super::lock;
use super::loop_outbox::LoopOutbox;
use crate::cache::ShardCache;
use crate::compute_result::split_partial::SplitPartial;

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
    /// The key is the start and the end of the shard range.
    pieces: BTreeMap<(u32, u32), Vec<Option<Bytes>>>,
    grants: Vec<MemoryGrant>,
    outbox: Arc<LoopOutbox>,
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
    pub(crate) fn insert(&self, step: u64, partial: SplitPartial, cache: &ShardCache) {
        // Reserve cached memory, not working memory. Other operations would wait for working memory to be released, and
        // the step may depend on them to finish.
        let grant = cache.reserve_with_eviction(partial.pieces.iter().flatten().map(|piece| piece.len() as u64).sum());
        let mut latest = lock(&self.latest);
        if latest.step == step {
            latest.pieces.insert((partial.shards.start, partial.shards.end), partial.pieces);
            latest.grants.extend(grant);
            self.changed.notify_waiters();
        }
    }

    /// Returns the requested partition of each range, which is `None` if it is empty.
    ///
    /// Other workers request these while they are still being computed, so this waits for them. If they are never
    /// computed, the coordinator advances or closes the stage, which ends the wait.
    pub(crate) async fn wait_for(&self, request: &v1::FetchPartialsRequest) -> Result<Vec<Option<Bytes>>, Status> {
        let find_piece = |latest: &StepPartials, range: &v1::ShardRange| {
            Some(latest.pieces.get(&(range.start, range.end))?.get(request.partition as usize).cloned().flatten())
        };
        self.wait_in_step(request.step, |latest| request.ranges.iter().map(|range| find_piece(latest, range)).collect()).await
    }

    /// Returns the outbox of a step loop, once this worker has received the lease.
    pub(crate) async fn wait_for_outbox(&self, step: u64) -> Result<Arc<LoopOutbox>, Status> {
        self.wait_in_step(step, |latest| Some(Arc::clone(&latest.outbox))).await
    }

    async fn wait_in_step<T>(&self, step: u64, find: impl Fn(&StepPartials) -> Option<T>) -> Result<T, Status> {
        loop {
            let changed = self.changed.notified();
            {
                let latest = lock(&self.latest);
                if latest.step > step {
                    return Err(Status::not_found(format!("the worker no longer holds the partials of step {step}")));
                }
                if let Some(found) = find(&latest).filter(|_| latest.step == step) {
                    return Ok(found);
                }
            }
            changed.await;
        }
    }
}
