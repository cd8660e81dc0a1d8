//! Spare task slots, which keep a worker available to other queries while Python code hangs in all its slots.
//!
//! A worker adds one slot for each query with Python code that has a long-running task on it. The scheduler keeps those
//! queries out of the added slots (see [`crate::scheduler::placement`]).

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// The time after which a task counts as long-running.
pub(crate) const LONG_TASK_TIME: Duration = Duration::from_secs(10);

/// The task slots of one session with the scheduler.
pub(crate) struct TaskSlots {
    /// The free slots, which the worker reports when it polls.
    pub(crate) free: Arc<Semaphore>,
    /// The spare slots by query ID.
    spares: Mutex<HashMap<String, Weak<[ExtraPermit; 2]>>>,
}

impl TaskSlots {
    pub(crate) fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), spares: Mutex::default() }
    }

    /// Provides the query's spare slot, with a share of memory, from [`LONG_TASK_TIME`] on until the guard is dropped.
    pub(crate) fn watch_task(self: &Arc<Self>, query: &str, memory_permits: &Arc<Semaphore>) -> AbortOnDropHandle<()> {
        let (slots, query, memory_permits) = (Arc::clone(self), query.to_owned(), Arc::clone(memory_permits));
        // The timer is a task of its own, because a Python call blocks the task that makes it.
        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(LONG_TASK_TIME).await;
            let _spare = slots.share_spare(query, &memory_permits);
            std::future::pending().await
        }))
    }

    fn share_spare(&self, query: String, memory_permits: &Arc<Semaphore>) -> Arc<[ExtraPermit; 2]> {
        let mut spares = self.spares.lock().unwrap_or_else(PoisonError::into_inner);
        spares.retain(|_, spare| spare.strong_count() > 0);
        spares.get(&query).and_then(Weak::upgrade).unwrap_or_else(|| {
            let spare = Arc::new([memory_permits, &self.free].map(ExtraPermit::add_to));
            spares.insert(query, Arc::downgrade(&spare));
            spare
        })
    }
}

/// A permit that a semaphore has until this is dropped. If all permits are in use then, the next free one is removed.
struct ExtraPermit(Arc<Semaphore>, Handle);

impl ExtraPermit {
    fn add_to(semaphore: &Arc<Semaphore>) -> Self {
        semaphore.add_permits(1);
        Self(Arc::clone(semaphore), Handle::current())
    }
}

impl Drop for ExtraPermit {
    fn drop(&mut self) {
        if self.0.forget_permits(1) == 0 {
            let next_free = Arc::clone(&self.0).acquire_owned();
            self.1.spawn(async move { next_free.await.map(|permit| permit.forget()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_query_has_one_spare_slot_until_its_last_long_task_ends() {
        let (slots, memory) = (TaskSlots::new(0), Arc::new(Semaphore::new(0)));
        let count_free = || (slots.free.available_permits(), memory.available_permits());
        let [first, second, other] = ["a", "a", "b"].map(|query| slots.share_spare(query.to_owned(), &memory));
        assert_eq!(count_free(), (2, 2));
        drop((first, other));
        assert_eq!(count_free(), (1, 1));
        let in_use = slots.free.acquire().await;
        drop(second);
        tokio::task::yield_now().await;
        drop(in_use);
        assert_eq!(count_free(), (0, 0));
    }
}
