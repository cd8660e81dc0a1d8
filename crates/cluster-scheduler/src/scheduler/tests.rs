//! Scheduler state machine tests. Each test is a script of events and the commands that they should produce, formatted
//! as lines.

#![expect(clippy::unwrap_used, clippy::single_range_in_vec_init, reason = "tests; lists of ranges are meant")]

mod capabilities;
mod faults;

use super::*;
use crate::coverage::ShardBlock;

/// Formats a command as a short line, such as `compute 1 a/0#2 1.3 [0..4]` (worker, stage, step, token and shards).
fn format_command(command: &SchedulerCommand) -> String {
    match command {
        SchedulerCommand::StartJob { job } => format!("start {job}"),
        SchedulerCommand::FailJob { job, kind, message, .. } => format!("fail {job} {kind:?}: {message}"),
        SchedulerCommand::CancelJob { job } => format!("cancel {job}"),
        SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } if prepare.is_empty() => {
            format!("open {worker} {stage} {token}")
        }
        SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
            format!("open {worker} {stage} {token} {prepare:?}")
        }
        SchedulerCommand::Note(note) => format!("note {}", note.text),
        SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
            format!("compute {worker} {stage}#{step} {token} {ranges:?}")
        }
        SchedulerCommand::CloseStage { worker, stage } => format!("close {worker} {stage}"),
        SchedulerCommand::Accept { stage, step, block } => format!("accept {stage}#{step} {}.{}", block.level, block.index),
        SchedulerCommand::Reject { worker, block, reason, .. } => {
            format!("refuse {worker} {}.{}: {reason}", block.level, block.index)
        }
        SchedulerCommand::AcceptSum { .. }
        | SchedulerCommand::RejectSum { .. }
        | SchedulerCommand::Exchange(_)
        | SchedulerCommand::Gang { .. }
        | SchedulerCommand::StepLoop(_) => format!("{command:?}"),
        SchedulerCommand::CompleteStep { stage, step } => format!("complete {stage}#{step}"),
        SchedulerCommand::Disconnect { worker, .. } => format!("disconnect {worker}"),
        SchedulerCommand::DrainDone { worker } => format!("gone {worker}"),
    }
}

struct Script(SchedulerStateMachine);

impl Script {
    fn with(options: SchedulingOptions) -> Self {
        Self(SchedulerStateMachine::new(SchedulingOptions { max_running_jobs: 1, ..options }, Term(1)))
    }

    /// Handles an event at time `now` and asserts that it produces the expected commands, ignoring notes.
    #[track_caller]
    fn check_at(&mut self, now: u64, event: SchedulerEvent, expected: &[&str]) {
        let commands = self.0.handle(event, Millis(now));
        let commands: Vec<_> = commands.iter().filter(|c| !matches!(c, SchedulerCommand::Note(_))).map(format_command).collect();
        assert_eq!(commands, expected);
    }

    #[track_caller]
    fn check(&mut self, event: SchedulerEvent, expected: &[&str]) {
        self.check_at(0, event, expected);
    }

    /// Returns a script with `workers` single-threaded workers, job `a` running, and its stage `a/0` of 8 shards open.
    fn running(workers: u64) -> Self {
        Self::running_with(workers, SchedulingOptions::default())
    }

    fn running_with(workers: u64, options: SchedulingOptions) -> Self {
        let mut script = Self::with(options);
        for worker in 1..=workers {
            script.check(join(worker), &[]);
        }
        script.check(queue("a"), &["start a"]);
        let opened: Vec<_> = (1..=workers).map(|worker| format!("open {worker} a/0 1.1")).collect();
        script.check(open(0, plan(8)), &opened.iter().map(String::as_str).collect::<Vec<_>>());
        script
    }
}

fn join(worker: u64) -> SchedulerEvent {
    SchedulerEvent::WorkerJoined { worker: WorkerId(worker), threads: 1 }
}

fn lost(worker: u64) -> SchedulerEvent {
    SchedulerEvent::WorkerLost { worker: WorkerId(worker), reason: "stream broke".to_owned() }
}

fn drain(worker: u64) -> SchedulerEvent {
    SchedulerEvent::DrainRequested { worker: WorkerId(worker) }
}

