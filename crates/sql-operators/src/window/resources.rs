//! The memory and the spill files of a window operator.
//!
//! A window sits between sorts, and the merge of a sort fails if its share of the pool shrinks. The operator therefore
//! does not register for a fair share. It takes only memory that is well clear of the limit, and spills otherwise.

use std::sync::Arc;

use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use sheaf_sql_spill::spill_file::{SpillDisk, SpillSpace};

/// The memory that a reservation must leave free in the pool.
const HEADROOM_BYTES: usize = 8 << 20;
/// The memory that each buffer may use without a reservation. Reservations grow in steps of this size.
pub(super) const UNRESERVED_BYTES: usize = 1 << 20;

/// The resources of one buffer. A clone starts without reserved memory.
pub(super) struct WindowResources {
    runtime: Arc<RuntimeEnv>,
    reservation: MemoryReservation,
    pub(super) disk: SpillDisk,
}

impl Clone for WindowResources {
    fn clone(&self) -> Self {
        Self { runtime: Arc::clone(&self.runtime), reservation: self.reservation.new_empty(), disk: self.disk.clone() }
    }
}

impl WindowResources {
    pub(super) fn new(context: &TaskContext, metrics: &ExecutionPlanMetricsSet, partition: usize) -> Self {
        Self {
            runtime: context.runtime_env(),
            reservation: MemoryConsumer::new("window").register(context.memory_pool()),
            disk: SpillDisk::new(context, metrics, partition),
        }
    }

    fn limit(&self) -> usize {
        match self.runtime.memory_pool.memory_limit() {
            MemoryLimit::Finite(bytes) => bytes,
            MemoryLimit::Infinite | MemoryLimit::Unknown => usize::MAX,
        }
    }

    /// Adjusts the reservation to a buffer of `bytes`. Returns `false` if the buffer should spill instead.
    pub(super) fn try_hold(&self, bytes: usize) -> bool {
        let bytes = bytes / UNRESERVED_BYTES * UNRESERVED_BYTES;
        let has_room = || bytes <= self.limit() / 4 && self.reservation.try_resize(bytes + HEADROOM_BYTES).is_ok();
        let fits = bytes <= self.reservation.size() || has_room();
        if fits {
            self.reservation.resize(bytes);
        }
        fits
    }

    /// Returns the space for a sort that ends within one computation.
    pub(super) fn sort_space(&self) -> SpillSpace {
        SpillSpace { disk: self.disk.clone(), memory_bytes: self.limit() / 4 }
    }

    /// Fails if a state of `function` that cannot spill leaves no room for its result and a copy of that.
    pub(super) fn check_unspillable(&self, function: &str, bytes: usize) -> Result<()> {
        if bytes <= self.limit() / 3 {
            return Ok(());
        }
        Err(DataFusionError::ResourcesExhausted(format!(
            "`{function}` needs more than {} MiB for one window frame; use a smaller frame or partition",
            bytes >> 20
        )))
    }
}
