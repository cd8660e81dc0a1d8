//! The state of a reduce-scatter step (an *exchange*), in which workers merge their partial results (partials) among
//! themselves.
//!
//! It tracks the *holders*, which keep the partials that they computed, and the *owners*, which each merge one
//! partition of those partials and have not reported yet. [`crate::exchange`] describes the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{SchedulingContext, StageRun};
use crate::command::SchedulerCommand;
use crate::exchange::{ExchangeCommand, ExchangeEvent, ExchangeMessage, PartialHolders};
use crate::id::{FencingToken, Step, WorkerId};
use crate::placement::ShardLayout;
use crate::scheduling_note::SchedulingNoteKind;

/// A reduce-scatter step that is neither complete nor aborted.
#[derive(Debug, Clone)]
pub(super) struct ExchangeRun {
    step: Step,
    partitions: Vec<u32>,
    /// The shards whose accepted partials each worker holds.
    holders: ShardLayout,
    /// The reason why the step cannot be completed.
    failure: Option<String>,
    /// The fencing token of the owners, and the owner of each partition that has no result yet. It is `None` until
    /// owners are assigned.
    pending_owners: Option<(FencingToken, BTreeMap<u32, WorkerId>)>,
    /// Present until a partial has been accepted for every shard, if the owners were assigned at the start of the step.
    early_assignment: Option<EarlyAssignment>,
}

/// The leases that owners rely on when they are assigned at the start of a step.
#[derive(Debug, Clone)]
struct EarlyAssignment {
    token: FencingToken,
    leases: ShardLayout,
    /// The leaseholders that have computed their partials.
    responded: BTreeSet<WorkerId>,
    /// Whether an owner has failed or a leaseholder has left.
    has_failed: bool,
}

impl StageRun {
    /// Handles an event of a reduce-scatter step. Late and repeated events change nothing.
    pub fn handle_exchange(&mut self, step: Step, event: ExchangeEvent, cx: &mut SchedulingContext) {
        // If owners are assigned in this step: their token, the pending owners, and the fields that record a failure.
        let pending = self.exchange.as_mut().filter(|exchange| exchange.step == step).and_then(|exchange| {
            let (token, owners) = exchange.pending_owners.as_mut()?;
            Some((*token, owners, &mut exchange.failure, &mut exchange.early_assignment))
        });
        match (event, pending) {
            (ExchangeEvent::StepReady { partitions }, _) => {
                let was_in_progress = self.has_step_in_progress();
                self.begin_step(step, cx);
                if !was_in_progress && self.has_step_in_progress() {
                    self.exchange = Some(self.begin_exchange(step, partitions, cx));
                }
            }
            (ExchangeEvent::Reduced { worker, token, partition }, Some((expected_token, owners, ..)))
                if token == expected_token && owners.get(&partition) == Some(&worker) =>
            {
                owners.remove(&partition);
                self.send_exchange_command(step, ExchangeCommand::AcceptResult { partition }, cx);
            }
            // A failure under an early assignment does not abort the step: the partitions are assigned again once all
            // shards are covered.
            (ExchangeEvent::Failed { token, .. }, Some((expected_token, _, _, Some(early)))) if token == expected_token => {
                early.has_failed = true;
            }
            (ExchangeEvent::Failed { worker, token, message }, Some((expected_token, _, failure, None)))
                if token == expected_token =>
            {
                failure.get_or_insert(format!("worker {worker} could not reduce its partition: {message}"));
            }
            _ => {}
        }
    }

    /// Creates the state of a step that has just begun, and assigns its owners at once if nothing has changed since the last one.
    fn begin_exchange(&mut self, step: Step, partitions: Vec<u32>, cx: &mut SchedulingContext) -> ExchangeRun {
        let mut exchange = ExchangeRun {
            step,
            partitions,
            holders: ShardLayout::new(),
            failure: None,
            pending_owners: None,
            early_assignment: None,
        };
        let is_all_leased = self.step.as_ref().is_some_and(|run| run.unassigned_shards() == 0);
        if self.last_exchange_completed && is_all_leased && self.layout.keys().eq(&self.last_holders) {
            let (token, leases) = (self.layout_token, self.layout.clone());
            exchange.pending_owners = Some(self.assign_owners(step, &exchange.partitions, &leases, cx));
            exchange.early_assignment = Some(EarlyAssignment { token, leases, responded: BTreeSet::new(), has_failed: false });
        }
        exchange
    }

    /// Records that a worker has sent a partial, accepted or not. It then holds all partials of that lease.
    pub fn record_response(&mut self, worker: WorkerId, step: Step, token: FencingToken) {
        let early = self
            .exchange
            .as_mut()
            .filter(|exchange| exchange.step == step)
            .and_then(|exchange| exchange.early_assignment.as_mut());
        if let Some(early) = early.filter(|early| early.token == token) {
            early.responded.insert(worker);
        }
    }

