//! The audit log: who changed what, and when.
//!
//! A record is written to the replicated state before its action is acknowledged. To bound that state, the leader moves
//! the oldest records to files in `STORE/audit/`, and deletes them from the state only after the file exists.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::id::Millis;
use sheaf_cluster_scheduler::replicated_state::ClusterLogEntry;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use tracing::warn;

use super::entries::{self, EntryChange, KeyValues};
use crate::clock::now;
use crate::context::CoordinatorContext;

/// The key prefix of [`AuditRecord`], which the record's ID follows.
const RECORD_PREFIX: &str = "audit/record/";
/// The key prefix of the markers that keep an action from being recorded twice.
const MARKER_PREFIX: &str = "audit/once/";
/// The directory of the archive, relative to the store.
const ARCHIVE_DIRECTORY: &str = "audit";

/// The number of most recent records that stay in the replicated state.
const RETAINED_RECORDS: usize = 2000;
/// The number of records in an archive file. Their keys must fit into the log entry that deletes them.
const RECORDS_PER_FILE: usize = 400;
/// The interval at which the leader checks whether there are records to archive.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Orders the records that this process writes within one millisecond.
static NEXT_SEQUENCE_NUMBER: AtomicU64 = AtomicU64::new(0);

/// An action that is audited. Its serialized name is part of the output of `sheaf audit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditAction {
    /// A job was submitted. The object is its ID.
    JobSubmitted,
    /// A job was submitted as the retry of another one. The object is the new job's ID.
    JobRetried,
    /// The cancellation of a job was requested. The object is its ID.
    JobCancelled,
    /// A job or a user moved an alias. The object names the model version and the alias.
    ModelPromoted,
    /// A user rolled an alias back. The object names the restored version and the alias.
    ModelRolledBack,
    /// A user imported a model. The object is the published version.
    ModelImported,
    /// A change of the catalog, or a job that changes a table, was accepted. The object has the ID of the request or job, the
    /// operation and the name.
    TableChanged,
    /// Another namespace read a table or view through a grant. The object has the ID of the query or job, the name and the reader.
    TableRead,
    /// A table, view or database was granted. The object is its name, and the detail the namespace that may read it.
    TableGranted,
    /// A grant was revoked. The object and the detail are the same.
    TableRevoked,
    /// A trigger was added or replaced. The object is its name.
    TriggerPut,
    /// A trigger was removed. The object is its name.
    TriggerRemoved,
    /// An API token was created. The object is its ID, and the detail its user.
    TokenCreated,
    /// An API token was revoked. The object is its ID, and the detail its user.
    TokenRevoked,
    /// A role was granted. The object is the user, and the detail the role.
    RoleGranted,
    /// A role was revoked. The object is the user, and the detail the role.
    RoleRevoked,
    /// A namespace was created. The object is its name, and the detail its settings.
    NamespaceCreated,
    /// The settings of a namespace were changed. The object is its name, and the detail the new settings.
    NamespaceUpdated,
    /// A connection was added or replaced. The object is its name.
    ConnectionPut,
    /// A connection was removed. The object is its name.
    ConnectionRemoved,
    /// A coordinator was added to the Raft group. The object is `ID=HOST:PORT`.
    MemberAdded,
    /// A coordinator was removed from the Raft group. The object is its node ID.
    MemberRemoved,
    /// The leader was told to hand over. The object is its successor's node ID.
    LeaderMoved,
    /// A backup was taken. The object is the index of the last log entry in it.
    BackupCreated,
}

impl AuditAction {
    /// Returns the serialized name, such as `job_submitted`.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// An action to record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    /// The user who acted.
    pub user: String,
    /// The namespace whose administrators may read the record, or `None` for an action on the cluster.
    pub namespace: Option<String>,
    /// The action.
    pub action: AuditAction,
    /// The object of the action, in at most 256 bytes. It must not contain a secret.
    pub object: String,
}

impl AuditEvent {
    /// Returns the key of the marker, if the action happens only once per object.
    fn marker_key(&self) -> Option<String> {
        use AuditAction::{JobCancelled, JobRetried, JobSubmitted, ModelPromoted, ModelRolledBack, TableChanged, TableRead};
        let namespace = self.namespace.as_deref().unwrap_or_default();
        matches!(
            self.action,
            JobSubmitted | JobRetried | JobCancelled | ModelPromoted | ModelRolledBack | TableChanged | TableRead
        )
        .then(|| format!("{MARKER_PREFIX}{}/{namespace}/{}", self.action.name(), self.object))
    }
}

/// A recorded action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// A unique identifier. IDs sort by time.
    pub id: String,
    /// The leader's time.
    pub time: Millis,
    /// The action.
    pub event: AuditEvent,
    /// Further information, which depends on the action.
    pub detail: Option<String>,
}

/// Records an action, with one write to the log. Await it before acknowledging the action.
///
/// A submission, retry, cancellation or promotion is recorded once per object, for as long as its record has not been
/// archived. A request that is repeated after a failover can therefore call this again.
pub async fn audit(context: &CoordinatorContext, event: AuditEvent) -> Result<(), ExecutionError> {
    let marker = event.marker_key();
    let expected = marker.iter().map(|key| (key.clone(), None)).collect();
    let changes = marker.map(|key| (key, Some(String::new()))).into_iter().chain([build_audit_change(context, event)?]).collect();
    // The entry is rejected only if the marker exists, in which case the action already has its record.
    context.try_propose(ClusterLogEntry::KeyValuesCompared { expected, changes, now: now() }).await.map(drop)
}

