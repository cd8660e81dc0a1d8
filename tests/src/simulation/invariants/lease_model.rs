//! A reference model of shard leases, rebuilt from the scheduler's events and commands.
//!
//! It favors obvious correctness over speed: each shard has a list of owners and a counter, and the live workers are a
//! set.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster_scheduler::{
    FencingToken, JobId, SchedulerCommand, SchedulerEvent, ShardBlock, StageId, StagePlan, Step, Term, WorkerId,
};

use super::SimObservation;

/// The state of a step in progress.
#[derive(Debug)]
pub(crate) struct StepLeases {
    pub step: Step,
    /// The number of times that each shard was accepted.
    pub counts: Vec<u32>,
    /// For each shard, the workers that currently hold a lease on it, with their fencing tokens.
    pub owners: Vec<Vec<(WorkerId, FencingToken)>>,
    pub complete: bool,
}

impl StepLeases {
    /// Returns whether a worker holds a lease on a shard that has not been accepted yet.
    pub fn has_unfinished_shards(&self, worker: WorkerId) -> bool {
        let mut shards = self.owners.iter().zip(&self.counts);
        shards.any(|(owners, count)| *count == 0 && owners.iter().any(|(owner, _)| *owner == worker))
    }
}

/// An `OpenStage` command that the worker has not confirmed yet.
#[derive(Debug)]
pub(crate) struct PendingOpen {
    token: FencingToken,
    /// Whether the worker is loading shards for the stage.
    is_loading: bool,
    /// Whether a step had already begun. If so, the worker is not ready until it confirms.
    late: bool,
}

/// The state of an open stage.
#[derive(Debug)]
pub(crate) struct StageLeases {
    pub plan: StagePlan,
    pub members: BTreeSet<WorkerId>,
    pending_opens: BTreeMap<WorkerId, PendingOpen>,
    pub step: Option<StepLeases>,
}

/// The workers, stages and leases of one leader's term.
#[derive(Debug, Default)]
pub(crate) struct LeaseModel {
    pub term: Term,
    pub alive: BTreeSet<WorkerId>,
    pub draining: BTreeSet<WorkerId>,
    running: BTreeSet<JobId>,
    pub stages: BTreeMap<StageId, StageLeases>,
}

impl LeaseModel {
    /// Returns the state of a stage's step, if `step` is the current one.
    pub fn step(&self, stage: &StageId, step: Step) -> Option<&StepLeases> {
        self.stages.get(stage)?.step.as_ref().filter(|current| current.step == step)
    }

    /// Returns the number of a worker's leased shards that have not been accepted yet.
    pub fn unfinished_shard_count(&self, worker: WorkerId) -> usize {
        let steps = self.stages.values().filter_map(|stage| stage.step.as_ref());
        let shards = steps.flat_map(|step| step.owners.iter().zip(&step.counts));
        shards.filter(|(owners, count)| **count == 0 && owners.iter().any(|(owner, _)| *owner == worker)).count()
    }

    /// Returns whether a worker is loading shards that it may take over, in any stage.
    pub fn is_loading(&self, worker: WorkerId) -> bool {
        self.stages.values().any(|open| open.pending_opens.get(&worker).is_some_and(|opening| opening.is_loading))
    }

    /// Returns the members of a stage that may be assigned shards: those that are ready, or all of them if none is.
    pub fn candidates(&self, open: &StageLeases) -> Vec<WorkerId> {
        let ready = |worker: &WorkerId| open.pending_opens.get(worker).is_none_or(|opening| !opening.late);
        let members: Vec<WorkerId> = open
            .members
            .iter()
            .copied()
            .filter(|worker| self.alive.contains(worker) && !self.draining.contains(worker))
            .collect();
        match members.iter().any(ready) {
            true => members.into_iter().filter(ready).collect(),
            false => members,
        }
    }

    /// Returns whether any worker is alive and not draining.
    pub fn has_available_worker(&self) -> bool {
        self.alive.difference(&self.draining).next().is_some()
    }

    pub fn apply(&mut self, observation: &SimObservation<'_>) {
        match observation {
            SimObservation::BecameLeader { term } => *self = Self { term: *term, ..Self::default() },
            SimObservation::Event { event, .. } => self.apply_event(event),
            SimObservation::Command { event, command } => self.apply_command(event, command),
            _ => {}
        }
    }

    fn apply_event(&mut self, event: &SchedulerEvent) {
        match event {
            SchedulerEvent::WorkerJoined { worker, .. } => {
                self.remove_worker(*worker);
                self.alive.insert(*worker);
            }
            SchedulerEvent::WorkerLost { worker, .. } => self.remove_worker(*worker),
            SchedulerEvent::DrainRequested { worker } if self.alive.contains(worker) => {
                self.draining.insert(*worker);
            }
            SchedulerEvent::StageOpened { stage, plan } if self.running.contains(&stage.job) => {
                let (members, openings) = (BTreeSet::new(), BTreeMap::new());
                let open = StageLeases { plan: plan.clone(), members, pending_opens: openings, step: None };
                self.stages.entry(stage.clone()).or_insert(open);
            }
            SchedulerEvent::StageClosed { stage } => {
                self.stages.remove(stage);
            }
            SchedulerEvent::Prepared { worker, stage, token } => {
                if let Some(open) = self.stages.get_mut(stage) {
                    open.pending_opens.retain(|who, opening| (who, opening.token) != (worker, *token));
                }
            }
            SchedulerEvent::StepReady { stage, step } => self.begin_step(stage, *step),
            SchedulerEvent::ShardFailed { worker, stage, token, shard, .. } => {
                self.stop_loading(*worker, *token, stage);
                self.release_shard(*worker, *token, stage, *shard);
            }
            SchedulerEvent::ShardsReturned { worker, stage, token, ranges } => {
                ranges.iter().cloned().flatten().for_each(|shard| self.release_shard(*worker, *token, stage, shard));
            }
            SchedulerEvent::JobEnded { job } => self.end_job(job),
            _ => {}
        }
    }