fn queue(job: &str) -> SchedulerEvent {
    let namespace = "default".to_owned();
    SchedulerEvent::JobQueued { job: job.into(), namespace, priority: 0, deadline: Some(Millis(50_000)), submitted: Millis(0) }
}

fn stage(number: u32) -> StageId {
    StageId { job: "a".into(), number }
}

fn plan(shards: u32) -> StagePlan {
    StagePlan { affinity_key: Some(7), ..StagePlan::tasks(shards) }
}

fn open(number: u32, plan: StagePlan) -> SchedulerEvent {
    SchedulerEvent::StageOpened { stage: stage(number), plan }
}

fn ready(number: u32, step: u64) -> SchedulerEvent {
    SchedulerEvent::StepReady { stage: stage(number), step: Step(step) }
}

fn token(generation: u64) -> FencingToken {
    FencingToken { term: Term(1), generation: crate::id::Generation(generation) }
}

fn prepared(worker: u64, generation: u64) -> SchedulerEvent {
    SchedulerEvent::Prepared { worker: WorkerId(worker), stage: stage(0), token: token(generation) }
}

/// Returns the arrival of a block of stage 0, with the digest that all workers agree on.
fn block(worker: u64, step: u64, generation: u64, level: u32, index: u32) -> SchedulerEvent {
    let block = ShardBlock { level, index };
    let (worker, step, token) = (WorkerId(worker), Step(step), token(generation));
    SchedulerEvent::BlockArrived { worker, stage: stage(0), step, token, block, digest: 5 }
}

fn failed(worker: u64, generation: u64, shard: u32, retry: bool) -> SchedulerEvent {
    let (worker, message) = (WorkerId(worker), "disk full".to_owned());
    SchedulerEvent::ShardFailed {
        worker,
        stage: stage(0),
        token: token(generation),
        shard,
        retry,
        is_worker_local: false,
        message,
    }
}

#[test]
fn a_stage_runs_step_by_step_under_stable_leases() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(ready(0, 1), &[]);
    script.check(block(2, 0, 2, 2, 1), &["accept a/0#0 2.1"]);
    script.check(block(1, 0, 2, 2, 0), &["accept a/0#0 2.0", "complete a/0#0"]);
    script.check(ready(0, 0), &[]);
    script.check(ready(0, 1), &["compute 1 a/0#1 1.2 [0..4]", "compute 2 a/0#1 1.2 [4..8]"]);
    script.check(block(1, 0, 2, 2, 0), &["refuse 1 2.0: the stage is at step 1"]);
    script.check(SchedulerEvent::StageClosed { stage: stage(0) }, &["close 1 a/0", "close 2 a/0"]);
    script.check(block(1, 1, 2, 2, 0), &[]);
    script.check(SchedulerEvent::JobEnded { job: "a".into() }, &[]);
}

#[test]
fn worker_loss_reassigns_only_uncovered_shards() {
    let mut script = Script::running(3);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..3]", "compute 2 a/0#0 1.2 [3..5]", "compute 3 a/0#0 1.2 [5..8]"]);
    script.check(block(1, 0, 2, 1, 0), &["accept a/0#0 1.0"]);
    script.check(block(3, 0, 2, 0, 5), &["accept a/0#0 0.5"]);
    script.check(lost(3), &["compute 1 a/0#0 1.3 [6..7]", "compute 2 a/0#0 1.3 [7..8]"]);
    // Blocks from the lost worker are ignored, and the old token is not valid for the reassigned shards.
    script.check(block(3, 0, 2, 1, 3), &[]);
    script.check(block(1, 0, 2, 0, 6), &["refuse 1 0.6: the worker holds no lease on all of its shards under this token"]);
    script.check(block(1, 0, 3, 0, 6), &["accept a/0#0 0.6"]);
    script.check(block(1, 0, 2, 0, 2), &["accept a/0#0 0.2"]);
    script.check(block(2, 0, 2, 0, 3), &["accept a/0#0 0.3"]);
    script.check(block(2, 0, 2, 0, 4), &["accept a/0#0 0.4"]);
    script.check(block(2, 0, 3, 0, 7), &["accept a/0#0 0.7", "complete a/0#0"]);
    script.check(ready(0, 1), &["compute 1 a/0#1 1.4 [0..3, 6..7]", "compute 2 a/0#1 1.4 [3..6, 7..8]"]);
}

