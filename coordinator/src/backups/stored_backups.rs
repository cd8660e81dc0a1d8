//! Scheduled backups in the store, and the restore of a whole Raft group from one of them.
//!
//! | File in `backups/NAME` | Content |
//! |---|---|
//! | `NUMBER.backup` | a backup, as `sheaf cluster backup` writes it |
//! | `restores/ID/backup` | the copy from which all members of one restore start |
//! | `restores/ID/node-N` | a marker that this member has done so, and must rejoin its group if it loses its disk |

use std::collections::{BTreeMap, BTreeSet};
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
const HOUR_MS: i64 = 3_600_000;
/// The length of each kind of period, and the number of periods with backups whose last backup is retained.
const RETAINED_PERIODS: [(i64, usize); 2] = [(HOUR_MS, 24), (24 * HOUR_MS, 30)];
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

/// Returns the time of each backup by its number, in milliseconds of the store's clock.
async fn list_backups(store: &JsonStore, name: &str) -> Result<BTreeMap<u64, i64>, ExecutionError> {
    let files = store.list(&format!("backups/{name}")).await?;
    Ok(files.iter().filter_map(|file| Some((file.name.strip_suffix(".backup")?.parse().ok()?, file.modified_ms))).collect())
}

/// Returns the backups that are no longer needed once one more has been written.
fn select_obsolete(backups: &BTreeMap<u64, i64>) -> Vec<u64> {
    let mut retained: BTreeSet<u64> = backups.keys().rev().take(RETAINED_BACKUPS - 1).copied().collect();
    for (length, count) in RETAINED_PERIODS {
        // A later backup replaces an earlier one of the same period.
        let last_by_period: BTreeMap<i64, u64> = backups.iter().map(|(number, time)| (time / length, *number)).collect();
        retained.extend(last_by_period.into_values().rev().take(count));
    }
    backups.keys().copied().filter(|number| !retained.contains(number)).collect()
}

fn describe_backup(number: u64, time_ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
    format!("{number} ({})", time.format("%Y-%m-%d %H:%M UTC"))
}

impl BackupSchedule {
    /// Writes a backup unless the log still ends at `saved_index`, and thins out the earlier ones.
    pub(crate) async fn save(&self, context: &CoordinatorContext, saved_index: &AtomicU64) -> Result<(), ExecutionError> {
        let store = context.registry.json_store();
        // Listing first keeps a deposed leader's older state from getting a higher number than its successor's.
        let backups = list_backups(store, &self.name).await?;
        let state = context.log.export().await.map_err(ExecutionError::internal)?;
        if state.last_index == saved_index.load(Ordering::Relaxed) && !backups.is_empty() {
            return Ok(());
        }

        let file = backup_file(&self.name, backups.last_key_value().map_or(1, |(last, _)| last + 1));
        if store.create_bytes(&file, encode_backup(&state).into()).await? {
            saved_index.store(state.last_index, Ordering::Relaxed);
        }
        for number in select_obsolete(&backups) {
            store.remove(&backup_file(&self.name, number)).await?;
        }
        Ok(())
    }

    /// Fails if there are backups, which a group with an empty state would soon displace.
    pub(crate) async fn check_unused(&self, store: &JsonStore) -> anyhow::Result<()> {
        anyhow::ensure!(
            list_backups(store, &self.name).await?.is_empty(),
            "the coordinators have lost their state, of which {} has backups; restore it with `sheaf cluster up --restore`, or \
             with `sheaf cluster restore` if you start them yourself",
            store.location(&format!("backups/{}", self.name))
        );
        Ok(())
    }
}

/// An order to all members of a group to continue from a backup, written as `NAME@ULID` or `NAME@ULID@NUMBER`.
#[derive(Debug, Clone)]
pub struct GroupRestore {
    name: String,
    /// Determines the new group's cluster id and term, so that the members agree without talking to each other.
    id: Ulid,
    /// The number of the backup, unless it is the latest.
    number: Option<u64>,
}

impl FromStr for GroupRestore {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, id) = text.split_once('@').ok_or("expected NAME@ULID")?;
        let (id, number) = match id.split_once('@') {
            Some((id, number)) => (id, Some(number.parse::<u64>().map_err(|_| format!("`{number}` is not a backup's number"))?)),
            None => (id, None),
        };
        Ok(Self { name: parse_backup_name(name)?, id: Ulid::from_string(id).map_err(|error| error.to_string())?, number })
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
            info!(name = self.name, jobs = summary.jobs, index = summary.last_index, "restored a backup");
        }
        Ok(write_atomically(&local_marker, 0o600, &id)?)
    }

    /// Returns the backup that the first member has copied to `pinned`.
    async fn pin_backup(&self, store: &JsonStore, pinned: &str) -> anyhow::Result<Bytes> {
        if let Some(file) = store.read_bytes(pinned).await? {
            return Ok(file);
        }
        let backups = list_backups(store, &self.name).await?;
        let Some((latest, _)) = backups.last_key_value() else {
            let files = store.list("backups").await?;
            let files = files.iter().filter(|file| file.name.ends_with(".backup"));
            let names: BTreeSet<&str> = files.filter_map(|file| file.name.split('/').next()).collect();
            anyhow::bail!("{} has no backup of {}; it has backups of {names:?}", store.base, self.name);
        };
        let number = self.number.unwrap_or(*latest);
        if !backups.contains_key(&number) {
            let known = Vec::from_iter(backups.iter().map(|(number, time)| describe_backup(*number, *time)));
            anyhow::bail!("{} has no backup {number}; pass one of these to --backup: {}", self.name, known.join(", "));
        }

        let chosen = backup_file(&self.name, number);
        let file = store.read_bytes(&chosen).await?.unwrap_or_default();
        verify_backup(&file)
            .with_context(|| format!("cannot restore {} (choose another one with --backup)", store.location(&chosen)))?;
        store.create_bytes(pinned, file).await?;
        store.read_bytes(pinned).await?.with_context(|| format!("{} was deleted during the restore", store.location(pinned)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: i64 = 60_000;

    /// Returns the minutes of the backups that remain after one was written in each of these minutes.
    fn simulate(minutes: impl Iterator<Item = i64>) -> Vec<i64> {
        let mut backups = BTreeMap::new();
        for (number, minute) in (1..).zip(minutes) {
            for obsolete in select_obsolete(&backups) {
                backups.remove(&obsolete);
            }
            backups.insert(number, minute * MINUTE_MS);
        }
        backups.into_values().map(|time| time / MINUTE_MS).collect()
    }

    #[test]
    fn the_last_ten_backups_of_an_hour_are_retained() {
        assert_eq!(simulate(0..10), Vec::from_iter(0..10));
        assert_eq!(simulate(0..11), Vec::from_iter(1..11));
    }

    #[test]
    fn the_last_backups_of_24_hours_and_30_days_are_retained() {
        let end = 40 * 1440;
        let daily = (11..40).map(|day| day * 1440 - 5);
        let hourly = (1..24).rev().map(|hour| end - hour * 60 - 5);
        let recent = (end - 50..end).step_by(5);
        assert_eq!(simulate((0..end).step_by(5)), Vec::from_iter(daily.chain(hourly).chain(recent)));
    }

    #[test]
    fn an_idle_year_displaces_no_backup() {
        assert_eq!(simulate([0, 1, 525_600, 525_601].into_iter()), [0, 1, 525_600, 525_601]);
    }
}
