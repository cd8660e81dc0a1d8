//! Worker fault scenarios: random kills, the loss of all workers, suspension, draining, stragglers, scale-up, and
//! different cluster sizes.

use std::time::{Duration, Instant};

use super::{
    ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline, model_hash, seconds_per_step,
    shards_per_worker,
};
use crate::chaos::{ChaosRng, InjectedFault, ProcessThrottle};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, FollowedJob, POLL_INTERVAL, TestCluster};
use crate::evidence::{self, find_loss_during_training};

/// Row 1: repeatedly kills a random worker with SIGKILL, and restarts it after a delay.
pub fn random_kills(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config.pick(
        TrainingWorkload::longer(),
        TrainingWorkload { rows: 200_000, shard_rows: 1024, iterations: 600, ..TrainingWorkload::default() },
    );
    let (kill_interval, restart_delay) = config.pick((700, 350), (2000, 1000));
    let (kill_interval, restart_delay) = (Duration::from_millis(kill_interval), Duration::from_millis(restart_delay));
    let baseline = workload.baseline(config);
    let mut setup = ClusterOptions::workers(4).with_restart_after(restart_delay);
    setup.paranoid = config.long.is_none();
    let mut cluster = TestCluster::start(&config.program, setup);
    workload.write(cluster.folder());
    let mut measurements = ScenarioMeasurements::new();
    let fault_free_before = config.long.map(|_| measure_fault_free_seconds(&mut cluster, &baseline));
    let mut killer =
        RandomKiller { rng: ChaosRng::new(1), interval: kill_interval, last_kill: Instant::now(), killed_pids: Vec::new() };
    let began = Instant::now();
    let (mut jobs, mut hits, mut seconds) = (0, 0, 0.0);
    while jobs == 0 || config.long.is_some_and(|long| began.elapsed() < long) {
        let started = Instant::now();
        let job = match config.long {
            Some(_) => cluster.submit("job.yaml", &[]),
            None => killer.submit_and_kill_twice(&mut cluster),
        };
        killer.run_until_job_ends(&mut cluster, &job);
        let status = cluster.show_job(&job);
        assert_matches_baseline(&cluster, &status, &baseline);
        seconds += started.elapsed().as_secs_f64();
        jobs += 1;
        hits += count_losses_during_training(&cluster, &job);
    }
    assert!(hits >= config.pick(2, 10), "only {hits} of {} kills hit a worker with unfinished shards", killer.killed_pids.len());
    measurements.push(format!("{jobs} jobs, none lost; all models and losses match the baseline"));
    measurements
        .push(format!("{} workers killed, {hits} of them with unfinished shards of a training step", killer.killed_pids.len()));
    if let Some(fault_free_before) = fault_free_before {
        let (fault_free_after, with_kills) = (measure_fault_free_seconds(&mut cluster, &baseline), seconds / f64::from(jobs));
        let throughput = (fault_free_before + fault_free_after) / 2.0 / with_kills;
        measurements.push(format!(
            "a job takes {with_kills:.1} s with kills, {fault_free_before:.1} s before and {fault_free_after:.1} s after"
        ));
        measurements.push(format!("throughput with kills: {:.0}% of the fault-free throughput", throughput * 100.0));
        assert!(
            throughput >= 0.5,
            "throughput with kills is only {throughput:.2} of the fault-free throughput: {measurements:#?}"
        );
    }
    cluster.finish();
    measurements
}

/// Runs the job three times without faults and returns the mean duration in seconds.
fn measure_fault_free_seconds(cluster: &mut TestCluster, baseline: &serde_json::Value) -> f64 {
    let began = Instant::now();
    for _ in 0..3 {
        let job = cluster.submit("job.yaml", &[]);
        let status = cluster.wait_end_with_timeout(&job, 3 * DEFAULT_TIMEOUT);
        assert_matches_baseline(cluster, &status, baseline);
    }
    began.elapsed().as_secs_f64() / 3.0
}

