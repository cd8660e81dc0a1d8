//! The scheduler state machine under test, wrapped so that a mutation can tamper with its commands.

use std::ops::Range;

use sheaf_cluster_scheduler::{
    FencingToken, JobId, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, StageId, Step, WorkerId,
};

use super::mutation::SimMutation;

/// The production scheduler, with an optional injected bug.
#[derive(Debug)]
pub(super) struct SchedulerUnderTest {
    pub engine: SchedulerStateMachine,
    mutation: Option<SimMutation>,
    /// The lost workers and, below, the draining ones. Some mutations treat them as if they were still active.
    lost: Vec<WorkerId>,
    draining: Vec<WorkerId>,
    last_assignment: Option<RecordedAssignment>,
}

/// A copy of a `RecordedAssignment` command, which a mutation may issue again.
#[derive(Debug, Clone)]
struct RecordedAssignment {
    stage: StageId,
    step: Step,
    token: FencingToken,
    ranges: Vec<Range<u32>>,
}

impl SchedulerUnderTest {
    pub fn new(engine: SchedulerStateMachine, mutation: Option<SimMutation>) -> Self {
        Self { engine, mutation, lost: Vec::new(), draining: Vec::new(), last_assignment: None }
    }

    pub fn handle(&mut self, event: SchedulerEvent, now: Millis) -> Vec<SchedulerCommand> {
        let Some(mutation) = self.mutation else { return self.engine.handle(event, now) };
        let commands = self.engine.handle(event.clone(), now);
        self.record(&event, &commands);
        self.mutate(mutation, &event, commands)
    }

    fn record(&mut self, event: &SchedulerEvent, commands: &[SchedulerCommand]) {
        match event {
            SchedulerEvent::WorkerLost { worker, .. } => self.lost.push(*worker),
            SchedulerEvent::DrainRequested { worker } => self.draining.push(*worker),
            _ => {}
        }
        for command in commands {
            if let SchedulerCommand::Compute { stage, step, token, ranges, .. } = command {
                self.last_assignment =
                    Some(RecordedAssignment { stage: stage.clone(), step: *step, token: *token, ranges: ranges.clone() });
            }
        }
    }

    fn mutate(
        &mut self,
        mutation: SimMutation,
        event: &SchedulerEvent,
        mut commands: Vec<SchedulerCommand>,
    ) -> Vec<SchedulerCommand> {
        match mutation {
            SimMutation::AcceptDuplicateBlocks => accept_rejected_blocks(event, commands, |reason| {
                reason.contains("is a duplicate") || reason.contains("are already covered")
            }),
            SimMutation::AcceptStaleTokens => accept_rejected_blocks(event, commands, |reason| {
                reason.contains("holds no lease") || reason.contains("the current term is") || reason.contains("the stage is at")
            }),
            SimMutation::SkipReassignment if matches!(event, SchedulerEvent::WorkerLost { .. } | SchedulerEvent::Tick) => {
                commands.retain(|command| !matches!(command, SchedulerCommand::Compute { .. }));
                commands
            }
            SimMutation::LeaseToDrainingWorkers => {
                if let Some(draining_worker) = self.draining.pop() {
                    let redirect = |command: &mut SchedulerCommand| match command {
                        SchedulerCommand::Compute { worker, .. } if *worker != draining_worker => {
                            *worker = draining_worker;
                            true
                        }
                        _ => false,
                    };
                    if !commands.iter_mut().any(redirect) {
                        self.draining.push(draining_worker);
                    }
                }
                commands
            }
            SimMutation::FinishDrainEarly => {
                if let SchedulerEvent::DrainRequested { worker } = event
                    && !commands.iter().any(|command| matches!(command, SchedulerCommand::DrainDone { .. }))
                {
                    commands.push(SchedulerCommand::DrainDone { worker: *worker });
                }
                commands
            }
            SimMutation::CommandLostWorkers => {
                if let SchedulerEvent::StageClosed { stage } = event
                    && let Some(worker) = self.lost.pop()
                {
                    commands.push(SchedulerCommand::CloseStage { worker, stage: stage.clone() });
                }
                commands
            }
            SimMutation::AssignTwice => {
                if let SchedulerEvent::Prepared { worker, .. } = event
                    && let Some(last) = self.last_assignment.take()
                {
                    let RecordedAssignment { stage, step, token, ranges } = last;
                    commands.push(SchedulerCommand::Compute { worker: *worker, stage, step, token, ranges });
                }
                commands
            }
            SimMutation::FailWrongJob => {
                for command in &mut commands {
                    if let SchedulerCommand::FailJob { job, .. } = command
                        && let Some(other) = self.engine.running_jobs().into_iter().find(|other: &JobId| other != job)
                    {
                        *job = other;
                    }
                }
                commands
            }
            SimMutation::FragmentAssignments => commands.into_iter().flat_map(split_assignment).collect(),
            _ => commands,
        }
    }
}

/// Accepts the blocks that the scheduler rejected with a reason for which `matches_reason` is true.
fn accept_rejected_blocks(
    event: &SchedulerEvent,
    commands: Vec<SchedulerCommand>,
    reason: impl Fn(&str) -> bool,
) -> Vec<SchedulerCommand> {
    let SchedulerEvent::BlockArrived { stage, step, block, .. } = event else { return commands };
    let accept = |command: SchedulerCommand| match command {
        SchedulerCommand::Reject { reason: why, .. } if reason(&why) => {
            SchedulerCommand::Accept { stage: stage.clone(), step: *step, block: *block }
        }
        command => command,
    };
    commands.into_iter().map(accept).collect()
}

/// Splits an assignment into one assignment per shard.
fn split_assignment(command: SchedulerCommand) -> Vec<SchedulerCommand> {
    match command {
        SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
            let one = |shard: u32| SchedulerCommand::Compute {
                worker,
                stage: stage.clone(),
                step,
                token,
                ranges: std::iter::once(shard..shard + 1).collect(),
            };
            ranges.into_iter().flatten().map(one).collect()
        }
        command => vec![command],
    }
}
