//! Fault scenarios for the SQL prepare phase: lost workers and coordinators, query cancellation, and a join that is
//! larger than memory.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use sheaf_model_registry::job_history::activity_file;

use super::{ScenarioConfig, ScenarioMeasurements, model_hash};
use crate::chaos::{ChaosRng, MemoryCgroup};
use crate::cluster::usage::{anonymous_memory, cpu_time};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, POLL_INTERVAL, TestCluster, WorkerLaunchOptions};
use crate::evidence;
use crate::process::SheafRunner;
use crate::shop::{LargeJoinDataset, ShopDataset};

/// Returns a shop dataset that takes a while to prepare. It is larger in the long form.
fn shop_dataset(config: &ScenarioConfig) -> ShopDataset {
    config.pick(
        ShopDataset { customers: 60, orders: 4000, events: 9000 },
        ShopDataset { customers: 100, orders: 100_000, events: 120_000 },
    )
}

/// Returns the model hash of a fault-free run of the shop job.
fn baseline_hash(config: &ScenarioConfig, shop: ShopDataset) -> String {
    let sheaf = SheafRunner::new(&config.program.display().to_string());
    shop.write(&sheaf.folder().join("data"));
    sheaf.write("job.yaml", &shop.job("shop"));
    let result = sheaf.run(&["run", "job.yaml", "--workers", "1", "--threads", "2", "-o", "json", "--quiet"]).succeeded().json();
    assert_eq!(result["rows"]["prepared"], shop.events, "{result:#}");
    model_hash(&result)
}

/// Starts a cluster in which each worker has its own spill directory, and writes the shop's data and job file.
fn start_cluster(config: &ScenarioConfig, workers: usize, setup: ClusterOptions, shop: ShopDataset) -> TestCluster {
    let mut cluster = TestCluster::start(&config.program, setup);
    shop.write(&cluster.folder().join("data"));
    cluster.write("job.yaml", &shop.job("shop"));
    for number in 1..=workers {
        let spill = spill_directory(&cluster, number);
        std::fs::create_dir_all(&spill).unwrap();
        cluster.start_worker_with(number, WorkerLaunchOptions { spill: Some(spill), ..WorkerLaunchOptions::default() });
    }
    for number in 1..=workers {
        cluster.wait_joined(number);
    }
    cluster
}

/// Returns the dataset for a scenario that holds its query, which therefore need not take long.
fn held_shop_dataset(config: &ScenarioConfig) -> ShopDataset {
    config.pick(ShopDataset { customers: 60, orders: 1000, events: 1500 }, shop_dataset(config))
}

fn spill_directory(cluster: &TestCluster, worker: usize) -> std::path::PathBuf {
    cluster.folder().join(format!("spill-{worker}"))
}

/// Asserts that the job produced the baseline model and prepared every row exactly once. The job's own checks verify
/// that the keys are unique.
#[track_caller]
fn assert_matches_baseline(cluster: &TestCluster, status: &Value, shop: ShopDataset, expected: &str) {
    assert_eq!(cluster.model_hash(status), expected, "the model differs from the baseline\n{}", cluster.logs());
    assert_eq!(status["result"]["rows"]["prepared"], shop.events, "{status:#}");
}

/// Lists the non-empty shuffle files under a directory, with their sizes.
fn list_shuffle_files(folder: &Path) -> Vec<(std::path::PathBuf, u64)> {
    let mut found = Vec::new();
    let Ok(entries) = std::fs::read_dir(folder) else { return found };
    // Ignore errors, because files may be cleaned up concurrently.
    for path in entries.filter_map(Result::ok).map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(list_shuffle_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "arrow")
            && path.components().any(|part| part.as_os_str() == "exchange")
        {
            found.extend(path.metadata().map(|file| (path.clone(), file.len())).into_iter().filter(|(_, size)| *size > 0));
        }
    }
    found
}

