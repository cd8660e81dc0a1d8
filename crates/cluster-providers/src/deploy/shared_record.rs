//! Shared record: what a second operator must know about a cluster besides its file.
//!
//! It has no secret. Almost any key of a cluster file can hold one, so it has only the keys that cannot change, and a
//! hash of the others.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::external::ExternalSettings;
use super::home::{AppliedRevision, ClusterHome, Operator};
use super::plan::ClusterPlan;
use crate::error::ProviderError;
use crate::file::{ClusterFile, ProviderKind};

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SharedRecord {
    pub(super) id: String,
    pub(super) scope: String,
    /// The operator who last ran `up`.
    pub(super) writer: Operator,
    /// That operator's version of Sheaf.
    pub(super) release: String,
    /// The hash of the CA's certificate.
    pub(super) authority: Option<String>,
    pub(super) provider: ProviderKind,
    store: String,
    coordinator_count: usize,
    coordinator_port: u16,
    subnets: Vec<String>,
    pub(super) has_default_retention: bool,
    pub(super) restore_flag: Option<String>,
    pub(super) applied: Option<SharedRevision>,
    /// The text of the record of what `up` has added to resources on AWS.
    pub(super) additions: Option<String>,
}

/// The part of an [`AppliedRevision`] that is not secret.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SharedRevision {
    settings_hash: String,
    program: String,
    managed_arguments: Vec<String>,
    needs_trial: bool,
    versions: BTreeMap<String, String>,
}

/// Returns a hash of a file's settings, without those that concern only the operator's machine.
fn hash_settings(home: &ClusterHome, file: &ClusterFile) -> Result<String, ProviderError> {
    let revision = ClusterPlan::new(home, file.clone())?.revision()?;
    Ok(format!("{revision} {}", file.aws.clients.join(",")))
}

impl SharedRecord {
    /// Returns the shared part of what this machine has saved.
    pub(super) fn from_home(home: &ClusterHome, writer: &Operator) -> Result<Option<Self>, ProviderError> {
        let Some(record) = home.read_record()? else { return Ok(None) };
        let Some(rollout) = record.rollout else { return Ok(None) };
        let file = record.file;
        Ok(Some(Self {
            id: file.require_id()?.clone(),
            scope: record.scope,
            writer: writer.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            authority: home.identify_authority(),
            provider: file.provider,
            store: file.store.unwrap_or_default(),
            coordinator_count: file.coordinators.count,
            coordinator_port: file.coordinators.port,
            subnets: file.aws.subnets,
            has_default_retention: rollout.has_default_retention,
            restore_flag: rollout.restore_flag,
            applied: rollout.applied.map(|applied| SharedRevision::new(home, applied)).transpose()?,
            additions: home.read_additions()?,
        }))
    }

    /// Returns a file with the cluster's values for the keys that an update cannot change.
    pub(super) fn apply_fixed_keys(&self, mut file: ClusterFile) -> ClusterFile {
        file.id = Some(self.id.clone());
        file.provider = self.provider;
        file.store = Some(self.store.clone());
        file.coordinators.count = self.coordinator_count;
        file.coordinators.port = self.coordinator_port;
        file.aws.subnets.clone_from(&self.subnets);
        file
    }
}

impl SharedRevision {
    fn new(home: &ClusterHome, applied: AppliedRevision) -> Result<Self, ProviderError> {
        let settings_hash = match applied.unknown_settings {
            Some(hash) => hash,
            None => hash_settings(home, &applied.file)?,
        };
        Ok(Self {
            settings_hash,
            program: applied.program,
            managed_arguments: applied.managed_arguments,
            needs_trial: applied.needs_trial,
            versions: applied.external.map(|external| external.versions).unwrap_or_default(),
        })
    }

    /// Completes the revision with whichever of two files has its settings: the operator's present one, or an earlier one.
    pub(super) fn complete(
        self,
        home: &ClusterHome,
        present: &ClusterFile,
        earlier: Option<&ClusterFile>,
    ) -> Result<AppliedRevision, ProviderError> {
        let mut known = None;
        for file in earlier.into_iter().chain([present]) {
            if hash_settings(home, file)? == self.settings_hash {
                known = Some(file);
            }
        }

        let mut external = ExternalSettings::with_new_salt();
        external.versions = self.versions;
        Ok(AppliedRevision {
            file: known.unwrap_or(present).clone(),
            program: self.program,
            managed_arguments: self.managed_arguments,
            needs_trial: self.needs_trial,
            external: Some(external),
            unknown_settings: known.is_none().then_some(self.settings_hash),
        })
    }
}
