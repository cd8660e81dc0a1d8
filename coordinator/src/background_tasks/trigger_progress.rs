//! Trigger progress in the store: a copy of each trigger's cursor and firings, which outlives the Raft log.
//!
//! A log that is restored from a backup has forgotten the later firings, and would submit their jobs again. The leader
//! therefore copies a firing to the store before it acts on it, and continues from the copy if that is ahead of the log.
//! The files' names sort by progress, and only earlier files are deleted, so a deposed leader cannot move the copy back.
//!
//! A trigger's job and its owner are never taken from the copy, because more users can write to a store than to the log.

use serde::{Deserialize, Serialize};
use sheaf_cluster_requests::trigger::{FiringState, TriggerCondition, TriggerFiring};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::ExecutionError;

use super::conditions::{TriggerCursor, corrupt_file_error};

const FILE_PREFIX: &str = "progress-";

/// The events that a trigger has handled.
#[derive(Serialize, Deserialize)]
pub(super) struct TriggerProgress {
    /// The condition to which the cursor applies.
    pub condition: TriggerCondition,
    pub cursor: TriggerCursor,
    pub firings: Vec<TriggerFiring>,
}

/// Returns the name of the copy that has these firings. It sorts after the names of all earlier copies.
pub(super) fn name_progress_file(firings: &[TriggerFiring]) -> String {
    let number = firings.last().map_or(0, |firing| firing.number);
    let phase = match firings.last().map(|firing| firing.state) {
        Some(FiringState::Due) => 0,
        Some(FiringState::Started) => 1,
        _ => 2,
    };
    format!("{FILE_PREFIX}{number:020}-{phase}.json")
}

impl TriggerProgress {
    /// Copies the progress to the trigger's directory, or returns the stored copy instead if that is ahead.
    pub async fn save_or_recover(&self, store: &JsonStore, directory: &str) -> Result<Option<Self>, ExecutionError> {
        let name = name_progress_file(&self.firings);
        let mut copies: Vec<String> = store.list(directory).await?.into_iter().map(|file| file.name).collect();
        copies.retain(|copy| copy.starts_with(FILE_PREFIX) && copy.ends_with(".json"));
        if let Some(later) = copies.iter().max().filter(|latest| **latest > name) {
            return Self::recover(store, directory, later).await.map(Some);
        }

        if !self.firings.is_empty() {
            store.write(&format!("{directory}/{name}"), self).await?;
        }
        for earlier in copies.iter().filter(|copy| **copy < name) {
            store.remove(&format!("{directory}/{earlier}")).await?;
        }
        Ok(None)
    }

    async fn recover(store: &JsonStore, directory: &str, name: &str) -> Result<Self, ExecutionError> {
        let file = format!("{directory}/{name}");
        // The cursor's listing is deleted later, so it must be one of the trigger's own files.
        let is_own_listing =
            |listing: &String| listing.strip_prefix(&format!("{directory}/files-")).is_some_and(|rest| !rest.contains('/'));
        let is_valid = |copy: &Self| name_progress_file(&copy.firings) == name && copy.cursor.files.iter().all(is_own_listing);
        store.read(&file).await?.filter(is_valid).ok_or_else(|| corrupt_file_error(&file))
    }
}
