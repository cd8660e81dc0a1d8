//! Weighted fair sharing of a worker among namespaces: first by weight, and within a namespace by priority.
//!
//! Two decisions share a worker. [`allocate_slots`] chooses the queries whose tasks it starts, and [`TimeSharing`] the work
//! that pauses while it has more to run than threads. Both concern one worker and keep nothing that must survive, so
//! joins, losses and failovers need no handling.

mod slots;
mod time;

pub use slots::{LONG_TASK_TIME, SlotRequest, allocate_slots, count_spare_slots};
pub use time::{MAX_TURN_WAIT, ThreadLoad, TimeSharing};

/// The claim of a job or a query to a share of the workers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareClaim {
    /// The namespace.
    pub namespace: String,
    /// The namespace's weight, which is at least 1.
    pub weight: u32,
    /// The rank within the namespace. Higher gets more.
    pub priority: i32,
}

impl Default for ShareClaim {
    fn default() -> Self {
        Self { namespace: String::new(), weight: 1, priority: 0 }
    }
}
