//! Decides when a stage stops using reduce-scatter because it keeps failing.
//!
//! An aborted step is first repeated as it was, since a lost worker is the usual cause. After a second failure the coordinator
//! merges the partials itself for some steps. That always makes progress, also when workers cannot reach each other.

use sheaf_learn::program::reduce_scatter::{ExchangeOffer, ShuffleCapacity};

/// The consecutive failures after which the coordinator takes over.
const MAX_FAILURES: u32 = 2;
/// The steps for which it takes over the first time. The number doubles each time.
const FIRST_PAUSE_STEPS: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct ExchangeFallback {
    consecutive_failures: u32,
    /// The number of times that the coordinator has taken over.
    pauses: u32,
    /// The number of steps that the coordinator still merges itself.
    paused_steps: u64,
}

impl ExchangeFallback {
    /// Records an aborted step. Returns the number of steps for which the coordinator takes over, if it does.
    pub fn record_failure(&mut self) -> Option<u64> {
        self.consecutive_failures += 1;
        if self.consecutive_failures < MAX_FAILURES {
            return None;
        }
        // Double the pause each time, up to 20 times.
        self.paused_steps = FIRST_PAUSE_STEPS << self.pauses.min(20);
        self.pauses += 1;
        Some(self.paused_steps)
    }

    /// Records a completed step.
    pub fn record_success(&mut self) {
        self.consecutive_failures = 0;
        self.paused_steps = self.paused_steps.saturating_sub(1);
    }

    /// Adjusts what the cluster offers to what has happened in this stage.
    pub fn restrict(&self, offer: ExchangeOffer) -> ExchangeOffer {
        ExchangeOffer {
            workers: if self.paused_steps > 0 { 0 } else { offer.workers },
            are_caches_lost: self.consecutive_failures > 0,
            shuffle: if self.paused_steps > 0 { ShuffleCapacity::default() } else { offer.shuffle },
            ..offer
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_coordinator_takes_over_after_two_failures_for_ever_longer() {
        let shuffle = ShuffleCapacity { workers: 5, bytes_per_worker: 1 << 20 };
        let offer = ExchangeOffer { workers: 5, min_bytes: 0, are_caches_lost: false, shuffle };
        let mut fallback = ExchangeFallback::default();
        for pause in [8, 16] {
            assert_eq!(fallback.record_failure(), None);
            assert_eq!(fallback.restrict(offer), ExchangeOffer { are_caches_lost: true, ..offer });
            assert_eq!(fallback.record_failure(), Some(pause));
            for _ in 0..pause {
                assert_eq!(fallback.restrict(offer).workers, 0);
                assert_eq!(fallback.restrict(offer).shuffle.workers, 0);
                fallback.record_success();
            }
            assert_eq!(fallback.restrict(offer), offer);
        }
    }
}
