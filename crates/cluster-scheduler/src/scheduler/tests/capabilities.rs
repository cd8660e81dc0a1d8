//! Placement of jobs that require a pool, Python or a GPU.

use super::*;
use crate::capabilities::{PythonRequirement, WorkerCapabilities};

fn announce(worker: u64, namespace: &str, gpus: u32) -> SchedulerEvent {
    let capabilities =
        WorkerCapabilities { python_namespaces: vec![namespace.to_owned()], gpus, ..WorkerCapabilities::default() };
    SchedulerEvent::CapabilitiesAnnounced { worker: WorkerId(worker), capabilities }
}

/// Starts job `a` of namespace `red`. Worker 1 serves `red`, worker 2 serves `blue` and has a GPU, and worker 3 runs no code.
fn start_job(needs_gpu: bool) -> Script {
    let mut script = Script::with(SchedulingOptions { heartbeat_timeout: Millis(100_000), ..SchedulingOptions::default() });
    for event in [join(1), announce(1, "red", 0), join(2), announce(2, "blue", 1), join(3)] {
        script.check(event, &[]);
    }
    script.check(queue("a"), &["start a"]);
    let requirement =
        WorkerRequirement { pool: None, python: Some(PythonRequirement { namespace: "red".to_owned(), needs_gpu }) };
    script.check(SchedulerEvent::RequirementSet { job: "a".into(), requirement }, &[]);
    script
}

fn describe_wait(script: &Script) -> String {
    script.0.wait_reason(&"a".into()).map(|reason| reason.to_string()).unwrap_or_default()
}

#[test]
fn lost_shards_wait_for_a_capable_worker() {
    let mut script = start_job(false);
    script.check(open(0, plan(8)), &["open 1 a/0 1.1"]);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    script.check(lost(1), &[]);
    script.check(join(4), &[]);
    assert!(describe_wait(&script).ends_with("`--allow-python=red`"));
    script.check(announce(4, "red", 0), &["open 4 a/0 1.3", "compute 4 a/0#0 1.4 [0..8]"]);
    assert!(!describe_wait(&script).contains("Python"));
}

#[test]
fn only_capable_workers_run_speculative_copies() {
    let mut script = start_job(false);
    script.check(join(4), &[]);
    script.check(announce(4, "red", 0), &[]);
    script.check(open(0, plan(8)), &["open 1 a/0 1.1", "open 4 a/0 1.1"]);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..4]", "compute 4 a/0#0 1.2 [4..8]"]);
    script.check_at(100, block(1, 0, 2, 2, 0), &["accept a/0#0 2.0"]);
    script.check_at(40_000, SchedulerEvent::Tick, &["compute 1 a/0#0 1.3 [4..8]"]);
}

#[test]
fn a_gpu_job_needs_the_gpu_and_the_namespace_on_one_worker() {
    let mut script = start_job(true);
    // A query has no stage, so the reason must not depend on one.
    assert!(describe_wait(&script).ends_with("`--allow-python=red --gpus 0`"));
    script.check(open(0, StagePlan::one_task()), &[]);
    script.check(join(4), &[]);
    script.check(announce(4, "red", 2), &["open 4 a/0 1.1"]);
    script.check(SchedulerEvent::JobEnded { job: "a".into() }, &["close 4 a/0"]);
    assert_eq!(script.0.requirement(&"a".into()), None);
}

#[test]
fn the_only_capable_worker_is_not_excluded() {
    let mut script = start_job(false);
    script.check(open(0, plan(8)), &["open 1 a/0 1.1"]);
    script.check(ready(0, 0), &["compute 1 a/0#0 1.2 [0..8]"]);
    let (worker, stage, token, message) = (WorkerId(1), stage(0), token(2), "no uv".to_owned());
    let failure = SchedulerEvent::ShardFailed { worker, stage, token, shard: 0, retry: false, is_worker_local: true, message };
    script.check(failure, &["close 1 a/0", "fail a Data: shard 0 of stage a/0 failed on worker 1: no uv"]);
}

fn join_pool(worker: u64, pool: &str) -> SchedulerEvent {
    SchedulerEvent::WorkerJoinedPool { worker: WorkerId(worker), threads: 1, pool: pool.to_owned() }
}

#[test]
fn a_job_without_a_requirement_waits_for_the_default_pool() {
    let mut script = Script::with(SchedulingOptions::default());
    script.check(queue("a"), &["start a"]);
    script.check(open(0, plan(8)), &[]);
    script.check(join_pool(1, "gpu"), &[]);
    assert_eq!(describe_wait(&script), "waits for a worker of the default pool; start one without `--pool`");
    script.check(join(2), &["open 2 a/0 1.1"]);
}

#[test]
fn a_job_with_a_pool_runs_only_there() {
    let mut script = Script::with(SchedulingOptions::default());
    script.check(join(1), &[]);
    script.check(join_pool(2, "large"), &[]);
    script.check(queue("a"), &["start a"]);
    let requirement = WorkerRequirement { pool: Some("gpu".to_owned()), python: None };
    script.check(SchedulerEvent::RequirementSet { job: "a".into(), requirement }, &[]);
    script.check(open(0, plan(8)), &[]);
    assert!(describe_wait(&script).ends_with("`--pool gpu`"));
    script.check(join_pool(3, "gpu"), &["open 3 a/0 1.1"]);
}