#[test]
fn duplicate_blocks_are_compared_by_digest() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(block(1, 0, 2, 2, 0), &["accept a/0#0 2.0"]);
    script.check(block(1, 0, 2, 2, 0), &["refuse 1 2.0: the block is a duplicate"]);
    script.check(block(1, 0, 2, 1, 0), &["refuse 1 1.0: some of its shards are already covered"]);
    script.check(block(1, 0, 2, 9, 0), &["refuse 1 9.0: the tree over 8 shards has no such block"]);
    let SchedulerEvent::BlockArrived { worker, stage, step, token, block, .. } = block(1, 0, 2, 2, 0) else { unreachable!() };
    let differs = SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest: 6 };
    let message = "fail a Internal: nondeterministic partial: shards 0..4 of stage a/0 step 0 produced two different results, the \
         second on worker 1";
    script.check(differs.clone(), &["close 1 a/0", message]);
    script.check(differs, &[]);
}

#[test]
fn the_first_result_counts_if_the_attempts_of_a_stage_may_differ() {
    let mut script = Script::with(SchedulingOptions::default());
    script.check(join(1), &[]);
    script.check(queue("a"), &["start a"]);
    script.check(open(0, StagePlan { is_deterministic: false, ..plan(8) }), &["open 1 a/0 1.1"]);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(block(1, 0, 2, 2, 0), &["accept a/0#0 2.0"]);
    let SchedulerEvent::BlockArrived { worker, stage, step, token, block, .. } = block(1, 0, 2, 2, 0) else { unreachable!() };
    let differs = SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest: 6 };
    script.check(differs, &["refuse 1 2.0: the block is a duplicate"]);
}

#[test]
fn a_failed_shard_is_retried_on_other_workers_up_to_three_attempts() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(failed(1, 2, 1, true), &["compute 2 a/0#0 1.3 [1..2]"]);
    script.check(failed(1, 2, 1, true), &[]);
    script.check(block(1, 0, 2, 0, 0), &["accept a/0#0 0.0"]);
    script.check(failed(2, 3, 1, true), &["compute 1 a/0#0 1.4 [1..2]"]);
    let message = "fail a Data: shard 1 of stage a/0 failed 3 times, most recently on worker 1: disk full";
    script.check(failed(1, 4, 1, true), &["close 1 a/0", "close 2 a/0", message]);
}

#[test]
fn a_non_retryable_failure_fails_the_job_immediately() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(failed(2, 2, 1, false), &[]);
    let message = "fail a Data: shard 1 of stage a/0 failed on worker 1: disk full";
    script.check(failed(1, 2, 1, false), &["close 1 a/0", "close 2 a/0", message]);
}

#[test]
fn a_stage_without_workers_waits_and_reports_the_reason() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(block(1, 0, 2, 1, 0), &["accept a/0#0 1.0"]);
    script.check(lost(1), &[]);
    let waiting = script.0.wait_reason(&"a".into()).unwrap();
    assert_eq!(waiting.to_string(), "waits for workers: no worker is available to compute 6 shards of stage a/0");
    // The next worker to join gets all remaining shards at once, without preloading them first.
    script.check(join(2), &["open 2 a/0 1.3", "compute 2 a/0#0 1.4 [2..8]"]);
    assert_eq!(script.0.wait_reason(&"a".into()), None);
    script.check(lost(2), &[]);
    script.check_at(49_999, SchedulerEvent::Tick, &[]);
    let message =
        "fail a Deadline: deadline passed: the job waits for workers: no worker is available to compute 6 shards of stage a/0";
    script.check_at(50_000, SchedulerEvent::Tick, &[message]);
}

