//! Holds the partial results ("partials") that this worker has computed in a reduce-scatter step.
//!
//! Each partial is split into partitions and encoded. The worker that owns a partition fetches its piece from here. The
//! partials are dropped when the stage advances to a later step.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use bytes::Bytes;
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
    /// Notified when a partial is added or the step advances.
    changed: Notify,
}

#[derive(Default)]
struct StepPartials {
    step: u64,
    /// The key is the start and the end of the shard range.
    pieces: BTreeMap<(u32, u32), Vec<Option<Bytes>>>,
    grants: Vec<MemoryGrant>,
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

    /// Returns one partition of the partial of a range, or `None` if that partition is empty.
    ///
    /// Partition owners request it while the partial is still being computed, so this waits for it. If it is never
    /// computed, the coordinator advances or closes the stage, which ends the wait.
    pub(crate) async fn wait_for_piece(&self, step: u64, shards: &Range<u32>, partition: u32) -> Result<Option<Bytes>, Status> {
        loop {
            let changed = self.changed.notified();
            {
                let latest = lock(&self.latest);
                if latest.step > step {
                    return Err(Status::not_found(format!("the worker no longer holds the partials of step {step}")));
                }
                if let Some(pieces) = latest.pieces.get(&(shards.start, shards.end)).filter(|_| latest.step == step) {
                    return Ok(pieces.get(partition as usize).cloned().flatten());
                }
            }
            changed.await;
        }
    }
}
