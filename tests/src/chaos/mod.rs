//! Fault injection for test clusters: throttled processes, memory limits, full disks and unreliable networks.

pub mod cage;
pub mod disk;
pub mod proxy;
pub mod throttle;

pub use cage::Cage;
pub use disk::SmallDisk;
pub use proxy::{Network, Proxy};
pub use throttle::Throttle;

/// A small xorshift random number generator. The same seed picks the same processes to kill, in the same order.
#[derive(Debug, Clone)]
pub struct Dice(u64);

impl Dice {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    /// Returns a random number in `0..bound`.
    pub fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % sides
    }
}
