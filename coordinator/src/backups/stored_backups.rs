//! Scheduled backups in the store, and the restore of a whole Raft group from the latest one.
//!
//! | File in `backups/NAME` | Content |
//! |---|---|
//! | `NUMBER.backup` | a backup, as `sheaf cluster backup` writes it |
//! | `restores/ID/backup` | the copy from which all members of one restore start |
//! | `restores/ID/node-N` | a marker that this member has done so, and must rejoin its group if it loses its disk |

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use sheaf_cluster_consensus::{GroupOptions, reseed_member};
use sheaf_cluster_runtime::pki::write_atomically;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::ExecutionError;
use tracing::info;
use ulid::Ulid;

use crate::backups::export::{encode_backup, prepare_restored_state, verify_backup};
use crate::context::CoordinatorContext;

const RETAINED_BACKUPS: usize = 10;
/// The file in the state directory that has the ID of the last restore.
const RESTORED_FILE: &str = "restored";

/// The place and the frequency of scheduled backups.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The directory in the store's `backups`, which no other cluster may use.
    pub name: String,
    /// The time between two backups.
    pub interval: Duration,
}

/// Checks the name of a directory of backups.
pub fn parse_backup_name(name: &str) -> Result<String, String> {
    match !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        true => Ok(name.to_owned()),
        false => {
            Err(format!("`{name}` is not the name of a directory in the store's `backups`; use letters, digits and hyphens"))
        }
    }
}

fn backup_file(name: &str, number: u64) -> String {
    format!("backups/{name}/{number:08}.backup")
}

async fn list_numbers(store: &JsonStore, name: &str) -> Result<BTreeSet<u64>, ExecutionError> {
    let files = store.list(&format!("backups/{name}")).await?;
    Ok(files.iter().filter_map(|file| file.name.strip_suffix(".backup")?.parse().ok()).collect())
}

impl BackupSchedule {
    /// Writes a backup unless the log still ends at `saved_index`, and deletes the oldest ones.
    pub(crate) async fn save(&self, context: &CoordinatorContext, saved_index: &AtomicU64) -> Result<(), ExecutionError> {
        let store = context.registry.json_store();
        // Listing first keeps a deposed leader's older state from getting a higher number than its successor's.
        let numbers = list_numbers(store, &self.name).await?;
        let state = context.log.export().await.map_err(ExecutionError::internal)?;
        if state.last_index == saved_index.load(Ordering::Relaxed) && !numbers.is_empty() {
            return Ok(());
        }

        let file = backup_file(&self.name, numbers.last().map_or(1, |last| last + 1));
        if store.create_bytes(&file, encode_backup(&state).into()).await? {
            saved_index.store(state.last_index, Ordering::Relaxed);
        }
        for number in numbers.into_iter().rev().skip(RETAINED_BACKUPS - 1) {
            store.remove(&backup_file(&self.name, number)).await?;
        }
        Ok(())
    }

    /// Fails if there are backups, which a group with an empty state would soon displace.
    pub(crate) async fn check_unused(&self, store: &JsonStore) -> anyhow::Result<()> {
        anyhow::ensure!(
            list_numbers(store, &self.name).await?.is_empty(),
            "the coordinators have lost their state, of which {} has backups; restore it with `sheaf cluster up --restore`, or \
             with `sheaf cluster restore` if you start them yourself",
            store.location(&format!("backups/{}", self.name))
        );
        Ok(())
    }
}

/// An order to all members of a group to continue from the latest backup, written as `NAME@ULID`.
#[derive(Debug, Clone)]
pub struct GroupRestore {
    name: String,
    /// Determines the new group's cluster id and term, so that the members agree without talking to each other.
    id: Ulid,
}

impl FromStr for GroupRestore {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, id) = text.split_once('@').ok_or("expected NAME@ULID")?;
        Ok(Self { name: parse_backup_name(name)?, id: Ulid::from_string(id).map_err(|error| error.to_string())? })
    }
}

impl GroupRestore {
    /// Replaces a member's state, unless the member has obeyed this order before.
    pub async fn apply(&self, store: &JsonStore, directory: &Path, group: &GroupOptions) -> anyhow::Result<()> {
        let id = self.id.to_string();
        let local_marker = directory.join(RESTORED_FILE);
        if std::fs::read_to_string(&local_marker).is_ok_and(|restored| restored == id) {
            return Ok(());
        }

        let shared_directory = format!("backups/{}/restores/{id}", self.name);
        let marker = format!("{shared_directory}/node-{}", group.node_id);
        if store.read_bytes(&marker).await?.is_none() {
            let file = self.pin_backup(store, &format!("{shared_directory}/backup")).await?;
            let (state, summary) = prepare_restored_state(&file, self.id.timestamp_ms() / 1000)?;
            reseed_member(directory, group, &id, state).await?;
            store.write_bytes(&marker, Bytes::new()).await?;
            info!(name = self.name, jobs = summary.jobs, index = summary.last_index, "restored the latest backup");
        }
        Ok(write_atomically(&local_marker, 0o600, &id)?)
    }

    /// Returns the backup that the first member has copied to `pinned`.
    async fn pin_backup(&self, store: &JsonStore, pinned: &str) -> anyhow::Result<Bytes> {
        if let Some(file) = store.read_bytes(pinned).await? {
            return Ok(file);
        }
        let Some(number) = list_numbers(store, &self.name).await?.pop_last() else {
            let files = store.list("backups").await?;
            let names: BTreeSet<&str> = files.iter().filter_map(|file| file.name.split('/').next()).collect();
            anyhow::bail!("{} has no backup of {}; it has backups of {names:?}", store.base, self.name);
        };
        let latest = backup_file(&self.name, number);
        let file = store.read_bytes(&latest).await?.unwrap_or_default();
        verify_backup(&file)
            .with_context(|| format!("cannot restore {} (delete it to restore the one before)", store.location(&latest)))?;
        store.create_bytes(pinned, file).await?;
        store.read_bytes(pinned).await?.with_context(|| format!("{} was deleted during the restore", store.location(pinned)))
    }
}
