//! The replicated log of a simulated coordinator. It connects the Raft model to the disk, the network, the production
//! `ReplicatedState` and the leadership terms.

use sheaf_cluster_scheduler::ClusterLogEntry;

use super::coordinator_state::{LatestElection, LeaderState};
use super::coverage::FailoverSituation;
use super::event_queue::{Continuation, EventOwner, FaultRepair, SimEvent};
use super::invariants::SimObservation;
use super::mutation::SimMutation;
use super::raft::{RAFT_TICK, RaftEntry, RaftMessage};
use super::time::SECOND;
use super::trace_format;
use super::world::SimWorld;

/// Requests from the tasks of a term.
impl SimWorld {
    /// Appends an entry to the log. The continuation runs once the entry is applied, unless the term has ended by then.
    pub fn propose(&mut self, mut entry: ClusterLogEntry, continuation: Continuation) {
        let machine = &mut self.coordinators[self.node];
        let Some(leader) = machine.leader.as_mut() else { return };
        if let (Some(SimMutation::IgnoreIdempotencyKeys), ClusterLogEntry::JobSubmitted { key, .. }) = (self.mutation, &mut entry)
        {
            *key = None;
        }
        self.checker.observe(self.node, &SimObservation::Proposed { entry: &entry });
        leader.proposals.insert(machine.raft.append(entry, self.now), continuation);
        self.flush_raft();
    }

    /// Runs a continuation once a quorum has confirmed, in a round that begins now, that this coordinator leads.
    pub fn confirm_leadership(&mut self, continuation: Continuation) {
        if self.coordinators.len() == 1 {
            return self.run_continuation(continuation, None);
        }
        let machine = &mut self.coordinators[self.node];
        let Some(leader) = machine.leader.as_mut() else { return };
        leader.confirmations.push((self.now, continuation));
        machine.raft.start_round(self.now);
        self.flush_raft();
    }
}

/// Timers, syncs and messages.
impl SimWorld {
    pub fn tick_raft(&mut self) {
        self.queue.push(self.now + RAFT_TICK, self.process_owner(), SimEvent::RaftTick);
        let machine = &mut self.coordinators[self.node];
        machine.raft.tick(self.now, self.profile.step_down_timeout);
        if machine.leader.is_some() && machine.raft.leading_term().is_none() {
            self.counts.record_situation(FailoverSituation::Resignation);
        }
        self.advance_consensus();
    }

    pub fn handle_log_synced(&mut self) {
        self.coordinators[self.node].raft.finish_sync();
        self.advance_consensus();
    }

    /// Passes a message to the process that runs on its destination, unless a partition drops it.
    pub fn route_raft_message(&mut self, message: RaftMessage) {
        if self.network.is_peer_link_cut(message.from, message.to) {
            return self.counts.record_situation(FailoverSituation::MessageLost);
        }
        let owner = EventOwner::Coordinator(message.to, self.coordinators[message.to].incarnation);
        self.deliver(owner, SimEvent::Raft(message));
    }

    pub fn handle_raft_message(&mut self, message: RaftMessage) {
        self.coordinators[self.node].raft.receive(message, self.now);
        self.advance_consensus();
    }

    /// Acts on everything that has changed in the Raft state of the acting coordinator.
    pub fn advance_consensus(&mut self) {
        self.update_leadership();
        // A continuation may crash the process, which then has no committed entries.
        while let Some(entry) = self.coordinators[self.node].raft.committed_entry(self.coordinators[self.node].applied) {
            self.apply_entry(&entry);
        }
        self.release_confirmations();
        self.flush_raft();
    }

    /// Ends the current term if the member no longer leads, and begins one if it has won an election.
    fn update_leadership(&mut self) {
        let machine = &self.coordinators[self.node];
        let leading_term = machine.raft.leading_term();
        if leading_term == machine.leader.as_ref().map(|leader| leader.raft_term) {
            return;
        }
        let Some(raft_term) = leading_term else {
            note!(self, "coordinator {} steps down", self.node);
            return self.end_term(/* silent */ false);
        };
        note!(self, "coordinator {} is elected in Raft term {raft_term}", self.node);
        self.checker.observe(self.node, &SimObservation::Elected { raft_term });
        self.counts.record_situation(FailoverSituation::Election);
        if raft_term > self.latest_election.raft_term {
            if self.latest_election.raft_term > 0 && self.latest_election.node != self.node {
                self.counts.record_situation(FailoverSituation::Failover);
            }
            self.latest_election = LatestElection { node: self.node, raft_term };
        }
        self.coordinators[self.node].leader = Some(LeaderState::new(raft_term));
        self.propose(ClusterLogEntry::LeaderStarted { now: self.clock() }, Continuation::Lead);
    }

    fn apply_entry(&mut self, RaftEntry { term: raft_term, entry }: &RaftEntry) {
        let machine = &mut self.coordinators[self.node];
        let position = machine.applied;
        machine.applied += 1;
        let reply = machine.durable.apply(entry.clone());
        if self.mutation == Some(SimMutation::ReuseTerm) {
            machine.durable.term.0 = 1;
        }
        self.checker.observe(self.node, &SimObservation::Committed { position, raft_term: *raft_term });
        if position == self.committed_entries {
            self.committed_entries += 1;
            note!(self, "log {position}: {} -> {}", trace_format::format_entry(entry), trace_format::format_reply(&reply));
            self.checker.observe(self.node, &SimObservation::Applied { entry, reply: &reply, durable: &machine.durable });
        }
        if let Some(continuation) = machine.leader.as_mut().and_then(|leader| leader.proposals.remove(&position)) {
            self.run_continuation(continuation, Some(reply));
        }
    }

    /// Runs the continuations whose quorum round has finished.
    fn release_confirmations(&mut self) {
        let machine = &mut self.coordinators[self.node];
        let Some(leader) = machine.leader.as_mut().filter(|leader| !leader.confirmations.is_empty()) else { return };
        let Some(confirmed_at) = machine.raft.confirmed_at(self.now) else { return };
        let finished = leader.confirmations.partition_point(|(requested_at, _)| *requested_at <= confirmed_at);
        let continuations: Vec<(u64, Continuation)> = leader.confirmations.drain(..finished).collect();
        for (_, continuation) in continuations {
            if self.leader().is_some() {
                self.run_continuation(continuation, None);
            }
        }
    }

    /// Starts to sync new entries, and sends the pending messages. The process exits if its disk is full.
    fn flush_raft(&mut self) {
        let machine = &mut self.coordinators[self.node];
        let messages = std::mem::take(&mut machine.raft.outbox);
        if machine.raft.begin_sync() {
            let Some(delay) = machine.disk.sync_delay() else { return self.exit_for_full_disk() };
            self.queue.push(self.now + delay, self.process_owner(), SimEvent::LogSynced);
        }
        for message in messages {
            let at = self.now + self.network.delay();
            self.queue.push(at, EventOwner::Environment, SimEvent::Raft(message));
        }
    }

    fn exit_for_full_disk(&mut self) {
        note!(self, "the log disk is full: coordinator {} exits", self.node);
        self.kill_coordinator(/* silent */ false);
        self.schedule_repair(SECOND, 2 * SECOND, FaultRepair::StartCoordinator(self.node));
    }
}
