//! Key-value storage in the Raft log, with JSON values. The background tasks keep their trigger states and queued
//! alerts here.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster::replicated_state::ClusterLogEntry;
use sheaf_records::error::ExecutionError;

use crate::clock::now;
use crate::context::CoordinatorContext;

/// A key with its new value, or with `None` to delete it.
pub type KeyValueChange = (String, Option<String>);

/// Returns all values whose keys start with `prefix`, keyed by the rest of the key.
pub async fn scan_prefix<T: DeserializeOwned>(
    context: &CoordinatorContext,
    prefix: &str,
) -> Result<BTreeMap<String, T>, ExecutionError> {
    let parse_entry = |(key, text): (&String, &String)| {
        let suffix = key.strip_prefix(prefix)?.to_owned();
        Some(
            serde_json::from_str(text)
                .map(|value| (suffix, value))
                .map_err(|e| ExecutionError::internal(format!("read {key} in the log: {e}"))),
        )
    };
    context.read(|jobs| jobs.0.key_values.range(prefix.to_owned()..).map_while(parse_entry).collect()).await?
}

/// Returns the change that sets a key to a value.
pub fn set<T: Serialize>(key: String, value: &T) -> Result<KeyValueChange, ExecutionError> {
    Ok((key, Some(serde_json::to_string(value).map_err(ExecutionError::internal)?)))
}

/// Applies the changes atomically.
pub async fn commit(context: &CoordinatorContext, changes: Vec<KeyValueChange>) -> Result<(), ExecutionError> {
    context.propose(ClusterLogEntry::KeyValuesUpdated { changes, now: now() }).await.map(drop)
}