/// The point in a query at which a worker is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillPoint {
    /// The worker has a task of the query but has not written shuffle data yet.
    BeforeShuffleWrite,
    /// The worker has written shuffle data that other workers need.
    AfterShuffleWrite,
}

/// Kills a worker before it has written shuffle data and, in another job, after it has.
pub fn killed_around_shuffle(config: &ScenarioConfig) -> ScenarioMeasurements {
    let shop = held_shop_dataset(config);
    let expected = baseline_hash(config, shop);
    let mut cluster = start_cluster(config, 3, ClusterOptions::workers(0), shop);
    let kill = |point| kill_worker_at(&mut cluster, point, shop, &expected);
    let measurements = [KillPoint::BeforeShuffleWrite, KillPoint::AfterShuffleWrite].into_iter().map(kill).collect();
    cluster.finish();
    measurements
}

/// Kills a worker at the given point and asserts that the job still produces the baseline model. Returns a line for the
/// report.
fn kill_worker_at(cluster: &mut TestCluster, point: KillPoint, shop: ShopDataset, expected: &str) -> String {
    cluster.hold_query_at(u64::from(point == KillPoint::AfterShuffleWrite));
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    let (worker, timing) = match point {
        KillPoint::BeforeShuffleWrite => (find_assigned_worker(cluster), "before"),
        KillPoint::AfterShuffleWrite => (wait_for_shuffle_writer(cluster), "after"),
    };
    let files = list_shuffle_files(&spill_directory(cluster, worker)).len();
    assert_eq!(files > 0, point == KillPoint::AfterShuffleWrite, "worker {worker} has {files} shuffle files");
    cluster.kill_worker(worker);
    assert!(!job.has_finished_phase("prepare"), "the prepare phase finished before a worker was killed");
    cluster.release_hold();
    cluster.start_worker(worker);
    let status = cluster.wait_end(&job);
    assert_matches_baseline(cluster, &status, shop, expected);
    cluster.wait_joined(worker);
    format!("worker {worker} killed {timing} its shuffle write ({files} shuffle files): the model matches the baseline")
}

/// Returns the number of the worker to which the latest query task was assigned.
fn find_assigned_worker(cluster: &mut TestCluster) -> usize {
    let entries = evidence::parse_log(&cluster.log());
    let assignment = entries.iter().rfind(|entry| entry.message() == "query task assigned");
    let worker_id = assignment.and_then(|entry| entry.number("worker"));
    let worker = (1..=cluster.worker_count()).find(|worker| Some(cluster.wait_joined(*worker)) == worker_id);
    worker.unwrap_or_else(|| panic!("no query task was assigned\n{}", cluster.logs()))
}

/// Returns the number of a worker that has written shuffle files.
fn wait_for_shuffle_writer(cluster: &mut TestCluster) -> usize {
    cluster.wait_until("shuffle files", |cluster| {
        (1..=cluster.worker_count()).find(|worker| !list_shuffle_files(&spill_directory(cluster, *worker)).is_empty())
    })
}

/// Kills the coordinator twice during the prepare phase: before any task has run, and after shuffle data has been
/// written.
pub fn coordinator_killed_in_prepare(config: &ScenarioConfig) -> ScenarioMeasurements {
    let shop = held_shop_dataset(config);
    let expected = baseline_hash(config, shop);
    // The query keeps its stages even if it starts again when only one worker has rejoined.
    let setup = ClusterOptions::workers(0).with_coordinator_arguments(&["--low-memory-queries", "on"]);
    let mut cluster = start_cluster(config, 2, setup, shop);
    cluster.hold_query_at(0);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    cluster.kill_coordinator();
    cluster.hold_query_at(1);
    cluster.start_coordinator();
    cluster.wait_held(&job);
    wait_for_shuffle_writer(&mut cluster);
    cluster.kill_coordinator();
    assert!(!job.has_finished_phase("prepare"), "the prepare phase finished before the second kill");
    cluster.release_hold();
    cluster.start_coordinator();
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, shop, &expected);
    assert_eq!(status["restarts"], 2, "{status:#}");
    cluster.finish();
    vec!["the coordinator was killed twice during the prepare phase: the model matches the baseline".to_owned()]
}

