//! Memory budget of a worker. Every large consumer of memory holds a [`MemoryGrant`] from it.
//!
//! There are three kinds of memory:
//!
//! * *Cached* memory, such as encoded shards. If a reservation is denied, the caller spills to disk.
//! * *Working* memory, such as row groups being read and partials being sent. Part of the budget is set aside for it
//!   and cannot be used for caching. A reservation waits for memory to be freed, but always succeeds if no other
//!   working memory is in use, which prevents deadlock.
//! * *Spare* memory, for data that can be recomputed. It borrows from the working share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The divisor of the limit that gives the working share: a quarter.
const WORK_SHARE: u64 = 4;
/// The upper limit of the working share. Reading does not need more.
const WORK_MOST: u64 = 256 << 20;

/// The divisor of a process's memory that gives its untracked overhead: a fifth.
const PROGRAM_SHARE: u64 = 5;
/// The upper limit of the overhead. Code, threads and buffers take about 90 MiB. The rest covers free memory that the
/// allocator retains, which grows with the heap.
const PROGRAM_MOST: u64 = 256 << 20;

/// Tracks reservations against a memory limit. Clones share the state.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    limit: u64,
    used: Mutex<Used>,
    freed: Notify,
}

/// The reserved bytes of each kind.
#[derive(Debug, Default, Clone, Copy)]
struct Used {
    kept: u64,
    spare: u64,
    working: u64,
}

impl Used {
    fn total(self) -> u64 {
        self.kept.saturating_add(self.spare).saturating_add(self.working)
    }

    fn of(&mut self, purpose: Purpose) -> &mut u64 {
        match purpose {
            Purpose::Keep => &mut self.kept,
            Purpose::Spare => &mut self.spare,
            Purpose::Work => &mut self.working,
        }
    }
}

/// The kind of a reservation.
#[derive(Debug, Clone, Copy)]
enum Purpose {
    /// Cached data, held until it is evicted.
    Keep,
    /// Recomputable data that borrows from the working share.
    Spare,
    /// Short-lived memory of an operation in progress.
    Work,
}

/// A memory reservation. It is released when dropped.
#[derive(Debug)]
pub struct Grant {
    bytes: u64,
    purpose: Purpose,
    inner: Arc<Inner>,
}

impl MemoryBudget {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: u64) -> Self {
        Self { inner: Arc::new(Inner { limit, used: Mutex::default(), freed: Notify::new() }) }
    }

    /// Creates the budget of a process that may use `memory` bytes in total, after subtracting the process's own
    /// overhead.
    pub fn of_process(memory: u64) -> Self {
        Self::new(memory - (memory / PROGRAM_SHARE).min(PROGRAM_MOST))
    }

    /// Reserves cached memory. Returns `None` if it would not leave room for the working share, or for the working and
    /// spare memory in use if that is larger.
    pub fn keep(&self, bytes: u64) -> Option<Grant> {
        let mut used = self.inner.used();
        let work = used.working.saturating_add(used.spare).max(self.work_share());
        let total = used.kept.checked_add(bytes)?.checked_add(work)?;
        (total <= self.inner.limit).then(|| self.inner.grant(&mut used, bytes, Purpose::Keep))
    }

    /// Reserves spare memory. Returns `None` if it exceeds the limit, or if spare memory would take more than three
    /// quarters of the working share.
    pub fn spare(&self, bytes: u64) -> Option<Grant> {
        let mut used = self.inner.used();
        let fits = used.total().saturating_add(bytes) <= self.inner.limit;
        let few = used.spare.saturating_add(bytes) <= self.work_share() / 4 * 3;
        (bytes == 0 || fits && few).then(|| self.inner.grant(&mut used, bytes, Purpose::Spare))
    }

    /// Reserves working memory, waiting until it fits.
    ///
    /// If no other working memory is reserved, the request succeeds immediately, whatever its size. One operation can
    /// therefore always make progress.
    pub async fn work(&self, bytes: u64) -> Grant {
        loop {
            // Register for the notification before checking, so that a release in between is not missed.
            let freed = self.inner.freed.notified();
            if let Some(grant) = self.try_work(bytes) {
                return grant;
            }
            freed.await;
        }
    }

    /// Reserves like [`MemoryBudget::reserve_working`], but returns `None` instead of waiting.
    pub fn try_work(&self, bytes: u64) -> Option<Grant> {
        let mut used = self.inner.used();
        let fits = used.total().saturating_add(bytes) <= self.inner.limit;
        (fits || used.working == 0).then(|| self.inner.grant(&mut used, bytes, Purpose::Work))
    }

    /// Reserves working memory even if it exceeds the limit. Use this for short-lived data that is already allocated,
    /// so that other reservations wait for it.
    pub fn take(&self, bytes: u64) -> Grant {
        self.inner.grant(&mut self.inner.used(), bytes, Purpose::Work)
    }

    /// Returns the total number of reserved bytes.
    pub fn used(&self) -> u64 {
        self.inner.used().total()
    }

    /// Returns the number of bytes that cached data may not use.
    fn work_share(&self) -> u64 {
        (self.inner.limit / WORK_SHARE).min(WORK_MOST)
    }

    /// Returns the number of bytes reserved for cached data.
    pub fn kept(&self) -> u64 {
        self.inner.used().kept
    }

    /// Returns the limit in bytes.
    pub fn limit(&self) -> u64 {
        self.inner.limit
    }
}

