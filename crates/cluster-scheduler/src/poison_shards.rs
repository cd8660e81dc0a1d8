//! Poison shard detection: finds a shard that crashes every worker that computes it.
//!
//! When a worker is lost, each of its outstanding (assigned but undelivered) shards becomes a suspect. A shard is
//! confirmed as poison, which fails its job, only when `max_attempts` workers are lost while running it in isolation.
//!
//! ```text
//! leased normally ─ worker lost ─▶ suspect (1) ─ lost again ─▶ suspect (2), runs in isolation
//!        ▲                            │ accepted: cleared         │ accepted: cleared
//!        └────────────────────────────┴───────────────────────────┘
//!                                       three more losses ─▶ the job fails
//! ```
//!
//! In isolation, the shard is the worker's only outstanding shard in any stage of any job, and the worker gets no other
//! shards. A shard is therefore never blamed for a crash that another shard caused. The worker must also have sent a
//! message since the last loss. Otherwise, the shard would pass from one dead worker to the next when several die at once.
//!
//! Random worker losses must not confirm a shard either. Those before its isolation prove little, because the shard may
//! only have been waiting behind others. For long shards, which are also hit in isolation, the evidence is that random
//! losses hit workers that did *not* have the shard too. Each such loss in the last ten minutes raises the
//! confirmation threshold by two. With `n` workers and random losses, one loss in `n` involves a given shard, so with
//! two or more workers the threshold grows faster than the shard's count. In an otherwise stable cluster the threshold
//! is exactly `max_attempts`, and it never exceeds ten times that.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::id::Millis;

/// Time for which a worker loss raises the confirmation threshold of unrelated shards.
const LOSS_RETENTION: Millis = Millis(600_000);

/// Maximum number of recent losses that are retained.
const MAX_RECENT_LOSSES: usize = 256;

/// Amount by which each unrelated worker loss raises the confirmation threshold.
const THRESHOLD_INCREMENT: u32 = 2;

/// Upper bound on the confirmation threshold, as a multiple of `max_attempts`.
const MAX_THRESHOLD_FACTOR: u32 = 10;

/// Recent worker losses that may have been random, each with an ID and a time.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentLosses {
    last_id: u64,
    recent: VecDeque<(u64, Millis)>,
}

/// The worker losses that occurred while a shard was outstanding, since it was last accepted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardLossHistory {
    /// The cause of each loss.
    pub causes: Vec<Arc<str>>,
    /// The IDs of the losses that are also recorded in [`RecentLosses`].
    loss_ids: Vec<u64>,
}

impl ShardLossHistory {
    pub fn count(&self) -> u32 {
        self.causes.len() as u32
    }

    /// Returns the number of workers that were lost while they ran the shard in isolation.
    pub fn isolated_count(&self) -> u32 {
        (self.causes.len() - self.loss_ids.len()) as u32
    }

    /// Records another loss. `loss` is its ID in [`RecentLosses`], if it is recorded there.
    pub fn add(&mut self, cause: Arc<str>, loss: Option<u64>) {
        self.causes.push(cause);
        self.loss_ids.extend(loss);
    }
}

impl RecentLosses {
    /// Records the loss of a worker that was not running a suspect shard in isolation, and returns the loss's ID.
    pub fn add(&mut self, now: Millis) -> u64 {
        self.evict_expired(now);
        self.last_id += 1;
        self.recent.push_back((self.last_id, now));
        if self.recent.len() > MAX_RECENT_LOSSES {
            self.recent.pop_front();
        }
        self.last_id
    }

    pub fn evict_expired(&mut self, now: Millis) {
        while self.recent.front().is_some_and(|(_, lost_at)| now.since(*lost_at) > LOSS_RETENTION) {
            self.recent.pop_front();
        }
    }

    /// Returns whether the losses confirm the shard as poison.
    pub fn confirms_poison(&self, history: &ShardLossHistory, max_attempts: u32) -> bool {
        history.isolated_count() >= max_attempts.max(1) && history.count() >= self.confirmation_threshold(history, max_attempts)
    }

    /// Returns the number of losses, in isolation or not, below which the shard may have been hit by chance.
    fn confirmation_threshold(&self, history: &ShardLossHistory, max_attempts: u32) -> u32 {
        let related = self.recent.iter().filter(|(id, _)| history.loss_ids.contains(id)).count();
        let unrelated = (self.recent.len() - related) as u32;
        let base = max_attempts.max(1);
        base.saturating_add(unrelated * THRESHOLD_INCREMENT).min(base.saturating_mul(MAX_THRESHOLD_FACTOR))
    }

    /// Returns whether the shard must run in isolation from now on.
    ///
    /// Isolation starts before the earliest loss that could confirm the shard, even if the threshold has been raised,
    /// so that its crashes are not attributed to other shards.
    pub fn requires_isolation(history: &ShardLossHistory, max_attempts: u32) -> bool {
        history.count() >= max_attempts.saturating_sub(1).max(1)
    }

    /// Removes the losses caused by a confirmed poison shard, since they were not random.
    pub fn remove_explained(&mut self, history: &ShardLossHistory) {
        self.recent.retain(|(id, _)| !history.loss_ids.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_loss(losses: &mut RecentLosses, history: &mut ShardLossHistory, at: u64) {
        let loss_id = losses.add(Millis(at));
        history.add("killed".into(), Some(loss_id));
    }

    #[test]
    fn three_losses_in_isolation_confirm_a_shard_in_a_stable_cluster() {
        let (mut losses, mut history) = (RecentLosses::default(), ShardLossHistory::default());
        record_loss(&mut losses, &mut history, 0);
        assert!(!RecentLosses::requires_isolation(&history, 3));
        record_loss(&mut losses, &mut history, 1);
        assert!(RecentLosses::requires_isolation(&history, 3));
        for is_confirmed in [false, false, true] {
            history.add("killed".into(), None);
            assert_eq!(losses.confirms_poison(&history, 3), is_confirmed);
        }
        losses.remove_explained(&history);
        assert_eq!(losses.confirmation_threshold(&ShardLossHistory::default(), 3), 3);
    }

    #[test]
    fn unrelated_losses_raise_the_threshold_for_ten_minutes() {
        let (mut losses, mut history) = (RecentLosses::default(), ShardLossHistory::default());
        for at in 0..4 {
            losses.add(Millis(at));
        }
        record_loss(&mut losses, &mut history, 5);
        assert_eq!(losses.confirmation_threshold(&history, 3), 11);
        losses.evict_expired(Millis(600_003));
        assert_eq!(losses.confirmation_threshold(&history, 3), 5);
        for at in 0..1_000 {
            losses.add(Millis(600_004 + at));
        }
        assert_eq!(losses.confirmation_threshold(&history, 3), 30);
    }

    #[test]
    fn isolation_starts_after_the_first_loss_with_one_attempt() {
        let (mut losses, mut history) = (RecentLosses::default(), ShardLossHistory::default());
        assert!(!RecentLosses::requires_isolation(&history, 1));
        record_loss(&mut losses, &mut history, 0);
        assert!(RecentLosses::requires_isolation(&history, 1) && RecentLosses::requires_isolation(&history, 0));
    }
}
