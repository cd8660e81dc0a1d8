//! Raft state machine: applies committed entries to the [`ReplicatedMachine`] and takes snapshots for openraft.
//!
//! The state is held in memory. A snapshot is made durable before the log entries that it covers are removed. Later
//! entries are replayed at the next start.

#![expect(clippy::result_large_err, reason = "the error type is openraft's own")]

use std::fmt::{self, Debug, Formatter};
use std::io::Cursor;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, BasicNode, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use serde::{Deserialize, Serialize};

use crate::consensus::store::{RaftDatabase, SNAPSHOT, StoreError};
use crate::consensus::{ConsensusError, ReplicatedMachine};

type Entry = openraft::Entry<Types>;
type Result<T> = std::result::Result<T, StorageError<u64>>;

openraft::declare_raft_types!(
    /// The openraft type configuration. Entries and replies stay encoded, so that one configuration serves every
    /// [`ReplicatedMachine`] and sizes are known before proposing.
    pub(crate) Types:
        D = EntryBatch,
        R = ReplyBatch,
        NodeId = u64,
        Node = BasicNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
);

/// One log entry: a batch of encoded state machine entries that are applied atomically.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryBatch(pub(crate) Vec<Vec<u8>>);

impl Debug for EntryBatch {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} entries, {} B)", self.0.len(), self.0.iter().map(Vec::len).sum::<usize>())
    }
}

/// The encoded replies to a batch, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplyBatch(pub(crate) Vec<Vec<u8>>);

/// A snapshot as stored in the database.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredSnapshot {
    /// The last log id and the membership that the snapshot covers.
    pub(crate) meta: SnapshotMeta<u64, BasicNode>,
    /// The output of [`ReplicatedMachine::snapshot`].
    pub(crate) data: Vec<u8>,
}

impl From<StoredSnapshot> for Snapshot<Types> {
    fn from(stored: StoredSnapshot) -> Self {
        Self { meta: stored.meta, snapshot: Box::new(Cursor::new(stored.data)) }
    }
}

/// The state, together with the last log entry applied to it.
#[derive(Debug)]
pub(crate) struct AppliedState<M> {
    /// The caller's state.
    pub(crate) machine: M,
    last_applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, BasicNode>,
}

/// The state machine of one member. Clones share the state.
pub(crate) struct StateMachine<M> {
    store: Arc<RaftDatabase>,
    applied: Arc<RwLock<AppliedState<M>>>,
}

impl<M> Clone for StateMachine<M> {
    fn clone(&self) -> Self {
        Self { store: Arc::clone(&self.store), applied: Arc::clone(&self.applied) }
    }
}

impl<M: ReplicatedMachine> StateMachine<M> {
    /// Loads the latest snapshot, or starts from the default state if there is none.
    pub(crate) fn open(store: Arc<RaftDatabase>) -> std::result::Result<Self, StoreError> {
        let applied = match store.get::<StoredSnapshot>(SNAPSHOT)? {
            Some(stored) => AppliedState {
                machine: M::restore(&stored.data).map_err(|reason| StoreError::Corrupt(format!("snapshot: {reason}")))?,
                last_applied: stored.meta.last_log_id,
                membership: stored.meta.last_membership,
            },
            None => AppliedState { machine: M::default(), last_applied: None, membership: StoredMembership::default() },
        };
        Ok(Self { store, applied: Arc::new(RwLock::new(applied)) })
    }

    /// Locks the state for reading. Hold the guard only briefly, because it blocks applying entries.
    pub(crate) fn read(&self) -> std::result::Result<RwLockReadGuard<'_, AppliedState<M>>, ConsensusError> {
        self.applied.read().map_err(|_| ConsensusError::Stopped { reason: POISONED.into() })
    }

    fn write(&self) -> Result<RwLockWriteGuard<'_, AppliedState<M>>> {
        Ok(self.applied.write().map_err(|_| StorageIOError::write_state_machine(AnyError::error(POISONED)))?)
    }

    /// Writes a snapshot unless a newer one is already stored.
    async fn save(&self, snapshot: StoredSnapshot) -> Result<()> {
        let write = self.store.write(move |changes| match changes.get::<StoredSnapshot>(SNAPSHOT)? {
            Some(newer) if newer.meta.last_log_id > snapshot.meta.last_log_id => Ok(()),
            _ => changes.put(SNAPSHOT, &snapshot),
        });
        Ok(write.await.map_err(|error| StorageIOError::write_snapshot(None, AnyError::error(error)))?)
    }
}

const POISONED: &str = "the state is unusable because applying an entry panicked";

impl<M: ReplicatedMachine> RaftSnapshotBuilder<Types> for StateMachine<M> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        let stored = {
            let applied = self.read().map_err(|error| StorageIOError::read_state_machine(AnyError::error(error)))?;
            let snapshot_id = applied.last_applied.map_or_else(|| "empty".to_string(), |id| id.to_string());
            StoredSnapshot {
                meta: SnapshotMeta {
                    last_log_id: applied.last_applied,
                    last_membership: applied.membership.clone(),
                    snapshot_id,
                },
                data: applied.machine.snapshot(),
            }
        };
        self.save(stored.clone()).await?;
        Ok(stored.into())
    }
}

impl<M: ReplicatedMachine> RaftStateMachine<Types> for StateMachine<M> {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let applied = self.write()?;
        Ok((applied.last_applied, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ReplyBatch>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut applied = self.write()?;
        entries.into_iter().map(|entry| apply_entry(&mut applied, entry)).collect()
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta<u64, BasicNode>, snapshot: Box<Cursor<Vec<u8>>>) -> Result<()> {
        let stored = StoredSnapshot { meta: meta.clone(), data: snapshot.into_inner() };
        let machine = M::restore(&stored.data)
            .map_err(|reason| StorageIOError::read_snapshot(Some(meta.signature()), AnyError::error(reason)))?;
        self.save(stored).await?;
        let mut applied = self.write()?;
        *applied = AppliedState { machine, last_applied: meta.last_log_id, membership: meta.last_membership.clone() };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        let stored = self.store.get::<StoredSnapshot>(SNAPSHOT);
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
