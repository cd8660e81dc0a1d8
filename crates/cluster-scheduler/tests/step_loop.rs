//! The scheduler's decisions about step loops: when one may start, and how stragglers, drains and joins end it.

#![expect(clippy::unwrap_used, reason = "tests")]

use sheaf_cluster_scheduler::exchange::ExchangeMessage;
use sheaf_cluster_scheduler::step_loop::{StepLoopCommand, StepLoopEvent};
use sheaf_cluster_scheduler::{
    FencingToken, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions, StageId, StagePlan, Step,
    Term, WorkerId,
};

/// A stage on two workers that has completed its first step.
struct Fixture {
    scheduler: SchedulerStateMachine,
    stage: StageId,
    step: Step,
    token: FencingToken,
    now: u64,
}

impl Fixture {
    fn new() -> Self {
        let scheduler = SchedulerStateMachine::new(SchedulingOptions::default(), Term(1));
        let stage = StageId { job: "job".into(), number: 0 };
        let mut this = Self { scheduler, stage: stage.clone(), step: Step(0), token: FencingToken::default(), now: 0 };
        for worker in [1, 2].map(WorkerId) {
            this.handle(SchedulerEvent::WorkerJoined { worker, threads: 1 });
        }
        let (job, namespace) = (stage.job.clone(), "default".to_owned());
        this.handle(SchedulerEvent::JobQueued { job, namespace, priority: 0, deadline: None, submitted: Millis(0) });
        this.handle(SchedulerEvent::StageOpened { stage: stage.clone(), plan: StagePlan::tasks(8) });
        assert_eq!(this.count_loop_workers(), 0, "no worker has loaded its shards");
        for command in this.handle(SchedulerEvent::StepReady { stage, step: Step(0) }) {
            if let SchedulerCommand::Compute { worker, stage, step, token, mut ranges } = command {
                this.handle(SchedulerEvent::SumArrived { worker, stage, step, token, range: ranges.pop().unwrap(), digest: 1 });
            }
        }
        this
    }

    fn handle(&mut self, event: SchedulerEvent) -> Vec<SchedulerCommand> {
        self.scheduler.handle(event, Millis(self.now))
    }

    fn send(&mut self, body: StepLoopEvent) -> Vec<SchedulerCommand> {
        self.handle(SchedulerEvent::StepLoop(ExchangeMessage { stage: self.stage.clone(), step: self.step, body }))
    }

    fn count_loop_workers(&self) -> usize {
        self.scheduler.count_loop_workers(&self.stage)
    }

    /// Begins a loop. Returns whether it continues the previous one, or `None` if it is refused.
    fn begin(&mut self) -> Option<bool> {
        self.step = self.step.next();
        let commands = self.send(StepLoopEvent::Ready { workers: 2, duration: Millis(2_500) });
        let Some(StepLoopCommand::Start { token, continues, .. }) = find_loop_command(&commands) else { return None };
        self.token = token;
        Some(continues)
    }

    fn report(&mut self, worker: u64, busy: u64, is_finished: bool) -> Vec<SchedulerCommand> {
        self.send(StepLoopEvent::Progress { worker: WorkerId(worker), token: self.token, busy: Millis(busy), is_finished })
    }

    /// Finishes the loop with these busy times.
    fn finish(&mut self, busy: [u64; 2]) -> Vec<SchedulerCommand> {
        assert_eq!(self.report(1, busy[0], true), [], "the other member still reads this one's results");
        let commands = self.report(2, busy[1], true);
        assert_eq!(find_loop_command(&commands), Some(StepLoopCommand::Complete));
        commands
    }
}

fn find_loop_command(commands: &[SchedulerCommand]) -> Option<StepLoopCommand> {
    commands.iter().find_map(|command| match command {
        SchedulerCommand::StepLoop(message) => Some(message.body.clone()),
        _ => None,
    })
}

#[test]
fn members_keep_their_state_only_after_a_completed_loop() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.begin(), Some(false));
    fixture.finish([2_000, 2_000]);
    assert_eq!(fixture.begin(), Some(true));
    let stale = StepLoopEvent::Failed { worker: WorkerId(2), token: FencingToken::default(), message: String::new() };
    assert_eq!(fixture.send(stale), []);
    let commands = fixture.send(StepLoopEvent::Failed { worker: WorkerId(2), token: fixture.token, message: String::new() });
    assert_eq!(find_loop_command(&commands), Some(StepLoopCommand::Abort));
    assert_eq!(fixture.begin(), Some(false));
}

#[test]
fn a_silent_member_or_a_stuck_loop_is_aborted() {
    for (reporting, aborted_at) in [(&[1][..], 2_100), (&[1, 2], 10_100)] {
        let mut fixture = Fixture::new();
        fixture.begin().unwrap();
        while find_loop_command(&fixture.handle(SchedulerEvent::Tick)) != Some(StepLoopCommand::Abort) {
            assert!(fixture.now < aborted_at);
            fixture.now += 100;
            reporting.iter().for_each(|worker| drop(fixture.report(*worker, 0, false)));
        }
        assert_eq!(fixture.now, aborted_at);
    }
}

#[test]
fn a_draining_member_is_released_when_its_loop_ends() {
    let mut fixture = Fixture::new();
    fixture.begin().unwrap();
    let released = SchedulerCommand::DrainDone { worker: WorkerId(1) };
    assert!(!fixture.handle(SchedulerEvent::DrainRequested { worker: WorkerId(1) }).contains(&released));
    assert!(fixture.finish([2_000, 2_000]).contains(&released));
    assert_eq!(fixture.begin(), None);
}

#[test]
fn a_slow_member_causes_a_new_layout() {
    let mut fixture = Fixture::new();
    let mut loops = 0;
    while fixture.count_loop_workers() == 2 {
        loops += 1;
        assert!(loops <= 3, "the slow worker keeps its share");
        fixture.begin().unwrap();
        fixture.finish([500, 2_400]);
    }
    let throughputs: Vec<u32> = fixture.scheduler.workers().iter().map(|worker| worker.relative_throughput).collect();
    assert!(throughputs[1] < throughputs[0], "{throughputs:?}");
}
