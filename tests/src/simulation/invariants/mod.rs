//! The invariants of the simulation, one per file.
//!
//! Each invariant receives every observation of a run, in order, and reports the first that violates it. Expected
//! behavior comes from an independent reference model, never from the scheduler's own state.
//!
//! A deposed leader's scheduler keeps running beside that of its successor. The invariants of the scheduler therefore
//! have one instance per leader, which receives only that leader's observations.

mod acknowledged;
mod bounded_blocks;
mod drains;
mod ended_once;
mod exact_steps;
mod fenced_writes;
mod fresh_reads;
mod intact_files;
mod lease_model;
mod lost_workers;
mod monotonicity;
mod no_orphaned_shards;
mod one_job_per_key;
mod one_log;
mod outcomes;
mod progress;
mod published_if_succeeded;
mod published_once;
mod reproducibility;
mod single_assignment;
mod stale_tokens;
mod worker_terms;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_cluster_scheduler::{
    ClusterLogEntry, JobId, JobState, LogEntryReply, Millis, ReplicatedState, SchedulerCommand, SchedulerEvent,
    SchedulerStateMachine, StageId, Term,
};

use super::job::{JobSpec, PoisonShard};
use super::problem::SimStageSpec;
use super::store::StoreWrite;
pub(super) use lease_model::LeaseModel;

