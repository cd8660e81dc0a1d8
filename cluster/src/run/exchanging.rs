//! The state of a reduce-scatter step: which workers hold partials, and which owners have not answered yet.
//! [`crate::exchange`] describes the protocol.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Context, StageRun};
use crate::command::Command;
use crate::exchange::{ExchangeCommand, ExchangeEvent, ExchangeMessage, PartialHolders};
use crate::id::{Step, Token, WorkerId};
use crate::note::What;

/// A reduce-scatter step that is neither complete nor aborted.
#[derive(Debug, Clone)]
pub(super) struct ExchangeRun {
    step: Step,
    partitions: Vec<u32>,
    holders: BTreeMap<WorkerId, Vec<Range<u32>>>,
    /// The reason why the step cannot be completed.
    failure: Option<String>,
    /// Once every shard is covered: the token of the owners, and the owner of each partition without a result.
    pending: Option<(Token, BTreeMap<u32, WorkerId>)>,
}

impl StageRun {
    /// Handles an event of a reduce-scatter step. Late and repeated events change nothing.
    pub fn handle_exchange(&mut self, step: Step, event: ExchangeEvent, cx: &mut Context) {
        let pending = self.exchange.as_mut().filter(|exchange| exchange.step == step).and_then(|exchange| {
            let (token, owners) = exchange.pending.as_mut()?;
            Some((*token, owners, &mut exchange.failure))
        });
        match (event, pending) {
            (ExchangeEvent::StepReady { partitions }, _) => {
                let was_under_way = self.is_under_way();
                self.begin(step, cx);
                if !was_under_way && self.is_under_way() {
                    self.exchange =
                        Some(ExchangeRun { step, partitions, holders: BTreeMap::new(), failure: None, pending: None });
                }
            }
            (ExchangeEvent::Reduced { worker, token, partition }, Some((expected, owners, _)))
                if token == expected && owners.get(&partition) == Some(&worker) =>
            {
                owners.remove(&partition);
                self.command_exchange(step, ExchangeCommand::AcceptResult { partition }, cx);
            }
            (ExchangeEvent::Failed { worker, token, message }, Some((expected, _, failure))) if token == expected => {
                failure.get_or_insert(format!("worker {worker} could not reduce its partition: {message}"));
            }
            _ => {}
        }
    }

    /// Records an accepted partial. Returns false if this is no reduce-scatter step.
    pub fn record_holder(&mut self, worker: WorkerId, range: Range<u32>) -> bool {
        self.exchange.as_mut().map(|exchange| exchange.holders.entry(worker).or_default().push(range)).is_some()
    }

    /// Returns whether the current step still needs partials that this worker holds.
    pub fn needs_holder(&self, worker: WorkerId) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.failure.is_none() && exchange.holders.contains_key(&worker))
    }

    /// Records that a worker has left the stage, with any partials that it held.
    pub(super) fn lose_holder(&mut self, worker: WorkerId) {
        if let Some(exchange) = self.exchange.as_mut().filter(|exchange| exchange.holders.contains_key(&worker)) {
            let is_owner = exchange.pending.as_ref().is_some_and(|(_, owners)| owners.values().any(|owner| *owner == worker));
            let when = if is_owner { "before it reduced its partition" } else { "with partial results" };
            exchange.failure.get_or_insert(format!("worker {worker} left {when}"));
        }
    }

    /// Assigns owners, completes the step or aborts it, when its time has come. Returns whether the step has ended.
    pub fn advance_exchange(&mut self, cx: &mut Context) -> bool {
        // Even a failed step first covers all shards. The survivors have to read the lost worker's shards anyway, and a shard
        // that kills workers is identified only within one step.
        let is_covered = self.step.as_ref().is_some_and(|step| step.is_complete());
        let Some(mut exchange) = self.exchange.take_if(|_| is_covered) else { return false };
        if exchange.failure.is_none() && exchange.pending.is_none() {
            exchange.pending = Some(self.assign_owners(&exchange, cx));
        }
        let (step, is_reduced) = (exchange.step, exchange.pending.as_ref().is_some_and(|(_, owners)| owners.is_empty()));
        if is_reduced {
            cx.out.push(Command::CompleteStep { stage: self.stage.clone(), step });
        } else if let Some(failure) = exchange.failure {
            // Owners lose their caches whenever the set of holders changes, which is routine after a join or a drain.
            let has_moved = !self.last_holders.is_empty() && !exchange.holders.keys().eq(&self.last_holders);
            let what = if has_moved { What::Moved } else { What::Retried };
            self.note(what, None, Vec::new(), format!("step {step} is computed again, because {failure}"), cx);
            self.command_exchange(step, ExchangeCommand::Abort, cx);
        } else {
            self.exchange = Some(exchange);
            return false;
        }
        self.last_holders = exchange.holders.into_keys().collect();
        true
    }

    /// Gives every partition to a holder. The same holders get the same partitions, so that their caches serve the next step.
    /// A straggler whose shards were computed by others holds nothing, and so owns nothing.
    fn assign_owners(&mut self, exchange: &ExchangeRun, cx: &mut Context) -> (Token, BTreeMap<u32, WorkerId>) {
        let holders: PartialHolders = exchange.holders.iter().map(|(worker, ranges)| (*worker, ranges.clone())).collect();
        let (token, mut owners) = (self.mint(cx), BTreeMap::new());
        for &partition in &exchange.partitions {
            // The stage's number spreads the first partitions of concurrent stages over different workers.
            let (worker, _) = holders[(partition as usize + self.stage.number as usize) % holders.len()];
            owners.insert(partition, worker);
            self.command_exchange(
                exchange.step,
                ExchangeCommand::Reduce { worker, token, partition, holders: holders.clone() },
                cx,
            );
        }
        (token, owners)
    }

    fn command_exchange(&self, step: Step, body: ExchangeCommand, cx: &mut Context) {
        cx.out.push(Command::Exchange(ExchangeMessage { stage: self.stage.clone(), step, body }));
    }
}