/// Counts the workers that were lost with unfinished shards of a training step that later completed.
fn count_losses_during_training(cluster: &TestCluster, job: &FollowedJob) -> usize {
    let last = job.step();
    let during_training = |i: &&evidence::LoggedSchedulingEvent| {
        i.kind == "lost" && i.affected_training() && i.step.is_some_and(|step| step <= last)
    };
    cluster.scheduling_events(job).iter().filter(during_training).count()
}

/// Kills a random worker at a fixed interval during training.
struct RandomKiller {
    rng: ChaosRng,
    interval: Duration,
    last_kill: Instant,
    killed_pids: Vec<u32>,
}

impl RandomKiller {
    /// Submits the job and kills two workers within steps, because a short job may end before any random kill.
    fn submit_and_kill_twice(&mut self, cluster: &mut TestCluster) -> FollowedJob {
        let job = cluster.submit_and_hold(3);
        for (victim, next_step) in [(1, 6), (2, 9)] {
            let worker_id = cluster.wait_joined(victim);
            cluster.hold_within_step(&job, next_step);
            self.killed_pids.push(cluster.kill_worker(victim));
            cluster.wait_until("the loss", |cluster| evidence::is_worker_lost(&cluster.log(), worker_id).then_some(()));
            cluster.hold_training_at(next_step);
            cluster.wait_held(&job);
        }
        cluster.release_hold();
        job
    }

