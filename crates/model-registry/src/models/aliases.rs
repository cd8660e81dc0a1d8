//! Model aliases and their audit history.
//!
//! Each change is a numbered file, written with put-if-absent, that holds all aliases and the reason for the change.
//! Concurrent updates from any process are therefore never lost, and every change has a recorded reason.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;
use sheaf_job_spec::file::is_registry_name;

use super::{ModelRegistry, RegistryError};
use crate::versioned::{VersionedRecord, read_versioned};

/// Number of recent changes that a job searches for its own change unless it is resumed. That change can only be one
/// whose write has just succeeded without a response.
const LOOKBACK: u32 = 16;

/// The author of an alias change and the reason for it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AliasChangeReason {
    /// The user of a cluster or of the operating system, or the name of a job.
    #[serde(rename = "by")]
    pub author: String,
    /// The reason, as free text.
    #[serde(rename = "why")]
    pub message: String,
    /// The ID of the job that makes the change.
    pub job: Option<String>,
    /// The ID of the first job of the run, if that job is a retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_job: Option<String>,
    /// Whether the alias returns to a version that it pointed to before.
    pub rollback: bool,
    /// A compare-and-swap precondition: the version that the alias must point to, or `Some(None)` if it must not exist
    /// yet.
    #[serde(skip)]
    pub expected_version: Option<Option<u32>>,
    /// Whether the job may have made this change before it was interrupted. Any number of changes may have followed, so
    /// the whole history is searched for it.
    #[serde(skip)]
    pub is_resumed: bool,
}

/// One entry in the history of a model's aliases.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AliasChange {
    /// The name of the alias.
    pub alias: String,
    /// The new version.
    pub version: u32,
    /// The previous version, if there was one.
    #[serde(rename = "before")]
    pub previous_version: Option<u32>,
    /// The time of the change, as RFC 3339 in UTC.
    #[serde(rename = "at")]
    pub changed_at: String,
    /// The author and the reason.
    #[serde(flatten)]
    pub reason: AliasChangeReason,
}

/// The content of one alias file: all aliases of a model after one change.
#[derive(Default, Serialize, Deserialize)]
struct AliasFile {
    /// The change that produced this file. Its key is not a valid alias name. Files from older releases do not have it.
    #[serde(rename = "@change", default)]
    change: Option<VersionedRecord<AliasChange>>,
    // The version that each alias points to.
    #[serde(flatten)]
    versions: BTreeMap<String, u32>,
}

/// Checks the name of an alias. `NAME@latest` and `NAME@3` already have a meaning, so it cannot look like either.
pub fn check_alias_name(alias: &str) -> Result<(), RegistryError> {
    if !is_registry_name(alias) || alias == "latest" || alias.bytes().all(|b| b.is_ascii_digit()) {
        return Err(RegistryError::Usage(format!(
            "`{alias:.100}` is not a valid alias\n  hint: use only a-z, 0-9, `.`, `_` and `-`; an alias cannot be a number or `latest`"
        )));
    }
    Ok(())
}

/// Returns the versions that successive rollbacks of `alias` restore, as a stack whose last element is restored first.
pub fn rollback_stack(history: &[AliasChange], alias: &str) -> Vec<u32> {
    let mut stack = Vec::new();
    for change in history.iter().filter(|change| change.alias == alias) {
        // A rollback pops the stack down to the restored version. Any other change pushes the version that it replaces.
        match stack.iter().rposition(|version| *version == change.version).filter(|_| change.reason.rollback) {
            Some(position) => stack.truncate(position),
            None => stack.extend(change.previous_version),
        }
    }
    stack
}

impl ModelRegistry {
    /// Points an alias to a version. The update of a job and its retries is applied at most once.
    ///
    /// Returns `false` if the precondition [`AliasChangeReason::expected_version`] does not hold.
    pub async fn set_alias(
        &self,
        name: &str,
        alias: &str,
        version: u32,
        reason: &AliasChangeReason,
    ) -> Result<bool, RegistryError> {
        // Retry if a concurrent writer takes the next file number first.
        loop {
            let number = self.latest_change_number(name).await?;
            let mut versions = self.read_alias_file(name, number).await?.versions;
            let previous_version = versions.insert(alias.to_owned(), version);
            // There is nothing to do if the alias already points to the version, or if this job changed it before a
            // crash.
            if previous_version == Some(version) || self.has_change_by_job(name, alias, reason, number).await? {
                return Ok(true);
            }
            if reason.expected_version.is_some_and(|expected| expected != previous_version) {
                return Ok(false);
            }
            let change = Some(VersionedRecord::new(AliasChange {
                alias: alias.to_owned(),
                version,
                previous_version,
                changed_at: sheaf_data_storage::timestamp::format_rfc3339(sheaf_data_storage::timestamp::now_ns()),
                reason: reason.clone(),
            }));
            if self.store.create(&alias_file(name, number + 1), &AliasFile { change, versions }).await? {
                return Ok(true);
            }
        }
    }

    /// Returns the current aliases of a model.
    pub async fn aliases(&self, name: &str) -> Result<BTreeMap<String, u32>, RegistryError> {
        Ok(self.read_alias_file(name, self.latest_change_number(name).await?).await?.versions)
    }

    /// Returns the alias changes of a model, oldest first.
    pub async fn history(&self, name: &str) -> Result<Vec<AliasChange>, RegistryError> {
        let mut changes = Vec::new();
        for number in 1..=self.latest_change_number(name).await? {
            changes.extend(self.read_alias_file(name, number).await?.change.map(|change| change.record));
        }
        Ok(changes)
    }

    /// Returns whether the job in `reason` has changed `alias`, searching backward from the change numbered `last`.
    async fn has_change_by_job(
        &self,
        name: &str,
        alias: &str,
        reason: &AliasChangeReason,
        last: u32,
    ) -> Result<bool, RegistryError> {
        let run = |reason: &AliasChangeReason| reason.first_job.clone().or_else(|| reason.job.clone());
        if reason.job.is_none() {
            return Ok(false);
        }
        let skipped = if reason.is_resumed { 0 } else { last.saturating_sub(LOOKBACK) };
        for number in (skipped + 1..=last).rev() {
            let change = self.read_alias_file(name, number).await?.change.map(|change| change.record);
            if change.is_some_and(|change| run(&change.reason) == run(reason) && change.alias == alias) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the number of the newest alias file, or 0 if there is no numbered file.
    async fn latest_change_number(&self, name: &str) -> Result<u32, RegistryError> {
        Ok(self.store.list_numbers(&format!("models/{name}"), "aliases-").await?.pop().unwrap_or(0))
    }

    async fn read_alias_file(&self, name: &str, number: u32) -> Result<AliasFile, RegistryError> {
        let file = alias_file(name, number);
        if number > 0 {
            return Ok(read_versioned(&self.store, &file).await?.unwrap_or_default());
        }
        // The first release's file has no format version, and any of its keys may be an alias.
        let Some(bytes) = self.store.read_bytes(&file).await? else { return Ok(AliasFile::default()) };
        let malformed = |error| ExecutionError::internal(format!("failed to parse {}: {error}", self.store.location(&file)));
        Ok(serde_json::from_slice(&bytes).map_err(malformed)?)
    }
}

/// Returns the path of an alias file. Number 0 is the single file that the first release overwrote on every change.
fn alias_file(name: &str, number: u32) -> String {
    if number == 0 { format!("models/{name}/aliases.json") } else { format!("models/{name}/aliases-{number:06}.json") }
}
