//! Worker fault scenarios: random kills, the loss of all workers, suspension, draining, stragglers, scale-up, and
//! different cluster sizes.

use std::time::{Duration, Instant};

use super::{Case, Figures, Work, contributed, hash_of, same, seconds_per_step};
use crate::chaos::{Dice, Throttle};
use crate::cluster::{Cluster, Job, LOOK, PATIENCE, Setup};
use crate::evidence::{self, lost_busy};

/// The warnings that are expected when a worker is lost.
const LOSSES: &[&str] = &[" lost", "computed alone", "gave", "disconnected", "not in the cluster", "shard failed"];

/// Row 1: repeatedly kills a random worker with SIGKILL, and restarts it after a delay.
pub fn killed(case: &Case) -> Figures {
    let work = case.pick(Work::longer(), Work { rows: 200_000, shard_rows: 1024, iterations: 600, ..Work::default() });
    let (every, back) = case.pick((700, 350), (2000, 1000));
    let (every, back) = (Duration::from_millis(every), Duration::from_millis(back));
    let undisturbed = work.undisturbed(case);
    let mut setup = Setup::workers(4).restarting(back);
    setup.paranoid = case.long.is_none();
    let mut cluster = Cluster::start(&case.program, setup);
    cluster.announce(LOSSES);
    work.write(cluster.folder());
    let mut figures = Figures::new();
    let calm = case.long.map(|_| calm_seconds(&mut cluster, &undisturbed));
    let mut chaos = Chaos { dice: Dice::new(1), every, last: Instant::now(), victims: Vec::new() };
    let began = Instant::now();
    let (mut jobs, mut hits, mut seconds) = (0, 0, 0.0);
    while jobs == 0 || case.long.is_some_and(|long| began.elapsed() < long) {
        let started = Instant::now();
        let job = cluster.submit("job.yaml", &[]);
        chaos.reign(&mut cluster, &job);
        let shown = cluster.show(&job);
        same(&cluster, &shown, &undisturbed);
        seconds += started.elapsed().as_secs_f64();
        jobs += 1;
        hits += busy_losses(&cluster, &job);
    }
    assert!(hits >= case.pick(2, 10), "only {hits} of {} kills hit a worker with unfinished shards", chaos.victims.len());
    figures.push(format!("{jobs} jobs, none lost; all models and losses match the baseline"));
    figures.push(format!("{} workers killed, {hits} of them with unfinished shards of a training step", chaos.victims.len()));
    if let Some(calm) = calm {
        let (calm_after, stormy) = (calm_seconds(&mut cluster, &undisturbed), seconds / f64::from(jobs));
        let throughput = (calm + calm_after) / 2.0 / stormy;
        figures.push(format!("a job takes {stormy:.1} s with kills, {calm:.1} s before and {calm_after:.1} s after"));
        figures.push(format!("throughput with kills: {:.0}% of the fault-free throughput", throughput * 100.0));
        assert!(throughput >= 0.5, "throughput with kills is only {throughput:.2} of the fault-free throughput: {figures:#?}");
    }
    cluster.finish();
    figures
}

/// Runs the job three times without faults and returns the mean duration in seconds.
fn calm_seconds(cluster: &mut Cluster, undisturbed: &serde_json::Value) -> f64 {
    let began = Instant::now();
    for _ in 0..3 {
        let job = cluster.submit("job.yaml", &[]);
        let shown = cluster.wait_end_for(&job, 3 * PATIENCE);
        same(cluster, &shown, undisturbed);
    }
    began.elapsed().as_secs_f64() / 3.0
}

/// Counts the workers that were lost with unfinished shards of a training step that later completed.
fn busy_losses(cluster: &Cluster, job: &Job) -> usize {
    let last = job.step();
    let within = |i: &&evidence::Incident| i.what == "lost" && i.hit_training() && i.step.is_some_and(|step| step <= last);
    cluster.incidents(job).iter().filter(within).count()
}

/// Kills a random worker at a fixed interval during training.
struct Chaos {
    dice: Dice,
    every: Duration,
    last: Instant,
    victims: Vec<u32>,
}

