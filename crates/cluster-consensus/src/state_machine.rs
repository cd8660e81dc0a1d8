//! Raft state machine: applies committed entries to the [`ReplicatedMachine`] and takes snapshots for openraft.
//!
//! The state is held in memory. A snapshot is made durable before the log entries that it covers are removed. Later
//! entries are replayed at the next start.

#![expect(clippy::result_large_err, reason = "the error type is openraft's own")]

use std::fmt::Debug;
use std::io::Cursor;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, BasicNode, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::task::spawn_blocking;

use crate::store::{RaftDatabase, StoreError};
use crate::types::{EntryBatch, ReplyBatch, SnapshotProgress, StoredSnapshot, Types};
use crate::{ConsensusError, ReplicatedMachine, stopped_error};

type Entry = openraft::Entry<Types>;
type Result<T> = std::result::Result<T, StorageError<u64>>;

/// The state, together with the last log entry applied to it.
#[derive(Debug)]
pub(crate) struct AppliedState<M> {
    /// The caller's state.
    pub(crate) machine: M,
    last_applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, BasicNode>,
    /// Whether applying an entry has failed halfway, which makes `machine` unusable.
    is_broken: bool,
}

/// The state machine of one member. Clones share the state.
pub(crate) struct StateMachine<M> {
    store: Arc<RaftDatabase>,
    /// The lock is asynchronous, so that Raft's thread keeps running while a reader holds it.
    applied: Arc<RwLock<AppliedState<M>>>,
    snapshots: watch::Sender<SnapshotProgress>,
}

impl<M> Clone for StateMachine<M> {
    fn clone(&self) -> Self {
        Self { store: Arc::clone(&self.store), applied: Arc::clone(&self.applied), snapshots: self.snapshots.clone() }
    }
}

impl<M: ReplicatedMachine> AppliedState<M> {
    fn restore(snapshot: &StoredSnapshot) -> std::result::Result<Self, String> {
        let (last_applied, membership) = (snapshot.meta.last_log_id, snapshot.meta.last_membership.clone());
        Ok(Self { machine: M::restore(&snapshot.data)?, last_applied, membership, is_broken: false })
    }

    fn check_usable(&self) -> std::result::Result<(), ConsensusError> {
        if self.is_broken { Err(stopped_error(&"the state is unusable because applying an entry failed")) } else { Ok(()) }
    }
}

impl<M: ReplicatedMachine> StateMachine<M> {
    /// Loads the latest snapshot, or starts from the default state if there is none.
    pub(crate) fn open(store: Arc<RaftDatabase>) -> std::result::Result<Self, StoreError> {
        let applied = match store.read_snapshot()? {
            Some(stored) => {
                AppliedState::restore(&stored).map_err(|reason| StoreError::Corrupt(format!("snapshot: {reason}")))?
            }
            None => AppliedState { machine: M::default(), last_applied: None, membership: Default::default(), is_broken: false },
        };
        let snapshots = watch::Sender::new(Ok(applied.last_applied));
        Ok(Self { store, applied: Arc::new(RwLock::new(applied)), snapshots })
    }