    fn begin_step(&mut self, stage: &StageId, step: Step) {
        let Some(open) = self.stages.get_mut(stage) else { return };
        if open.step.as_ref().is_none_or(|last| last.complete && last.step < step) {
            let shards = open.plan.shards as usize;
            open.step = Some(StepLeases { step, counts: vec![0; shards], owners: vec![Vec::new(); shards], complete: false });
        }
    }

    /// Records that a worker failed to load the shards that it was to take over, and has stopped trying for now.
    fn stop_loading(&mut self, worker: WorkerId, token: FencingToken, stage: &StageId) {
        let opening = self.stages.get_mut(stage).and_then(|open| open.pending_opens.get_mut(&worker));
        if let Some(opening) = opening.filter(|opening| opening.token == token) {
            opening.is_loading = false;
        }
    }

    /// Ends a worker's lease on a shard that it has failed or returned.
    fn release_shard(&mut self, worker: WorkerId, token: FencingToken, stage: &StageId, shard: u32) {
        let step = self.stages.get_mut(stage).and_then(|open| open.step.as_mut());
        if let Some(owners) = step.and_then(|step| step.owners.get_mut(shard as usize)) {
            owners.retain(|owner| *owner != (worker, token));
        }
    }

    /// Removes a worker and its leases.
    fn remove_worker(&mut self, worker: WorkerId) {
        self.alive.remove(&worker);
        self.draining.remove(&worker);
        for stage in self.stages.values_mut() {
            stage.members.remove(&worker);
            stage.pending_opens.remove(&worker);
            release_all_shards(stage, worker);
        }
    }

    fn end_job(&mut self, job: &JobId) {
        self.running.remove(job);
        self.stages.retain(|stage, _| stage.job != *job);
    }

    fn apply_command(&mut self, event: &SchedulerEvent, command: &SchedulerCommand) {
        match command {
            SchedulerCommand::StartJob { job } => {
                self.running.insert(job.clone());
            }
            SchedulerCommand::FailJob { job, .. } | SchedulerCommand::CancelJob { job } => self.end_job(job),
            SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
                if let Some(open) = self.stages.get_mut(stage) {
                    let late = open.pending_opens.get(worker).map_or(open.step.is_some(), |earlier| earlier.late);
                    open.pending_opens.insert(*worker, PendingOpen { token: *token, is_loading: !prepare.is_empty(), late });
                    open.members.insert(*worker);
                }
            }
            SchedulerCommand::CloseStage { worker, stage } => {
                if let Some(open) = self.stages.get_mut(stage) {
                    open.members.remove(worker);
                    open.pending_opens.remove(worker);
                    release_all_shards(open, *worker);
                }
            }
            SchedulerCommand::Compute { worker, stage, token, ranges, .. } => {
                let Some(step) = self.stages.get_mut(stage).and_then(|open| open.step.as_mut()) else { return };
                for shard in ranges.iter().cloned().flatten() {
                    step.owners[shard as usize].push((*worker, *token));
                }
            }
            SchedulerCommand::Accept { stage, block, .. } => {
                let Some(open) = self.stages.get_mut(stage) else { return };
                let range = block.range(open.plan.shards);
                for shard in range {
                    if let Some(step) = open.step.as_mut() {
                        step.counts[shard as usize] += 1;
                    }
                }
            }
            SchedulerCommand::Reject { worker, stage, step, block, .. } => {
                self.apply_rejection(event, *worker, stage, *step, *block)
            }
            SchedulerCommand::CompleteStep { stage, .. } => {
                if let Some(step) = self.stages.get_mut(stage).and_then(|open| open.step.as_mut()) {
                    step.complete = true;
                }
            }
            SchedulerCommand::Disconnect { worker, .. } | SchedulerCommand::DrainDone { worker } => self.remove_worker(*worker),
            SchedulerCommand::Note(_)
            | SchedulerCommand::AcceptSum { .. }
            | SchedulerCommand::RejectSum { .. }
            | SchedulerCommand::Exchange(_)
            | SchedulerCommand::Gang { .. }
            | SchedulerCommand::StepLoop(_) => {}
        }
    }

    /// Handles a rejected block. If the sender held its lease and it overlaps accepted shards, the sender does not
    /// resend the other shards, so its lease on them ends.
    fn apply_rejection(&mut self, event: &SchedulerEvent, worker: WorkerId, stage: &StageId, step: Step, block: ShardBlock) {
        let SchedulerEvent::BlockArrived { token, .. } = event else { return };
        let Some(open) = self.stages.get_mut(stage) else { return };
        let range = block.range(open.plan.shards);
        let Some(current) = open.step.as_mut().filter(|current| current.step == step) else { return };
        let shards: Vec<usize> = range.map(|shard| shard as usize).collect();
        let owner = (worker, *token);
        let covered = shards.iter().any(|shard| current.counts[*shard] > 0);
        if covered && shards.iter().all(|shard| current.owners[*shard].contains(&owner)) {
            for shard in shards.into_iter().filter(|shard| current.counts[*shard] == 0).collect::<Vec<_>>() {
                current.owners[shard].retain(|other| *other != owner);
            }
        }
    }
}

fn release_all_shards(stage: &mut StageLeases, worker: WorkerId) {
    let owners = stage.step.iter_mut().flat_map(|step| step.owners.iter_mut());
    owners.for_each(|owners| owners.retain(|(owner, _)| *owner != worker));
}