/// Repeatedly kills a random worker during the prepare phase, every 10 s in the long form.
pub fn killed_while_preparing(config: &ScenarioConfig) -> ScenarioMeasurements {
    let shop = shop_dataset(config);
    let expected = baseline_hash(config, shop);
    let (max_interval, min_kills) = config.pick((Duration::from_millis(500), 2), (Duration::from_secs(10), 5));
    // An optimized build prepares the small dataset in less than a second, so its first kills follow each other quickly.
    let mut interval = config.pick(Duration::from_millis(25), max_interval);
    let setup = ClusterOptions::workers(0).with_restart_after(Duration::from_millis(200));
    let mut cluster = start_cluster(config, 3, setup, shop);
    // The short form's query cannot end before its first kills.
    if config.long.is_none() {
        cluster.hold_query_at(1);
    }
    let job = cluster.submit("job.yaml", &[]);
    let (mut rng, mut kills, began) = (ChaosRng::new(4), 0, Instant::now());
    let mut last_kill = Instant::now();
    while job.end_message().is_none() {
        assert!(
            began.elapsed() < 5 * DEFAULT_TIMEOUT,
            "the job did not finish while workers were being killed\n{}",
            cluster.logs()
        );
        cluster.restart_dead_workers();
        if last_kill.elapsed() >= interval && job.has_started_phase("prepare") && !job.has_finished_phase("prepare") {
            let worker = 1 + rng.next_below(3);
            if cluster.worker(worker).exit_status().is_none() {
                cluster.kill_worker(worker);
                (kills, last_kill) = (kills + 1, Instant::now());
                interval = max_interval.min(2 * interval);
                if config.long.is_none() && kills == min_kills {
                    cluster.release_hold();
                }
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let status = cluster.show_job(&job);
    assert_matches_baseline(&cluster, &status, shop, &expected);
    assert!(kills >= min_kills, "only {kills} workers were killed during the prepare phase: increase the data size");
    let seconds =
        status["result"]["phases"].as_array().and_then(|all| all.iter().find(|p| p["name"] == "prepare")?["seconds"].as_f64());
    cluster.finish();
    vec![format!(
        "{kills} workers killed in a prepare phase of {:.1} s: {} rows, no duplicates, the model matches the baseline",
        seconds.unwrap_or(f64::NAN),
        shop.events
    )]
}

/// The maximum time from a cancellation until the workers are idle. Only the long form checks it, because it assumes an
/// otherwise idle machine.
const MAX_STOP_TIME: Duration = Duration::from_secs(2);
/// The CPU time that the workers spend on a query before it is canceled.
const CPU_TIME_BEFORE_CANCEL: Duration = Duration::from_secs(4);
/// The memory that the workers may retain in total after a query has been canceled.
const MAX_RETAINED_BYTES: u64 = 64 << 20;
/// A query that would run for hours, with growing memory usage.
const ENDLESS_QUERY: &str = "SELECT count(*) AS groups FROM \
    (SELECT a.event_id * 1000000 + b.event_id AS pair, count(*) AS n FROM events AS a CROSS JOIN events AS b GROUP BY 1) AS pairs";

/// Cancels a query that would run for hours: first a job with `jobs cancel`, then `sheaf sql` with Ctrl-C.
pub fn query_cancellation(config: &ScenarioConfig) -> ScenarioMeasurements {
    let mut cluster =
        start_cluster(config, 2, ClusterOptions::workers(0), ShopDataset { customers: 100, orders: 10, events: 200_000 });
    let job = format!("version: 1\nname: endless\ntables: {{events: data/events/}}\nprepare: {ENDLESS_QUERY}\n");
    cluster.write("endless.yaml", &job);
    let pids: Vec<u32> = (1..=2).map(|worker| cluster.worker(worker).pid()).collect();
    let before: Vec<u64> = pids.iter().map(|pid| anonymous_memory(*pid)).collect();
    let mut measurements = ScenarioMeasurements::new();

    let job = cluster.submit("endless.yaml", &[]);
    let mib_before_cancel = wait_until_busy(&mut cluster, &pids, &before);
    let canceled_at = Instant::now();
    cluster.run(&["jobs", "cancel", &job.id]).succeeded();
    let seconds_to_idle = wait_until_idle(config, &mut cluster, &pids, canceled_at);
    let mib_after_cancel = wait_until_memory_released(&mut cluster, &pids, &before);
    assert_eq!(cluster.wait_end(&job)["state"], "cancelled");
    measurements.push(format!(
        "a job: workers idle {seconds_to_idle:.2} s after `jobs cancel`; {mib_before_cancel} MiB held before, \
         {mib_after_cancel} MiB after"
    ));

    let tables = format!("events={}", cluster.folder().join("data/events").display());
    let mut client = cluster.command(&["sql", ENDLESS_QUERY, "--table", &tables, "-o", "csv"]);
    let client = client.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn().unwrap();
    let mut client = KillOnDrop(client);
    let mib_before_cancel = wait_until_busy(&mut cluster, &pids, &before);
    let canceled_at = Instant::now();
    rustix::process::kill_process(rustix::process::Pid::from_child(&client.0), Signal::INT).unwrap();
    let seconds_to_idle = wait_until_idle(config, &mut cluster, &pids, canceled_at);
    let mib_after_cancel = wait_until_memory_released(&mut cluster, &pids, &before);
    assert_eq!(client.0.wait().unwrap().code(), Some(130));
    measurements.push(format!(
        "`sheaf sql`: workers idle {seconds_to_idle:.2} s after Ctrl-C; {mib_before_cancel} MiB held before, \
         {mib_after_cancel} MiB after"
    ));
    cluster.finish();
    measurements
}

/// A child process that is killed when dropped.
struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn to_mib(bytes: u64) -> u64 {
    bytes >> 20
}

/// Returns the total growth in the workers' memory since `before` was measured, in bytes.
fn memory_growth(pids: &[u32], before: &[u64]) -> u64 {
    pids.iter().zip(before).map(|(pid, before)| anonymous_memory(*pid).saturating_sub(*before)).sum()
}

/// Waits until the workers have used [`CPU_TIME_BEFORE_CANCEL`], and returns their memory growth in MiB.
fn wait_until_busy(cluster: &mut TestCluster, pids: &[u32], before: &[u64]) -> u64 {
    let total_cpu_time = |pids: &[u32]| -> Duration { pids.iter().map(|pid| cpu_time(*pid)).sum() };
    let start_cpu_time = total_cpu_time(pids);
    to_mib(cluster.wait_until("the workers to compute", |_| {
        (total_cpu_time(pids) - start_cpu_time > CPU_TIME_BEFORE_CANCEL).then(|| memory_growth(pids, before))
    }))
}

/// Waits until the workers use at most 20% of a core for 200 ms. Returns the seconds from `canceled_at` to the start of
/// that window.
#[track_caller]
fn wait_until_idle(config: &ScenarioConfig, cluster: &mut TestCluster, pids: &[u32], canceled_at: Instant) -> f64 {
    let window = Duration::from_millis(200);
    let total_cpu_time = |pids: &[u32]| -> Duration { pids.iter().map(|pid| cpu_time(*pid)).sum() };
    let (mut began, mut start_cpu_time) = (Instant::now(), total_cpu_time(pids));
    cluster.wait_until("the workers to become idle", |_| {
        let (now, elapsed) = (total_cpu_time(pids), began.elapsed());
        if now - start_cpu_time > window / 5 {
            (began, start_cpu_time) = (Instant::now(), now);
        }
        (elapsed >= window && now - start_cpu_time <= window / 5).then_some(())
    });
    let time_to_idle = began.duration_since(canceled_at);
    assert!(
        config.long.is_none() || time_to_idle < MAX_STOP_TIME,
        "the workers only became idle {time_to_idle:?} after the cancellation"
    );
    time_to_idle.as_secs_f64()
}

/// Waits until the workers have released their memory, and returns the remaining growth in MiB.
fn wait_until_memory_released(cluster: &mut TestCluster, pids: &[u32], before: &[u64]) -> u64 {
    to_mib(cluster.wait_until("memory to be released", |_| {
        let retained = memory_growth(pids, before);
        (retained < MAX_RETAINED_BYTES).then_some(retained)
    }))
}

/// Runs a join over four times as much data as the workers have memory.
///
/// In the long form, a cgroup kills a worker that exceeds its limit. The short form only samples the memory usage.
pub fn larger_than_memory(config: &ScenarioConfig) -> ScenarioMeasurements {
    let memory: u64 = config.pick(64 << 20, 512 << 20);
    let overhead: u64 = config.pick(192 << 20, 128 << 20);
    let payloads = LargeJoinDataset::with_total_bytes(4 * 2 * memory);
    // Declared before the cluster, so that the cgroups are dropped after their processes.
    let cgroups: Vec<MemoryCgroup> = (0..2).filter_map(|_| config.long.map(|_| MemoryCgroup::new(memory + overhead))).collect();
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(0));
    payloads.write(&cluster.folder().join("data"));
    cluster.write("job.yaml", &payloads.job());
    for number in 1..=2 {
        let spill = spill_directory(&cluster, number);
        std::fs::create_dir_all(&spill).unwrap();
        let cage = cgroups.get(number - 1).map(MemoryCgroup::procs_file);
        cluster.start_worker_with(
            number,
            WorkerLaunchOptions {
                spill: Some(spill),
                memory: Some(format!("{}MiB", to_mib(memory))),
                cgroup_procs: cage,
                ..WorkerLaunchOptions::default()
            },
        );
    }
    let pids: Vec<u32> = (1..=2).map(|number| (cluster.wait_joined(number), cluster.worker(number).pid()).1).collect();
    let began = Instant::now();
    let job = cluster.submit("job.yaml", &[]);
    let mut peak_memory = 0;
    cluster.wait_until_with_timeout("the job to end", 5 * DEFAULT_TIMEOUT, |_| {
        peak_memory = pids.iter().map(|pid| anonymous_memory(*pid)).max().unwrap_or(0).max(peak_memory);
        job.end_message()
    });
    let status = cluster.show_job(&job);
    assert_eq!(status["state"], "succeeded", "{status:#}\n{}", cluster.logs());
    assert_eq!(status["result"]["rows"]["prepared"], payloads.rows, "{status:#}");
    let activity_path = cluster.folder().join("store").join(activity_file(&job.id));
    let activity = cluster.wait_until("the job's stored activity", |_| std::fs::read(&activity_path).ok());
    let activity: Value = serde_json::from_slice(&activity).unwrap();
    let stages = activity["stages"].as_array().unwrap();
    assert!(stages.iter().any(|stage| stage["spilled_bytes"].as_u64() > Some(0)), "nothing spilled: {stages:?}");
    assert!(
        peak_memory <= memory + overhead,
        "a worker used {} MiB, more than its limit of {} MiB plus {} MiB of overhead",
        to_mib(peak_memory),
        to_mib(memory),
        to_mib(overhead)
    );
    cluster.finish();
    vec![format!(
        "{} MiB joined on two workers of {} MiB in {:.1} s; peak memory per worker {} MiB",
        to_mib(payloads.bytes()),
        to_mib(memory),
        began.elapsed().as_secs_f64(),
        to_mib(peak_memory)
    )]
}