impl Chaos {
    /// Kills workers at random until the job has ended.
    fn reign(&mut self, cluster: &mut Cluster, job: &Job) {
        let began = Instant::now();
        while job.end().is_none() {
            assert!(began.elapsed() < 5 * PATIENCE, "the job did not finish while workers were being killed\n{}", cluster.logs());
            cluster.tend();
            if self.last.elapsed() >= self.every && job.entered("train") {
                let victim = 1 + self.dice.roll(4);
                if cluster.worker(victim).exited().is_none() {
                    self.victims.push(cluster.kill_worker(victim));
                    self.last = Instant::now();
                }
            }
            std::thread::sleep(LOOK);
        }
    }
}

/// Row 4: all workers die and none is restarted. The job reports that it is waiting for workers, and fails at its
/// deadline.
pub fn none_left(case: &Case) -> Figures {
    let work = Work { iterations: 2000, ..Work::default() };
    let mut cluster = Cluster::start(&case.program, Setup::workers(2).slow());
    cluster.announce(LOSSES);
    cluster.announce(&["deadline passed"]);
    work.write(cluster.folder());
    let (job, began, deadline) = in_training(&mut cluster, case.pick(8, 60));
    let pids = [cluster.kill_worker(1), cluster.kill_worker(2)];
    let waits = cluster.until("the job to report that it is waiting", |cluster| {
        let listed = cluster.list().into_iter().find(|listed| listed["job"] == job.id.as_str())?;
        listed["waiting"].as_str().filter(|why| !why.is_empty()).map(str::to_owned)
    });
    assert!(waits.contains("worker"), "the reason for waiting does not mention workers: {waits}");
    let shown = cluster.wait_end(&job);
    let took = began.elapsed().as_secs_f64();
    assert_eq!(shown["state"], "failed", "{shown:#}");
    let error = shown["error"].to_string();
    assert!(error.contains("deadline"), "the error does not name the deadline: {error}");
    assert!(took >= deadline as f64, "the job ended {took:.1} s after submission, before its deadline of {deadline} s");
    assert!(took < deadline as f64 + 10.0, "the job ended {took:.1} s after submission, long after its deadline of {deadline} s");
    let hit = pids.iter().filter_map(|pid| lost_busy(&cluster.log(), &job.id, *pid)).count();
    assert!(hit > 0, "no worker had unfinished shards when it was killed:\n{}", cluster.logs());
    cluster.finish();
    vec![format!("`jobs list` reported: {waits}"), format!("failed {took:.1} s after submission, deadline {deadline} s: {error}")]
}