    /// Kills workers at random until the job has ended.
    fn run_until_job_ends(&mut self, cluster: &mut TestCluster, job: &FollowedJob) {
        let began = Instant::now();
        while job.end_message().is_none() {
            assert!(
                began.elapsed() < 5 * DEFAULT_TIMEOUT,
                "the job did not finish while workers were being killed\n{}",
                cluster.logs()
            );
            cluster.restart_dead_workers();
            if self.last_kill.elapsed() >= self.interval && job.has_started_phase("train") {
                let victim = 1 + self.rng.next_below(4);
                if cluster.worker(victim).exit_status().is_none() {
                    self.killed_pids.push(cluster.kill_worker(victim));
                    self.last_kill = Instant::now();
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Row 4: all workers die and none is restarted. The job reports that it is waiting for workers, and fails at its
/// deadline.
pub fn all_workers_lost(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { iterations: 2000, ..TrainingWorkload::default() };
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(2).with_slow_workers());
    workload.write(cluster.folder());
    cluster.hold_training_at(5);
    let (job, began, deadline) = start_training_with_deadline(&mut cluster, config.pick(8, 60));
    cluster.hold_within_step(&job, workload.late_step());
    let pids = [cluster.kill_worker(1), cluster.kill_worker(2)];
    let reason = cluster.wait_until("the job to report that it is waiting", |cluster| {
        let listed = cluster.list_jobs().into_iter().find(|listed| listed["job"] == job.id.as_str())?;
        listed["waiting"].as_str().filter(|why| !why.is_empty()).map(str::to_owned)
    });
    assert!(reason.contains("worker"), "the reason for waiting does not mention workers: {reason}");
    let status = cluster.wait_end(&job);
    let took = began.elapsed().as_secs_f64();
    assert_eq!(status["state"], "failed", "{status:#}");
    let error = status["error"].to_string();
    assert!(error.contains("deadline"), "the error does not name the deadline: {error}");
    assert!(took >= deadline as f64, "the job ended {took:.1} s after submission, before its deadline of {deadline} s");
    let hit = pids.iter().filter_map(|pid| find_loss_during_training(&cluster.log(), &job.id, *pid)).count();
    assert!(hit > 0, "no worker had unfinished shards when it was killed:\n{}", cluster.logs());
    cluster.finish();
    vec![
        format!("`jobs list` reported: {reason}"),
        format!("failed {took:.1} s after submission, deadline {deadline} s: {error}"),
    ]
}

/// Submits a job with a deadline and waits until it is training. Returns the job, its submission time and its deadline
/// in seconds.
///
/// Training must start within the first half of the deadline. If it does not, as on a busy machine, the job is
/// resubmitted with twice the deadline.
fn start_training_with_deadline(cluster: &mut TestCluster, shortest: u64) -> (FollowedJob, Instant, u64) {
    let mut deadline = shortest;
    loop {
        let (began, half) = (Instant::now(), Duration::from_millis(deadline * 500));
        let job = cluster.submit("job.yaml", &["--deadline", &format!("{deadline}s")]);
        cluster.wait_until("training", |_| (job.step() >= 3 || began.elapsed() >= half).then_some(()));
        if job.step() >= 3 && began.elapsed() < half {
            return (job, began, deadline);
        }
        assert!(deadline < 120, "training did not start within {half:?}\n{}", cluster.logs());
        cluster.run(&["jobs", "cancel", &job.id]).succeeded();
        deadline *= 2;
    }
}

/// Row 5: suspends a worker with SIGSTOP and later resumes it. Other workers take over its shards, its late result is
/// rejected, and the model is unchanged.
pub fn suspended_worker(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config.pick(TrainingWorkload::longer(), TrainingWorkload { iterations: 800, ..TrainingWorkload::default() });
    let baseline = workload.baseline(config);
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(3).with_slow_workers());
    workload.write(cluster.folder());
    let start_step = 4;
    let job = cluster.submit_and_hold(start_step);
    let worker_id = cluster.wait_joined(2);
    cluster.hold_within_step(&job, workload.late_step());
    let stopped = Instant::now();
    cluster.stop_worker(2);
    cluster.hold_training_at(workload.late_step());
    cluster.wait_until("training to continue without the suspended worker", |_| (job.step() >= start_step + 3).then_some(()));
    let gap = stopped.elapsed();
    let is_takeover = |i: &evidence::LoggedSchedulingEvent| {
        let reassigned = ["doubled", "lost"].contains(&i.kind.as_str()) && i.affected_training();
        reassigned && i.worker == Some(worker_id) && i.step.is_some_and(|step| step >= start_step)
    };
    let takeover = cluster.scheduling_events(&job).into_iter().find(is_takeover);
    let takeover = takeover.unwrap_or_else(|| panic!("no worker took over from the suspended worker:\n{}", cluster.logs()));
    std::thread::sleep(config.pick(Duration::from_secs(2), Duration::from_secs(30)).saturating_sub(stopped.elapsed()));
    assert!(job.end_message().is_none(), "the job ended before the worker was resumed");
    let (suspended_for, resumed) = (stopped.elapsed(), job.step());
    let (pid, earlier_rejections) = (cluster.worker(2).pid(), rejection_reasons(&cluster.log(), worker_id).len());
    cluster.resume_worker(2);
    cluster.release_hold();
    // If the worker learns of a newer step before it has finished, it abandons the old step and sends no late result.
    let no_late_result = || job.end_message().is_some().then(|| "the worker abandoned the outdated step".to_owned());
    let late = cluster.wait_until("the late result to be rejected", |cluster| {
        describe_late_result(&cluster.log(), worker_id, pid, earlier_rejections).or_else(no_late_result)
    });
    let status = cluster.wait_end_with_timeout(&job, 5 * DEFAULT_TIMEOUT);
    assert_matches_baseline(&cluster, &status, &baseline);
    cluster.finish();
    vec![
        format!("three more steps within {:.2} s of the suspension ({})", gap.as_secs_f64(), takeover.text),
        format!("resumed after {:.1} s, at step {resumed} of {}", suspended_for.as_secs_f64(), job.step()),
        late,
    ]
}

/// Returns the reasons for which the coordinator rejected blocks from a worker, in order.
fn rejection_reasons(log: &str, worker_id: u64) -> Vec<String> {
    let is_rejection =
        |entry: &evidence::ProcessLogEntry| entry.message() == "block rejected" && entry.number("worker") == Some(worker_id);
    evidence::parse_log(log).iter().filter(|entry| is_rejection(entry)).map(|entry| entry.text("reason")).collect()
}

/// Describes how the coordinator handled a resumed worker: it either rejected the late block or made the worker rejoin.
/// Returns `None` if neither has happened yet.
fn describe_late_result(log: &str, worker_id: u64, pid: u32, earlier_rejections: usize) -> Option<String> {
    if let Some(reason) = rejection_reasons(log, worker_id).get(earlier_rejections) {
        return Some(format!("the late block was rejected: {reason}"));
    }
    let worker_ids = evidence::worker_ids_of_process(log, pid);
    (worker_ids.len() > 1).then(|| format!("the lease had expired; the worker rejoined with IDs {worker_ids:?}"))
}

/// Row 10: drains a worker with SIGTERM. No shard attempt fails, and the worker exits with code 0.
pub fn graceful_drain(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload::default();
    let baseline = workload.baseline(config);
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(3).with_slow_workers());
    workload.write(cluster.folder());
    let job = cluster.submit_and_hold(3);
    let worker_id = cluster.wait_joined(2);
    cluster.hold_within_step(&job, workload.late_step());
    let began = Instant::now();
    cluster.begin_drain(2);
    cluster.hold_training_at(workload.late_step());
    let status = cluster.worker(2).wait(DEFAULT_TIMEOUT);
    let (took, step) = (began.elapsed(), job.step());
    assert_eq!(status.code(), Some(0), "the worker exited with {status}:\n{}", cluster.logs());
    assert!(job.end_message().is_none(), "the fault had no effect: the job ended before the worker exited");
    cluster.release_hold();
    let job_status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &job_status, &baseline);
    let events = cluster.scheduling_events(&job);
    let failures: Vec<_> = events.iter().filter(|i| ["lost", "retried", "suspected"].contains(&i.kind.as_str())).collect();
    assert!(failures.is_empty(), "a drain should not count as a failure: {failures:?}");
    assert!(
        shards_per_worker(&job_status["result"]).get(&worker_id).is_some_and(|shards| *shards > 0),
        "the worker did not contribute to training"
    );
    assert!(job.step() > step, "training should continue after the worker has exited");
    cluster.finish();
    vec![format!("exit 0 after {:.2} s at step {step}, no failed attempts", took.as_secs_f64())]
}

/// Row 17: a straggler at a tenth of its speed.
pub fn straggler(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config.pick(
        TrainingWorkload::longer(),
        TrainingWorkload { rows: 400_000, shard_rows: 1024, iterations: 600, ..TrainingWorkload::default() },
    );
    let baseline = workload.baseline(config);
    // The short form would fit into one step loop, whose members are compared only at its end.
    let mut setup = config.pick(ClusterOptions::workers(4).without_group_loops(), ClusterOptions::workers(4));
    setup.paranoid = config.long.is_none();
    let mut cluster = TestCluster::start(&config.program, setup);
    cluster.declare_fault(InjectedFault::NodeLoss);
    workload.write(cluster.folder());
    let fault_free_seconds = config.long.map(|_| measure_fault_free_seconds(&mut cluster, &baseline));
    let began = Instant::now();
    cluster.hold_training_at(2);
    let job = cluster.submit("job.yaml", &[]);
    if config.long.is_none() {
        cluster.wait_held(&job);
    }
    let worker_id = cluster.wait_joined(4);
    let throttle = ProcessThrottle::new(cluster.worker(4).pid(), Duration::from_millis(10), Duration::from_millis(90));
    cluster.release_hold();
    let status = cluster.wait_end_with_timeout(&job, 5 * DEFAULT_TIMEOUT);
    let took = began.elapsed().as_secs_f64();
    drop(throttle);
    assert_matches_baseline(&cluster, &status, &baseline);
    let shards = shards_per_worker(&status["result"]);
    let (straggler_shards, total_shards) = (shards.get(&worker_id).copied().unwrap_or(0), shards.values().sum::<u64>());
    let share = straggler_shards as f64 / total_shards as f64;
    let speculations = evidence::events_of_kind(&cluster.log(), &job.id, "doubled").len();
    let share_changes = evidence::events_of_kind(&cluster.log(), &job.id, "paced").len();
    assert!(speculations + share_changes > 0, "the coordinator did not detect the straggler:\n{}", cluster.logs());
    assert!(share < 0.2, "the straggler still computed {share:.2} of all shards; an equal share is 0.25");
    let mut measurements = vec![format!(
        "the straggler computed {:.0}% of all shards; {speculations} speculative leases, {share_changes} throughput updates",
        share * 100.0
    )];
    if let Some(fault_free_seconds) = fault_free_seconds {
        let ratio = took / fault_free_seconds;
        measurements.push(format!("{took:.1} s with the straggler, {fault_free_seconds:.1} s without: {ratio:.2} times"));
        assert!(ratio <= 1.5, "{measurements:#?}");
    }
    cluster.finish();
    measurements
}

/// Scale-up: a worker that joins between single steps contributes within two steps of becoming ready.
pub fn worker_joins_during_training(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload::longer();
    let baseline = workload.baseline(config);
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(2).with_slow_workers().without_group_loops());
    workload.write(cluster.folder());
    let job = cluster.submit_and_hold(5);
    cluster.start_worker(3);
    let worker_id = cluster.wait_joined(3);
    let is_ready = format!("worker {worker_id} is ready");
    cluster.wait_until(&is_ready, |cluster| cluster.log().contains(&is_ready).then_some(()));
    cluster.release_hold();
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    let takes = format!("worker {worker_id} takes");
    let training_events: Vec<_> = cluster.scheduling_events(&job).into_iter().filter(|i| i.phase == "train").collect();
    let ready = training_events.iter().find(|i| i.kind == "joining" && i.text.starts_with(&is_ready));
    let takeover = training_events.iter().find(|i| i.kind == "moved" && i.text.contains(&takes));
    let (Some(ready), Some(takeover)) = (ready, takeover) else {
        panic!("no event reports that worker {worker_id} was ready or took over shards: {training_events:#?}\n{}", cluster.logs())
    };
    let (Some(from), Some(to)) = (ready.step, takeover.step) else {
        panic!("the events have no step numbers: {training_events:#?}")
    };
    assert!(to <= from + 2, "the worker was ready in step {from}, but was only assigned shards in step {to}");
    let shards = shards_per_worker(&status["result"]).get(&worker_id).copied().unwrap_or(0);
    assert!(shards > 0, "the new worker computed no shards");
    cluster.finish();
    vec![format!("ready in step {from}, assigned shards in step {to}, computed {shards} shards in total")]
}

/// Checks that a standalone cluster with 1, 2, 3 or 5 workers produces the same model as `sheaf run`.
pub fn any_worker_count(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload::default();
    let baseline = workload.baseline(config);
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(1).without_speculation());
    workload.write(cluster.folder());
    let mut measurements = ScenarioMeasurements::new();
    for count in [1, 2, 3, 5] {
        while cluster.worker_count() < count {
            let next = cluster.worker_count() + 1;
            cluster.start_worker(next);
            cluster.wait_joined(next);
        }
        let job = cluster.submit("job.yaml", &[]);
        let status = cluster.wait_end(&job);
        assert_matches_baseline(&cluster, &status, &baseline);
        let shards = shards_per_worker(&status["result"]);
        assert!(shards.len() == count && shards.values().all(|shards| *shards > 0), "not every worker contributed: {shards:?}");
        measurements.push(format!(
            "{count} workers: {}, {:.1} ms per step",
            model_hash(&status["result"]),
            seconds_per_step(&job) * 1e3
        ));
    }
    cluster.finish();
    measurements
}
