//! The coordinator's memory limit: above it, the job or query that has taken the most memory fails, and the others go on.
//!
//! Plans, file lists and algorithms allocate in many libraries, which report no sizes. A thread therefore samples the resident
//! memory of the process, and charges each change to the *accounts* of the work that was computing meanwhile.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use sheaf_cluster_runtime::metrics::current_resident_bytes;
use sheaf_numeric::number_format;
use tokio::sync::watch;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The time for which evicted work may keep the process above its limit before the next account is evicted. The query
/// scheduler goes on copying a plan after its account is closed, and those copies are charged to other accounts.
const RELEASE_TIME: Duration = Duration::from_secs(5);
/// An account below the limit divided by this number is never evicted, because that would not help.
const MIN_EVICTED_DIVISOR: u64 = 16;

thread_local! {
    /// The account for which this thread is computing.
    static CURRENT: RefCell<Option<MemoryAccount>> = const { RefCell::new(None) };
}

#[derive(Debug, Default)]
struct AccountState {
    /// The number of threads that are computing for the account.
    computing: AtomicU32,
    /// The duration of the computations that have ended since the last sample.
    busy_ns: AtomicU64,
    bytes: AtomicU64,
    /// The error message, once the account has been evicted.
    eviction: watch::Sender<Option<String>>,
}

/// The memory of one job, query or submission. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryAccount(Arc<AccountState>);

/// Charges an account for the work of this thread until it is dropped.
pub(crate) struct ChargedScope {
    account: MemoryAccount,
    outer: Option<MemoryAccount>,
    started_at: Instant,
}

impl Drop for ChargedScope {
    fn drop(&mut self) {
        self.account.0.busy_ns.fetch_add(self.started_at.elapsed().as_nanos() as u64, Ordering::Relaxed);
        self.account.0.computing.fetch_sub(1, Ordering::Relaxed);
        CURRENT.set(self.outer.take());
    }
}

impl MemoryAccount {
    /// Returns the account for which this thread is computing, or else one that is never evicted.
    pub(crate) fn current() -> Self {
        CURRENT.with_borrow(Clone::clone).unwrap_or_default()
    }

    /// Starts to charge the account for this thread, which must not await anything meanwhile.
    pub(crate) fn charge(&self) -> ChargedScope {
        self.0.computing.fetch_add(1, Ordering::Relaxed);
        ChargedScope { account: self.clone(), outer: CURRENT.replace(Some(self.clone())), started_at: Instant::now() }
    }

    /// Charges the account whenever a future is polled.
    pub(crate) async fn track<F: Future + ?Sized>(&self, mut work: Pin<Box<F>>) -> F::Output {
        poll_fn(|context| {
            let _scope = self.charge();
            work.as_mut().poll(context)
        })
        .await
    }

    /// Waits until the work must fail, and returns its error message.
    pub(crate) async fn wait_for_eviction(&self) -> String {
        let mut eviction = self.0.eviction.subscribe();
        // The sender is a part of `self`, so the wait cannot fail.
        eviction.wait_for(Option::is_some).await.ok().and_then(|message| message.clone()).unwrap_or_default()
    }
}

/// The accounts of a term. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryGuard(Arc<Mutex<Vec<Weak<AccountState>>>>);

impl MemoryGuard {
    /// Starts to enforce a limit in bytes, until all clones are dropped.
    pub(crate) fn start(limit: Option<u64>) -> std::io::Result<Self> {
        let guard = Self::default();
        let Some((limit, resident)) = limit.zip(current_resident_bytes()) else { return Ok(guard) };
        let accounts = Arc::downgrade(&guard.0);
        let mut sampler = MemorySampler { limit, resident, evicted_at: None };
        std::thread::Builder::new().name("memory".to_owned()).spawn(move || {
            while let Some(guard) = accounts.upgrade().map(Self) {
                let open = guard.list_accounts();
                sampler.sample(current_resident_bytes().unwrap_or(sampler.resident), &open);
                drop(open);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        })?;
        Ok(guard)
    }

    pub(crate) fn open_account(&self) -> MemoryAccount {
        let account = MemoryAccount::default();
        let mut accounts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        accounts.retain(|account| account.strong_count() > 0);
        accounts.push(Arc::downgrade(&account.0));
        account
    }

    fn list_accounts(&self) -> Vec<Arc<AccountState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(Weak::upgrade).collect()
    }
}

struct MemorySampler {
    limit: u64,
    resident: u64,
    /// The time of the last eviction, unless the memory has since been within the limit.
    evicted_at: Option<Instant>,
}

