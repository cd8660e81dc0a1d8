//! Leadership: the handle with which a leader proves that its term has not ended.
//!
//! A member that acknowledges a heartbeat does not vote for one election timeout. Once a quorum has acknowledged
//! heartbeats that were sent at some instant, no other leader can therefore exist until that long after it. The *lease*
//! is a shorter period from the same instant.

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::member::MemberCore;
use crate::term_state::TermState;
use crate::{ConsensusError, Result};

/// One term of this member as the leader. It is cheap to clone.
///
/// Every failure of its methods is final: the term is over, even if the member is elected again.
#[derive(Clone)]
pub struct Leadership {
    pub(super) core: Arc<MemberCore>,
    pub(super) term: Arc<TermState>,
}

impl Debug for Leadership {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership").field("node_id", &self.core.id()).field("vote", &self.term.vote).finish_non_exhaustive()
    }
}

impl Leadership {
    /// Checks that no other member can be the leader now. Within the lease, and in a group of one, it sends no message.
    pub async fn ensure_lease(&self) -> Result<()> {
        let confirmed = *self.term.confirmed.borrow();
        let has_lease = confirmed.is_some_and(|sent| sent.elapsed() < self.core.timers.lease);
        if has_lease || self.term.is_sole_voter.load(Ordering::Acquire) { self.check_active() } else { self.confirm().await }
    }

    /// Checks with a quorum that this member was still the leader at the time of the call. It does not rely on clocks.
    ///
    /// Concurrent calls share a round of heartbeats. Without a quorum, it fails when the leader steps down.
    pub async fn confirm(&self) -> Result<()> {
        let (now, mut confirmed) = (Instant::now(), self.term.confirmed.subscribe());
        self.term.requested.send_modify(|requested| *requested = now.max(*requested));
        self.run_in_term(async {
            confirmed.wait_for(|confirmed| *confirmed >= Some(now)).await.map(drop).map_err(|_| self.end_error())
        })
        .await?;
        self.check_active()
    }

    /// Returns the address of the current leader, if it is known and is another member.
    pub fn leader_address(&self) -> Option<String> {
        self.core.leader_address()
    }

    /// Waits until the term has ended, and returns the error with which its operations now fail.
    pub async fn wait_for_end(&self) -> ConsensusError {
        self.term.ended.cancelled().await;
        self.end_error()
    }

    /// Fails if the term is known to have ended.
    pub(super) fn check_active(&self) -> Result<()> {
        if self.term.ended.is_cancelled() { Err(self.end_error()) } else { Ok(()) }
    }

    /// Runs an operation until it completes or the term ends.
    pub(super) async fn run_in_term<T>(&self, operation: impl Future<Output = Result<T>>) -> Result<T> {
        self.check_active()?;
        tokio::select! {
            biased;
            result = operation => result,
            error = self.wait_for_end() => Err(error),
        }
    }

    /// Ends the term because openraft has refused to act as its leader, and returns the error for the caller.
    pub(super) fn end(&self) -> ConsensusError {
        self.term.ended.cancel();
        self.end_error()
    }

    fn end_error(&self) -> ConsensusError {
        let not_leader = || ConsensusError::NotLeader { leader: self.core.leader().filter(|id| *id != self.core.id()) };
        self.core.check_running().err().unwrap_or_else(not_leader)
    }
}
