//! Query IDs, which also name the directories of a query's shuffle files and replicas.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use ballista_scheduler::scheduler_server::JobIdGenerator;

/// Generates query IDs from a random per-process prefix and a counter.
///
/// Ballista's default generator is not used because it keeps a thread that wakes up every millisecond.
pub(super) struct QueryIdGenerator {
    prefix: String,
    counter: AtomicU64,
}

impl QueryIdGenerator {
    pub(super) fn new() -> Self {
        // Each `RandomState` has its own keys, which are seeded by the operating system.
        let random = || RandomState::new().hash_one(std::process::id());
        Self { prefix: format!("{:016x}{:016x}", random(), random()), counter: AtomicU64::new(0) }
    }

    /// Returns whether a name is the ID of a query of another generator.
    pub(super) fn is_foreign_id(&self, name: &str) -> bool {
        let Some((prefix, number)) = name.split_once('-') else { return false };
        let is_id = prefix.len() == 32 && prefix.bytes().all(|byte| byte.is_ascii_hexdigit()) && number.parse::<u64>().is_ok();
        is_id && prefix != self.prefix
    }
}

#[async_trait]
impl JobIdGenerator for QueryIdGenerator {
    async fn next_id(&self) -> String {
        format!("{}-{}", self.prefix, self.counter.fetch_add(1, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_ids_of_other_generators_are_foreign() {
        let (own, other) = (QueryIdGenerator::new(), QueryIdGenerator::new());
        assert!(own.is_foreign_id(&other.next_id().await));
        for name in [own.next_id().await.as_str(), "2026-01", "notes", ""] {
            assert!(!own.is_foreign_id(name), "{name}");
        }
    }
}
