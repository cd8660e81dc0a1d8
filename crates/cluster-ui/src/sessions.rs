//! Expiring values under secret keys: sign-in links, sessions, connections and rendered documents.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use sheaf_cluster_runtime::secret::ClusterSecret;
use sheaf_numeric::canonical_json::hash_bytes;

use crate::error::{ApiError, ApiResult};

/// A bounded map that holds only the digests of its keys, so the time of a lookup reveals nothing about them.
pub struct SecretMap<T> {
    entries: Mutex<BTreeMap<String, (Instant, T)>>,
    idle_timeout: Duration,
    capacity: usize,
}

impl<T: Clone> SecretMap<T> {
    pub fn new(idle_timeout: Duration, capacity: usize) -> Self {
        Self { entries: Mutex::default(), idle_timeout, capacity }
    }

    fn lock_unexpired(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, T)>> {
        let (mut entries, now) = (self.entries.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        entries.retain(|_, (used, _)| now.saturating_duration_since(*used) < self.idle_timeout);
        entries
    }

    /// Stores a value. A full map drops the least recently used one.
    pub fn insert(&self, secret: &str, value: T) {
        let mut entries = self.lock_unexpired();
        if entries.len() >= self.capacity {
            let oldest = entries.values().map(|(used, _)| *used).min();
            entries.retain(|_, (used, _)| Some(*used) != oldest);
        }
        entries.insert(hash_bytes(secret.as_bytes()), (Instant::now(), value));
    }

    /// Stores a value under a new random secret, and returns the secret.
    pub fn issue(&self, value: T) -> ApiResult<String> {
        let secret = ClusterSecret::generate().map_err(ApiError::internal)?;
        self.insert(secret.expose(), value);
        Ok(secret.expose().to_owned())
    }

    /// Returns a value, and postpones its expiry.
    pub fn get(&self, secret: &str) -> Option<T> {
        let mut entries = self.lock_unexpired();
        let (used, value) = entries.get_mut(&hash_bytes(secret.as_bytes()))?;
        *used = Instant::now();
        Some(value.clone())
    }

    /// Removes and returns a value.
    pub fn take(&self, secret: &str) -> Option<T> {
        self.lock_unexpired().remove(&hash_bytes(secret.as_bytes())).map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_expire_and_are_evicted() {
        let (expiring, small) = (SecretMap::new(Duration::ZERO, 9), SecretMap::new(Duration::MAX, 1));
        for map in [&expiring, &small] {
            map.insert("a", 1);
            map.insert("b", 2);
        }
        assert_eq!([expiring.get("b"), small.get("a"), small.take("b"), small.get("b")], [None, None, Some(2), None]);
    }
}
