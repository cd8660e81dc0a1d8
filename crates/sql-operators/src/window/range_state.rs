//! The row counts and aggregate states that are passed between the [ranges](super::ranges) of a window.

use serde::{Deserialize, Serialize};

/// The measured numbers of rows that a window over ranges needs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RangeSizes {
    /// The rows of all ranges, without their context.
    pub total_rows: usize,
    /// For a ranking of all rows, the label of each range and the rows before it.
    pub offsets: Vec<(u32, usize)>,
}

/// The rows of one task that precede a range in its first window partition, and are not copied.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EarlierRows {
    pub(super) count: usize,
    /// The index and the state of each running aggregate.
    pub(super) states: Vec<(usize, Vec<u8>)>,
}