/// Something that happened during a run.
pub(super) enum SimObservation<'a> {
    /// A member of the Raft group has won an election.
    Elected { raft_term: u64 },
    /// A coordinator has started to serve as the leader, with a new scheduler.
    BecameLeader { term: Term },
    /// The scheduler receives an event.
    Event { event: &'a SchedulerEvent, now: Millis },
    /// The scheduler has issued a command in response to `event`.
    Command { event: &'a SchedulerEvent, command: &'a SchedulerCommand },
    /// All commands for an event have been executed.
    Settled { engine: &'a SchedulerStateMachine },
    /// A leader has proposed a log entry.
    Proposed { entry: &'a ClusterLogEntry },
    /// A coordinator has applied the entry at `position`, which was appended in `raft_term`.
    Committed { position: usize, raft_term: u64 },
    /// A log entry was applied for the first time. `durable` is the replica of the coordinator that applied it.
    Applied { entry: &'a ClusterLogEntry, reply: &'a LogEntryReply, durable: &'a ReplicatedState },
    /// A client was notified that its job was accepted.
    Acknowledged { job: &'a JobId, key: Option<&'a str> },
    /// A client was notified that its cancellation was accepted.
    CancelAcknowledged { job: &'a JobId },
    /// A leader has served a read from the first `applied` entries. `committed_before` entries were committed when the
    /// request arrived.
    StateRead { applied: usize, committed_before: usize },
    /// A client was sent the state of its job.
    StateReported { job: &'a JobId, state: &'a JobState },
    /// A client was notified that its job does not exist.
    NotFound { job: Option<&'a JobId> },
    /// A stage's aggregator has produced the input of a step.
    StepInput { stage: &'a StageId, work: SimStageSpec, step: u64, message: &'a [u8] },
    /// The aggregator has merged a block.
    Merged { stage: &'a StageId, step: u64, range: Range<u32> },
    /// The aggregator has taken the total of a step.
    StepTotaled { stage: &'a StageId, step: u64, shards: u32 },
    /// The aggregator has produced the result of its stage.
    StageResult { stage: &'a StageId, work: SimStageSpec, result: &'a str },
    /// A worker process has started to serve the leader of `term`.
    LeaderAdmitted { machine: usize, incarnation: u32, term: Term },
    /// A write has passed the lease check. `was_deposed` is whether a later leader was elected before the check began.
    WriteAllowed { write: &'a StoreWrite, epoch: Term, was_deposed: bool },
    /// A write has reached the store.
    StoreChanged { write: &'a StoreWrite, epoch: Term },
    /// A model version was created for a job.
    Published { job: &'a JobId },
    /// The run has ended. `unfinished` describes the jobs and submissions that are still pending.
    RunEnded { unfinished: &'a [String] },
}

/// A property that must hold throughout a run.
pub(super) trait SimInvariant {
    /// Returns the name of the invariant in reports.
    fn name(&self) -> &'static str;
    /// Checks one observation. `reference` does not include this observation yet.
    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String>;
}

/// Returns the invariants of the whole cluster.
fn cluster_invariants() -> Vec<Box<dyn SimInvariant>> {
    vec![
        Box::new(acknowledged::AcknowledgedWritesSurvive::default()),
        Box::new(ended_once::EndedOnce::default()),
        Box::new(fenced_writes::FencedWrites),
        Box::new(fresh_reads::FreshReads),
        Box::new(intact_files::IntactFiles::default()),
        Box::new(monotonicity::Monotonicity::default()),
        Box::new(one_job_per_key::OneJobPerKey::default()),
        Box::new(one_log::OneLog::default()),
        Box::new(outcomes::JustifiedOutcomes::default()),
        Box::new(progress::EventualProgress),
        Box::new(published_if_succeeded::PublishedIfSucceeded),
        Box::new(published_once::PublishedOnce),
        Box::new(reproducibility::Reproducibility),
        Box::new(worker_terms::WorkerTerms::default()),
    ]
}

/// Returns the invariants of one leader's scheduler.
fn scheduler_invariants() -> Vec<Box<dyn SimInvariant>> {
    vec![
        Box::new(bounded_blocks::BoundedBlocks::default()),
        Box::new(drains::GracefulDrain),
        Box::new(exact_steps::ExactSteps::default()),
        Box::new(lost_workers::LostWorkers),
        Box::new(no_orphaned_shards::NoOrphanedShards::default()),
        Box::new(single_assignment::SingleAssignment),
        Box::new(stale_tokens::StaleTokens),
    ]
}

/// The facts about a run that are tracked independently of the system under test.
#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    specs: BTreeMap<JobId, JobSpec>,
    cancelled: BTreeSet<JobId>,
    failures: BTreeMap<(StageId, u32), u32>,
    /// The result of applying all committed entries.
    pub committed: ReplicatedState,
    /// The jobs that have published a model.
    published: BTreeSet<JobId>,
    /// The leases of each coordinator's latest term.
    leases_by_node: Vec<LeaseModel>,
    /// The coordinator that the current observation is about.
    node: usize,
}

impl ReferenceModel {
    /// Returns the leases of the leader that the current observation is about.
    fn leases(&self) -> &LeaseModel {
        &self.leases_by_node[self.node]
    }

    fn apply(&mut self, observation: &SimObservation<'_>) {
        match observation {
            SimObservation::Applied { entry, .. } => {
                self.committed.apply((*entry).clone());
            }
            SimObservation::Published { job } => {
                self.published.insert((*job).clone());
            }
            _ => self.leases_by_node[self.node].apply(observation),
        }
    }

    pub fn record_submission(&mut self, job: &JobId, spec: JobSpec) {
        self.specs.insert(job.clone(), spec);
    }

    pub fn spec(&self, job: &JobId) -> Option<&JobSpec> {
        self.specs.get(job)
    }

    pub fn poison(&self, job: &JobId) -> Option<PoisonShard> {
        self.specs.get(job)?.poison
    }

    pub fn record_cancellation(&mut self, job: &JobId) {
        self.cancelled.insert(job.clone());
    }

    pub fn was_cancelled(&self, job: &JobId) -> bool {
        self.cancelled.contains(job)
    }

    /// Records that a shard failed on a worker because of poison or a full disk.
    pub fn record_shard_failure(&mut self, stage: &StageId, shard: u32) {
        *self.failures.entry((stage.clone(), shard)).or_default() += 1;
    }
}

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InvariantViolation {
    pub invariant: &'static str,
    pub description: String,
}

/// Passes observations to all invariants and keeps the first violation.
pub(super) struct InvariantChecker {
    pub reference: ReferenceModel,
    cluster: Vec<Box<dyn SimInvariant>>,
    /// The scheduler invariants of each coordinator's latest term.
    schedulers: Vec<Vec<Box<dyn SimInvariant>>>,
    pub violation: Option<InvariantViolation>,
}

impl InvariantChecker {
    pub fn new(coordinators: usize) -> Self {
        let leases_by_node = (0..coordinators).map(|_| LeaseModel::default()).collect();
        Self {
            reference: ReferenceModel { leases_by_node, ..ReferenceModel::default() },
            cluster: cluster_invariants(),
            schedulers: (0..coordinators).map(|_| Vec::new()).collect(),
            violation: None,
        }
    }

    /// Checks an observation. `node` is the coordinator that it is about, and is irrelevant if there is none.
    pub fn observe(&mut self, node: usize, observation: &SimObservation<'_>) {
        if self.violation.is_some() {
            return;
        }
        self.reference.node = node;
        if matches!(observation, SimObservation::BecameLeader { .. }) {
            self.schedulers[node] = scheduler_invariants();
        }
        for invariants in [&mut self.schedulers[node], &mut self.cluster] {
            for invariant in invariants {
                if let Err(description) = invariant.observe(observation, &self.reference) {
                    self.violation = Some(InvariantViolation { invariant: invariant.name(), description });
                    return;
                }
            }
        }
        self.reference.apply(observation);
    }
}
