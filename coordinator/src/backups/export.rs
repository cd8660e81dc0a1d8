//! Backup and restore of the replicated state: jobs, triggers, alerts and used join tokens.
//!
//! A backup file consists of a header line, the Raft term, the log index, the snapshot, and an XXH3-128 checksum of all
//! of these. Numbers are little-endian. The file refers to objects in the store, which is not part of it.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use sheaf_cluster_consensus::{ConsensusError, ReplicatedMachine as _, StateExport, seed_directory};
use sheaf_cluster_scheduler::id::{JobId, Term};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::ExecutionError;
use xxhash_rust::xxh3::xxh3_128;

use crate::jobs::stored_outcome::find_stored_outcome;
use crate::replicated_state::ReplicatedJobs;
use crate::tenancy;

/// The start of the header line of every format.
pub const MAGIC: &[u8] = b"sheaf backup ";
/// The rest of the header line of this format.
const FORMAT: &[u8] = b"1\n";

/// The minimum by which a restore raises the terms, in case the clock is wrong.
const MIN_TERM_INCREASE: u64 = 1_000_000;

/// An error in reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is something else.
    #[error("it is not a Sheaf backup; create one with `sheaf cluster backup`")]
    NotABackup,
    /// The file was changed or cut short.
    #[error("it is corrupt or truncated: its checksum does not match; use another backup")]
    Corrupt,
    /// The file is intact, but this release cannot read it.
    #[error("this release cannot read it ({0}); restore it with the release that wrote it, or a newer one")]
    Unsupported(String),
    /// The state directory cannot be created.
    #[error(transparent)]
    Directory(#[from] ConsensusError),
}

/// The contents of a backup, in brief.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    /// The Raft term.
    pub term: u64,
    /// The index of the last log entry that the backup includes.
    pub last_index: u64,
    /// The number of jobs, finished or not.
    pub jobs: usize,
    /// The jobs that had not ended.
    pub unfinished_jobs: Vec<UnfinishedJob>,
}

/// A job that was queued or running when the backup was taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedJob {
    /// The job's ID.
    pub job: JobId,
    /// The job's namespace.
    pub namespace: String,
    /// Whether its files are in the directory of a created namespace.
    is_scoped: bool,
}

impl UnfinishedJob {
    /// Returns whether the cluster's store shows that the job has ended, so that it will not run again.
    pub async fn has_ended_in(&self, store: &JsonStore) -> Result<bool, ExecutionError> {
        let base =
            if self.is_scoped { store.location(&tenancy::namespace_directory(&self.namespace)) } else { store.base.clone() };
        Ok(find_stored_outcome(&JsonStore { base, stores: store.stores.clone() }, &self.job).await?.is_some())
    }
}

/// Returns the backup file for an exported state.
pub(crate) fn encode_backup(state: &StateExport) -> Vec<u8> {
    let mut file = [MAGIC, FORMAT, &state.term.to_le_bytes(), &state.last_index.to_le_bytes(), &state.data].concat();
    let checksum = xxh3_128(&file);
    file.extend(checksum.to_le_bytes());
    file
}

/// Checks that a backup file is intact and can be restored.
pub fn verify_backup(file: &[u8]) -> Result<BackupSummary, BackupError> {
    decode_backup(file).map(|(summary, _)| summary)
}

/// Creates the state directory of a new group of one from a backup file. Returns its cluster id and its contents.
pub async fn restore_backup(file: &[u8], dir: &Path, node_id: u64) -> Result<(String, BackupSummary), BackupError> {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    let (state, summary) = prepare_restored_state(file, seconds)?;
    Ok((seed_directory(dir, node_id, state).await?, summary))
}

/// Returns the state with which a new group continues from a backup file.
///
/// The group from which the backup was taken may have had more leaders since. Terms are part of fencing tokens and of
/// names in the store, so they continue from the Unix time in seconds, which exceeds those of any earlier group.
pub(crate) fn prepare_restored_state(file: &[u8], seconds: u64) -> Result<(StateExport, BackupSummary), BackupError> {
    let (mut summary, mut jobs) = decode_backup(file)?;
    let raise = |term: u64| term.saturating_add(MIN_TERM_INCREASE).max(seconds);
    (summary.term, jobs.0.term) = (raise(summary.term), Term(raise(jobs.0.term.0)));
    let state = StateExport { term: summary.term, last_index: summary.last_index, data: jobs.snapshot() };
    Ok((state, summary))
}

