//! Raft log storage: implements openraft's `RaftLogStorage` for the vote and the log entries.
//!
//! Every write is durable when it returns. The exception is the last committed log id, which is written with the next
//! append: a stale value only causes a few entries to be committed again.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, PoisonError};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogId, LogState, OptionalSend, RaftLogReader, StorageError, StorageIOError, Vote};
use tokio::sync::watch;

use crate::store::{COMMITTED, PURGED, RaftDatabase, SNAPSHOT, StoreError, VOTE};
use crate::types::{RaftVote, SnapshotProgress, StoredSnapshot, Types};

type Entry = openraft::Entry<Types>;
type Result<T> = std::result::Result<T, StorageError<u64>>;

/// The size of the entries in one AppendEntries call, unless a single entry is larger. It keeps each call short on a
/// slow link.
const MAX_REPLICATION_BYTES: usize = 256 * 1024;

/// The log of one member. Clones share the same log.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    store: Arc<RaftDatabase>,
    /// The last committed log id, which is persisted with the next append.
    committed: Arc<Mutex<Option<LogId<u64>>>>,
    /// The snapshots that a purge waits for.
    snapshots: Option<watch::Receiver<SnapshotProgress>>,
    /// The last vote that this process has saved.
    saved_vote: watch::Sender<RaftVote>,
}

impl LogStore {
    /// Opens the log and verifies all of it, so that corrupt or missing records are detected at startup rather than
    /// during a job.
    pub(crate) fn open(store: Arc<RaftDatabase>) -> std::result::Result<Self, StoreError> {
        let purged: Option<LogId<u64>> = store.get(PURGED)?;
        let snapshot = store.get::<StoredSnapshot>(SNAPSHOT)?.and_then(|snapshot| snapshot.meta.last_log_id);
        // Read the vote only to verify its checksum.
        store.get::<Vote<u64>>(VOTE)?;
        if purged > snapshot {
            return Err(StoreError::Corrupt("the log was compacted but the snapshot of the removed entries is missing".into()));
        }
        let next = purged.map_or(0, |id| id.index + 1);
        let entries = store.entries(..)?;
        if let Some(first) = entries.first().filter(|entry| entry.log_id.index != next) {
            return Err(StoreError::Corrupt(format!("the log starts at entry {}, expected {next}", first.log_id.index)));
        }
        let committed = store.get(COMMITTED)?;
        let last = entries.last().map(|entry| entry.log_id).max(purged).max(snapshot);
        if committed > last {
            return Err(StoreError::Corrupt("the log ends before the last committed entry".into()));
        }
        let saved_vote = watch::Sender::new(RaftVote::default());
        Ok(Self { store, committed: Arc::new(Mutex::new(committed)), snapshots: None, saved_vote })
    }

    /// Returns a receiver that learns of every new vote before that vote's leader can change the log.
    pub(crate) fn subscribe_to_vote(&self) -> watch::Receiver<RaftVote> {
        self.saved_vote.subscribe()
    }

    /// Makes every purge wait until a durable snapshot covers the entries.
    ///
    /// A follower that receives a snapshot purges its log while the snapshot is still being written. A crash between
    /// the two would leave it with neither.
    pub(crate) fn purge_only_after(&mut self, snapshots: watch::Receiver<SnapshotProgress>) {
        self.snapshots = Some(snapshots);
    }

    /// Resets a stored leader vote, so that the member has to win a new election.
    ///
    /// Otherwise openraft would resume a restarted leader in its old term, and the term could not fence off messages
    /// from the previous process.
    pub(crate) async fn step_down(&mut self) -> Result<()> {
        match self.read_vote().await? {
            Some(vote) if vote.is_committed() => {
                let follower = Vote::new(vote.leader_id.term, vote.leader_id.node_id);
                self.save_vote(&follower).await
            }
            _ => Ok(()),
        }
    }

    fn committed(&self) -> Option<LogId<u64>> {
        *self.committed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>> {
        let range: (Bound<u64>, Bound<u64>) = (range.start_bound().cloned(), range.end_bound().cloned());
        Ok(self.store.read_in_background(move |store| store.entries(range)).await.map_err(read_logs_error)?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>> {
        let entries = self.store.read_in_background(move |store| store.limited_entries(start..end, MAX_REPLICATION_BYTES));
        Ok(entries.await.map_err(read_logs_error)?)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>> {
        let last_purged_log_id = self.store.get(PURGED).map_err(read_logs_error)?;
        let last = self.store.last_entry().map_err(read_logs_error)?;
        Ok(LogState { last_purged_log_id, last_log_id: last.map(|entry| entry.log_id).or(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        let vote = *vote;
        self.saved_vote.send_replace(vote);
        let result = self.store.write(move |changes| changes.put(VOTE, &vote)).await;
        Ok(result.map_err(|error| StorageIOError::write_vote(AnyError::error(error)))?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        Ok(self.store.get(VOTE).map_err(|error| StorageIOError::read_vote(AnyError::error(error)))?)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<()> {
        *self.committed.lock().unwrap_or_else(PoisonError::into_inner) = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>> {
        Ok(self.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let committed = self.committed();
        let write = self.store.write(move |changes| {
            entries.iter().try_for_each(|entry| changes.insert(entry))?;
            committed.map_or(Ok(()), |id| changes.put(COMMITTED, &id))
        });
        write.await.map_err(write_logs_error)?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<()> {
        let result = self.store.write(move |changes| changes.remove(log_id.index..)).await;
        Ok(result.map_err(write_logs_error)?)
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<()> {
        if let Some(snapshots) = &mut self.snapshots {
            let is_settled = |progress: &SnapshotProgress| progress.as_ref().map_or(true, |saved| *saved >= Some(log_id));
            let progress = snapshots.wait_for(is_settled).await.map(|progress| progress.clone());
            progress
                .unwrap_or_else(|closed| Err(closed.to_string()))
                .map_err(|reason| write_logs_error(StoreError::Writer(reason)))?;
        }
        let removal = self.store.write(move |changes| {
            changes.put(PURGED, &log_id)?;
            changes.remove(..=log_id.index)
        });
        Ok(removal.await.map_err(write_logs_error)?)
    }
}

fn read_logs_error(error: StoreError) -> StorageIOError<u64> {
    StorageIOError::read_logs(AnyError::error(error))
}

fn write_logs_error(error: StoreError) -> StorageIOError<u64> {
    StorageIOError::write_logs(AnyError::error(error))
}
