//! Elapsed time in the unit that workers report to the coordinator.

use std::time::Instant;

pub(crate) fn elapsed_nanos(began: Instant) -> u64 {
    began.elapsed().as_nanos() as u64
}