#[test]
fn messages_use_the_phase_name() {
    let mut script = Script::running(1);
    let stage = StageId { number: 7, ..stage(0) };
    let plan = plan(8).with_phase("train");
    script.check(SchedulerEvent::StageOpened { stage: stage.clone(), plan }, &["open 1 a/7 1.2"]);
    script.check(SchedulerEvent::StepReady { stage: stage.clone(), step: Step(0) }, &["compute 1 a/7#0 1.3 [0..8]"]);
    let waits = |script: &Script| script.0.wait_reason(&"a".into()).map(|waiting| waiting.to_string());
    assert_eq!(waits(&script).as_deref(), Some("waits for workers to get ready: 1 worker is preparing phase train"));
    script.check(SchedulerEvent::Prepared { worker: WorkerId(1), stage: stage.clone(), token: token(2) }, &[]);
    assert_eq!(waits(&script), None);
    script.check(lost(1), &[]);
    assert_eq!(waits(&script).as_deref(), Some("waits for workers: no worker is available to compute 8 shards of phase train"));
    script.check(join(2), &["open 2 a/0 1.4", "open 2 a/7 1.5", "compute 2 a/7#0 1.6 [0..8]"]);
    let (worker, token, message) = (WorkerId(2), token(6), "no such file".to_owned());
    let failed = SchedulerEvent::ShardFailed { worker, stage, token, shard: 3, retry: false, is_worker_local: false, message };
    let message = "fail a Data: shard 3 of phase train failed on worker 2: no such file";
    script.check(failed, &["close 2 a/0", "close 2 a/7", message]);
}

#[test]
fn a_new_worker_gets_shards_in_the_step_after_it_is_prepared() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(join(2), &["open 2 a/0 1.3 [4..8]"]);
    script.check(block(1, 0, 2, 3, 0), &["accept a/0#0 3.0", "complete a/0#0"]);
    script.check(ready(0, 1), &["compute 1 a/0#1 1.4 [0..8]"]);
    script.check(prepared(2, 2), &[]);
    script.check(prepared(2, 3), &[]);
    script.check(block(1, 1, 4, 3, 0), &["accept a/0#1 3.0", "complete a/0#1"]);
    script.check(ready(0, 2), &["compute 1 a/0#2 1.5 [0..4]", "compute 2 a/0#2 1.5 [4..8]"]);
}

#[test]
fn several_new_workers_preload_one_share_each() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(join(2), &["open 2 a/0 1.3 [4..8]"]);
    // Worker 3's share is taken from both of the others, and worker 2 keeps the rest of its promised shards.
    script.check(join(3), &["open 3 a/0 1.4 [3..4, 7..8]"]);
    script.check(prepared(2, 3), &[]);
    script.check(block(1, 0, 2, 3, 0), &["accept a/0#0 3.0", "complete a/0#0"]);
    script.check(ready(0, 1), &["compute 1 a/0#1 1.5 [0..4, 7..8]", "compute 2 a/0#1 1.5 [4..7]"]);
    script.check(prepared(3, 4), &[]);
    // Once their owner is lost, the shards that worker 3 preloaded are assigned to it in the middle of the step.
    script.check(lost(1), &["compute 2 a/0#1 1.6 [0..1]", "compute 3 a/0#1 1.6 [1..4, 7..8]"]);
}

#[test]
fn a_failed_preload_is_retried() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(join(2), &["open 2 a/0 1.3 [4..8]"]);
    script.check(failed(2, 3, 4, true), &[]);
    script.check_at(4_900, SchedulerEvent::Heartbeat { worker: WorkerId(1) }, &[]);
    script.check_at(5_000, SchedulerEvent::Tick, &["open 2 a/0 1.4 [4..8]"]);
    script.check_at(5_001, prepared(2, 3), &[]);
    script.check_at(5_001, prepared(2, 4), &[]);
    script.check_at(5_002, block(1, 0, 2, 3, 0), &["accept a/0#0 3.0", "complete a/0#0"]);
    script.check_at(5_003, ready(0, 1), &["compute 1 a/0#1 1.5 [0..4]", "compute 2 a/0#1 1.5 [4..8]"]);
}

