//! Store fencing in the simulated coordinator: the lease check before every write, and the epoch in file names.
//!
//! ```text
//! check the lease ─▶ (the process may be suspended) ─▶ the store applies the write ─▶ the task continues
//! ```
//!
//! It mirrors the coordinator's `fencing` module. As there, the check and the write are not atomic. A write that has
//! passed the check reaches the store even if another leader has been elected in the meantime.

use sheaf_cluster_scheduler::JobId;

use super::coverage::FailoverSituation;
use super::event_queue::{Continuation, EventOwner, PendingWrite, SimEvent};
use super::invariants::SimObservation;
use super::mutation::SimMutation;
use super::raft::LEASE;
use super::store::StoreWrite;
use super::trace_format;
use super::world::SimWorld;

impl SimWorld {
    /// Changes the store once the lease is known to be valid, and then runs the continuation.
    pub fn write_store(&mut self, write: StoreWrite, continuation: Option<Continuation>) {
        let machine = &self.coordinators[self.node];
        if machine.leader.is_none() {
            return;
        }
        let has_lease = machine.raft.confirmed_at(self.now).is_some_and(|confirmed_at| self.now < confirmed_at + LEASE);
        let (writer, epoch, was_deposed) = (self.term_owner(), machine.durable.term, self.is_deposed());
        let pending = Box::new(PendingWrite { write, writer, epoch, was_deposed, continuation });
        if has_lease || self.mutation == Some(SimMutation::SkipLeaseCheck) {
            return self.send_write(pending);
        }
        if was_deposed {
            self.counts.record_situation(FailoverSituation::WriteHeldBack);
        }
        self.confirm_leadership(Continuation::SendWrite(pending));
    }

    /// Sends a write that has passed the lease check.
    pub fn send_write(&mut self, pending: Box<PendingWrite>) {
        let PendingWrite { write, epoch, was_deposed, .. } = &*pending;
        self.checker.observe(self.node, &SimObservation::WriteAllowed { write, epoch: *epoch, was_deposed: *was_deposed });
        self.maybe_suspend_before_write(write);
        // The event belongs to the process, so it waits while the process is suspended but outlives the term.
        let at = self.now + self.store.delay();
        self.queue.push(at, self.process_owner(), SimEvent::StoreWrite(pending));
    }

    /// Applies a write that has reached the store.
    pub fn complete_write(&mut self, pending: PendingWrite) {
        let PendingWrite { write, writer, epoch, continuation, .. } = pending;
        if matches!(writer, EventOwner::Leader(_, raft_term) if raft_term < self.latest_election.raft_term) {
            note!(self, "late write from epoch {epoch}: {}", trace_format::format_write(&write));
            self.counts.record_situation(FailoverSituation::LateWrite);
            if matches!(write, StoreWrite::CreateVersion { .. }) {
                self.counts.record_situation(FailoverSituation::LatePublication);
            }
        }
        self.checker.observe(self.node, &SimObservation::StoreChanged { write: &write, epoch });
        let published_before = self.store.versions.len();
        self.store.apply(write);
        if let Some(job) = self.store.versions.get(published_before) {
            note!(self, "{job} publishes version {published_before} in epoch {epoch}");
            self.checker.observe(self.node, &SimObservation::Published { job });
        }
        if let Some(continuation) = continuation {
            self.deliver(writer, SimEvent::Continue(continuation));
        }
    }

    /// Returns the name of a file that only the acting leader writes.
    pub fn name_with_epoch(&self, name: &str) -> String {
        match self.mutation {
            Some(SimMutation::OmitEpochFromNames) => name.to_owned(),
            _ => format!("{name}-{}", self.coordinators[self.node].durable.term),
        }
    }

    /// Rewrites the log of a running job.
    pub fn store_job_log(&mut self, job: JobId) {
        let (name, bytes) = (self.name_with_epoch("log"), self.now.to_le_bytes().to_vec());
        self.write_store(StoreWrite::PutFile { job, name, bytes }, None);
    }

    /// Deletes the temporary files that earlier leaders left behind for jobs that have ended.
    pub fn clean_up_ended_jobs(&mut self) {
        let records = &self.coordinators[self.node].durable.jobs;
        let has_ended = |job: &&JobId| records.get(*job).is_some_and(|record| record.has_ended());
        let ended: Vec<JobId> = self.store.files.keys().filter(has_ended).cloned().collect();
        ended.into_iter().for_each(|job| self.write_store(StoreWrite::DeleteAllFiles { job }, None));
    }
}
