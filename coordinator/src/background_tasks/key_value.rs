//! Key-value storage in the Raft log, with JSON values. The background tasks keep their trigger states and queued
//! alerts here.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster_scheduler::replicated_state::ClusterLogEntry;
use sheaf_errors::{ExecutionError, record_format};

use crate::clock::now;
use crate::context::CoordinatorContext;

/// A key with its new value, or with `None` to delete it.
pub type KeyValueChange = (String, Option<String>);

/// A value with its stored text, against which a compare-and-set compares.
#[derive(Clone)]
pub struct StoredValue<T> {
    pub value: T,
    pub text: String,
}

/// Returns all values whose keys start with `prefix`, keyed by the rest of the key.
pub async fn scan_prefix<T: DeserializeOwned>(
    context: &CoordinatorContext,
    prefix: &str,
) -> Result<BTreeMap<String, T>, ExecutionError> {
    Ok(scan_stored(context, prefix).await?.into_iter().map(|(key, stored)| (key, stored.value)).collect())
}

/// Like [`scan_prefix`], but also returns the stored text of each value.
pub async fn scan_stored<T: DeserializeOwned>(
    context: &CoordinatorContext,
    prefix: &str,
) -> Result<BTreeMap<String, StoredValue<T>>, ExecutionError> {
    let copy_entry = |(key, text): (&String, &String)| Some((key.strip_prefix(prefix)?.to_owned(), text.clone()));
    let entries: Vec<_> =
        context.read(|jobs| jobs.0.key_values.range(prefix.to_owned()..).map_while(copy_entry).collect()).await?;
    let parse_entry = |(key, text): (String, String)| {
        let value = record_format::decode(&format!("{prefix}{key} in the log"), text.as_bytes())?;
        Ok((key, StoredValue { value, text }))
    };
    entries.into_iter().map(parse_entry).collect()
}

/// Returns the change that sets a key to a value.
pub fn set<T: Serialize>(key: String, value: &T) -> Result<KeyValueChange, ExecutionError> {
    Ok((key, Some(record_format::encode(value)?)))
}

/// Applies the changes atomically if each key in `expected` has the given text, or is absent for `None`. Fails
/// otherwise.
pub async fn compare_and_set(
    context: &CoordinatorContext,
    expected: Vec<(String, Option<String>)>,
    changes: Vec<KeyValueChange>,
) -> Result<(), ExecutionError> {
    context.propose(ClusterLogEntry::KeyValuesCompared { expected, changes, now: now() }).await.map(drop)
}

/// Applies the changes atomically, whatever the current values are. A change that was computed from a value needs
/// [`compare_and_set`] instead.
pub async fn commit(context: &CoordinatorContext, changes: Vec<KeyValueChange>) -> Result<(), ExecutionError> {
    context.propose(ClusterLogEntry::KeyValuesUpdated { changes, now: now() }).await.map(drop)
}