#[test]
fn notes_describe_losses_joins_moves_and_drains() {
    let mut script = Script::running(2);
    let mut notes = |event: SchedulerEvent| -> Vec<String> {
        let commands = script.0.handle(event, Millis(0)).into_iter();
        commands.filter_map(|c| if let SchedulerCommand::Note(note) = c { Some(note.text) } else { None }).collect()
    };
    assert_eq!(notes(ready(0, 12)), Vec::<String>::new());
    assert_eq!(notes(lost(2)), ["worker 2 lost between steps 12 and 13 with shards 4..8 outstanding: stream broke"]);
    assert_eq!(notes(join(3)), ["worker 3 joins between steps 12 and 13 and preloads shards 4..8 to take them over"]);
    assert_eq!(notes(prepared(3, 4)), ["worker 3 is ready between steps 12 and 13 and takes over shards 4..8 next"]);
    notes(block(1, 12, 2, 2, 0));
    notes(block(1, 12, 3, 2, 1));
    assert_eq!(notes(ready(0, 13)), ["shards move between steps 12 and 13: worker 3 takes shards 4..8"]);
    assert_eq!(notes(drain(3)), ["worker 3 is draining: it finishes its 4 outstanding shards and gets no new ones"]);
}

#[test]
fn a_worker_is_lost_after_the_heartbeat_timeout() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check_at(5_000, SchedulerEvent::Heartbeat { worker: WorkerId(1) }, &[]);
    script.check_at(10_000, SchedulerEvent::Tick, &[]);
    script.check_at(10_001, SchedulerEvent::Tick, &["disconnect 2", "compute 1 a/0#0 1.3 [4..8]"]);
    script.check_at(10_002, SchedulerEvent::Heartbeat { worker: WorkerId(2) }, &[]);
    // The worker reconnects under its old ID, without any assignments.
    script.check_at(10_003, join(2), &["open 2 a/0 1.4 [4..8]"]);
    script.check_at(10_004, join(1), &["compute 2 a/0#0 1.5 [0..4]", "open 1 a/0 1.6", "compute 1 a/0#0 1.7 [4..5]"]);
}

#[test]
fn shards_are_not_reassigned_to_another_timed_out_worker() {
    let mut script = Script::running(4);
    let assignments =
        ["compute 1 a/0#0 1.2 [0..2]", "compute 2 a/0#0 1.2 [2..4]", "compute 3 a/0#0 1.2 [4..6]", "compute 4 a/0#0 1.2 [6..8]"];
    script.check(ready(0, 0), &assignments);
    script.check_at(5_000, SchedulerEvent::Heartbeat { worker: WorkerId(4) }, &[]);
    script.check_at(10_000, SchedulerEvent::Tick, &[]);
    let commands = script.0.handle(SchedulerEvent::Tick, Millis(10_001));
    let misassigned: Vec<String> =
        commands.iter().map(format_command).filter(|l| l.starts_with("compute") && !l.starts_with("compute 4")).collect();
    assert_eq!(misassigned, [""; 0], "only worker 4 is alive");
}

#[test]
fn later_stages_over_the_same_view_reuse_the_placement() {
    let mut script = Script::running(2);
    script.check(join(3), &["open 3 a/0 1.2"]);
    script.check(lost(2), &[]);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.3 [0..4]", "compute 3 a/0#0 1.3 [4..8]"]);
    script.check(SchedulerEvent::StageClosed { stage: stage(0) }, &["close 1 a/0", "close 3 a/0"]);
    script.check(join(2), &[]);
    script.check(open(1, plan(8)), &["open 1 a/1 1.4", "open 2 a/1 1.4", "open 3 a/1 1.4"]);
    script.check(ready(1, 0), &["compute 1 a/1#0 1.5 [0..3]", "compute 2 a/1#0 1.5 [3..4, 7..8]", "compute 3 a/1#0 1.5 [4..7]"]);
}

#[test]
fn a_single_worker_stage_has_one_worker_at_a_time() {
    let mut script = Script::running(3);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..3]", "compute 2 a/0#0 1.2 [3..5]", "compute 3 a/0#0 1.2 [5..8]"]);
    // Worker 2 has the fewest outstanding shards.
    script.check(open(1, StagePlan::one_task()), &["open 2 a/1 1.3"]);
    script.check(ready(1, 0), &["compute 2 a/1#0 1.4 [0..1]"]);
    script.check(
        lost(2),
        &["compute 1 a/0#0 1.5 [3..4]", "compute 3 a/0#0 1.5 [4..5]", "open 1 a/1 1.6", "compute 1 a/1#0 1.7 [0..1]"],
    );
    script.check(drain(1), &["open 3 a/1 1.8"]);
}

