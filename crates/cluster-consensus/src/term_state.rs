//! The state of one leadership term, which the leader shares with its background tasks.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::types::RaftVote;

/// The state of one term, which the leader's heartbeat loop maintains.
#[derive(Debug)]
pub(super) struct TermState {
    pub(super) vote: RaftVote,
    /// Cancelled when the term ends.
    pub(super) ended: CancellationToken,
    /// Cancelled to make the leader hand over to another member.
    pub(super) resignation: CancellationToken,
    /// The member that a resignation should hand over to, if it is not just the most up-to-date one.
    pub(super) successor: std::sync::OnceLock<u64>,
    /// The latest instant such that a quorum has acknowledged heartbeats that were sent at or after it.
    pub(super) confirmed: watch::Sender<Option<Instant>>,
    /// The latest instant for which a caller needs a confirmation.
    pub(super) requested: watch::Sender<Instant>,
    /// Whether the leader is the only voter, so that nobody can replace it.
    pub(super) is_sole_voter: AtomicBool,
    /// For each member, the time at which the latest heartbeat that it has acknowledged was sent.
    pub(crate) acknowledged: Mutex<BTreeMap<u64, Instant>>,
}

impl TermState {
    pub(super) fn new(vote: RaftVote) -> Self {
        Self {
            vote,
            ended: CancellationToken::new(),
            resignation: CancellationToken::new(),
            successor: Default::default(),
            confirmed: watch::Sender::new(None),
            requested: watch::Sender::new(Instant::now()),
            is_sole_voter: AtomicBool::new(false),
            acknowledged: Mutex::default(),
        }
    }

    pub(super) fn lock_acknowledged(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        // A panic cannot leave the map inconsistent.
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a member has acknowledged a heartbeat that was sent within `period`.
    pub(super) fn has_answered(&self, id: u64, period: Duration) -> bool {
        self.lock_acknowledged().get(&id).is_some_and(|sent| sent.elapsed() < period)
    }
}
