//! The invariants of the simulation, one per file.
//!
//! Each invariant receives every observation of a run, in order, and reports the first that violates it. Expected
//! behavior comes from an independent reference model, never from the scheduler's own state.

mod acknowledged;
mod bounded_blocks;
mod drains;
mod ended_once;
mod exact_steps;
mod lease_model;
mod lost_workers;
mod monotonicity;
mod no_orphaned_shards;
mod one_job_per_key;
mod outcomes;
mod progress;
mod published_once;
mod reproducibility;
mod single_assignment;
mod stale_tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_cluster::{
    ClusterLogEntry, JobId, JobState, LogEntryReply, Millis, ReplicatedState, SchedulerCommand, SchedulerEvent,
    SchedulerStateMachine, StageId, Term,
};

use super::clients::{JobSpec, PoisonShard};
use super::problem::SimStageSpec;
pub(super) use lease_model::LeaseModel;

/// Something that happened during a run.
pub(super) enum SimObservation<'a> {
    /// A coordinator process has recovered its log.
    Recovered { durable: &'a ReplicatedState },
    /// A coordinator has become the leader, with a new scheduler.
    BecameLeader { term: Term },
    /// The scheduler receives an event.
    Event { event: &'a SchedulerEvent, now: Millis },
    /// The scheduler has issued a command in response to `event`.
    Command { event: &'a SchedulerEvent, command: &'a SchedulerCommand },
    /// All commands for an event have been executed.
    Settled { engine: &'a SchedulerStateMachine },
    /// A log entry was applied.
    Applied { entry: &'a ClusterLogEntry, reply: &'a LogEntryReply, durable: &'a ReplicatedState },
    /// A client was notified that its job was accepted.
    Acknowledged { job: &'a JobId, key: Option<&'a str> },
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
    /// A model version was published.
    Published { versions: &'a [String] },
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

fn all_invariants() -> Vec<Box<dyn SimInvariant>> {
    vec![
        Box::new(acknowledged::AcknowledgedJobsSurvive::default()),
        Box::new(bounded_blocks::BoundedBlocks::default()),
        Box::new(drains::GracefulDrain),
        Box::new(ended_once::EndedOnce::default()),
        Box::new(exact_steps::ExactSteps::default()),
        Box::new(lost_workers::LostWorkers),
        Box::new(no_orphaned_shards::NoOrphanedShards::default()),
        Box::new(one_job_per_key::OneJobPerKey::default()),
        Box::new(single_assignment::SingleAssignment),
        Box::new(outcomes::JustifiedOutcomes::default()),
        Box::new(progress::EventualProgress),
        Box::new(published_once::PublishedOnce),
        Box::new(monotonicity::Monotonicity::default()),
        Box::new(reproducibility::Reproducibility),
        Box::new(stale_tokens::StaleTokens),
    ]
}

/// The facts about a run that are tracked independently of the system under test.
#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    specs: BTreeMap<JobId, JobSpec>,
    cancelled: BTreeSet<JobId>,
    failures: BTreeMap<(StageId, u32), u32>,
    pub leases: LeaseModel,
}

impl ReferenceModel {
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
    invariants: Vec<Box<dyn SimInvariant>>,
    pub violation: Option<InvariantViolation>,
}

impl Default for InvariantChecker {
    fn default() -> Self {
        Self { reference: ReferenceModel::default(), invariants: all_invariants(), violation: None }
    }
}

impl InvariantChecker {
    pub fn observe(&mut self, observation: &SimObservation<'_>) {
        if self.violation.is_some() {
            return;
        }
        for invariant in &mut self.invariants {
            if let Err(description) = invariant.observe(observation, &self.reference) {
                self.violation = Some(InvariantViolation { invariant: invariant.name(), description });
                return;
            }
        }
        self.reference.leases.apply(observation);
    }
}
