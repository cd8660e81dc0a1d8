//! The simulated stage aggregator. It owns the algorithm's state, merges accepted blocks along the reduction tree, and
//! updates the state when a step is complete.
//!
//! It mirrors the per-stage thread of the real coordinator, and processes its commands in order, each after a random
//! delay.

use sheaf_cluster_scheduler::StageId;

use super::event_queue::SimEvent;
use super::invariants::SimObservation;
use super::stage_state::{AggregatorCommand, AggregatorOutput};
use super::world::SimWorld;

impl SimWorld {
    /// Queues a command for a stage's aggregator.
    pub fn send_to_aggregator(&mut self, stage: &StageId, command: AggregatorCommand) {
        let (now, owner) = (self.now, self.term_owner());
        let pause = 20 + self.network.rng.below(400);
        let Some(entry) = self.coordinators[self.node].leader.as_mut().and_then(|leader| leader.stages.get_mut(stage)) else {
            return;
        };
        entry.aggregator.inbox.push_back(command);
        entry.aggregator.busy_until = entry.aggregator.busy_until.max(now) + pause;
        let event = SimEvent::AggregatorTurn { stage: stage.clone(), driver_id: entry.driver_id };
        self.queue.push(entry.aggregator.busy_until, owner, event);
    }

    /// Lets a stage's aggregator process its next command.
    pub fn run_aggregator(&mut self, stage: &StageId, driver_id: u64) {
        let mutation = self.mutation;
        let leader = self.coordinators[self.node].leader.as_mut();
        let Some(entry) = leader.and_then(|leader| leader.stages.get_mut(stage)).filter(|entry| entry.driver_id == driver_id)
        else {
            return;
        };
        let aggregator = &mut entry.aggregator;
        let (work, step) = (aggregator.spec, aggregator.step);
        let Some(command) = aggregator.inbox.pop_front() else { return };
        match &command {
            AggregatorCommand::Merge(block, _) => {
                self.checker.observe(self.node, &SimObservation::Merged { stage, step, range: block.range(work.leaf_count()) })
            }
            AggregatorCommand::Complete => {
                self.checker.observe(self.node, &SimObservation::StepTotaled { stage, step, shards: work.leaf_count() })
            }
            AggregatorCommand::EndLoop(output) => self.counts.steps += output.steps,
            AggregatorCommand::Begin => {}
        }
        if matches!(command, AggregatorCommand::Complete) {
            self.counts.steps += 1;
        }
        match aggregator.handle_command(command, mutation) {
            Ok(AggregatorOutput::Nothing) => {}
            Ok(AggregatorOutput::NextStep(message)) => {
                let (step, state) = match aggregator.serialize_state() {
                    Ok(state) => (aggregator.step, state),
                    Err(error) => return self.report_violation("learner", format!("{stage} step {step}: {error}")),
                };
                self.checker.observe(self.node, &SimObservation::StepInput { stage, work, step, message: &message });
                self.step_ready(stage, step, message, state);
            }
            Ok(AggregatorOutput::Done(result)) => {
                self.checker.observe(self.node, &SimObservation::StageResult { stage, work, result: &result });
                self.stage_done(stage, result);
            }
            Err(error) => self.report_violation("learner", format!("{stage} step {step}: {error}")),
        }
    }
}
