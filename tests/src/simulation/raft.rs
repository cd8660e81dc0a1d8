//! A compact model of the Raft protocol: elections, log replication, commitment and quorum rounds.
//!
//! Production uses `openraft`, which needs an asynchronous runtime and real clocks. The model shares the properties
//! that the fences depend on. A member grants no vote shortly after it has heard from a leader or has started, and a
//! leader that is cut off remains a leader until it hears of a higher term or resigns. Unlike production, the model has
//! no pre-vote round, so a member that returns from a partition often forces another election.
//!
//! The logs of a run are short, so there are no snapshots, and a leader always sends everything that a follower has not
//! acknowledged in the current term. That makes Raft's search for a common prefix unnecessary. The membership is fixed,
//! and votes are durable at once.

use std::collections::BTreeSet;
use std::rc::Rc;

use sheaf_cluster_scheduler::ClusterLogEntry;

use super::rng::SeededRng;
use super::time::MS;

/// The time between calls of [`RaftNode::tick`], and therefore between heartbeats.
pub(super) const RAFT_TICK: u64 = 250 * MS;
/// The time after hearing from a leader, or after starting, in which a member grants no vote.
const VOTE_REFUSAL: u64 = 1_500 * MS;
/// The time from the start of a quorum round in which no other member can be elected.
pub(super) const LEASE: u64 = 1_000 * MS;

/// An entry of the log, with the Raft term in which it was appended.
#[derive(Debug)]
pub(super) struct RaftEntry {
    pub term: u64,
    pub entry: ClusterLogEntry,
}

/// A message between two members.
#[derive(Debug)]
pub(super) struct RaftMessage {
    pub from: usize,
    pub to: usize,
    term: u64,
    body: MessageBody,
}

#[derive(Debug)]
enum MessageBody {
    /// A vote request, with the term of the candidate's last entry and the length of its log.
    RequestVote { log_end: (u64, usize) },
    /// The sender votes for the recipient.
    GrantVote,
    /// The entries from position `start` on. It also serves as the heartbeat.
    Append { start: usize, entries: Vec<Rc<RaftEntry>>, commit: usize, sent_at: u64 },
    /// The follower has synced the first `matched` entries, and has received the message that was sent at `sent_at`.
    Acknowledge { matched: usize, sent_at: u64 },
    /// The request had an outdated term.
    RejectTerm,
}

#[derive(Debug)]
enum RaftRole {
    Follower(Option<FollowedLeader>),
    Candidate { votes: BTreeSet<usize> },
    Leader { elected_at: u64, progress: Vec<MemberProgress> },
}

/// The leader of a follower's current term.
#[derive(Debug, Clone, Copy)]
struct FollowedLeader {
    id: usize,
    /// The number of entries that are known to equal the leader's.
    verified: usize,
    /// The time at which the leader sent the latest message that has arrived.
    sent_at: u64,
}

/// The acknowledgments that a leader has received from one member.
#[derive(Debug, Clone, Copy, Default)]
struct MemberProgress {
    matched: usize,
    /// The time at which the latest acknowledged message was sent.
    confirmed_at: Option<u64>,
}

/// One member of the group. The term, the vote and the synced entries survive a crash.
#[derive(Debug)]
pub(super) struct RaftNode {
    id: usize,
    group_size: usize,
    /// The number of members that must have synced an entry before it is committed.
    pub commit_quorum: usize,
    rng: SeededRng,
    term: u64,
    voted_for: Option<usize>,
    log: Vec<Rc<RaftEntry>>,
    synced: usize,
    /// The number of entries that are durable once the sync in progress has finished.
    syncing: Option<usize>,
    commit: usize,
    role: RaftRole,
    heard_at: u64,
    election_at: u64,
    /// The messages that are waiting to be sent.
    pub outbox: Vec<RaftMessage>,
}

impl RaftNode {
    pub fn new(id: usize, group_size: usize, rng: SeededRng) -> Self {
        Self {
            id,
            group_size,
            commit_quorum: group_size / 2 + 1,
            rng,
            term: 0,
            voted_for: None,
            log: Vec::new(),
            synced: 0,
            syncing: None,
            commit: 0,
            role: RaftRole::Follower(None),
            heard_at: 0,
            election_at: 0,
            outbox: Vec::new(),
        }
    }