impl Inner {
    fn used(&self) -> MutexGuard<'_, Used> {
        // Each counter is updated in a single statement, so a poisoned lock is safe to use.
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn grant(self: &Arc<Self>, used: &mut Used, bytes: u64, purpose: Purpose) -> Grant {
        let part = used.of(purpose);
        *part = part.saturating_add(bytes);
        Grant { bytes, purpose, inner: Arc::clone(self) }
    }
}

impl Grant {
    /// Returns the number of reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        {
            let mut used = self.inner.used();
            let part = used.of(self.purpose);
            *part = part.saturating_sub(self.bytes);
        }
        self.inner.freed.notify_waiters();
    }
}

/// Parses a size such as `512MiB`, `2GB` or `1.5 GiB`. A number without a unit is in bytes.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number: f64 = text[..split].parse().map_err(|_| format!("`{text}` is not a size such as 512MiB or 2GiB"))?;
    let unit: f64 = match text[split..].trim().to_ascii_lowercase().as_str() {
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
    fn what_is_kept_ends_before_the_share_of_work() {
        let budget = MemoryBudget::new(100);
        let first = budget.keep(60).unwrap();
        assert!(budget.keep(16).is_none());
        let second = budget.keep(15).unwrap();
        assert_eq!((budget.used(), budget.kept()), (75, 75));
        drop(first);
        assert_eq!(budget.used(), 15);
        // Working memory beyond its share reduces what can be cached.
        let work = budget.take(80);
        assert!(budget.keep(6).is_none() && budget.keep(5).is_some());
        drop((work, second));
        assert_eq!(budget.used(), 0);
        assert!(budget.keep(u64::MAX).is_none());
    }

    #[tokio::test]
    async fn work_waits_for_room_and_one_always_goes_on() {
        let budget = MemoryBudget::new(100);
        let _kept = budget.keep(75).unwrap();
        // This exceeds the limit, but there is no other working reservation to wait for.
        let large = budget.work(1000).await;
        let waiting = tokio::spawn({
            let budget = budget.clone();
            async move { budget.work(20).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        assert!(budget.try_work(20).is_none());
        drop(large);
        let small = waiting.await.unwrap();
        assert_eq!(budget.used(), 95);
        assert!(budget.try_work(6).is_none() && budget.try_work(5).is_some());
        drop(small);
        assert_eq!(budget.used(), 75);
    }

    #[tokio::test]
    async fn what_can_be_made_again_takes_a_part_of_the_share_of_work_and_stops_nobody() {
        let budget = MemoryBudget::new(100);
        let _kept = budget.keep(75).unwrap();
        let spare = budget.spare(18).unwrap();
        assert!(budget.spare(1).is_none() && budget.spare(0).is_some());
        assert_eq!((budget.used(), budget.kept()), (93, 75));
        // This exceeds the limit, but must not wait for spare memory, which may never be released.
        let work = budget.work(30).await;
        assert!(budget.try_work(1).is_none());
        drop((work, spare));
        assert_eq!(budget.used(), 75);
    }

    #[test]
    fn a_process_needs_memory_for_itself() {
        assert_eq!(MemoryBudget::of_process(100).limit(), 80);
        assert_eq!(MemoryBudget::of_process(2 << 30).limit(), (2048 - 256) << 20);
    }

    #[test]
    fn sizes() {
        assert_eq!(parse_size("512MiB"), Ok(512 << 20));
        assert_eq!(parse_size("1.5 GiB"), Ok(3 << 29));
        assert_eq!(parse_size("2GB"), Ok(2_000_000_000));
        assert!(parse_size("many").is_err());
        assert!(parse_size("5 parsecs").is_err());
    }
}
