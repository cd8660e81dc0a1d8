//! Memory budget of a worker. Every large consumer of memory holds a [`MemoryGrant`] from it.
//!
//! There are three kinds of memory:
//!
//! * *Cached* memory, such as training rows that are reused in every step. If a reservation is denied, the caller
//!   spills to disk.
//! * *Working* memory, such as row groups being read and partial results being sent. Part of the budget, the *working
//!   share*, is reserved for it and cannot be used for caching. A reservation waits for memory to be freed, but always
//!   succeeds if no other working memory is in use, which prevents deadlock.
//! * *Spare* memory, for data that can be recomputed. It borrows from the working share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The working share is the limit divided by this number.
const WORKING_SHARE_DIVISOR: u64 = 4;
/// The upper limit of the working share. Reading does not need more.
const MAX_WORKING_SHARE_BYTES: u64 = 256 << 20;

/// The untracked overhead of a process is estimated as its memory divided by this number.
const OVERHEAD_DIVISOR: u64 = 5;
/// The upper limit of the overhead. Code, threads and buffers take about 90 MiB. The rest covers free memory that the
/// allocator retains, which grows with the heap.
const MAX_OVERHEAD_BYTES: u64 = 256 << 20;

/// Tracks reservations against a memory limit. Clones share the state.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    limit: u64,
    used: Mutex<ReservedBytes>,
    freed: Notify,
}

/// The reserved bytes of each kind.
#[derive(Debug, Default, Clone, Copy)]
struct ReservedBytes {
    cached: u64,
    spare: u64,
    working: u64,
}

impl ReservedBytes {
    fn total(self) -> u64 {
        self.cached.saturating_add(self.spare).saturating_add(self.working)
    }

    fn counter_mut(&mut self, kind: GrantKind) -> &mut u64 {
        match kind {
            GrantKind::Cached => &mut self.cached,
            GrantKind::Spare => &mut self.spare,
            GrantKind::Working => &mut self.working,
        }
    }
}

/// The kind of a reservation.
#[derive(Debug, Clone, Copy)]
enum GrantKind {
    /// Cached data, held until it is evicted.
    Cached,
    /// Recomputable data that borrows from the working share.
    Spare,
    /// Short-lived memory of an operation in progress.
    Working,
}

/// A memory reservation. It is released when dropped.
#[derive(Debug)]
pub struct MemoryGrant {
    bytes: u64,
    kind: GrantKind,
    inner: Arc<Inner>,
}

impl MemoryBudget {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: u64) -> Self {
        Self { inner: Arc::new(Inner { limit, used: Mutex::default(), freed: Notify::new() }) }
    }

    /// Creates the budget of a process that may use `memory` bytes in total, after subtracting the process's own
    /// overhead.
    pub fn for_process(memory: u64) -> Self {
        Self::new(memory - (memory / OVERHEAD_DIVISOR).min(MAX_OVERHEAD_BYTES))
    }

    /// Reserves cached memory. Returns `None` if it would not leave room for the working share, or for the working and
    /// spare memory in use if that is larger.
    pub fn try_reserve_cached(&self, bytes: u64) -> Option<MemoryGrant> {
        let mut used = self.inner.lock_used();
        let working_bytes = used.working.saturating_add(used.spare).max(self.working_share());
        let total = used.cached.checked_add(bytes)?.checked_add(working_bytes)?;
        (total <= self.inner.limit).then(|| self.inner.grant(&mut used, bytes, GrantKind::Cached))
    }

    /// Reserves spare memory. Returns `None` if it exceeds the limit, or if spare memory would take more than three
    /// quarters of the working share.
    pub fn try_reserve_spare(&self, bytes: u64) -> Option<MemoryGrant> {
        let mut used = self.inner.lock_used();
        let fits = used.total().saturating_add(bytes) <= self.inner.limit;
        let within_share = used.spare.saturating_add(bytes) <= self.working_share() / 4 * 3;
        (bytes == 0 || fits && within_share).then(|| self.inner.grant(&mut used, bytes, GrantKind::Spare))
    }

    /// Reserves working memory, waiting until it fits.
    ///
    /// If no other working memory is reserved, the request succeeds immediately, whatever its size. One operation can
    /// therefore always make progress.
    pub async fn reserve_working(&self, bytes: u64) -> MemoryGrant {
        loop {
            // Register for the notification before checking, so that a release in between is not missed.
            let freed = self.inner.freed.notified();
            if let Some(grant) = self.try_reserve_working(bytes) {
                return grant;
            }
            freed.await;
        }
    }

    /// Reserves like [`MemoryBudget::reserve_working`], but returns `None` instead of waiting.
    pub fn try_reserve_working(&self, bytes: u64) -> Option<MemoryGrant> {
        let mut used = self.inner.lock_used();
        let fits = used.total().saturating_add(bytes) <= self.inner.limit;
        (fits || used.working == 0).then(|| self.inner.grant(&mut used, bytes, GrantKind::Working))
    }

    /// Reserves working memory even if it exceeds the limit. Use this for short-lived data that is already allocated,
    /// so that other reservations wait for it.
    pub fn force_reserve(&self, bytes: u64) -> MemoryGrant {
        self.inner.grant(&mut self.inner.lock_used(), bytes, GrantKind::Working)
    }

    /// Returns the total number of reserved bytes.
    pub fn used(&self) -> u64 {
        self.inner.lock_used().total()
    }

    /// Returns the number of bytes that cached data may not use.
    fn working_share(&self) -> u64 {
        (self.inner.limit / WORKING_SHARE_DIVISOR).min(MAX_WORKING_SHARE_BYTES)
    }

    /// Returns the number of bytes reserved for cached data.
    pub fn cached_bytes(&self) -> u64 {
        self.inner.lock_used().cached
    }

    /// Returns the limit in bytes.
    pub fn limit(&self) -> u64 {
        self.inner.limit
    }
}

