//! Partial result handling: accepts or rejects partials from workers, and drives reduce-scatter steps.

use std::ops::Range;

use super::{Engine, Sender, context};
use crate::command::Command;
use crate::coverage::Block;
use crate::durable::FailKind;
use crate::exchange::{ExchangeEvent, ExchangeMessage};
use crate::id::Step;
use crate::lease::{Refusal, StepRun, Verdict};
use crate::run::Context;

/// The shards that a partial covers.
pub(super) enum PartialShards {
    /// A node of the reduction tree.
    Block(Block),
    /// Any range, for an integer sum.
    Sum(Range<u32>),
}

impl Engine {
    /// Accepts or rejects a partial, and completes the step once all shards are covered.
    pub(super) fn judge_partial(&mut self, from: Sender, step: Step, shards: PartialShards, digest: u64, out: &mut Vec<Command>) {
        let Sender { worker, stage, token } = from;
        if !self.workers.touch(worker, self.now) {
            return;
        }
        let Some(run) = self.stages.get_mut(&stage) else { return };
        run.record_answer(worker, step, token);
        let (term, range) = match &shards {
            PartialShards::Block(block) => (self.tokens.term(), block.range(run.shards())),
            PartialShards::Sum(range) => (self.tokens.term(), range.clone()),
        };
        let verdict = match (run.step.as_mut(), &shards) {
            (None, _) => Verdict::Refuse(Refusal::NoStep),
            (Some(now), _) if now.step != step => Verdict::Refuse(Refusal::OtherStep { current: now.step }),
            (Some(now), PartialShards::Block(block)) => now.judge((worker, token), term, *block, digest, self.now),
            (Some(now), PartialShards::Sum(_)) => now.judge_range((worker, token), term, range.clone(), digest, self.now),
        };
        let refuse = |refusal: Refusal| {
            let (stage, reason) = (stage.clone(), refusal.to_string());
            match &shards {
                PartialShards::Block(block) => Command::Refuse { worker, stage, step, block: *block, reason },
                PartialShards::Sum(range) => Command::RefuseSum { worker, stage, step, range: range.clone(), reason },
            }
        };
        match verdict {
            Verdict::Accept => {
                let is_held = run.record_holder(worker, range.clone());
                out.push(match shards {
                    PartialShards::Block(block) => Command::Accept { stage: stage.clone(), step, block },
                    PartialShards::Sum(_) => Command::AcceptSum { stage: stage.clone(), step, range },
                });
                if run.step.as_ref().is_some_and(StepRun::is_complete) {
                    let judged = run.finished(context!(self, &mut *out));
                    if !is_held {
                        out.push(Command::CompleteStep { stage: stage.clone(), step });
                    }
                    self.judge(&stage, judged, out);
                }
                if !self.workers.draining().is_empty() {
                    self.finish_drains(out);
                }
            }
            Verdict::Refuse(refusal) => out.push(refuse(refusal)),
            Verdict::Tangled(missing) => {
                out.push(refuse(Refusal::Covered));
                run.again(missing, None, context!(self, &mut *out));
                self.finish_drains(out);
            }
            Verdict::Nondeterministic(shards) => {
                let message = format!(
                    "nondeterministic partial: shards {}..{} of {} step {step} produced two different results, the second on worker {worker}",
                    shards.start,
                    shards.end,
                    run.name()
                );
                self.fail(&stage.job, FailKind::Internal, message, out);
            }
        }
    }

    pub(super) fn handle_exchange(&mut self, message: ExchangeMessage<ExchangeEvent>, out: &mut Vec<Command>) {
        if let ExchangeEvent::Reduced { worker, .. } | ExchangeEvent::Failed { worker, .. } = &message.body
            && !self.workers.touch(*worker, self.now)
        {
            return;
        }
        if let Some(run) = self.stages.get_mut(&message.stage) {
            run.handle_exchange(message.step, message.body, context!(self, out));
        }
    }

    /// Advances every reduce-scatter step after an event, and releases the draining workers that are no longer needed.
    pub(super) fn advance_exchanges(&mut self, out: &mut Vec<Command>) {
        let mut has_ended = false;
        for run in self.stages.values_mut() {
            has_ended |= run.advance_exchange(context!(self, &mut *out));
        }
        if has_ended {
            self.finish_drains(out);
        }
    }
}
