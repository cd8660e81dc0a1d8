//! Leadership transfer on request, and the exchange from which a leader learns that another member would lead better.

use futures::future::join_all;

use crate::node::RaftNode;
use crate::protocol::MemberConnectivity;
use crate::{ConsensusError, ReplicatedMachine, Result};

impl MemberConnectivity {
    /// Returns whether a member with this reachability could make progress that one with `other` cannot.
    fn is_better_than(self, other: Self) -> bool {
        self.store && (!other.store || (self.workers && !other.workers))
    }
}

impl<M: ReplicatedMachine> RaftNode<M> {
    /// Records what this member can reach, for the leader to ask.
    pub fn set_reachability(&self, reachability: MemberConnectivity) {
        self.core.lock().reachability = reachability;
    }

    /// Returns a voter that reaches the store if this member does not, or else the workers if this member does not.
    pub async fn find_better_leader(&self) -> Option<u64> {
        let (own, membership) = (self.core.lock().reachability, self.core.membership());
        if own.store && own.workers {
            return None;
        }
        let others = membership.voter_ids().filter(|id| *id != self.core.id());
        let clients: Vec<_> =
            others.filter_map(|id| Some((id, self.core.network.client(id, &membership.get_node(&id)?.addr)))).collect();
        // A member that does not answer, or is too old to know the call, is no candidate.
        let calls =
            join_all(clients.into_iter().map(|(id, client)| async move { Some((id, client.get_reachability().await.ok()?)) }));
        let answers = self.core.runtime.spawn(calls).await.ok()?.into_iter().flatten();
        answers.filter(|(_, other)| other.is_better_than(own)).max_by_key(|(_, other)| other.workers).map(|(id, _)| id)
    }

    /// Resigns in favor of `successor`, and returns without waiting for its election.
    pub fn transfer_leadership(&self, successor: u64) -> Result<()> {
        let term = self.core.lock().term.clone();
        let term = term.ok_or_else(|| ConsensusError::NotLeader { leader: self.core.leader() })?;
        if successor == self.core.id() {
            return Ok(());
        }
        let is_voter = self.core.membership().voter_ids().any(|id| id == successor);
        if !is_voter || !term.has_answered(successor, self.core.timers.election_timeout) {
            let reason = format!("node {successor} is not a reachable voter; `sheaf cluster members list` lists the members");
            return Err(ConsensusError::Membership { reason });
        }
        term.successor.get_or_init(|| successor);
        term.resignation.cancel();
        Ok(())
    }
}
