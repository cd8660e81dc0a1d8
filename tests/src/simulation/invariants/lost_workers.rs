//! Invariant: no command is sent to a worker that has been declared lost.

use sheaf_cluster_scheduler::SchedulerCommand;

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct LostWorkers;

impl SimInvariant for LostWorkers {
    fn name(&self) -> &'static str {
        "lost workers"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        let SimObservation::Command { command, .. } = observation else { return Ok(()) };
        let recipient = match command {
            SchedulerCommand::OpenStage { worker, .. }
            | SchedulerCommand::Compute { worker, .. }
            | SchedulerCommand::CloseStage { worker, .. }
            | SchedulerCommand::Reject { worker, .. }
            | SchedulerCommand::Disconnect { worker, .. }
            | SchedulerCommand::DrainDone { worker } => *worker,
            _ => return Ok(()),
        };
        if reference.leases().alive.contains(&recipient) {
            Ok(())
        } else {
            Err(format!("worker {recipient} is lost but was sent {command:?}"))
        }
    }
}