fn decode_backup(file: &[u8]) -> Result<(BackupSummary, ReplicatedJobs), BackupError> {
    if !file.starts_with(MAGIC) {
        return Err(BackupError::NotABackup);
    }
    let is_intact = |(content, checksum): &(&[u8], &[u8; 16])| xxh3_128(content) == u128::from_le_bytes(**checksum);
    let (content, _) = file.split_last_chunk::<16>().filter(is_intact).ok_or(BackupError::Corrupt)?;
    let body = content.strip_prefix(MAGIC).and_then(|rest| rest.strip_prefix(FORMAT));
    let body = body.ok_or_else(|| BackupError::Unsupported("it has a newer format".to_owned()))?;
    let (term, body) = body.split_first_chunk::<8>().ok_or(BackupError::Corrupt)?;
    let (last_index, snapshot) = body.split_first_chunk::<8>().ok_or(BackupError::Corrupt)?;
    let jobs = ReplicatedJobs::restore(snapshot).map_err(BackupError::Unsupported)?;
    let unfinished = jobs.0.jobs.iter().filter(|(_, record)| !record.has_ended()).map(|(job, record)| {
        let is_scoped = tenancy::parse_spec_hash(&record.spec) != record.spec;
        UnfinishedJob { job: job.clone(), namespace: record.namespace.clone(), is_scoped }
    });
    let (term, last_index) = (u64::from_le_bytes(*term), u64::from_le_bytes(*last_index));
    Ok((BackupSummary { term, last_index, jobs: jobs.0.jobs.len(), unfinished_jobs: unfinished.collect() }, jobs))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_cluster_consensus::{ConsensusLog, ConsensusOptions, GroupOptions};
    use sheaf_cluster_scheduler::id::Millis;
    use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, ReplicatedState};

    use super::*;

    #[tokio::test]
    async fn a_restored_state_is_a_new_group_of_one_with_higher_terms() {
        let dir = tempfile::tempdir().unwrap();
        let log = ConsensusLog::<ReplicatedJobs>::open(ConsensusOptions::in_directory(dir.path().join("old"))).await.unwrap();
        let changes = vec![("key".to_owned(), Some("value".to_owned()))];
        let entries = vec![
            ClusterLogEntry::LeaderStarted { now: Millis(1) },
            ClusterLogEntry::KeyValuesUpdated { changes, now: Millis(2) },
        ];
        log.propose_all(entries).await.unwrap();
        let (file, old_state) = (encode_backup(&log.export().await.unwrap()), log.read(|jobs| jobs.0.clone()).await.unwrap());
        let old_term = log.term();
        log.shutdown().await.unwrap();

        let error = restore_backup(&file, &dir.path().join("old"), 1).await.unwrap_err();
        assert!(matches!(error, BackupError::Directory(ConsensusError::NotEmpty { .. })), "{error}");
        let (cluster_id, _) = restore_backup(&file, &dir.path().join("new"), 3).await.unwrap();
        let group = GroupOptions { node_id: 3, ..GroupOptions::default() };
        // The second start reads what the first one has appended to the restored snapshot.
        for _ in 0..2 {
            let options = ConsensusOptions { group: group.clone(), ..ConsensusOptions::in_directory(dir.path().join("new")) };
            let log = ConsensusLog::<ReplicatedJobs>::open(options).await.unwrap();
            let state = log.read(|jobs| jobs.0.clone()).await.unwrap();
            assert!(log.term() > old_term + MIN_TERM_INCREASE && state.term.0 > MIN_TERM_INCREASE, "{log:?}, {:?}", state.term);
            assert_eq!(ReplicatedState { term: old_state.term, ..state }, old_state);
            assert_eq!(log.node().describe_group().cluster_id, cluster_id);
            log.shutdown().await.unwrap();
        }
    }

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        let file = encode_backup(&StateExport { term: 3, last_index: 9, data: ReplicatedJobs::default().snapshot() });
        assert_eq!(verify_backup(&file).unwrap(), BackupSummary { term: 3, last_index: 9, jobs: 0, unfinished_jobs: Vec::new() });
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&damaged[..], &file[..bit / 8]] {
                assert!(matches!(verify_backup(damaged), Err(BackupError::Corrupt | BackupError::NotABackup)), "bit {bit}");
            }
        }
    }
}