    /// Starts the member as a follower. The only member of a group elects itself at once.
    pub fn start(&mut self, now: u64) {
        // The previous process may have acknowledged a heartbeat, on which a leader's lease still relies.
        self.heard_at = now;
        self.become_follower(now);
        if self.group_size == 1 {
            self.start_election(now);
        }
    }

    /// Loses the volatile state, and all but a random prefix of the unsynced entries.
    pub fn crash(&mut self) {
        self.synced = self.rng.between(self.synced as u64, self.log.len() as u64) as usize;
        self.log.truncate(self.synced);
        (self.syncing, self.commit, self.role) = (None, 0, RaftRole::Follower(None));
        self.outbox.clear();
    }

    /// Returns the term in which this member leads, as far as it knows.
    pub fn leading_term(&self) -> Option<u64> {
        matches!(self.role, RaftRole::Leader { .. }).then_some(self.term)
    }

    /// Returns the entry at a position, if this member knows that it is committed.
    pub fn committed_entry(&self, position: usize) -> Option<Rc<RaftEntry>> {
        self.log.get(position).filter(|_| position < self.commit).cloned()
    }

    /// Returns the start of the latest round in which a quorum confirmed that this member leads.
    pub fn confirmed_at(&self, now: u64) -> Option<u64> {
        let RaftRole::Leader { progress, .. } = &self.role else { return None };
        let mut times: Vec<Option<u64>> = progress.iter().map(|member| member.confirmed_at).collect();
        times[self.id] = Some(now);
        times.sort_unstable();
        times[self.group_size - self.majority()]
    }

    /// Sends heartbeats or starts an election. A leader resigns if no quorum has confirmed it for `step_down_timeout`.
    pub fn tick(&mut self, now: u64, step_down_timeout: u64) {
        if let RaftRole::Leader { elected_at, .. } = self.role {
            if now > self.confirmed_at(now).unwrap_or(elected_at) + step_down_timeout {
                self.become_follower(now);
            } else {
                self.start_round(now);
            }
        } else if now >= self.election_at {
            self.start_election(now);
        }
    }

    /// Appends an entry to a leader's log, and returns its position.
    pub fn append(&mut self, entry: ClusterLogEntry, now: u64) -> usize {
        assert!(self.leading_term().is_some(), "only a leader appends entries");
        self.log.push(Rc::new(RaftEntry { term: self.term, entry }));
        self.start_round(now);
        self.log.len() - 1
    }

    /// Sends each follower the entries that it has not acknowledged.
    pub fn start_round(&mut self, now: u64) {
        let RaftRole::Leader { progress, .. } = &self.role else { return };
        for (to, member) in progress.iter().enumerate().filter(|(to, _)| *to != self.id) {
            let entries = self.log[member.matched..].to_vec();
            let body = MessageBody::Append { start: member.matched, entries, commit: self.commit, sent_at: now };
            self.outbox.push(RaftMessage { from: self.id, to, term: self.term, body });
        }
    }

    /// Starts a sync if there are unsynced entries and none is in progress. Returns whether it did.
    pub fn begin_sync(&mut self) -> bool {
        let is_needed = self.syncing.is_none() && self.synced < self.log.len();
        if is_needed {
            self.syncing = Some(self.log.len());
        }
        is_needed
    }

    /// Marks the entries of the sync in progress as durable.
    pub fn finish_sync(&mut self) {
        self.synced = self.syncing.take().unwrap_or(self.synced);
        self.acknowledge();
        self.advance_commit();
    }

