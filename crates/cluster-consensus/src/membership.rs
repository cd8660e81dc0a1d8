//! Membership changes: adding a member as a learner and promoting it, and removing one.
//!
//! Both operations are idempotent, because a client repeats them after a change of leader. openraft changes the voters
//! through joint consensus.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use tracing::info;

use crate::leadership::Leadership;
use crate::member::{NOBODY, POLL_INTERVAL, is_sole_voter};
use crate::network::PeerError;
use crate::{ConsensusError, Result, stopped_error};

/// The time that a learner gets to receive the state before adding it fails.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// Brings the membership up to date at the start of a term.
pub(super) async fn reconcile(leadership: &Leadership) -> Result<()> {
    let (core, id) = (&leadership.core, leadership.core.id());
    let membership = core.membership();
    // A group of one takes its address from --peers, so that it can grow.
    let is_new_address = |address: &&String| membership.get_node(&id).is_some_and(|node| node.addr != **address);
    if let Some(address) = core.group.peers.get(&id).filter(is_new_address).filter(|_| is_sole_voter(&membership, id)) {
        change(leadership, ChangeMembers::SetNodes(BTreeMap::from([(id, BasicNode::new(address))]))).await?;
    }
    // Complete a change of voters that the previous leader has begun, unless it removes this one.
    if let [_, new_voters] = &membership.get_joint_config()[..]
        && new_voters.contains(&id)
    {
        change(leadership, ChangeMembers::ReplaceAllVoters(new_voters.clone())).await?;
    }
    Ok(())
}

/// Adds a running member as a learner, waits until it has caught up, and makes it a voter.
pub(super) async fn add_member(leadership: &Leadership, id: u64, address: &str) -> Result<()> {
    let core = &leadership.core;
    let _guard = core.membership_change.lock().await;
    leadership.confirm().await?;
    let (membership, own_id) = (core.membership(), core.id());
    if id == NOBODY {
        return Err(refusal(format!("the node id {id} is reserved; choose a smaller one")));
    }
    if membership.get_node(&own_id).is_none_or(|node| node.addr.is_empty()) {
        return Err(refusal(format!(
            "the running coordinator has no address for other members; restart it with --node-id {own_id} --peers \
             {own_id}=HOST:PORT"
        )));
    }
    if let Some((other, node)) = membership.nodes().find(|(other, node)| (**other == id) != (node.addr == address)) {
        return Err(refusal(format!("node {other} is already a member, at {}; remove it first", node.addr)));
    }
    if membership.get_joint_config().iter().all(|voters| voters.contains(&id)) {
        return Ok(());
    }
    check_new_member(leadership, id, address).await?;
    change(leadership, ChangeMembers::AddNodes(BTreeMap::from([(id, BasicNode::new(address))]))).await?;
    wait_for_learner(leadership, id).await?;
    change(leadership, ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await?;
    info!(node = id, address, "Raft member added");
    Ok(())
}

/// Removes a member. A leader that is asked to remove itself resigns, so that the request is repeated at its successor.
pub(super) async fn remove_member(leadership: &Leadership, id: u64) -> Result<()> {
    let Leadership { core, term } = leadership;
    let _guard = core.membership_change.lock().await;
    leadership.confirm().await?;
    let membership = core.membership();
    if membership.get_node(&id).is_none() {
        return Ok(());
    }
    if membership.voter_ids().any(|voter| voter == id) {
        let mut remaining = membership.get_joint_config().last().cloned().unwrap_or_default();
        remaining.remove(&id);
        if remaining.is_empty() {
            return Err(refusal(format!("node {id} is the only voter; add another member before removing it")));
        }
        check_majority_reachable(leadership, &remaining).await?;
        if id == core.id() || !remaining.contains(&core.id()) {
            term.resignation.cancel();
            return Err(leadership.wait_for_end().await);
        }
        change(leadership, ChangeMembers::ReplaceAllVoters(remaining)).await?;
    } else {
        change(leadership, ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await?;
    }
    core.network.forget(id);
    info!(node = id, "Raft member removed");
    Ok(())
}

/// Checks that a majority of the voters that remain after a removal answers heartbeats.
async fn check_majority_reachable(Leadership { core, term }: &Leadership, voters: &BTreeSet<u64>) -> Result<()> {
    let (began, timeout) = (Instant::now(), core.timers.election_timeout);
    loop {
        let reachable = voters.iter().filter(|voter| term.has_answered(**voter, timeout)).count();
        if reachable * 2 > voters.len() {
            return Ok(());
        }
        // A new leader has not heard from every member yet.
        if began.elapsed() > timeout {
            return Err(refusal(format!(
                "only {reachable} of the {} remaining voters are reachable, so the group would lose its quorum; first restart or \
                 remove the unreachable members",
                voters.len()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that the expected node runs at an address, is compatible, sees the same store, and has no state of its own.
async fn check_new_member(Leadership { core, .. }: &Leadership, id: u64, address: &str) -> Result<()> {
    let refuse = |reason: &str| refusal(format!("node {id} at {address} cannot be added: {reason}"));
    let store = core.write_store_marker().await.map_err(|reason| refuse(&reason))?;
    let (client, deadline) = (core.network.client(id, address), Instant::now() + core.timers.quorum_timeout);
    let status = loop {
        match client.get_status(store.clone()).await {
            Ok(status) => break status,
            // The process may have only just been started.
            Err(PeerError::Unavailable(_)) if Instant::now() < deadline => tokio::time::sleep(core.timers.heartbeat).await,
            Err(PeerError::Unavailable(reason)) => {
                return Err(refuse(&format!("{reason}; start it with --node-id {id} --join-existing")));
            }
            Err(PeerError::Rejected(reason)) => return Err(refuse(&reason)),
        }
    };
    if let Some(reason) = &status.store_mismatch {
        return Err(refuse(reason));
    }
    if status.last_log_id.is_some() && status.cluster_id.as_ref() != core.identity.cluster_id.get() {
        return Err(refuse("it has the state of another cluster; empty its state directory and start it with --join-existing"));
    }
    Ok(())
}

/// Waits until a learner answers heartbeats and has every entry that the log had at the time of the call.
async fn wait_for_learner(Leadership { core, term }: &Leadership, id: u64) -> Result<()> {
    let (target, began) = (core.last_log_id(), Instant::now());
    loop {
        let matched = core.raft.data_metrics().borrow().replication.as_ref().and_then(|progress| *progress.get(&id)?);
        if matched >= target && term.has_answered(id, core.timers.election_timeout) {
            return Ok(());
        }
        if began.elapsed() > CATCH_UP_TIMEOUT {
            return Err(refusal(format!(
                "node {id} is a learner, but has not caught up within {} s; check its log and that it can reach the other \
                 members, and then add it again or remove it",
                CATCH_UP_TIMEOUT.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Commits a change, and waits until the heartbeats and the lease use the new membership.
async fn change(leadership: &Leadership, changes: ChangeMembers<u64, BasicNode>) -> Result<()> {
    leadership.check_active()?;
    match leadership.core.raft.change_membership(changes, /* retain */ false).await {
        Ok(_) => leadership.confirm().await,
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(leadership.end()),
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => Err(refusal(error.to_string())),
        Err(RaftError::Fatal(fatal)) => Err(stopped_error(&fatal)),
    }
}

fn refusal(reason: String) -> ConsensusError {
    ConsensusError::Membership { reason }
}
