//! Aliases and their history. Each change is a numbered file that is only written if absent, and holds all aliases and why one
//! moved: who changes them at the same time, in whatever process, loses nothing, and no alias moves without its reason.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Registry, RegistryError};
use crate::versioned::VersionedRecord;

/// Changes among which a job that goes on after a crash looks for its own.
const RECENT: u32 = 16;

/// Who moves an alias, and why.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Reason {
    /// A user as the operating system names them, or a job's name.
    pub by: String,
    /// In their words.
    pub why: String,
    /// The job that does it.
    pub job: Option<String>,
    /// It goes back to a version that had it.
    pub rollback: bool,
    /// It moves only from this version, or only if there is none yet.
    #[serde(skip)]
    pub instead_of: Option<Option<u32>>,
}

/// An alias has moved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// Which.
    pub alias: String,
    /// To this version.
    pub version: u32,
    /// From this one.
    pub before: Option<u32>,
    /// When, RFC 3339 UTC.
    pub at: String,
    /// By whom and why.
    #[serde(flatten)]
    pub reason: Reason,
}

#[derive(Default, Serialize, Deserialize)]
struct Aliases {
    /// No alias can have this name; files of before have aliases alone.
    #[serde(rename = "@change", default)]
    change: Option<VersionedRecord<Change>>,
    #[serde(flatten)]
    all: BTreeMap<String, u32>,
}

/// The versions that an alias can be rolled back to one by one, the next one last.
pub fn before(history: &[Change], alias: &str) -> Vec<u32> {
    let mut stack = Vec::new();
    for change in history.iter().filter(|change| change.alias == alias) {
        match stack.iter().rposition(|version| *version == change.version).filter(|_| change.reason.rollback) {
            Some(at) => stack.truncate(at),
            None => stack.extend(change.before),
        }
    }
    stack
}

impl Registry {
    /// Points an alias to a version; false where it is not at [`Reason::instead_of`]. A job does so once.
    pub async fn set_alias(&self, name: &str, alias: &str, version: u32, reason: &Reason) -> Result<bool, RegistryError> {
        loop {
            let number = self.last_change(name).await?;
            let mut all = self.aliases_at(name, number).await?.all;
            let before = all.insert(alias.to_owned(), version);
            let is_own = |change: &Change| reason.job.is_some() && change.reason.job == reason.job && change.alias == alias;
            if before == Some(version) || self.changes(name, number.saturating_sub(RECENT), number).await?.iter().any(is_own) {
                return Ok(true);
            }
            if reason.instead_of.is_some_and(|expected| expected != before) {
                return Ok(false);
            }
            let change = Some(VersionedRecord::new(Change {
                alias: alias.to_owned(),
                version,
                before,
                at: crate::written_time(crate::now_ns()),
                reason: reason.clone(),
            }));
            if self.shelf.create(&file(name, number + 1), &Aliases { change, all }).await? {
                return Ok(true);
            }
        }
    }

    /// Aliases of a model.
    pub async fn aliases(&self, name: &str) -> Result<BTreeMap<String, u32>, RegistryError> {
        Ok(self.aliases_at(name, self.last_change(name).await?).await?.all)
    }

    /// How they moved, the oldest change first.
    pub async fn history(&self, name: &str) -> Result<Vec<Change>, RegistryError> {
        self.changes(name, 0, self.last_change(name).await?).await
    }

    async fn changes(&self, name: &str, after: u32, last: u32) -> Result<Vec<Change>, RegistryError> {
        let mut changes = Vec::new();
        for number in after + 1..=last {
            changes.extend(self.aliases_at(name, number).await?.change.map(|change| change.record));
        }
        Ok(changes)
    }

    async fn last_change(&self, name: &str) -> Result<u32, RegistryError> {
        Ok(self.shelf.numbered(&format!("models/{name}"), "aliases-").await?.pop().unwrap_or(0))
    }

    async fn aliases_at(&self, name: &str, number: u32) -> Result<Aliases, RegistryError> {
        // The first release's file has no version, and any of its keys may be an alias.
        let file = file(name, number);
        let aliases = if number == 0 { self.shelf.read(&file).await? } else { self.shelf.read_versioned(&file).await? };
        Ok(aliases.unwrap_or_default())
    }
}

/// Number 0 is the file that each change overwrote, as the first release did.
fn file(name: &str, number: u32) -> String {
    if number == 0 { format!("models/{name}/aliases.json") } else { format!("models/{name}/aliases-{number:06}.json") }
}