    /// Handles a message from another member.
    pub fn receive(&mut self, message: RaftMessage, now: u64) {
        let RaftMessage { from, term, body, .. } = message;
        if term < self.term {
            if matches!(body, MessageBody::RequestVote { .. } | MessageBody::Append { .. }) {
                self.send(from, MessageBody::RejectTerm);
            }
            return;
        }
        if matches!(body, MessageBody::RequestVote { .. }) && now < self.heard_at + VOTE_REFUSAL {
            return;
        }
        if term > self.term {
            if self.leading_term().is_some() {
                self.postpone_election(now);
            }
            (self.term, self.voted_for, self.role) = (term, None, RaftRole::Follower(None));
        }
        match body {
            MessageBody::RequestVote { log_end } => {
                if self.voted_for.is_none_or(|candidate| candidate == from) && log_end >= self.log_end() {
                    self.voted_for = Some(from);
                    self.postpone_election(now);
                    self.send(from, MessageBody::GrantVote);
                }
            }
            MessageBody::GrantVote => self.count_vote(from, now),
            MessageBody::Append { start, entries, commit, sent_at } => {
                let verified = start + entries.len();
                self.store_entries(start, entries);
                self.commit = self.commit.max(commit.min(verified));
                self.follow(FollowedLeader { id: from, verified, sent_at }, now);
            }
            MessageBody::Acknowledge { matched, sent_at } => {
                if let RaftRole::Leader { progress, .. } = &mut self.role {
                    let member = &mut progress[from];
                    member.matched = member.matched.max(matched);
                    member.confirmed_at = member.confirmed_at.max(Some(sent_at));
                }
                self.advance_commit();
            }
            MessageBody::RejectTerm => {}
        }
    }

    fn majority(&self) -> usize {
        self.group_size / 2 + 1
    }

    fn log_end(&self) -> (u64, usize) {
        (self.log.last().map_or(0, |entry| entry.term), self.log.len())
    }

    fn send(&mut self, to: usize, body: MessageBody) {
        self.outbox.push(RaftMessage { from: self.id, to, term: self.term, body });
    }

    fn postpone_election(&mut self, now: u64) {
        self.election_at = now + self.rng.between(VOTE_REFUSAL, 2 * VOTE_REFUSAL);
    }

    fn become_follower(&mut self, now: u64) {
        self.role = RaftRole::Follower(None);
        self.postpone_election(now);
    }

    fn start_election(&mut self, now: u64) {
        self.term += 1;
        (self.voted_for, self.role) = (Some(self.id), RaftRole::Candidate { votes: BTreeSet::new() });
        self.postpone_election(now);
        let (id, log_end) = (self.id, self.log_end());
        for to in (0..self.group_size).filter(|to| *to != id) {
            self.send(to, MessageBody::RequestVote { log_end });
        }
        self.count_vote(id, now);
    }

    fn count_vote(&mut self, voter: usize, now: u64) {
        let majority = self.majority();
        let RaftRole::Candidate { votes } = &mut self.role else { return };
        votes.insert(voter);
        if votes.len() >= majority {
            self.role = RaftRole::Leader { elected_at: now, progress: vec![MemberProgress::default(); self.group_size] };
        }
    }

    /// Stores a leader's entries. A conflicting entry is removed together with all that follow it.
    fn store_entries(&mut self, start: usize, entries: Vec<Rc<RaftEntry>>) {
        assert!(start <= self.log.len(), "a follower keeps the entries that it has acknowledged");
        for (position, entry) in (start..).zip(entries) {
            if self.log.get(position).is_some_and(|existing| existing.term == entry.term) {
                continue;
            }
            self.log.truncate(position);
            self.synced = self.synced.min(position);
            self.syncing = self.syncing.map(|length| length.min(position));
            self.log.push(entry);
        }
    }

    /// Records a message from the leader. It is acknowledged now, or after the sync if it has unsynced entries.
    fn follow(&mut self, mut leader: FollowedLeader, now: u64) {
        // Messages may arrive out of order.
        if let RaftRole::Follower(Some(earlier)) = self.role {
            leader.verified = leader.verified.max(earlier.verified);
            leader.sent_at = leader.sent_at.max(earlier.sent_at);
        }
        (self.role, self.heard_at) = (RaftRole::Follower(Some(leader)), now);
        self.postpone_election(now);
        if self.synced >= leader.verified {
            self.acknowledge();
        }
    }

    fn acknowledge(&mut self) {
        if let RaftRole::Follower(Some(leader)) = self.role {
            let matched = leader.verified.min(self.synced);
            self.send(leader.id, MessageBody::Acknowledge { matched, sent_at: leader.sent_at });
        }
    }

