//! The layout of the results that Python functions keep between jobs, and their listing and removal.
//!
//! Each version of a function has the directory `kept-results/NAMESPACE/ID`, whose files are written once:
//!
//! | File | Content |
//! |---|---|
//! | `function` | The function's name, for listings |
//! | `segments/TIME-ROWS-HASH` | The hashes and the results of the new rows of one batch |
//! | `indexes/HASH` | The names and the row hashes of many segments, which saves reading each of them |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::{ExecutionError, ExecutionErrorKind};

use crate::json_store::{JsonStore, join};

/// The file with the function's name.
pub const NAME_FILE: &str = "function";
/// The beginning of the name of each segment.
pub const SEGMENTS_DIR: &str = "segments/";
/// The beginning of the name of each index.
pub const INDEXES_DIR: &str = "indexes/";
/// The number of digits that select an ID.
pub const SHORT_ID_DIGITS: usize = 12;

/// Returns the directory of a namespace's results. Namespaces that were never created share a store, but not this.
pub fn locate_namespace(namespace: &str) -> Result<String, ExecutionError> {
    if namespace.is_empty() || namespace.starts_with('.') || namespace.contains('/') {
        let message = format!("the namespace `{namespace}` cannot keep results; use a name that can be that of a directory");
        return Err(ExecutionError::new(ExecutionErrorKind::Job, message));
    }
    Ok(format!("kept-results/{namespace}"))
}

/// The kept results of one version of a function.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct KeptSummary {
    /// The hash of the function's code, packages, arguments, weights and columns.
    pub id: String,
    /// The function, as `module:name`.
    pub function: String,
    /// The number of results.
    pub rows: u64,
    /// The size of the files.
    pub bytes: u64,
    /// The time of the last write, in milliseconds since the Unix epoch.
    pub modified_ms: i64,
}

/// Lists the results of a namespace, by function and then by age.
pub async fn list_results(store: &JsonStore, namespace: &str) -> Result<Vec<KeptSummary>, ExecutionError> {
    let directory = locate_namespace(namespace)?;
    let mut by_id: BTreeMap<String, KeptSummary> = BTreeMap::new();
    for file in store.list(&directory).await? {
        let Some((id, name)) = file.name.split_once('/') else { continue };
        let summary = by_id.entry(id.to_owned()).or_default();
        let rows = name.strip_prefix(SEGMENTS_DIR).and_then(|name| name.split('-').nth(1)?.parse::<u64>().ok());
        summary.rows += rows.unwrap_or(0);
        summary.bytes += file.bytes;
        summary.modified_ms = summary.modified_ms.max(file.modified_ms);
    }

    let mut summaries = Vec::new();
    for (id, summary) in by_id {
        let name = store.read_bytes(&format!("{directory}/{id}/{NAME_FILE}")).await?.unwrap_or_default();
        summaries.push(KeptSummary { id, function: String::from_utf8_lossy(&name).into_owned(), ..summary });
    }
    summaries.sort_by(|a, b| (&a.function, a.modified_ms).cmp(&(&b.function, b.modified_ms)));
    Ok(summaries)
}

/// Removes and returns the results that have `name` as their function or as the beginning of their ID.
pub async fn remove_results(store: &JsonStore, namespace: &str, name: &str) -> Result<Vec<KeptSummary>, ExecutionError> {
    let directory = locate_namespace(namespace)?;
    let mut removed = list_results(store, namespace).await?;
    removed.retain(|kept| {
        (name.contains(':') && kept.function == name) || (name.len() >= SHORT_ID_DIGITS && kept.id.starts_with(name))
    });
    for kept in &removed {
        // Unlike `delete_directory`, this leaves the staging files of a running job alone.
        let location = store.location(&join(&directory, &kept.id));
        store.stores.delete_all(store.stores.list(&location).await?).await?;
    }
    Ok(removed)
}