#[test]
fn queued_and_running_jobs_are_canceled_exactly_once() {
    let cancel = |job: &str| SchedulerEvent::CancelRequested { job: job.into() };
    let mut script = Script::running(1);
    script.check(queue("b"), &[]);
    script.check(queue("c"), &[]);
    script.check(cancel("b"), &["cancel b"]);
    script.check(cancel("a"), &["close 1 a/0", "cancel a"]);
    script.check(cancel("a"), &[]);
    script.check(cancel("x"), &[]);
    script.check(open(1, plan(8)), &[]);
    script.check_at(
        60_000,
        SchedulerEvent::Tick,
        &["disconnect 1", "fail c Deadline: deadline passed: the job waits for its turn: all job slots are in use by a"],
    );
    script.check(SchedulerEvent::JobEnded { job: "b".into() }, &[]);
    script.check(queue("d"), &[]);
    script.check(SchedulerEvent::JobEnded { job: "a".into() }, &["start d"]);
    script.check(SchedulerEvent::JobEnded { job: "a".into() }, &[]);
}

#[test]
fn a_draining_worker_finishes_its_shards_and_gets_no_new_ones() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(drain(1), &[]);
    script.check(block(1, 0, 2, 1, 0), &["accept a/0#0 1.0"]);
    script.check(block(1, 0, 2, 1, 1), &["accept a/0#0 1.1", "gone 1"]);
    script.check(lost(1), &[]);
    script.check(block(2, 0, 2, 2, 1), &["accept a/0#0 2.1", "complete a/0#0"]);
    script.check(ready(0, 1), &["compute 2 a/0#1 1.3 [0..8]"]);
    script.check(drain(2), &[]);
    script.check(SchedulerEvent::StageClosed { stage: stage(0) }, &["close 2 a/0", "gone 2"]);
}

#[test]
fn a_draining_worker_that_is_busy_in_another_stage_gets_no_new_shards() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(open(1, StagePlan::tasks(2)), &["open 1 a/1 1.3", "open 2 a/1 1.3"]);
    script.check(ready(1, 0), &["compute 1 a/1#0 1.4 [0..1]", "compute 2 a/1#0 1.4 [1..2]"]);
    script.check(drain(1), &[]);
    script.check(block(1, 0, 2, 2, 0), &["accept a/0#0 2.0"]);
    script.check(block(2, 0, 2, 2, 1), &["accept a/0#0 2.1", "complete a/0#0"]);
    script.check(ready(0, 1), &["compute 2 a/0#1 1.5 [0..8]"]);
    script.check(SchedulerEvent::StageClosed { stage: stage(1) }, &["close 1 a/1", "close 2 a/1", "gone 1"]);
}

#[test]
fn a_stage_waits_when_its_last_worker_drains() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(drain(1), &[]);
    script.check(failed(1, 2, 0, true), &[]);
    let waiting = script.0.wait_reason(&"a".into()).unwrap().to_string();
    assert_eq!(waiting, "waits for workers: no worker is available to compute 1 shard of stage a/0, 1 worker is draining");
    script.check(join(2), &["open 2 a/0 1.3", "compute 2 a/0#0 1.4 [0..1]"]);
}

#[test]
fn an_invalid_stage_plan_fails_the_job() {
    let mut script = Script::running(1);
    let bad = StagePlan::shards(8, vec![4, 4], None);
    let message = "fail a Internal: stage a/1: lease boundaries must be strictly increasing, but 4 follows 4";
    script.check(open(1, bad), &["close 1 a/0", message]);
}

#[test]
fn an_empty_stage_is_complete_at_once() {
    let mut script = Script::running(1);
    script.check(open(1, plan(0)), &["open 1 a/1 1.2"]);
    script.check(ready(1, 0), &["complete a/1#0"]);
    script.check(ready(1, 1), &["complete a/1#1"]);
}

