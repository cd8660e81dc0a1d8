//! Key-value storage in the Raft log, with JSON values.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster::durable::Entry;
use sheaf_records::fault::Fault;

use crate::context::{Context, now};

/// A key with its new value, or with `None` to delete it.
pub type Change = (String, Option<String>);

/// Returns all values whose keys start with `prefix`, keyed by the rest of the key.
pub async fn all<T: DeserializeOwned>(context: &Context, prefix: &str) -> Result<BTreeMap<String, T>, Fault> {
    let read = |(name, text): (&String, &String)| {
        let own = name.strip_prefix(prefix)?.to_owned();
        Some(
            serde_json::from_str(text)
                .map(|value| (own, value))
                .map_err(|e| Fault::internal(format!("read {name} in the log: {e}"))),
        )
    };
    context.read(|jobs| jobs.0.kept.range(prefix.to_owned()..).map_while(read).collect()).await?
}

/// Returns the change that sets a key to a value.
pub fn set<T: Serialize>(name: String, value: &T) -> Result<Change, Fault> {
    Ok((name, Some(serde_json::to_string(value).map_err(Fault::internal)?)))
}

/// Applies the changes atomically.
pub async fn commit(context: &Context, changes: Vec<Change>) -> Result<(), Fault> {
    context.propose(Entry::Kept { changes, now: now() }).await.map(drop)
}
