//! Measures elapsed time in nanoseconds, the unit in which workers report timings to the coordinator.

use std::time::Instant;

/// Returns the time since `start_time`, in nanoseconds.
pub(crate) fn elapsed_nanos(start_time: Instant) -> u64 {
    start_time.elapsed().as_nanos() as u64
}
