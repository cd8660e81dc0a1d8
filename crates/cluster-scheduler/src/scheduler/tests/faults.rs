//! Scheduler fault tests: stragglers, poison shards and returned shards.

use super::*;

#[test]
fn straggler_shards_run_speculatively_and_the_first_result_wins() {
    let mut script = Script::running(3);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..3]", "compute 2 a/0#0 1.2 [3..5]", "compute 3 a/0#0 1.2 [5..8]"]);
    script.check_at(100, block(1, 0, 2, 1, 0), &["accept a/0#0 1.0"]);
    script.check_at(100, block(1, 0, 2, 0, 2), &["accept a/0#0 0.2"]);
    script.check_at(120, block(2, 0, 2, 0, 3), &["accept a/0#0 0.3"]);
    script.check_at(120, block(2, 0, 2, 0, 4), &["accept a/0#0 0.4"]);
    script.check_at(240, block(3, 0, 2, 0, 5), &["accept a/0#0 0.5"]);
    script.check_at(250, SchedulerEvent::Tick, &[]);
    script.check_at(251, SchedulerEvent::Tick, &["compute 1 a/0#0 1.3 [6..7]", "compute 2 a/0#0 1.3 [7..8]"]);
    script.check_at(300, SchedulerEvent::Tick, &[]);
    script.check_at(300, block(1, 0, 3, 0, 6), &["accept a/0#0 0.6"]);
    script.check_at(301, block(3, 0, 2, 1, 3), &["refuse 3 1.3: some of its shards are already covered"]);
    script.check_at(302, block(2, 0, 3, 0, 7), &["accept a/0#0 0.7", "complete a/0#0"]);
    // The straggler initially keeps a quarter of its share.
    script.check_at(
        303,
        ready(0, 1),
        &["compute 1 a/0#1 1.4 [0..3, 6..7]", "compute 2 a/0#1 1.4 [3..5, 7..8]", "compute 3 a/0#1 1.4 [5..6]"],
    );
}

#[test]
fn without_speculation_shards_are_neither_duplicated_nor_rebalanced() {
    let mut script = Script::running_with(3, SchedulingOptions { speculate: false, ..SchedulingOptions::default() });
    let assignments = |step: u64| {
        [(1, "[0..3]"), (2, "[3..5]"), (3, "[5..8]")].map(|(worker, shards)| format!("compute {worker} a/0#{step} 1.2 {shards}"))
    };
    let mut now = 0;
    for step in 0..4 {
        script.check_at(now, ready(0, step), &assignments(step).each_ref().map(String::as_str));
        for (worker, level, index) in [(1, 1, 0), (1, 0, 2), (2, 0, 3), (2, 0, 4)] {
            script.check_at(now + 10, block(worker, step, 2, level, index), &[&format!("accept a/0#{step} {level}.{index}")]);
        }
        // Worker 3 finishes nine seconds after the others in every step.
        for late in (1..=90).map(|tenth| tenth * 100) {
            script.check_at(now + late, SchedulerEvent::Tick, &[]);
        }
        script.check_at(now + 9_000, block(3, step, 2, 0, 5), &[&format!("accept a/0#{step} 0.5")]);
        script.check_at(
            now + 9_000,
            block(3, step, 2, 1, 3),
            &[&format!("accept a/0#{step} 1.3"), &format!("complete a/0#{step}")],
        );
        now += 9_001;
    }
    assert!(script.0.workers().iter().all(|worker| worker.relative_throughput == 1_024));
    // The shards of a lost worker are still reassigned.
    script.check_at(now, ready(0, 4), &assignments(4).each_ref().map(String::as_str));
    script.check_at(now, lost(3), &["compute 1 a/0#4 1.3 [5..6]", "compute 2 a/0#4 1.3 [6..8]"]);
}

/// Returns a script in which worker 1 computes shard 3 alone, after two losses. Worker 3 is alive too.
fn isolate_a_shard() -> Script {
    let mut script = Script::running(4);
    let two = |n: u64| format!("compute {n} a/0#0 1.2 [{}..{}]", 2 * (n - 1), 2 * n);
    let assignments: Vec<String> = (1..=4).map(two).collect();
    script.check(ready(0, 0), &assignments.iter().map(String::as_str).collect::<Vec<_>>());
    // Shards 2 and 3 are reassigned to workers that have other shards too. Shard 3 then crashes its new worker.
    script.check(lost(2), &["compute 1 a/0#0 1.3 [2..3]", "compute 4 a/0#0 1.3 [3..4]"]);
    script.check(block(1, 0, 2, 1, 0), &["accept a/0#0 1.0"]);
    script.check(lost(4), &["compute 1 a/0#0 1.4 [6..7]", "compute 3 a/0#0 1.4 [7..8]"]);
    let waiting = script.0.wait_reason(&"a".into()).unwrap().to_string();
    assert!(waiting.starts_with("waits for a free worker: 1 shard of stage a/0 may have crashed"), "{waiting}");
    // Shard 3 runs in isolation as soon as a worker has no other outstanding shards.
    script.check(block(1, 0, 4, 0, 6), &["accept a/0#0 0.6"]);
    script.check(block(1, 0, 3, 0, 2), &["accept a/0#0 0.2", "compute 1 a/0#0 1.5 [3..4]"]);
    script
}

