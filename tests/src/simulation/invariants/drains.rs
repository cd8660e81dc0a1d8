//! Drain invariant: a draining worker gets no new leases, and is released only when it has no unfinished shards.

use sheaf_cluster_scheduler::SchedulerCommand;
use sheaf_cluster_scheduler::exchange::ExchangeMessage;
use sheaf_cluster_scheduler::step_loop::StepLoopCommand;

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct GracefulDrain;

impl SimInvariant for GracefulDrain {
    fn name(&self) -> &'static str {
        "drains"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        let SimObservation::Command { command, .. } = observation else { return Ok(()) };
        let leases = reference.leases();
        match command {
            SchedulerCommand::OpenStage { worker, .. } | SchedulerCommand::Compute { worker, .. }
                if leases.draining.contains(worker) =>
            {
                Err(format!("worker {worker} is draining but was sent {command:?}"))
            }
            SchedulerCommand::StepLoop(ExchangeMessage { body: StepLoopCommand::Start { members, .. }, .. })
                if members.iter().any(|(worker, _)| leases.draining.contains(worker)) =>
            {
                Err(format!("a draining worker was sent {command:?}"))
            }
            SchedulerCommand::DrainDone { worker } if !leases.draining.contains(worker) => {
                Err(format!("worker {worker} was released although it was not draining"))
            }
            SchedulerCommand::DrainDone { worker } if leases.unfinished_shard_count(*worker) > 0 => {
                Err(format!("worker {worker} was released with {} unfinished shards", leases.unfinished_shard_count(*worker)))
            }
            _ => Ok(()),
        }
    }
}