/// Returns the key-value change that records an action, for a caller that commits it together with the action itself.
pub fn build_audit_change(context: &CoordinatorContext, event: AuditEvent) -> Result<(String, Option<String>), ExecutionError> {
    build_detailed_change(context, event, None)
}

pub(super) fn build_detailed_change(
    context: &CoordinatorContext,
    event: AuditEvent,
    detail: Option<String>,
) -> Result<EntryChange, ExecutionError> {
    let (time, sequence_number) = (now(), NEXT_SEQUENCE_NUMBER.fetch_add(1, Ordering::Relaxed));
    let record = AuditRecord { id: format!("{:015}-{:06}-{sequence_number:09}", time.0, context.epoch), time, event, detail };
    Ok((format!("{RECORD_PREFIX}{}", record.id), Some(entries::encode(&record)?)))
}

/// Returns the most recent `limit` records that `is_wanted` accepts, oldest first. It reads the archive if it has to.
pub async fn list_records(
    context: &CoordinatorContext,
    limit: usize,
    is_wanted: impl Fn(&AuditEvent) -> bool + Send + Sync,
) -> Result<Vec<AuditRecord>, ExecutionError> {
    // The state is read first, so that a record which is archived meanwhile is seen twice rather than never.
    let mut records: BTreeMap<String, AuditRecord> =
        entries::read(context, |entries| entries::scan(entries, RECORD_PREFIX)).await?;
    records.retain(|_, record| is_wanted(&record.event));
    if records.len() < limit {
        let store = context.registry.json_store();
        let listing = store.list(ARCHIVE_DIRECTORY).await?;
        let mut files: Vec<&str> =
            listing.iter().map(|entry| entry.name.as_str()).filter(|name| name.ends_with(".json")).collect();
        files.sort_unstable();
        while let Some(file) = files.pop().filter(|_| records.len() < limit) {
            let archived: Vec<AuditRecord> = store.read(&format!("{ARCHIVE_DIRECTORY}/{file}")).await?.unwrap_or_default();
            records
                .extend(archived.into_iter().filter(|record| is_wanted(&record.event)).map(|record| (record.id.clone(), record)));
        }
    }
    let excess = records.len().saturating_sub(limit);
    Ok(records.into_values().skip(excess).collect())
}

/// Moves old records to the store for as long as the term lasts.
pub async fn archive_periodically(context: &CoordinatorContext) -> Infallible {
    loop {
        tokio::time::sleep(ARCHIVE_INTERVAL).await;
        if let Err(error) = archive_old_records(context).await
            && !context.has_term_ended().await
        {
            warn!(code = %DiagnosticCode::RecordNotSaved, %error, "audit records could not be archived; they stay in the Raft log");
        }
    }
}

async fn archive_old_records(context: &CoordinatorContext) -> Result<(), ExecutionError> {
    loop {
        let records = entries::read(context, select_records_to_archive).await?;
        let (Some(first), Some(last)) = (records.first(), records.last()) else { return Ok(()) };
        // If the term ends between these two steps, the next leader archives the records again. Readers drop duplicates.
        context.registry.json_store().write(&format!("{ARCHIVE_DIRECTORY}/{}_{}.json", last.id, first.id), &records).await?;
        entries::delete(context, list_keys(&records)).await?;
    }
}

/// Returns the oldest records if there are enough for an archive file, and otherwise none.
fn select_records_to_archive(entries: &KeyValues) -> Result<Vec<AuditRecord>, ExecutionError> {
    if entries::iterate(entries, RECORD_PREFIX).count() < RETAINED_RECORDS + RECORDS_PER_FILE {
        return Ok(Vec::new());
    }
    entries::iterate(entries, RECORD_PREFIX).take(RECORDS_PER_FILE).map(|(id, text)| entries::decode(id, text)).collect()
}

/// Returns the keys of records and of their markers.
fn list_keys(records: &[AuditRecord]) -> Vec<String> {
    records
        .iter()
        .flat_map(|record| record.event.marker_key().into_iter().chain([format!("{RECORD_PREFIX}{}", record.id)]))
        .collect()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn record(number: usize, action: AuditAction) -> AuditRecord {
        let event = AuditEvent { user: "ada".to_owned(), namespace: Some("a".to_owned()), action, object: format!("j{number}") };
        AuditRecord { id: format!("{number:05}"), time: Millis(number as u64), event, detail: None }
    }

    #[test]
    fn the_oldest_records_are_archived_once_there_are_enough_for_a_file() {
        let build_entry = |number| {
            let record = record(number, AuditAction::JobSubmitted);
            (format!("{RECORD_PREFIX}{}", record.id), entries::encode(&record).unwrap())
        };
        let mut state: KeyValues = (1..RETAINED_RECORDS + RECORDS_PER_FILE).map(build_entry).collect();
        state.insert("trigger/a".to_owned(), "{}".to_owned());
        assert_eq!(select_records_to_archive(&state).unwrap(), []);
        state.extend([build_entry(0)]);
        let oldest: Vec<_> = (0..RECORDS_PER_FILE).map(|number| record(number, AuditAction::JobSubmitted)).collect();
        assert_eq!(select_records_to_archive(&state).unwrap(), oldest);
    }

    #[test]
    fn only_actions_that_happen_once_have_markers_which_are_deleted_with_their_records() {
        let keys = list_keys(&[record(1, AuditAction::JobCancelled), record(2, AuditAction::TriggerPut)]);
        assert_eq!(keys, ["audit/once/job_cancelled/a/j1", "audit/record/00001", "audit/record/00002"]);
    }
}
