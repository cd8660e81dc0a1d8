//! Elapsed time in the unit that workers report to the coordinator.

use std::time::Instant;

pub(crate) fn elapsed_nanos(start_time: Instant) -> u64 {
    start_time.elapsed().as_nanos() as u64
}
