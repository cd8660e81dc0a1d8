//! Keyed semaphores: each key has its own slots, so that slow work never delays the work of another key.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// `N` slots for each key. A key takes memory only while one of its slots is held or awaited.
#[derive(Debug, Default)]
pub(crate) struct KeyedSlots<const N: usize>(Mutex<HashMap<String, Weak<Semaphore>>>);

impl<const N: usize> KeyedSlots<N> {
    /// Waits for a slot of `key`, in the order of arrival.
    pub(crate) async fn acquire(&self, key: &str) -> OwnedSemaphorePermit {
        self.find_semaphore(key).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn find_semaphore(&self, key: &str) -> Arc<Semaphore> {
        let mut semaphores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        let entry = semaphores.entry(key.to_owned()).or_default();
        let semaphore = entry.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(N)));
        *entry = Arc::downgrade(&semaphore);
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_work_with_the_same_key_waits() {
        let slots = KeyedSlots::<1>::default();
        let held = slots.acquire("held").await;
        assert!((0..64).all(|key| slots.acquire(&key.to_string()).now_or_never().is_some()));
        assert!(slots.acquire("held").now_or_never().is_none());
        drop(held);
        assert!(slots.acquire("held").now_or_never().is_some());
    }
}
