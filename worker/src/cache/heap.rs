//! Keeps memory that the allocator retains from pushing a worker over its memory limit.
//!
//! The memory budget assumes that freed memory is reused, but glibc reuses it only within the same arena. When one
//! thread frees encoded columns and another allocates the state that replaces them, both stay resident. So do
//! the decoders of a wide Parquet scan, which leave a few used pages for each column behind.

use std::sync::{Mutex, PoisonError};

use sheaf_cluster_runtime::metrics::current_resident_bytes;

/// The divisor of the budget that gives the interval between two checks.
const INTERVAL_DIVISOR: u64 = 32;
const MIN_INTERVAL_BYTES: u64 = 8 << 20;
const MAX_INTERVAL_BYTES: u64 = 32 << 20;

/// Releases free heap pages when the process grows beyond the memory that it should need.
pub(crate) struct HeapTrimmer {
    /// The number of requested bytes between two checks, and the minimum growth between two trims.
    interval_bytes: u64,
    state: Mutex<TrimmerState>,
}

#[derive(Default)]
struct TrimmerState {
    /// The bytes requested since the last check.
    requested_bytes: u64,
    /// The lowest resident size since the last trim. Trimming again is unlikely to get below it.
    baseline: u64,
}

impl HeapTrimmer {
    /// Creates a trimmer for a memory budget of `limit` bytes.
    pub(crate) fn new(limit: u64) -> Self {
        let interval = (limit / INTERVAL_DIVISOR).clamp(MIN_INTERVAL_BYTES, MAX_INTERVAL_BYTES);
        Self { interval_bytes: interval, state: Mutex::default() }
    }

    /// Records a request for long-lived memory, and trims the heap if the process has more than `allowed_bytes`.
    pub(crate) fn record_request(&self, bytes: u64, allowed_bytes: u64) {
        self.record_request_with(bytes, allowed_bytes, current_resident_bytes, release_free_pages);
    }

    fn record_request_with(&self, bytes: u64, allowed_bytes: u64, read_resident: impl Fn() -> Option<u64>, trim: impl FnOnce()) {
        // The lock is held during a trim, so that other threads cannot outpace it.
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.requested_bytes = state.requested_bytes.saturating_add(bytes);
        if state.requested_bytes < self.interval_bytes {
            return;
        }
        state.requested_bytes = 0;
        let Some(resident) = read_resident() else { return };
        state.baseline = state.baseline.min(resident);
        // Trim only if the process has grown enough since the last trim for it to help.
        if resident > allowed_bytes && resident - state.baseline >= self.interval_bytes {
            trim();
            state.baseline = read_resident().unwrap_or(resident);
        }
    }
}

/// Returns the free heap pages of all arenas to the operating system.
pub(crate) fn release_free_pages() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this signature matches glibc's. The function only touches free memory, under the allocator's own
        // locks.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn trims_only_when_the_process_grows_beyond_the_budget() {
        let trimmer = HeapTrimmer::new(1024 << 20);
        // All sizes are in MiB, and the interval is 32 MiB.
        let trims = |requested: u64, before: u64, after: u64| {
            let is_trimmed = Cell::new(false);
            let resident = || Some(if is_trimmed.get() { after << 20 } else { before << 20 });
            trimmer.record_request_with(requested << 20, 1024 << 20, resident, || is_trimmed.set(true));
            is_trimmed.get()
        };
        assert!(!trims(32, 1024, 900), "the process is within the budget");
        assert!(!trims(31, 1100, 1060), "no check is due");
        assert!(trims(1, 1100, 1060));
        assert!(!trims(32, 1091, 1060), "the process has hardly grown since the last trim");
        assert!(trims(32, 1092, 1060));
        assert!(!trims(32, 500, 500));
        assert!(trims(32, 1030, 900), "the baseline follows the process down");
    }
}