/// Returns the failure messages and the workers of the new assignments that an event causes.
fn find_failures_and_assignees(script: &mut Script, event: SchedulerEvent) -> (Vec<String>, Vec<u64>) {
    let commands = script.0.handle(event, Millis(0));
    let failures = commands.iter().map(format_command).filter(|text| text.starts_with("fail")).collect();
    let assignees = commands.iter().filter_map(|command| match command {
        SchedulerCommand::Compute { worker, .. } => Some(worker.0),
        _ => None,
    });
    (failures, assignees.collect())
}

/// Returns a script in which worker 5 computes the only shard, which was on workers 1 to 4 when they were lost. Worker 6
/// is alive too.
fn lose_four_workers_with_a_shard() -> Script {
    let mut script = Script::with(SchedulingOptions::default());
    for event in [join(1), queue("a"), open(0, plan(1)), ready(0, 0)] {
        script.0.handle(event, Millis(0));
    }
    for worker in 1..=4 {
        script.check(lost(worker), &[]);
        assert_eq!(find_failures_and_assignees(&mut script, join(worker + 1)), (vec![], vec![worker + 1]));
    }
    script.0.handle(join(6), Millis(0));
    script
}

const POISON_MESSAGE: &str = "fail a Data: shard 0 of stage a/0 crashed 5 workers, the last of which was computing only this \
     shard: worker 1: stream broke; worker 2: stream broke; worker 3: stream broke; worker 4: stream broke; worker 5:";

#[test]
fn a_stage_is_not_closed_on_a_worker_that_times_out_at_the_same_time() {
    let timeout = SchedulingOptions::default().heartbeat_timeout;
    let expected = ["disconnect 5", "disconnect 6", &format!("{POISON_MESSAGE} it was silent for {timeout} ms")];
    lose_four_workers_with_a_shard().check_at(timeout.0 + 1, SchedulerEvent::Tick, &expected);
}

#[test]
fn a_poison_shard_is_identified_after_three_losses_in_isolation() {
    lose_four_workers_with_a_shard().check(lost(5), &["close 6 a/0", &format!("{POISON_MESSAGE} stream broke")]);
}

#[test]
fn one_loss_in_isolation_does_not_confirm_a_poison_shard() {
    isolate_a_shard().check(lost(1), &[]);
}

#[test]
fn workers_that_die_together_do_not_confirm_a_poison_shard() {
    let mut script = Script::with(SchedulingOptions::default());
    for event in (1..=100).map(join).chain([queue("a"), open(0, plan(1))]) {
        script.0.handle(event, Millis(0));
    }
    // The connections close in the worst order: the next one is always that of the worker which has the shard.
    let mut connected: Vec<u64> = (1..=100).collect();
    let (_, mut assignees) = find_failures_and_assignees(&mut script, ready(0, 0));
    while let Some(&worker) = assignees.first().or(connected.first()) {
        connected.retain(|other| *other != worker);
        let failures;
        (failures, assignees) = find_failures_and_assignees(&mut script, lost(worker));
        assert!(failures.is_empty(), "{failures:?}");
    }
    assert_eq!(find_failures_and_assignees(&mut script, join(101)), (vec![], vec![101]));
}