/// Submits a job with a deadline and waits until it is training. Returns the job, its submission time and its deadline
/// in seconds.
///
/// Training must start within the first half of the deadline. If it does not, as on a busy machine, the job is
/// resubmitted with twice the deadline.
fn in_training(cluster: &mut Cluster, shortest: u64) -> (Job, Instant, u64) {
    let mut deadline = shortest;
    loop {
        let (began, half) = (Instant::now(), Duration::from_millis(deadline * 500));
        let job = cluster.submit("job.yaml", &["--deadline", &format!("{deadline}s")]);
        cluster.until("training", |_| (job.step() >= 3 || began.elapsed() >= half).then_some(()));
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
pub fn stopped(case: &Case) -> Figures {
    let work = case.pick(Work::longer(), Work { iterations: 800, ..Work::default() });
    let undisturbed = work.undisturbed(case);
    let mut cluster = Cluster::start(&case.program, Setup::workers(3).slow());
    cluster.announce(LOSSES);
    cluster.announce(&["silent"]);
    work.write(cluster.folder());
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_step(&job, 3);
    let number = cluster.wait_joined(2);
    let (stopped, at) = (Instant::now(), job.step());
    cluster.stop_worker(2);
    // The results that the worker sent before it was suspended can complete at most one more step.
    cluster.until("training to continue without the suspended worker", |_| (job.step() >= at + 3).then_some(()));
    let gap = stopped.elapsed();
    assert!(gap < Duration::from_secs(15), "training stalled for {gap:?}");
    let about = |i: &evidence::Incident| {
        let rescue = ["doubled", "lost"].contains(&i.what.as_str()) && i.hit_training();
        rescue && i.worker == Some(number) && i.step.is_some_and(|step| step >= at)
    };
    let rescued = cluster.incidents(&job).into_iter().find(about);
    let rescued = rescued.unwrap_or_else(|| panic!("no worker took over from the suspended worker:\n{}", cluster.logs()));
    while stopped.elapsed() < case.pick(Duration::from_secs(2), Duration::from_secs(30)) && job.end().is_none() {
        std::thread::sleep(LOOK);
    }
    assert!(job.end().is_none(), "the job ended before the worker was resumed: increase the number of iterations");
    let (away, resumed) = (stopped.elapsed(), job.step());
    let (pid, known) = (cluster.worker(2).pid(), refusals(&cluster.log(), number).len());
    cluster.resume_worker(2);
    // If the worker learns of a newer step before it has finished, it abandons the old step and sends no late result.
    let nothing = || job.end().is_some().then(|| "the worker abandoned the outdated step".to_owned());
    let late = cluster
        .until("the late result to be rejected", |cluster| late_result(&cluster.log(), number, pid, known).or_else(nothing));
    let shown = cluster.wait_end_for(&job, 5 * PATIENCE);
    same(&cluster, &shown, &undisturbed);
    cluster.finish();
    vec![
        format!("three more steps within {:.2} s of the suspension ({})", gap.as_secs_f64(), rescued.text),
        format!("resumed after {:.1} s, at step {resumed} of {}", away.as_secs_f64(), job.step()),
        late,
    ]
}

/// Returns the reasons for which the coordinator rejected blocks from a worker, in order.
fn refusals(log: &str, number: u64) -> Vec<String> {
    let refused = |entry: &evidence::Entry| entry.message() == "block refused" && entry.number("worker") == Some(number);
    evidence::entries(log).iter().filter(|entry| refused(entry)).map(|entry| entry.text("reason")).collect()
}

/// Describes how the coordinator handled a resumed worker: it either rejected the late block or made the worker rejoin.
/// Returns `None` if neither has happened yet.
fn late_result(log: &str, number: u64, pid: u32, known: usize) -> Option<String> {
    if let Some(reason) = refusals(log, number).get(known) {
        return Some(format!("the late block was rejected: {reason}"));
    }
    let numbers = evidence::numbers_of(log, pid);
    (numbers.len() > 1).then(|| format!("the lease had expired; the worker rejoined with IDs {numbers:?}"))
}

/// Row 10: drains a worker with SIGTERM. No shard attempt fails, and the worker exits with code 0.
pub fn asked_to_leave(case: &Case) -> Figures {
    let work = Work::default();
    let undisturbed = work.undisturbed(case);
    let mut cluster = Cluster::start(&case.program, Setup::workers(3).slow());
    work.write(cluster.folder());
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_step(&job, 4);
    let number = cluster.wait_joined(2);
    let began = Instant::now();
    let status = cluster.terminate_worker(2);
    let (took, step) = (began.elapsed(), job.step());
    assert_eq!(status.code(), Some(0), "the worker exited with {status}:\n{}", cluster.logs());
    assert!(job.end().is_none(), "the fault had no effect: the job ended before the worker exited");
    let shown = cluster.wait_end(&job);
    same(&cluster, &shown, &undisturbed);
    let incidents = cluster.incidents(&job);
    let failures: Vec<_> = incidents.iter().filter(|i| ["lost", "retried", "suspected"].contains(&i.what.as_str())).collect();
    assert!(failures.is_empty(), "a drain should not count as a failure: {failures:?}");
    assert!(contributed(&shown["result"]).get(&number).is_some_and(|shards| *shards > 0), "the worker did not contribute to training");
    assert!(job.step() > step, "training should continue after the worker has exited");
    cluster.finish();
    vec![format!("exit 0 after {:.2} s at step {step}, no failed attempts", took.as_secs_f64())]
}

/// Row 17: a straggler at a tenth of its speed.
pub fn straggler(case: &Case) -> Figures {
    let work = case.pick(Work::longer(), Work { rows: 400_000, shard_rows: 1024, iterations: 600, ..Work::default() });
    let undisturbed = work.undisturbed(case);
    let mut setup = Setup::workers(4);
    setup.paranoid = case.long.is_none();
    let mut cluster = Cluster::start(&case.program, setup);
    cluster.announce(LOSSES);
    work.write(cluster.folder());
    let calm = case.long.map(|_| calm_seconds(&mut cluster, &undisturbed));
    let began = Instant::now();
    let job = cluster.submit("job.yaml", &[]);
    if case.long.is_none() {
        cluster.wait_step(&job, 2);
    }
    let number = cluster.wait_joined(4);
    let slow = Throttle::new(cluster.worker(4).pid(), Duration::from_millis(10), Duration::from_millis(90));
    let shown = cluster.wait_end_for(&job, 5 * PATIENCE);
    let took = began.elapsed().as_secs_f64();
    drop(slow);
    same(&cluster, &shown, &undisturbed);
    let shards = contributed(&shown["result"]);
    let (own, all) = (shards.get(&number).copied().unwrap_or(0), shards.values().sum::<u64>());
    let share = own as f64 / all as f64;
    let doubled = evidence::of_kind(&cluster.log(), &job.id, "doubled").len();
    let paced = evidence::of_kind(&cluster.log(), &job.id, "paced").len();
    assert!(doubled + paced > 0, "the coordinator did not detect the straggler:\n{}", cluster.logs());
    assert!(share < 0.2, "the straggler still computed {share:.2} of all shards; an equal share is 0.25");
    let mut figures =
        vec![format!("the straggler computed {:.0}% of all shards; {doubled} speculative leases, {paced} throughput updates", share * 100.0)];
    if let Some(calm) = calm {
        let ratio = took / calm;
        figures.push(format!("{took:.1} s with the straggler, {calm:.1} s without: {ratio:.2} times"));
        assert!(ratio <= 1.5, "{figures:#?}");
    }
    cluster.finish();
    figures
}

/// Scale-up: a worker that joins during training contributes within two steps of becoming ready.
pub fn joiner(case: &Case) -> Figures {
    let work = Work::longer();
    let undisturbed = work.undisturbed(case);
    let mut cluster = Cluster::start(&case.program, Setup::workers(2).slow());
    work.write(cluster.folder());
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_step(&job, 5);
    cluster.start_worker(3);
    let number = cluster.wait_joined(3);
    let shown = cluster.wait_end(&job);
    same(&cluster, &shown, &undisturbed);
    let (is_ready, takes) = (format!("worker {number} is ready"), format!("worker {number} takes"));
    let own: Vec<_> = cluster.incidents(&job).into_iter().filter(|i| i.phase == "train").collect();
    let ready = own.iter().find(|i| i.what == "joining" && i.text.starts_with(&is_ready));
    let took = own.iter().find(|i| i.what == "moved" && i.text.contains(&takes));
    let (Some(ready), Some(took)) = (ready, took) else {
        panic!("no event reports that worker {number} was ready or took over shards: {own:#?}\n{}", cluster.logs())
    };
    let (Some(from), Some(to)) = (ready.step, took.step) else { panic!("the events have no step numbers: {own:#?}") };
    assert!(to <= from + 2, "the worker was ready in step {from}, but was only assigned shards in step {to}");
    let shards = contributed(&shown["result"]).get(&number).copied().unwrap_or(0);
    assert!(shards > 0, "the new worker computed no shards");
    cluster.finish();
    vec![format!("ready in step {from}, assigned shards in step {to}, computed {shards} shards in total")]
}

/// Checks that a standalone cluster with 1, 2, 3 or 5 workers produces the same model as `sheaf run`.
pub fn any_number(case: &Case) -> Figures {
    let work = Work::default();
    let undisturbed = work.undisturbed(case);
    let mut cluster = Cluster::start(&case.program, Setup::workers(1).equal());
    work.write(cluster.folder());
    let mut figures = Figures::new();
    for count in [1, 2, 3, 5] {
        while cluster.workers() < count {
            let next = cluster.workers() + 1;
            cluster.start_worker(next);
            cluster.wait_joined(next);
        }
        let job = cluster.submit("job.yaml", &[]);
        let shown = cluster.wait_end(&job);
        same(&cluster, &shown, &undisturbed);
        let shards = contributed(&shown["result"]);
        assert!(shards.len() == count && shards.values().all(|shards| *shards > 0), "not every worker contributed: {shards:?}");
        figures.push(format!("{count} workers: {}, {:.1} ms per step", hash_of(&shown["result"]), seconds_per_step(&job) * 1e3));
    }
    cluster.finish();
    figures
}
