//! The openraft type configuration, and the log entries and snapshots that it refers to.

use std::fmt::{self, Debug, Formatter};
use std::io::Cursor;

use openraft::{BasicNode, LogId, Snapshot, SnapshotMeta, StoredMembership};
use serde::{Deserialize, Serialize};

pub(crate) type RaftVote = openraft::Vote<u64>;

pub(crate) type RaftLogId = LogId<u64>;

pub(crate) type RaftMembership = openraft::Membership<u64, BasicNode>;

/// The last log entry that a durable snapshot covers, or the reason why the state machine has failed.
pub(crate) type SnapshotProgress = std::result::Result<Option<RaftLogId>, String>;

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

impl StoredSnapshot {
    pub(crate) fn new(last_log_id: Option<RaftLogId>, last_membership: StoredMembership<u64, BasicNode>, data: Vec<u8>) -> Self {
        // A follower joins the chunks that have the same id, so the id must identify the bytes.
        let position = last_log_id.map_or_else(|| "empty".to_string(), |id| id.to_string());
        let snapshot_id = format!("{position}-{:08x}", crc32fast::hash(&data));
        Self { meta: SnapshotMeta { last_log_id, last_membership, snapshot_id }, data }
    }
}

impl From<StoredSnapshot> for Snapshot<Types> {
    fn from(stored: StoredSnapshot) -> Self {
        Self { meta: stored.meta, snapshot: Box::new(Cursor::new(stored.data)) }
    }
}
