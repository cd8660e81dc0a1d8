//! Values that the log keeps by name.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster::durable::Entry;
use sheaf_records::fault::Fault;

use crate::context::{Context, now};

/// A name with its new text, or with none.
pub type Change = (String, Option<String>);

/// All whose names begin so, by the rest of their names.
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

pub fn set<T: Serialize>(name: String, value: &T) -> Result<Change, Fault> {
    Ok((name, Some(serde_json::to_string(value).map_err(Fault::internal)?)))
}

/// All of them, or none.
pub async fn commit(context: &Context, changes: Vec<Change>) -> Result<(), Fault> {
    context.propose(Entry::Kept { changes, now: now() }).await.map(drop)
}