impl Inner {
    fn lock_used(&self) -> MutexGuard<'_, ReservedBytes> {
        // Each counter is updated in a single statement, so a poisoned lock is safe to use.
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds `bytes` to the counter of `kind` without checking the limit.
    fn grant(self: &Arc<Self>, used: &mut ReservedBytes, bytes: u64, kind: GrantKind) -> MemoryGrant {
        let counter = used.counter_mut(kind);
        *counter = counter.saturating_add(bytes);
        MemoryGrant { bytes, kind, inner: Arc::clone(self) }
    }
}

impl MemoryGrant {
    /// Returns the number of reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for MemoryGrant {
    fn drop(&mut self) {
        {
            let mut used = self.inner.lock_used();
            let counter = used.counter_mut(self.kind);
            *counter = counter.saturating_sub(self.bytes);
        }
        self.inner.freed.notify_waiters();
    }
}

/// Parses a size such as `512MiB`, `2GB` or `1.5 GiB`. A number without a unit is in bytes.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number: f64 = text[..unit_start].parse().map_err(|_| format!("`{text}` is not a size such as 512MiB or 2GiB"))?;
    let unit: f64 = match text[unit_start..].trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1.0,
        "k" | "kib" => 1024.0,
        "kb" => 1e3,
        "m" | "mib" => 1024.0 * 1024.0,
        "mb" => 1e6,
        "g" | "gib" => 1024.0 * 1024.0 * 1024.0,
        "gb" => 1e9,
        other => return Err(format!("`{other}` is not a unit of size; use KiB, MiB or GiB")),
    };
    Ok((number * unit) as u64)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn cached_memory_leaves_the_working_share_free() {
        let budget = MemoryBudget::new(100);
        let first = budget.try_reserve_cached(60).unwrap();
        assert!(budget.try_reserve_cached(16).is_none());
        let second = budget.try_reserve_cached(15).unwrap();
        assert_eq!((budget.used(), budget.cached_bytes()), (75, 75));
        drop(first);
        assert_eq!(budget.used(), 15);
        // Working memory beyond its share reduces what can be cached.
        let working = budget.force_reserve(80);
        assert!(budget.try_reserve_cached(6).is_none() && budget.try_reserve_cached(5).is_some());
        drop((working, second));
        assert_eq!(budget.used(), 0);
        assert!(budget.try_reserve_cached(u64::MAX).is_none());
    }

    #[tokio::test]
    async fn working_reservations_wait_but_one_always_proceeds() {
        let budget = MemoryBudget::new(100);
        let _cached = budget.try_reserve_cached(75).unwrap();
        // This exceeds the limit, but there is no other working reservation to wait for.
        let large = budget.reserve_working(1000).await;
        let waiting = tokio::spawn({
            let budget = budget.clone();
            async move { budget.reserve_working(20).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        assert!(budget.try_reserve_working(20).is_none());
        drop(large);
        let small = waiting.await.unwrap();
        assert_eq!(budget.used(), 95);
        assert!(budget.try_reserve_working(6).is_none() && budget.try_reserve_working(5).is_some());
        drop(small);
        assert_eq!(budget.used(), 75);
    }

    #[tokio::test]
    async fn spare_memory_borrows_from_the_working_share_without_blocking() {
        let budget = MemoryBudget::new(100);
        let _cached = budget.try_reserve_cached(75).unwrap();
        let spare = budget.try_reserve_spare(18).unwrap();
        assert!(budget.try_reserve_spare(1).is_none() && budget.try_reserve_spare(0).is_some());
        assert_eq!((budget.used(), budget.cached_bytes()), (93, 75));
        // This exceeds the limit, but must not wait for spare memory, which may never be released.
        let working = budget.reserve_working(30).await;
        assert!(budget.try_reserve_working(1).is_none());
        drop((working, spare));
        assert_eq!(budget.used(), 75);
    }

    #[test]
    fn process_budget_excludes_overhead() {
        assert_eq!(MemoryBudget::for_process(100).limit(), 80);
        assert_eq!(MemoryBudget::for_process(2 << 30).limit(), (2048 - 256) << 20);
    }

    #[test]
    fn parses_sizes() {
        assert_eq!(parse_size("512MiB"), Ok(512 << 20));
        assert_eq!(parse_size("1.5 GiB"), Ok(3 << 29));
        assert_eq!(parse_size("2GB"), Ok(2_000_000_000));
        assert!(parse_size("many").is_err());
        assert!(parse_size("5 parsecs").is_err());
    }
}
