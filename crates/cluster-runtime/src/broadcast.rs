//! Content keys of broadcasts: large values, such as the input of a training step, that the coordinator sends to many
//! workers.
//!
//! Workers relay broadcasts to each other, and use the key to verify the bytes that they receive. A value in the
//! document store is keyed by its SHA-256. A *transient* value, which exists only in the coordinator's memory, is keyed
//! by a faster hash.

use sheaf_numeric::canonical_json::hash_bytes;

/// The prefix of transient keys. They use XXH3, because SHA-256 is too slow to compute on every worker in every step.
const TRANSIENT_PREFIX: &str = "xxh3-";

/// Returns the key of a transient value, which is needed only for one step or stage of a job.
pub fn compute_transient_key(bytes: &[u8]) -> String {
    format!("{TRANSIENT_PREFIX}{:032x}", xxhash_rust::xxh3::xxh3_128(bytes))
}

/// Returns whether a key comes from [`compute_transient_key`].
pub fn is_transient_key(key: &str) -> bool {
    key.starts_with(TRANSIENT_PREFIX)
}

/// Returns whether `bytes` hash to `key`, which may be a transient key or a SHA-256.
pub fn matches_key(bytes: &[u8], key: &str) -> bool {
    key == if is_transient_key(key) { compute_transient_key(bytes) } else { hash_bytes(bytes) }
}
