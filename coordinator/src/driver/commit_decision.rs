//! Commit decisions: the Raft log orders a job's externally visible changes against its cancellation.
//!
//! Before a driver publishes a model, moves an alias or commits an output, it logs the decision to do so. The log
//! rejects the decision if the job's cancellation came first, and a deposed leader cannot log anything. Once the
//! decision is logged, the commit is completed, by the next leader if necessary: stop commands wait until the job
//! begins other work. A late write of a deposed leader can therefore only repeat a step that the job takes anyway.

use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, LogEntryReply};
use sheaf_errors::ExecutionError;
use tokio::sync::{oneshot, watch};

use super::JobDriver;
use crate::clock::now;
use crate::crash;
use crate::event_loop::{DriverStopReason, LoopInput};

/// Holds back a driver's stop command while the driver completes a commit. Clones share the state.
#[derive(Debug, Clone)]
pub(super) struct StopGate(watch::Sender<bool>);

impl StopGate {
    /// Creates a gate, which is closed if a previous leader left a commit to complete.
    pub(super) fn new(is_committing: bool) -> Self {
        Self(watch::Sender::new(!is_committing))
    }

    pub(super) fn open(&self) {
        self.0.send_replace(true);
    }

    fn close(&self) {
        self.0.send_replace(false);
    }

    /// Returns the stop command once it has arrived and the gate is open, or `None` if no command can arrive any more.
    pub(super) async fn wait_for_stop(&self, command: oneshot::Receiver<DriverStopReason>) -> Option<DriverStopReason> {
        let reason = command.await.ok()?;
        self.0.subscribe().wait_for(|is_open| *is_open).await.is_ok().then_some(reason)
    }
}

impl JobDriver {
    /// Returns the document of the current phase's commit decision, if a previous leader logged one.
    pub(super) fn decided_document(&self) -> Option<&String> {
        let decision = self.commit_decision.as_ref()?;
        let is_current = decision.phase == self.phase_number || self.journal.was_abandoned_in(decision.phase, &self.phase_name());
        decision.document.as_ref().filter(|_| is_current)
    }

    /// Logs the decision to commit the current phase, with a document that another leader needs to complete the commit.
    ///
    /// If the job was cancelled first, this does not return, and the driver is stopped.
    pub(super) async fn decide_commit(&self, document: Option<String>) -> Result<(), ExecutionError> {
        // Close the gate first, because the entry may be logged even if this future is dropped.
        self.stop_gate.close();
        let entry = ClusterLogEntry::CommitDecided { job: self.job.clone(), phase: self.phase_number, document, now: now() };
        let LogEntryReply::Rejected(reason) = self.context.try_propose(entry).await? else {
            crash::crash_point("after-decision");
            return Ok(());
        };
        if !self.context.read(|jobs| jobs.0.jobs.get(&self.job).is_some_and(|record| record.cancel_requested)).await? {
            return Err(ExecutionError::internal(format!("the log rejected a commit: {reason}")));
        }
        self.stop_gate.open();
        self.context.events.send(LoopInput::Event(SchedulerEvent::CancelRequested { job: self.job.clone() }));
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_stop_command_waits_while_the_gate_is_closed() {
        let (gate, (stop, command)) = (StopGate::new(/* is_committing */ false), oneshot::channel());
        let mut stopped = Box::pin(gate.wait_for_stop(command));
        assert!((&mut stopped).now_or_never().is_none());
        gate.close();
        assert!(stop.send(DriverStopReason::Cancel).is_ok());
        assert!((&mut stopped).now_or_never().is_none());
        gate.open();
        assert!(matches!(stopped.now_or_never(), Some(Some(DriverStopReason::Cancel))));
    }
}
