//! Decides when a stage stops using reduce-scatter, in which workers merge partial results among themselves, because it
//! keeps failing.
//!
//! An aborted step is first retried unchanged, since a lost worker is the usual cause. After a second failure,
//! reduce-scatter is paused, and the coordinator merges the partial results itself for some steps. That always makes
//! progress, even when workers cannot reach each other.

use sheaf_learn_core::program::reduce_scatter::{ExchangeResources, ShuffleCapacity};

/// The number of consecutive failures after which reduce-scatter is paused.
const MAX_FAILURES: u32 = 2;
/// The length of the first pause, in steps. Each later pause is twice as long as the previous one.
const FIRST_PAUSE_STEPS: u64 = 8;

/// The exponential backoff state of reduce-scatter in one stage.
#[derive(Debug, Default)]
pub(super) struct ExchangeFallback {
    consecutive_failures: u32,
    /// The number of pauses so far.
    pauses: u32,
    /// The number of steps that remain in the current pause.
    paused_steps: u64,
}

impl ExchangeFallback {
    /// Records an aborted step. Returns the length of the pause in steps, if this failure starts one.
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

    /// Adjusts the description of the workers that are available for reduce-scatter: none are available during a pause,
    /// and their caches are treated as lost after a failure.
    pub fn restrict(&self, offer: ExchangeResources) -> ExchangeResources {
        ExchangeResources {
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
    fn pause_starts_after_two_failures_and_doubles() {
        let shuffle = ShuffleCapacity { workers: 5, bytes_per_worker: 1 << 20 };
        let offer = ExchangeResources { workers: 5, min_bytes: 0, are_caches_lost: false, shuffle };
        let mut fallback = ExchangeFallback::default();
        for pause in [8, 16] {
            assert_eq!(fallback.record_failure(), None);
            assert_eq!(fallback.restrict(offer), ExchangeResources { are_caches_lost: true, ..offer });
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