#[test]
fn blocks_from_another_term_are_rejected() {
    let mut script = Script::running(1);
    script.check(block(1, 0, 1, 3, 0), &["refuse 1 3.0: no step has begun"]);
    script.check(ready(0, 4), &["compute 1 a/0#4 1.2 [0..8]"]);
    let SchedulerEvent::BlockArrived { worker, stage, step, block, digest, .. } = block(1, 4, 2, 3, 0) else { unreachable!() };
    let token = FencingToken { term: Term(2), ..token(2) };
    let other = SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest };
    script.check(other, &["refuse 1 3.0: the current term is 1"]);
}

#[test]
fn status_reports_outstanding_shards_per_worker() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(block(2, 0, 2, 1, 2), &["accept a/0#0 1.2"]);
    let progress = script.0.progress(&stage(0)).unwrap();
    assert_eq!((progress.covered, progress.shards, progress.busy_workers, progress.workers), (2, 8, 2, 2));
    let outstanding: Vec<_> = script.0.workers().iter().map(|worker| worker.outstanding_shards).collect();
    assert_eq!(outstanding, [4, 2]);
    let leases = script.0.leases(&stage(0));
    assert_eq!(leases[1].ranges, vec![6..8]);
    assert_eq!((script.0.running_jobs(), script.0.queued_jobs()), (vec!["a".into()], vec![]));
}

#[test]
fn an_overlapping_block_causes_its_uncovered_shards_to_be_reassigned() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(block(1, 0, 2, 0, 1), &["accept a/0#0 0.1"]);
    script.check(
        block(1, 0, 2, 3, 0),
        &["refuse 1 3.0: some of its shards are already covered", "compute 1 a/0#0 1.3 [0..1, 2..8]"],
    );
    script.check(block(1, 0, 2, 1, 1), &["refuse 1 1.1: the worker holds no lease on all of its shards under this token"]);
    script.check(block(1, 0, 3, 1, 1), &["accept a/0#0 1.1"]);
}

fn local_failure(worker: u64, generation: u64, shard: u32) -> SchedulerEvent {
    let (worker, message) = (WorkerId(worker), "outside the allowed folders".to_owned());
    SchedulerEvent::ShardFailed {
        worker,
        stage: stage(0),
        token: token(generation),
        shard,
        retry: false,
        is_worker_local: true,
        message,
    }
}

#[test]
fn a_worker_local_failure_excludes_the_worker_instead_of_failing_the_job() {
    let mut script = Script::running(3);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..3]", "compute 2 a/0#0 1.2 [3..5]", "compute 3 a/0#0 1.2 [5..8]"]);
    script.check(local_failure(2, 2, 3), &["close 2 a/0", "compute 1 a/0#0 1.3 [3..4]", "compute 3 a/0#0 1.3 [4..5]"]);
    // A repeated failure changes nothing, and later stages do not use the worker.
    script.check(local_failure(2, 2, 4), &[]);
    script.check(open(1, plan(8)), &["open 1 a/1 1.4", "open 3 a/1 1.4"]);
    script.check(local_failure(1, 3, 3), &["close 1 a/0", "compute 3 a/0#0 1.5 [0..4]"]);
    let job_failure = "fail a Data: shard 6 of stage a/0 failed on worker 3: outside the allowed folders";
    script.check(local_failure(3, 2, 6), &["close 3 a/0", "close 1 a/1", "close 3 a/1", job_failure]);
}

#[test]
fn an_excluded_worker_is_readmitted_when_no_other_worker_joins() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    script.check(local_failure(2, 2, 4), &["close 2 a/0", "compute 1 a/0#0 1.3 [4..8]"]);
    script.check(lost(1), &[]);
    let beat = |worker| SchedulerEvent::Heartbeat { worker: WorkerId(worker) };
    for now in [9_000, 18_000, 27_000, 36_000] {
        script.check_at(now, beat(2), &[]);
        script.check_at(now, SchedulerEvent::Tick, &[]);
    }
    script.check_at(40_000, beat(2), &[]);
    script.check_at(40_000, SchedulerEvent::Tick, &["open 2 a/0 1.4", "compute 2 a/0#0 1.5 [0..8]"]);
}
