//! The simulated disk that holds a coordinator's log. It determines how long a sync takes, and whether it fails.

use super::rng::SeededRng;
use super::time::MS;

/// The disk that holds the log.
#[derive(Debug)]
pub(super) struct SimLogDisk {
    rng: SeededRng,
    /// Whether writes fail for lack of space.
    pub full: bool,
    /// The factor by which syncs are slower than usual.
    pub slowdown: u64,
}

impl SimLogDisk {
    pub fn new(rng: SeededRng) -> Self {
        Self { rng, full: false, slowdown: 1 }
    }

    /// Returns the duration of one sync in microseconds, or `None` if the disk is full.
    pub fn sync_delay(&mut self) -> Option<u64> {
        (!self.full).then(|| (200 + self.rng.below(3 * MS)) * self.slowdown)
    }
}
