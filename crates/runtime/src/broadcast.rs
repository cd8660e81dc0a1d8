//! Content keys of broadcasts: large values that the coordinator sends to many workers, and that workers relay to each other.

use sheaf_records::canonical::hash_bytes;

/// Marks a value that exists only in the coordinator's memory. Stored documents are keyed by their SHA-256 instead, which is too
/// slow to compute on every worker in every step.
const TRANSIENT_PREFIX: &str = "xxh3-";

/// Returns the key of a value that lives as long as a step or a stage.
pub fn compute_transient_key(bytes: &[u8]) -> String {
    format!("{TRANSIENT_PREFIX}{:032x}", xxhash_rust::xxh3::xxh3_128(bytes))
}

/// Returns whether a key comes from [`compute_transient_key`].
pub fn is_transient_key(key: &str) -> bool {
    key.starts_with(TRANSIENT_PREFIX)
}

/// Returns whether these bytes are the value of a key of either kind.
pub fn matches_key(bytes: &[u8], key: &str) -> bool {
    key == if is_transient_key(key) { compute_transient_key(bytes) } else { hash_bytes(bytes) }
}
