//! Typed access to the key-value entries of the replicated state, with optimistic concurrency control for updates.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, LogEntryReply};
use sheaf_errors::{ExecutionError, record_format};
use tonic::Status;

use crate::clock::now;
use crate::context::CoordinatorContext;

/// The key-value entries of the replicated state.
pub(super) type KeyValues = BTreeMap<String, String>;

/// A key with its new value, or with `None` to delete it.
pub(super) type EntryChange = (String, Option<String>);

/// The new value of an entry, or `None` to delete it, and the audit record of that change.
pub(super) struct AuditedUpdate<T> {
    pub(super) value: Option<T>,
    pub(super) audit_record: EntryChange,
}

/// Returns the value of a key.
pub(super) fn get<T: DeserializeOwned>(entries: &KeyValues, key: &str) -> Result<Option<T>, ExecutionError> {
    entries.get(key).map(|text| decode(key, text)).transpose()
}

/// Iterates over the entries whose keys start with `prefix`, and yields the rest of each key with the stored text.
pub(super) fn iterate<'a>(entries: &'a KeyValues, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    entries.range(prefix.to_owned()..).map_while(move |(key, text)| Some((key.strip_prefix(prefix)?, text.as_str())))
}

/// Returns all values whose keys start with `prefix`, keyed by the rest of the key.
pub(super) fn scan<T: DeserializeOwned>(entries: &KeyValues, prefix: &str) -> Result<BTreeMap<String, T>, ExecutionError> {
    iterate(entries, prefix).map(|(name, text)| Ok((name.to_owned(), decode(&format!("{prefix}{name}"), text)?))).collect()
}

/// Reads the entries as the leader, under its lease. Every acknowledged write is visible, and no message is sent.
pub(super) async fn read<T>(
    context: &CoordinatorContext,
    read: impl FnOnce(&KeyValues) -> Result<T, ExecutionError> + Send,
) -> Result<T, ExecutionError> {
    context.log.read_under_lease(|jobs| read(&jobs.0.key_values)).await.map_err(ExecutionError::internal)?
}

/// Replaces the value of a key with the one that `decide` computes from it, and returns the value that the key then has.
///
/// `decide` returns `None` to change nothing. It is called again if another request changes the key first.
pub(super) async fn update<T: Serialize + DeserializeOwned + Send>(
    context: &CoordinatorContext,
    key: &str,
    decide: impl Fn(Option<&T>) -> Result<Option<AuditedUpdate<T>>, Status> + Send,
) -> Result<Option<T>, Status> {
    update_with_encoding(context, key, encode, decide).await
}

/// Like [`update`], for a value that [`encode`] does not suit.
pub(super) async fn update_with_encoding<T: DeserializeOwned + Send>(
    context: &CoordinatorContext,
    key: &str,
    encode: fn(&T) -> Result<String, ExecutionError>,
    decide: impl Fn(Option<&T>) -> Result<Option<AuditedUpdate<T>>, Status> + Send,
) -> Result<Option<T>, Status> {
    loop {
        let old_text = read(context, |entries| Ok(entries.get(key).cloned())).await.map_err(internal_status)?;
        let old = old_text.as_deref().map(|text| decode(key, text)).transpose().map_err(internal_status)?;
        let Some(AuditedUpdate { value, audit_record }) = decide(old.as_ref())? else { return Ok(old) };
        let new_text = value.as_ref().map(encode).transpose().map_err(internal_status)?;
        let (expected, changes) = (vec![(key.to_owned(), old_text)], vec![(key.to_owned(), new_text), audit_record]);
        let reply = context.try_propose(ClusterLogEntry::KeyValuesCompared { expected, changes, now: now() }).await;
        if !matches!(reply.map_err(internal_status)?, LogEntryReply::Rejected(_)) {
            return Ok(value);
        }
    }
}

/// Deletes keys, whatever their values are.
pub(super) async fn delete(context: &CoordinatorContext, keys: Vec<String>) -> Result<(), ExecutionError> {
    if keys.is_empty() {
        return Ok(());
    }
    let changes = keys.into_iter().map(|key| (key, None)).collect();
    context.propose(ClusterLogEntry::KeyValuesUpdated { changes, now: now() }).await.map(drop)
}

pub(super) fn encode<T: Serialize>(value: &T) -> Result<String, ExecutionError> {
    record_format::encode(value)
}

pub(super) fn decode<T: DeserializeOwned>(key: &str, text: &str) -> Result<T, ExecutionError> {
    record_format::decode(&format!("{key} in the log"), text.as_bytes())
}

pub(super) fn internal_status(error: ExecutionError) -> Status {
    Status::internal(error.message)
}
