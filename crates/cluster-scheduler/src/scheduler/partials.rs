//! Partial result handling: accepts or rejects the partial results (partials) that workers compute for their shards.
//!
//! It also drives reduce-scatter steps, called *exchanges* in the code, in which workers hold their partials and merge
//! them among themselves. See [`crate::exchange`]. Step loops, in which workers run many steps under one lease, are
//! driven in the same way.

use std::ops::Range;

use super::{ReportSource, SchedulerStateMachine, context};
use crate::command::SchedulerCommand;
use crate::coverage::ShardBlock;
use crate::exchange::{ExchangeEvent, ExchangeMessage};
use crate::id::Step;
use crate::lease::{PartialVerdict, RejectionReason, StepRun};
use crate::replicated_state::FailKind;
use crate::stage_run::SchedulingContext;
use crate::step_loop::StepLoopEvent;

/// The shards that a partial covers.
pub(super) enum PartialShards {
    /// A subtree of the fixed tree along which floating-point partials are merged.
    Block(ShardBlock),
    /// Any range of shards. Integer partials can be summed in any order.
    Sum(Range<u32>),
}

impl SchedulerStateMachine {
    /// Accepts or rejects a partial, and completes the step once all shards are covered.
    pub(super) fn handle_partial(
        &mut self,
        source: ReportSource,
        step: Step,
        shards: PartialShards,
        digest: u64,
        out: &mut Vec<SchedulerCommand>,
    ) {
        let ReportSource { worker, stage, token } = source;
        if !self.workers.record_activity(worker, self.now) {
            return;
        }
        let Some(run) = self.stages.get_mut(&stage) else { return };
        run.record_response(worker, step, token);
        let (term, range) = match &shards {
            PartialShards::Block(block) => (self.tokens.term(), block.range(run.shards())),
            PartialShards::Sum(range) => (self.tokens.term(), range.clone()),
        };
        let verdict = match (run.step.as_mut(), &shards) {
            (None, _) => PartialVerdict::Reject(RejectionReason::NoStep),
            (Some(step_run), _) if step_run.step != step => {
                PartialVerdict::Reject(RejectionReason::OtherStep { current: step_run.step })
            }
            (Some(step_run), PartialShards::Block(block)) => {
                step_run.submit_block((worker, token), term, *block, digest, self.now)
            }
            (Some(step_run), PartialShards::Sum(_)) => {
                step_run.submit_range((worker, token), term, range.clone(), digest, self.now)
            }
        };
        let reject = |rejection: RejectionReason| {
            let (stage, reason) = (stage.clone(), rejection.to_string());
            match &shards {
                PartialShards::Block(block) => SchedulerCommand::Reject { worker, stage, step, block: *block, reason },
                PartialShards::Sum(range) => SchedulerCommand::RejectSum { worker, stage, step, range: range.clone(), reason },
            }
        };
        match verdict {
            PartialVerdict::Accept => {
                let is_held_by_worker = run.record_holder(worker, range.clone());
                out.push(match shards {
                    PartialShards::Block(block) => SchedulerCommand::Accept { stage: stage.clone(), step, block },
                    PartialShards::Sum(_) => SchedulerCommand::AcceptSum { stage: stage.clone(), step, range },
                });
                if run.step.as_ref().is_some_and(StepRun::is_complete) {
                    let throughput_verdicts = run.record_step_timings(context!(self, &mut *out));
                    // A reduce-scatter step, whose partials stay on the workers, completes only after its partitions
                    // are reduced.
                    if !is_held_by_worker {
                        out.push(SchedulerCommand::CompleteStep { stage: stage.clone(), step });
                    }
                    self.apply_throughput_verdicts(&stage, throughput_verdicts, out);
                }
                if !self.workers.draining().is_empty() {
                    self.finish_drains(out);
                }
            }
            PartialVerdict::Reject(rejection) => out.push(reject(rejection)),
            PartialVerdict::PartlyCovered(missing) => {
                out.push(reject(RejectionReason::Covered));
                run.reassign(missing, None, context!(self, &mut *out));
                self.finish_drains(out);
            }
            PartialVerdict::Nondeterministic(_) if !run.is_deterministic => out.push(reject(RejectionReason::Repeated)),
            PartialVerdict::Nondeterministic(shards) => {
                let message = format!(
                    "nondeterministic partial: shards {}..{} of {} step {step} produced two different results, the second \
                     on worker {worker}",
                    shards.start,
                    shards.end,
                    run.name()
                );
                self.fail_job(&stage.job, FailKind::Internal, message, out);
            }
        }
    }

    /// Passes a reduce-scatter event to its stage. Events from unknown workers are ignored.
    pub(super) fn handle_exchange(&mut self, message: ExchangeMessage<ExchangeEvent>, out: &mut Vec<SchedulerCommand>) {
        if let ExchangeEvent::Reduced { worker, .. } | ExchangeEvent::Failed { worker, .. } = &message.body
            && !self.workers.record_activity(*worker, self.now)
        {
            return;
        }
        if let Some(run) = self.stages.get_mut(&message.stage) {
            run.handle_exchange(message.step, message.body, context!(self, out));
        }
    }

    /// Passes the event of a step loop to its stage. Events from unknown workers are ignored.
    pub(super) fn handle_step_loop(&mut self, message: ExchangeMessage<StepLoopEvent>, out: &mut Vec<SchedulerCommand>) {
        if let StepLoopEvent::Progress { worker, .. } | StepLoopEvent::Failed { worker, .. } = &message.body
            && !self.workers.record_activity(*worker, self.now)
        {
            return;
        }
        if let Some(run) = self.stages.get_mut(&message.stage) {
            run.handle_step_loop(message.step, message.body, context!(self, out));
        }
    }

    /// Advances every reduce-scatter step and step loop after an event, and releases the draining workers that are no
    /// longer needed.
    pub(super) fn advance_exchanges(&mut self, out: &mut Vec<SchedulerCommand>) {
        let mut any_exchange_ended = false;
        let mut ended_loops = Vec::new();
        for (stage, run) in &mut self.stages {
            any_exchange_ended |= run.advance_exchange(context!(self, &mut *out));
            ended_loops.extend(run.advance_step_loop(context!(self, &mut *out)).map(|verdicts| (stage.clone(), verdicts)));
        }
        for (stage, verdicts) in ended_loops {
            self.apply_throughput_verdicts(&stage, verdicts, out);
            any_exchange_ended = true;
        }
        if any_exchange_ended {
            self.finish_drains(out);
        }
    }
}