impl MemorySampler {
    /// Divides the change of the resident memory among the accounts by their busy time, and evicts one if necessary.
    fn sample(&mut self, resident: u64, accounts: &[Arc<AccountState>]) {
        let change = resident as f64 - std::mem::replace(&mut self.resident, resident) as f64;
        let interval_ns = SAMPLE_INTERVAL.as_nanos() as u64;
        let take_busy_time = |account: &Arc<AccountState>| {
            let ended_ns = account.busy_ns.swap(0, Ordering::Relaxed).min(interval_ns);
            if account.computing.load(Ordering::Relaxed) > 0 { interval_ns } else { ended_ns }
        };
        let busy_times: Vec<u64> = accounts.iter().map(take_busy_time).collect();
        let total_ns = busy_times.iter().sum::<u64>().max(1);
        for (account, busy_ns) in accounts.iter().zip(busy_times) {
            let bytes = account.bytes.load(Ordering::Relaxed) as f64 + change * busy_ns as f64 / total_ns as f64;
            account.bytes.store(bytes.max(0.0) as u64, Ordering::Relaxed);
        }

        self.evicted_at = self.evicted_at.filter(|at| resident > self.limit && at.elapsed() < RELEASE_TIME);
        if resident <= self.limit || self.evicted_at.is_some() {
            return;
        }
        let candidates = accounts.iter().filter(|account| account.eviction.borrow().is_none());
        let sizes = candidates.map(|account| (account.bytes.load(Ordering::Relaxed), account));
        let large = sizes.filter(|(bytes, _)| *bytes >= self.limit / MIN_EVICTED_DIVISOR);
        let Some((bytes, largest)) = large.max_by_key(|(bytes, _)| *bytes) else { return };
        largest.eviction.send_replace(Some(format!(
            "the coordinator has reached its memory limit of {}, of which this work took the most, about {}; use a smaller model \
             or fewer files, or raise the coordinator's --memory",
            number_format::bytes(self.limit),
            number_format::bytes(bytes)
        )));
        self.evicted_at = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Lets an account compute while the resident memory changes to `resident`.
    fn grow(sampler: &mut MemorySampler, guard: &MemoryGuard, account: &MemoryAccount, resident: u64) {
        let scope = account.charge();
        sampler.sample(resident, &guard.list_accounts());
        drop(scope);
        sampler.sample(resident, &guard.list_accounts());
    }

    fn is_evicted(account: &MemoryAccount) -> bool {
        account.wait_for_eviction().now_or_never().is_some()
    }

    #[test]
    fn only_the_largest_account_is_evicted_and_only_above_the_limit() {
        let guard = MemoryGuard::default();
        let mut sampler = MemorySampler { limit: 1600, resident: 100, evicted_at: None };
        let [large, small] = [(); 2].map(|()| guard.open_account());
        grow(&mut sampler, &guard, &large, 1300);
        grow(&mut sampler, &guard, &small, 1600);
        assert!(!is_evicted(&large));
        grow(&mut sampler, &guard, &small, 1601);
        assert!(is_evicted(&large) && !is_evicted(&small));

        // The evicted work may still allocate after its account is closed.
        drop(large);
        grow(&mut sampler, &guard, &small, 3000);
        assert!(!is_evicted(&small));

        // If the eviction did not help, the next one follows.
        sampler.evicted_at = Instant::now().checked_sub(RELEASE_TIME);
        sampler.sample(3000, &guard.list_accounts());
        assert!(is_evicted(&small));
    }

    #[test]
    fn the_next_eviction_does_not_wait_if_the_last_one_has_helped() {
        let guard = MemoryGuard::default();
        let mut sampler = MemorySampler { limit: 1600, resident: 100, evicted_at: None };
        for _ in 0..2 {
            let account = guard.open_account();
            grow(&mut sampler, &guard, &account, 1601);
            assert!(is_evicted(&account));
            grow(&mut sampler, &guard, &account, 100);
        }
    }

    #[test]
    fn an_account_that_took_little_is_never_evicted() {
        let guard = MemoryGuard::default();
        let mut sampler = MemorySampler { limit: 1600, resident: 2000, evicted_at: None };
        let account = guard.open_account();
        grow(&mut sampler, &guard, &account, 2099);
        assert!(!is_evicted(&account));
        grow(&mut sampler, &guard, &account, 2100);
        assert!(is_evicted(&account));
    }
}
