//! Units of simulated time.

/// One millisecond. Simulated time is measured in microseconds.
pub(super) const MS: u64 = 1_000;

/// One second.
pub(super) const SECOND: u64 = 1_000_000;
