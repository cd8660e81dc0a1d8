//! Raft consensus: the durable log of the control plane, a thin `propose / read / members / snapshot` API over
//! openraft.
//!
//! Even a single coordinator runs as a one-member Raft group, so that there is only one way to persist state. The
//! caller supplies a [`ReplicatedMachine`], a pure state machine. This module persists the order of entries, applies
//! them, and restores the same state after a restart.
//!
//! | File | Purpose |
//! |---|---|
//! | `store.rs` | a redb database with checksummed records and a single writer |
//! | `log.rs` | openraft's log store: the vote and the log entries |
//! | `state_machine.rs` | applies entries to the [`ReplicatedMachine`] and takes snapshots |
//! | `network.rs` | the transport to other members (a stub: every peer is unreachable) |
//! | `node.rs` | [`ConsensusLog`], the public API |
//!
//! This module makes no scheduling decisions. Applying an entry must have no side effects outside the state machine,
//! because openraft replays entries at every start.

pub(crate) mod executor;
mod log;
mod network;
mod node;
mod state_machine;
mod store;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use node::ConsensusLog;

/// The maximum encoded size of an entry passed to [`ConsensusLog::propose`], in bytes.
///
/// Models, shard maps and checkpoints go to the object store; the log holds pointers to them.
pub const MAX_ENTRY_BYTES: usize = 256 * 1024;

/// The maximum total encoded size of a batch passed to [`ConsensusLog::propose_all`], in bytes.
pub const MAX_BATCH_BYTES: usize = 2 * 1024 * 1024;

/// A deterministic state machine that is replicated through the log.
pub trait ReplicatedMachine: Send + Sync + 'static + Default {
    /// The type of log entries. It is encoded with postcard, so fields and variants may only be appended.
    type Entry: Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static;
    /// The result of applying an entry, which is returned to the proposer.
    type Reply: Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static;

    /// Applies one entry.
    ///
    /// This must be a pure function (no side effects, clocks, randomness or hash iteration order), because every member
    /// applies the entry, and replays it after a restart.
    fn apply(&mut self, entry: Self::Entry) -> Self::Reply;

    /// Serializes the entire state.
    fn snapshot(&self) -> Vec<u8>;

    /// Deserializes the output of [`Self::snapshot`].
    fn restore(bytes: &[u8]) -> Result<Self, String>;
}

/// Options for opening a member of the Raft group.
#[derive(Debug, Clone)]
pub struct ConsensusOptions {
    /// The directory that holds the log. It is created if absent, and locked by one process at a time.
    pub dir: PathBuf,
    /// This member's id, which must be the same at every start.
    pub node_id: u64,
    /// This member's zero-based position among its peers. Each rank adds 150 ms to the election timeout.
    pub rank: u32,
    /// The number of new log entries after which a snapshot is taken and the log is compacted.
    pub snapshot_after: u64,
}

/// A member of the Raft group, according to the latest known membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    /// The node id.
    pub id: u64,
    /// The address at which peers reach it. Empty in a one-member group.
    pub address: String,
    /// Whether it is a voter rather than a learner.
    pub voter: bool,
}

/// An error of the Raft log. Each variant tells the caller what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The state directory is locked. Stop the other process, or use another directory.
    #[error("state directory {} is in use by another process; stop that process or choose another directory", dir.display())]
    AlreadyOpen {
        /// The state directory.
        dir: PathBuf,
    },
    /// The state directory belongs to another node. Correct the node id or the directory.
    #[error("state directory {} belongs to node {found} but this is node {expected}; use the directory of node {expected}", dir.display())]
    WrongNode {
        /// The state directory.
        dir: PathBuf,
        /// The node id stored in the directory.
        found: u64,
        /// The node id in the options.
        expected: u64,
    },
    /// The storage format is not supported. Use the version of Sheaf that wrote the directory.
    #[error("state directory {} has format {found} but this version reads format {expected}; use the version that wrote it", dir.display())]
    Format {
        /// The state directory.
        dir: PathBuf,
        /// The format version stored in the directory.
        found: u32,
        /// The format version that this release writes.
        expected: u32,
    },
    /// The state directory is corrupt and cannot be used.
    #[error("state directory {} is corrupt: {reason}; restore it from a backup, or move it away to start with an empty state", dir.display())]
    Corrupt {
        /// The state directory.
        dir: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// An I/O operation failed. Check disk space, permissions and hardware.
    #[error("state directory {}: {source}", dir.display())]
    Storage {
        /// The state directory.
        dir: PathBuf,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The entry or batch is too large. Write the content to the object store and propose a pointer to it.
    #[error("{subject} of {bytes} bytes exceeds the limit of {limit}; store the content as an object and propose its pointer")]
    TooLarge {
        /// `entry` or `batch`.
        subject: &'static str,
        /// The encoded size in bytes.
        bytes: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The entry or reply type does not round-trip through postcard. This is a bug.
    #[error("{subject} cannot be encoded or decoded: {source}")]
    Codec {
        /// `entry` or `reply`.
        subject: &'static str,
        /// The error from postcard.
        source: postcard::Error,
    },
    /// This node is not the leader. Send the request to the leader.
    #[error("this node is not the leader; the leader is {}", leader.map_or_else(|| "not known yet".to_string(), |id| format!("node {id}")))]
    NotLeader {
        /// The leader's id, if one is known.
        leader: Option<u64>,
    },
    /// An election or a snapshot timed out. Try again later.
    #[error("{subject} took longer than {seconds} s")]
    Timeout {
        /// The operation that timed out.
        subject: &'static str,
        /// The timeout in seconds.
        seconds: u64,
    },
    /// The log has stopped, usually because its disk failed or is full. Restart the process.
    #[error("the log has stopped: {reason}")]
    Stopped {
        /// The reason why it stopped.
        reason: String,
    },
    /// An option is invalid.
    #[error("option {option}: {reason}")]
    Options {
        /// The field of [`ConsensusOptions`].
        option: &'static str,
        /// The problem and how to fix it.
        reason: String,
    },
}
