//! Fault injection for test clusters: throttled processes, memory limits, full disks, bit flips and unreliable
//! networks.

pub mod cgroup;
pub mod consequences;
pub mod disk;
pub mod files;
pub mod network;
pub mod proxy;
pub mod throttle;

pub use cgroup::MemoryCgroup;
pub use consequences::{FaultHistory, InjectedFault};
pub use disk::SmallDisk;
pub use network::{HUB_HOST, IsolatedNetwork};
pub use proxy::{FaultProxy, NetworkConditions};
pub use throttle::ProcessThrottle;

/// A small xorshift random number generator. The same seed picks the same processes to kill, in the same order.
#[derive(Debug, Clone)]
pub struct ChaosRng(u64);

impl ChaosRng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    /// Returns a random number in `0..bound`.
    pub fn next_below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % bound
    }
}