    /// Commits the entries that a quorum has synced. Those of earlier terms are committed only with one of this term.
    fn advance_commit(&mut self) {
        let RaftRole::Leader { progress, .. } = &self.role else { return };
        if self.commit == self.log.len() {
            return;
        }
        let mut lengths: Vec<usize> = progress.iter().map(|member| member.matched).collect();
        lengths[self.id] = self.synced;
        lengths.sort_unstable();
        let length = lengths[self.group_size - self.commit_quorum];
        if length > self.commit && self.log[length - 1].term == self.term {
            self.commit = length;
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_cluster_scheduler::Millis;

    use super::*;

    /// A time by which every election timeout that started at 0 has expired.
    const LATER: u64 = 2 * VOTE_REFUSAL;

    fn entry() -> ClusterLogEntry {
        ClusterLogEntry::LeaderStarted { now: Millis(0) }
    }

    /// Syncs the logs and delivers the messages among the `connected` members until there are none. Others are lost.
    fn exchange_messages(group: &mut [RaftNode], connected: &[usize], now: u64) {
        loop {
            let mut messages = Vec::new();
            for node in group.iter_mut() {
                if node.begin_sync() {
                    node.finish_sync();
                }
                messages.append(&mut node.outbox);
            }
            messages.retain(|message| connected.contains(&message.from) && connected.contains(&message.to));
            if messages.is_empty() {
                return;
            }
            for message in messages {
                let to = message.to;
                group[to].receive(message, now);
            }
        }
    }

    /// Lets a member stand for election among the `connected` members, and append an entry if it wins.
    fn stand_for_election(group: &mut [RaftNode], candidate: usize, connected: &[usize], now: u64) {
        group[candidate].start_election(now);
        exchange_messages(group, connected, now);
        if group[candidate].leading_term().is_some() {
            group[candidate].append(entry(), now);
            exchange_messages(group, connected, now);
        }
    }

    /// Returns three members, of which the first has led since `LATER` and has committed one entry.
    fn group_with_leader() -> Vec<RaftNode> {
        let mut group: Vec<RaftNode> = (0..3).map(|id| RaftNode::new(id, 3, SeededRng::new(id as u64, "raft"))).collect();
        group.iter_mut().for_each(|node| node.start(0));
        stand_for_election(&mut group, 0, &[0, 1, 2], LATER);
        assert_eq!((group[0].leading_term(), group[0].commit), (Some(1), 1));
        group
    }

    #[test]
    fn an_isolated_leader_commits_nothing_and_its_entries_are_replaced() {
        let mut group = group_with_leader();
        let position = group[0].append(entry(), LATER);
        stand_for_election(&mut group, 1, &[1, 2], 2 * LATER);
        assert_eq!((group[0].leading_term(), group[1].leading_term()), (Some(1), Some(2)));
        assert!(group[0].committed_entry(position).is_none());
        assert_eq!(group[0].confirmed_at(2 * LATER), Some(LATER));

        group[1].start_round(2 * LATER);
        exchange_messages(&mut group, &[0, 1, 2], 2 * LATER);
        assert_eq!(group[0].leading_term(), None);
        assert_eq!(group[0].committed_entry(position).map(|entry| entry.term), Some(2));
    }

    #[test]
    fn no_member_is_elected_during_a_lease_even_after_a_restart() {
        let mut group = group_with_leader();
        group[2].crash();
        group[2].start(LATER);
        stand_for_election(&mut group, 1, &[1, 2], LATER + LEASE);
        assert_eq!(group[1].leading_term(), None);
    }

    #[test]
    fn a_member_without_a_committed_entry_is_not_elected() {
        let mut group = group_with_leader();
        group[0].append(entry(), LATER);
        exchange_messages(&mut group, &[0, 2], LATER);
        group[2].crash();
        group[2].start(LATER);
        stand_for_election(&mut group, 1, &[1, 2], 2 * LATER);
        assert_eq!((group[0].commit, group[1].leading_term()), (2, None));
    }

    #[test]
    fn a_leader_without_a_quorum_resigns() {
        let mut group = group_with_leader();
        group[0].tick(2 * LATER, LATER);
        assert_eq!(group[0].leading_term(), Some(1));
        group[0].tick(2 * LATER + 1, LATER);
        assert_eq!(group[0].leading_term(), None);
    }
}
