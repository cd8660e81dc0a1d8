//! The handle to a stage's aggregator thread, the commands that the event loop sends through it, and the output that
//! the thread reports. [`crate::driver::stage_aggregator`] implements the thread.

use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use sheaf_learn_core::program::reduce_scatter::ExchangeResources;
use sheaf_proto::v1::LoopStatus;

/// The output of a stage.
#[derive(Debug, Clone)]
pub enum StageOutput {
    /// The result of a distributed algorithm, as JSON.
    Value(serde_json::Value),
    /// The merged outputs of one-off tasks.
    Outputs(Vec<u8>),
}

/// A handle to a stage's aggregator thread. The thread ends when the last handle is dropped.
#[derive(Debug, Clone)]
pub struct StageAggregator {
    commands: mpsc::Sender<AggregatorCommand>,
}

/// The ways in which the workers could run the next step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepOffer {
    /// The workers that are available for a reduce-scatter.
    pub exchange: ExchangeResources,
    /// The number of workers that could run a step loop, which is 0 if none is possible.
    pub loop_workers: usize,
    /// The time for which a loop may run.
    pub loop_duration: Duration,
}

/// The result of a step loop, in which workers run many steps under one lease.
#[derive(Debug)]
pub(crate) struct LoopResult {
    /// The algorithm's serialized state.
    pub state: Bytes,
    /// The number of steps that the loop has completed.
    pub steps: u64,
    /// The reason why it has ended.
    pub status: LoopStatus,
}

/// A command to a stage's aggregator thread.
pub(crate) enum AggregatorCommand {
    /// The event loop has registered the stage, so the first step may be announced.
    Begin(StepOffer),
    /// Merges the accepted partial of a range of shards.
    Merge(Range<u32>, Option<Bytes>),
    /// Stores the accepted result of one partition of a reduce-scatter step.
    Gather(u32, Bytes),
    /// Every partial or result of the step has arrived.
    Complete(StepOffer),
    /// The reduce-scatter step was aborted and must be run again.
    Repeat(StepOffer),
    /// A step loop has ended. It has no result if it was aborted.
    EndLoop(Option<LoopResult>, StepOffer),
    /// The log points to a checkpoint with this state, so the stage never resumes from an earlier one.
    Checkpointed(Arc<Vec<u8>>),
}

impl StageAggregator {
    /// Creates a handle, and the queue from which the thread receives its commands.
    pub(crate) fn channel() -> (Self, mpsc::Receiver<AggregatorCommand>) {
        let (commands, inbox) = mpsc::channel();
        (Self { commands }, inbox)
    }

    pub(crate) fn send(&self, command: AggregatorCommand) {
        // If the thread has ended, it has already reported its result to the event loop.
        let _ = self.commands.send(command);
    }
}