    /// Records an accepted partial. Returns false if this is not a reduce-scatter step.
    pub fn record_holder(&mut self, worker: WorkerId, range: Range<u32>) -> bool {
        self.exchange.as_mut().map(|exchange| exchange.holders.entry(worker).or_default().push(range)).is_some()
    }

    /// Returns whether the current step still needs partials that this worker holds.
    pub fn needs_holder(&self, worker: WorkerId) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.failure.is_none() && exchange.holders.contains_key(&worker))
    }

    /// Records that a worker has left the stage, with any partials that it held.
    pub(super) fn record_holder_loss(&mut self, worker: WorkerId) {
        if let Some(early) = self.exchange.as_mut().and_then(|exchange| exchange.early_assignment.as_mut()) {
            early.has_failed |= early.leases.contains_key(&worker);
        }
        if let Some(exchange) = self.exchange.as_mut().filter(|exchange| exchange.holders.contains_key(&worker)) {
            let is_owner =
                exchange.pending_owners.as_ref().is_some_and(|(_, owners)| owners.values().any(|owner| *owner == worker));
            let circumstance = if is_owner { "before it reduced its partition" } else { "with partial results" };
            exchange.failure.get_or_insert(format!("worker {worker} left {circumstance}"));
        }
    }

    /// Once all shards are covered, assigns owners, completes the step or aborts it. Returns whether the step has
    /// ended.
    pub fn advance_exchange(&mut self, cx: &mut SchedulingContext) -> bool {
        // Even a failed step first covers all shards. The remaining workers have to read the lost worker's shards
        // anyway, and a shard that crashes workers can be identified only within one step.
        let is_covered = self.step.as_ref().is_some_and(|step| step.is_complete());
        let Some(mut exchange) = self.exchange.take_if(|_| is_covered) else { return false };
        let partitions_to_assign = match (exchange.early_assignment.take(), &exchange.pending_owners) {
            // The early assignment holds, because every leaseholder has responded and nothing has failed.
            (Some(early), _) if !early.has_failed && early.leases.keys().eq(&early.responded) => {
                exchange.holders = early.leases;
                None
            }
            // The early assignment does not hold, so the partitions without a result need new owners.
            (Some(_), Some((_, owners))) => Some(owners.keys().copied().collect()),
            // Owners are already assigned, and their results are pending.
            (None, Some(_)) => None,
            // No owners have been assigned yet.
            (_, None) => Some(exchange.partitions.clone()),
        };
        if let Some(partitions) = partitions_to_assign.filter(|_| exchange.failure.is_none()) {
            exchange.pending_owners = Some(self.assign_owners(exchange.step, &partitions, &exchange.holders, cx));
        }
        // The step is reduced once no partition is waiting for its owner.
        let (step, is_reduced) = (exchange.step, exchange.pending_owners.as_ref().is_some_and(|(_, owners)| owners.is_empty()));
        if is_reduced {
            cx.out.push(SchedulerCommand::CompleteStep { stage: self.stage.clone(), step });
        } else if let Some(failure) = exchange.failure {
            // Owners lose their caches whenever the set of holders changes, which is routine after a join or a drain.
            let has_moved = !self.last_holders.is_empty() && !exchange.holders.keys().eq(&self.last_holders);
            let kind = if has_moved { SchedulingNoteKind::Moved } else { SchedulingNoteKind::Retried };
            self.emit_note(kind, None, Vec::new(), format!("step {step} is computed again, because {failure}"), cx);
            self.send_exchange_command(step, ExchangeCommand::Abort, cx);
        } else {
            self.exchange = Some(exchange);
            return false;
        }
        (self.last_holders, self.last_exchange_completed) = (exchange.holders.into_keys().collect(), is_reduced);
        true
    }

    /// Gives every partition to a holder. The same holders get the same partitions, so that their caches serve the next step.
    /// A straggler whose shards were computed by others holds nothing, and so owns nothing.
    fn assign_owners(
        &mut self,
        step: Step,
        partitions: &[u32],
        holders: &ShardLayout,
        cx: &mut SchedulingContext,
    ) -> (FencingToken, BTreeMap<u32, WorkerId>) {
        let holders: PartialHolders = holders.iter().map(|(worker, ranges)| (*worker, ranges.clone())).collect();
        let (token, mut owners) = (self.issue_token(cx), BTreeMap::new());
        for &partition in partitions {
            // The stage's number spreads the first partitions of concurrent stages over different workers.
            let (worker, _) = holders[(partition as usize + self.stage.number as usize) % holders.len()];
            owners.insert(partition, worker);
            self.send_exchange_command(step, ExchangeCommand::Reduce { worker, token, partition, holders: holders.clone() }, cx);
        }
        (token, owners)
    }

    fn send_exchange_command(&self, step: Step, body: ExchangeCommand, cx: &mut SchedulingContext) {
        cx.out.push(SchedulerCommand::Exchange(ExchangeMessage { stage: self.stage.clone(), step, body }));
    }
}