#[test]
fn losing_a_preloading_worker_does_not_confirm_a_poison_shard() {
    let mut engine = SchedulerStateMachine::new(SchedulingOptions::default(), Term(1));
    let mut handle = |event: SchedulerEvent| engine.handle(event, Millis(0));
    let (own, other) = (stage(0), StageId { job: "b".into(), number: 0 });
    (1..=3).for_each(|worker| drop(handle(join(worker))));
    for (stage, job, shards) in [(&own, "a", 3), (&other, "b", 6)] {
        handle(queue(job));
        handle(SchedulerEvent::StageOpened { stage: stage.clone(), plan: plan(shards) });
        handle(SchedulerEvent::StepReady { stage: stage.clone(), step: Step(0) });
    }
    // After two of its workers are lost, shard 1 of job `a` must run in isolation.
    let has_shard_1 = |commands: &[SchedulerCommand]| {
        commands.iter().find_map(|command| match command {
            SchedulerCommand::Compute { worker, stage, ranges, .. } if *stage == own && ranges.iter().any(|r| r.contains(&1)) => {
                Some(*worker)
            }
            _ => None,
        })
    };
    let next_owner = has_shard_1(&handle(lost(2))).unwrap();
    // A new worker is ready for job `a`, has no outstanding shards, and is preloading shards of job `b`.
    let opened = handle(join(4)).into_iter().filter_map(|command| match command {
        SchedulerCommand::OpenStage { stage, token, preload: prepare, .. } => Some((stage, (token, prepare))),
        _ => None,
    });
    let opened: BTreeMap<StageId, (FencingToken, Vec<Range<u32>>)> = opened.collect();
    assert!(!opened[&other].1.is_empty(), "{opened:?}");
    handle(SchedulerEvent::Prepared { worker: WorkerId(4), stage: own.clone(), token: opened[&own].0 });
    let orders = handle(lost(next_owner.0));
    let token = orders.iter().find_map(|command| match command {
        SchedulerCommand::Compute { worker: WorkerId(4), stage, token, .. } if *stage == own => Some(*token),
        _ => None,
    });
    // The worker finishes the other shard. It is still preloading, so it does not get the suspect shard, and its loss
    // fails no job.
    let block = ShardBlock { level: 0, index: 2 };
    let (stage, step, token) = (own.clone(), Step(0), token.unwrap());
    let done = SchedulerEvent::BlockArrived { worker: WorkerId(4), stage, step, token, block, digest: 5 };
    assert_eq!(has_shard_1(&handle(done)), None);
    let commands = handle(lost(4));
    assert!(!commands.iter().any(|command| matches!(command, SchedulerCommand::FailJob { .. })), "{commands:?}");
}

#[test]
fn a_suspect_shard_is_cleared_when_its_block_is_accepted() {
    let mut script = Script::running(1);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(lost(1), &[]);
    script.check(join(2), &["open 2 a/0 1.3", "compute 2 a/0#0 1.4 [0..8]"]);
    script.check(block(2, 0, 4, 2, 0), &["accept a/0#0 2.0"]);
    script.check(block(2, 0, 4, 1, 2), &["accept a/0#0 1.2"]);
    script.check(lost(2), &[]);
    script.check(join(3), &["open 3 a/0 1.5", "compute 3 a/0#0 1.6 [6..7]"]);
    script.check(block(3, 0, 6, 0, 6), &["accept a/0#0 0.6", "compute 3 a/0#0 1.7 [7..8]"]);
    script.check(block(3, 0, 7, 0, 7), &["accept a/0#0 0.7", "complete a/0#0"]);
    script.check(ready(0, 1), &["compute 3 a/0#1 1.8 [0..8]"]);
}

#[test]
fn a_worker_isolating_a_suspect_shard_gets_no_shards_of_other_jobs() {
    let mut script = Script(SchedulerStateMachine::new(SchedulingOptions::default(), Term(1)));
    script.check(join(1), &[]);
    script.check(queue("a"), &["start a"]);
    script.check(queue("b"), &["start b"]);
    let other = StageId { job: "b".into(), number: 0 };
    script.check(open(0, plan(1)), &["open 1 a/0 1.1"]);
    script.check(SchedulerEvent::StageOpened { stage: other.clone(), plan: plan(2) }, &["open 1 b/0 1.2"]);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.3 [0..1]"]);
    script.check(lost(1), &[]);
    script.check(join(2), &["open 2 a/0 1.4", "compute 2 a/0#0 1.5 [0..1]", "open 2 b/0 1.6"]);
    script.check(lost(2), &[]);
    script.check(join(3), &["open 3 a/0 1.7", "open 3 b/0 1.8", "compute 3 a/0#0 1.9 [0..1]"]);
    script.check(SchedulerEvent::StepReady { stage: other.clone(), step: Step(0) }, &[]);
    script.check(block(3, 0, 9, 0, 0), &["accept a/0#0 0.0", "complete a/0#0", "compute 3 b/0#0 1.11 [0..2]"]);
}

#[test]
fn returned_shards_are_reassigned_without_counting_as_failures() {
    let mut script = Script::running(2);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 2 a/0#0 1.2 [4..8]"]);
    let returned = |worker: u64, generation: u64, ranges: &[Range<u32>]| SchedulerEvent::ShardsReturned {
        worker: WorkerId(worker),
        stage: stage(0),
        token: token(generation),
        ranges: ranges.to_vec(),
    };
    script.check(returned(1, 2, &[0..2, 3..4]), &["compute 2 a/0#0 1.3 [0..2, 3..4]"]);
    script.check(returned(1, 2, &[0..2, 3..4, 7..99]), &[]);
    script.check(failed(1, 2, 2, true), &["compute 2 a/0#0 1.4 [2..3]"]);
    script.check(returned(2, 3, &[0..1]), &["compute 1 a/0#0 1.5 [0..1]"]);
    script.check(block(2, 0, 3, 0, 1), &["accept a/0#0 0.1"]);
}
