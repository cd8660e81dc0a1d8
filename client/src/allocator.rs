//! Memory allocator tuning for glibc `malloc`.
//!
//! Every process of a cluster decodes Parquet row groups on many threads. With glibc's defaults (one arena per thread
//! and a dynamic `mmap` threshold), a process holds up to 50% more memory than its data needs. Other C libraries are
//! left unchanged.

/// Configures the allocator. Must be called at startup, before any thread is spawned.
pub(crate) fn configure() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    configure_glibc();
}

/// Scales the allocator's thresholds to a worker's memory limit.
///
/// The worker then retains some freed memory instead of returning it to the operating system and requesting it again
/// for each batch of a query, which costs about 10% of its CPU time.
pub(crate) fn configure_for_memory_limit(memory_bytes: u64) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    set_thresholds(memory_bytes);
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    let _ = memory_bytes;
}

/// Lets a coordinator reuse the buffers of one step's partial results in the next, instead of faulting in new pages.
pub(crate) fn configure_for_coordinator() {
    configure_for_memory_limit(u64::MAX);
}

/// Lower and upper bound of the `mmap` threshold, which is 1/64 of the memory limit. Allocations above the threshold
/// return to the operating system when they are freed. The upper bound is the largest value that glibc accepts.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const MMAP_THRESHOLD_BOUNDS: [u64; 2] = [2 << 20, 32 << 20];

/// Lower and upper bound of the trim threshold, which is 1/32 of the memory limit. An arena retains up to this much
/// free memory at its end.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const TRIM_THRESHOLD_BOUNDS: [u64; 2] = [8 << 20, 64 << 20];

/// Minimum number of bytes by which an arena grows.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const ARENA_GROWTH_BYTES: i32 = 4 << 20;

/// Sets the number of arenas, their growth and the initial thresholds.
///
/// There are few enough arenas to limit retained memory, and enough to keep lock contention low. Small allocations come
/// from per-thread caches.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn configure_glibc() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let arenas = i32::try_from((cores / 4).clamp(2, 16)).unwrap_or(2);
    set_malloc_option("MALLOC_ARENA_MAX", libc::M_ARENA_MAX, arenas);
    set_malloc_option("MALLOC_TOP_PAD_", libc::M_TOP_PAD, ARENA_GROWTH_BYTES);
    // The memory limit is not known yet, so zero selects the lower bounds.
    set_thresholds(0);
}

/// Sets the `mmap` and trim thresholds in proportion to `memory_bytes`.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set_thresholds(memory_bytes: u64) {
    let clamped_fraction = |divisor: u64, [min, max]: [u64; 2]| (memory_bytes / divisor).clamp(min, max) as i32;
    set_malloc_option("MALLOC_MMAP_THRESHOLD_", libc::M_MMAP_THRESHOLD, clamped_fraction(64, MMAP_THRESHOLD_BOUNDS));
    set_malloc_option("MALLOC_TRIM_THRESHOLD_", libc::M_TRIM_THRESHOLD, clamped_fraction(32, TRIM_THRESHOLD_BOUNDS));
}

/// Sets a `mallopt` parameter, unless the user has set `variable` or `GLIBC_TUNABLES`.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set_malloc_option(variable: &str, parameter: i32, value: i32) {
    if std::env::var_os(variable).is_none() && std::env::var_os("GLIBC_TUNABLES").is_none() {
        // SAFETY: `mallopt` takes two integers and changes the allocator's settings under the allocator's own lock.
        unsafe { libc::mallopt(parameter, value) };
    }
}