    /// Locks the state for reading. Hold the guard only briefly, because it blocks applying entries.
    pub(crate) async fn read(&self) -> std::result::Result<RwLockReadGuard<'_, AppliedState<M>>, ConsensusError> {
        let applied = self.applied.read().await;
        applied.check_usable().map(|()| applied)
    }

    /// Serializes the state on a blocking thread. Entries are appended and replicated meanwhile, and applied afterwards.
    pub(crate) async fn encode_snapshot(&self) -> std::result::Result<StoredSnapshot, ConsensusError> {
        let applied = Arc::clone(&self.applied).read_owned().await;
        applied.check_usable()?;
        let encode = move || StoredSnapshot::new(applied.last_applied, applied.membership.clone(), applied.machine.snapshot());
        spawn_blocking(encode).await.map_err(|error| stopped_error(&error))
    }

    /// Returns a receiver that learns of every snapshot that has become durable.
    pub(crate) fn subscribe_to_snapshots(&self) -> watch::Receiver<SnapshotProgress> {
        self.snapshots.subscribe()
    }

    /// Writes a snapshot unless a newer one is already stored.
    async fn save(&self, snapshot: &StoredSnapshot) -> Result<()> {
        self.store.save_snapshot(snapshot).await.map_err(|error| StorageIOError::write_snapshot(None, AnyError::error(error)))?;
        self.snapshots.send_modify(|progress| {
            if let Ok(saved) = progress {
                *saved = snapshot.meta.last_log_id.max(*saved);
            }
        });
        Ok(())
    }

    /// Replaces the state with a snapshot from the leader.
    async fn install(&self, snapshot: StoredSnapshot) -> Result<()> {
        let decode = spawn_blocking(move || AppliedState::restore(&snapshot).map(|applied| (applied, snapshot)));
        let decoded = decode.await.unwrap_or_else(|panic| Err(panic.to_string()));
        let (applied, snapshot) = decoded.map_err(|reason| StorageIOError::read_snapshot(None, AnyError::error(reason)))?;
        self.save(&snapshot).await?;
        *self.applied.write().await = applied;
        Ok(())
    }

    /// Reports a failure to a purge that may be waiting for a snapshot, and would otherwise block openraft for ever.
    fn publish_failure(&self, error: &StorageError<u64>) {
        self.snapshots.send_modify(|progress| *progress = Err(error.to_string()));
    }
}

impl<M: ReplicatedMachine> RaftSnapshotBuilder<Types> for StateMachine<M> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        let stored = self.encode_snapshot().await.map_err(|error| StorageIOError::read_state_machine(AnyError::error(error)))?;
        self.save(&stored).await?;
        Ok(stored.into())
    }
}

impl<M: ReplicatedMachine> RaftStateMachine<Types> for StateMachine<M> {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let applied = self.applied.read().await;
        Ok((applied.last_applied, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ReplyBatch>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut applied = self.applied.write().await;
        let replies: Result<Vec<ReplyBatch>> = entries.into_iter().map(|entry| apply_entry(&mut applied, entry)).collect();
        applied.is_broken |= replies.is_err();
        replies.inspect_err(|error| self.publish_failure(error))
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta<u64, BasicNode>, snapshot: Box<Cursor<Vec<u8>>>) -> Result<()> {
        let stored = StoredSnapshot { meta: meta.clone(), data: snapshot.into_inner() };
        self.install(stored).await.inspect_err(|error| self.publish_failure(error))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        let stored = self.store.read_in_background(RaftDatabase::read_snapshot).await;
        let stored = stored.map_err(|error| StorageIOError::read_snapshot(None, AnyError::error(error)))?;
        Ok(stored.map(Snapshot::from))
    }
}

/// Applies one log entry.
///
/// A panic in the state machine becomes an error that stops the log. Otherwise openraft would not notice the lost task,
/// and proposers would wait forever.
fn apply_entry<M: ReplicatedMachine>(applied: &mut AppliedState<M>, entry: Entry) -> Result<ReplyBatch> {
    let replies = match entry.payload {
        EntryPayload::Blank => Ok(Vec::new()),
        EntryPayload::Membership(membership) => {
            applied.membership = StoredMembership::new(Some(entry.log_id), membership);
            Ok(Vec::new())
        }
        EntryPayload::Normal(batch) => catch_unwind(AssertUnwindSafe(|| apply_batch(&mut applied.machine, &batch)))
            .unwrap_or_else(|_| Err(AnyError::error("the state machine panicked"))),
    };
    applied.last_applied = Some(entry.log_id);
    Ok(ReplyBatch(replies.map_err(|error| StorageIOError::apply(entry.log_id, error))?))
}

fn apply_batch<M: ReplicatedMachine>(machine: &mut M, batch: &EntryBatch) -> std::result::Result<Vec<Vec<u8>>, AnyError> {
    // Decode the whole batch first, so that it is applied entirely or not at all.
    let entries: std::result::Result<Vec<M::Entry>, _> = batch.0.iter().map(|bytes| postcard::from_bytes(bytes)).collect();
    let entries = entries.map_err(AnyError::error)?;
    let replies = entries.into_iter().map(|entry| postcard::to_stdvec(&machine.apply(entry)));
    replies.collect::<std::result::Result<_, _>>().map_err(AnyError::error)
}
