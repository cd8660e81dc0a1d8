//! The linearizability scenario: records a history of concurrent requests under partitions, leader kills and pauses,
//! and checks it.
//!
//! Each request is a `sheaf` process. There is a client on every host, so that some clients are on the minority side of
//! each partition. A client that gets no answer in time is killed, and the outcome of its request is unknown.
//!
//! The objects are the jobs of many idempotency keys, and one model alias. The alias is moved by `sheaf models
//! promote`, which writes to the store, and by jobs, for which the leader writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use super::partitions::NetworkPartition;
use super::{ScenarioConfig, ScenarioMeasurements};
use crate::chaos::{ChaosRng, HUB_HOST};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, GroupNetwork, TestCluster};
use crate::data::{FEATURES, job_text, write_parts};
use crate::linearizability::{
    AliasOperation, AliasState, JobOperation, JobState, JobStatus, ObjectHistories, TimedOperation, check_histories,
};
use crate::process::{CommandTemplate, ProcessOutput};

/// A job that runs until it is canceled. Its namespace may run one job at a time, so the others remain queued.
const ENDLESS_JOB: &str = "version: 1
name: endless
tables: {rows: data/}
prepare: SELECT id, amount, label FROM rows
columns: {target: label, key: id}
train: {algorithm: gradient_boosting, objective: binary, trees: 100000, learning_rate: 0.001}
";
const NAMESPACE: &str = "endless";

/// The alias, as a model reference, and the number of versions that it moves between.
const ALIAS: &str = "promoted@production";
const VERSIONS: usize = 3;

/// The time after which a client is killed. It is about as long as a failover, so that some requests survive one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The clients compete for this many keys at a time, and move on by one key after every [`REQUESTS_PER_KEY`] requests.
const CONCURRENT_KEYS: usize = 3;
const REQUESTS_PER_KEY: usize = 12;

/// The number of requests that must be acknowledged during each fault, and between two faults.
const REQUESTS_PER_PHASE: usize = 25;

/// The exit codes for invalid arguments and for a missing job or model.
const USAGE_EXIT: i32 = 2;
const NOT_FOUND_EXIT: i32 = 3;

/// A fault that the scenario injects.
#[derive(Debug, Clone, Copy)]
enum GroupFault {
    Partition(NetworkPartition),
    KillLeader,
    PauseLeader,
}

const FAULTS: [GroupFault; 6] = [
    GroupFault::Partition(NetworkPartition::LeaderFromFollowers),
    GroupFault::KillLeader,
    GroupFault::Partition(NetworkPartition::RepliesToLeader),
    GroupFault::PauseLeader,
    GroupFault::Partition(NetworkPartition::LeaderFromAll),
    GroupFault::Partition(NetworkPartition::ConnectionsToFollower),
];

/// Records a history under each kind of fault, and asserts that it is linearizable.
pub fn linearizable_history(config: &ScenarioConfig) -> ScenarioMeasurements {
    let setup = ClusterOptions::workers(1).with_group(3, GroupNetwork::SeparateHosts);
    let limit = format!("{NAMESPACE}=1");
    let mut cluster = TestCluster::start(&config.program, setup.with_coordinator_arguments(&["--namespace-limit", &limit]));
    write_parts(&cluster.folder().join("data"), 7, 600);
    cluster.write("endless.yaml", ENDLESS_JOB);
    cluster.write("promoted.yaml", &job_text("promoted", FEATURES, "l2: 0.1"));
    let recorder = HistoryRecorder::new();
    // These first jobs publish the versions. Later jobs produce the same models again, and only move the alias.
    (1..=VERSIONS).for_each(|version| recorder.promote_by_job(&cluster.client(), version));
    let mut faults = 0;
    std::thread::scope(|scope| {
        let (recorder, _stop) = (&recorder, StopOnDrop(&recorder.is_stopping));
        for (seed, host) in (1..).zip([HUB_HOST, HUB_HOST].into_iter().chain(cluster.member_ids())) {
            let client = cluster.client_on(host);
            scope.spawn(move || recorder.run_client(&client, ChaosRng::new(seed)));
        }
        let client = cluster.client();
        scope.spawn(move || recorder.run_promoting_jobs(&client));
        while faults < FAULTS.len() || config.long.is_some_and(|long| recorder.began.elapsed() < long) {
            recorder.wait_requests(&mut cluster);
            inject_and_heal(&mut cluster, recorder, FAULTS[faults % FAULTS.len()]);
            faults += 1;
        }
        recorder.wait_requests(&mut cluster);
    });
    // A final read of every key shows whether a write was lost after the clients had moved on.
    let (invoked, jobs) = (recorder.began.elapsed(), cluster.list_jobs());
    recorder.record_listing(invoked, &jobs, 0..recorder.first_key() + CONCURRENT_KEYS);
    let mut history = recorder.history.into_inner().unwrap_or_else(PoisonError::into_inner);
    let began = Instant::now();
    let verdict = check_histories::<JobState>(&history.jobs).and_then(|()| check_histories::<AliasState>(&history.aliases));
    verdict.unwrap_or_else(|violation| panic!("{violation}"));
    let check_seconds = began.elapsed().as_secs_f64();
    let measurements = vec![
        format!("{faults} faults in {:.0} s", recorder.began.elapsed().as_secs_f64()),
        history.summarize(),
        format!("{} keys and one alias are linearizable; the check took {check_seconds:.2} s", history.jobs.len()),
    ];
    history.assert_lost_job_is_detected(recorder.began.elapsed());
    cluster.finish();
    measurements
}

/// Injects a fault, waits until the remaining members have served requests, and heals it.
fn inject_and_heal(cluster: &mut TestCluster, recorder: &HistoryRecorder, fault: GroupFault) {
    let leader = cluster.wait_leader();
    let followers = cluster.other_members(leader);
    match fault {
        GroupFault::Partition(partition) => partition.inject(cluster.network(), leader, &followers),
        GroupFault::KillLeader => cluster.member(leader).kill(),
        GroupFault::PauseLeader => cluster.member(leader).signal(Signal::STOP),
    }
    let injected_at = Instant::now();
    if !matches!(fault, GroupFault::Partition(partition) if !partition.deposes_leader()) {
        cluster.wait_leader_among(&followers);
    }
    recorder.wait_requests(cluster);
    // The clients on the minority side must have the time to give up.
    std::thread::sleep((2 * REQUEST_TIMEOUT).saturating_sub(injected_at.elapsed()));
    match fault {
        GroupFault::Partition(_) => assert!(cluster.network().heal() > 0, "the fault had no effect: no packets were dropped"),
        GroupFault::KillLeader => cluster.start_member(leader),
        GroupFault::PauseLeader => cluster.member(leader).signal(Signal::CONT),
    }
}

/// Stops the clients, also if the scenario panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The operations that have been recorded.
#[derive(Debug, Default)]
struct RecordedHistory {
    jobs: ObjectHistories<JobOperation>,
    aliases: ObjectHistories<AliasOperation>,
    /// The job ID of each key for which a client has seen one.
    job_ids: BTreeMap<String, String>,
    /// The key of the job that was running in the latest listing.
    running_key: Option<String>,
}

impl RecordedHistory {
    /// Describes the history, and asserts that it has every kind of operation.
    fn summarize(&self) -> String {
        let count_jobs = |is_counted: fn(&JobOperation) -> bool| {
            self.jobs.values().flatten().filter(|timed| is_counted(&timed.operation)).count()
        };
        let count_aliases = |is_counted: fn(&AliasOperation) -> bool| {
            self.aliases.values().flatten().filter(|timed| is_counted(&timed.operation)).count()
        };
        let counts = [
            (count_jobs(|operation| matches!(operation, JobOperation::Submit { .. })), "submissions"),
            (count_jobs(|operation| matches!(operation, JobOperation::Cancel { .. })), "cancellations"),
            (count_jobs(|operation| matches!(operation, JobOperation::Read(_))), "job reads"),
            (
                count_jobs(|operation| matches!(operation, JobOperation::UnknownSubmit | JobOperation::UnknownCancel)),
                "job writes with an unknown outcome",
            ),
            (count_aliases(|operation| matches!(operation, AliasOperation::Swap { .. })), "manual promotions"),
            (count_aliases(|operation| matches!(operation, AliasOperation::Set(_))), "other promotions"),
            (count_aliases(|operation| matches!(operation, AliasOperation::Read(_))), "alias reads"),
        ];
        let summary = counts.map(|(count, name)| format!("{count} {name}")).join(", ");
        assert!(counts.iter().all(|(count, _)| *count > 0), "the history lacks a kind of operation: {summary}");
        summary
    }

    /// Appends a read that misses an existing job, and asserts that the checker rejects the result.
    fn assert_lost_job_is_detected(&mut self, now: Duration) {
        let key = self.job_ids.keys().next().expect("a job was submitted");
        let stale_read = TimedOperation { invoked: now, returned: Some(now), operation: JobOperation::Read(None) };
        self.jobs.entry(key.clone()).or_default().push(stale_read);
        assert!(check_histories::<JobState>(&self.jobs).is_err(), "the checker accepts a history that loses a job");
    }
}

/// The clock and the history that all clients share.
struct HistoryRecorder {
    began: Instant,
    history: Mutex<RecordedHistory>,
    started_requests: AtomicUsize,
    /// The number of submissions, cancellations and job reads that a leader has answered.
    answered_requests: AtomicUsize,
    is_stopping: AtomicBool,
}

fn key_name(number: usize) -> String {
    format!("key-{number}")
}

/// Converts an entry of `sheaf jobs list` or the output of `sheaf jobs show` to the result of a read.
fn parse_job(job: &Value) -> (String, JobStatus) {
    let status = match (job["state"].as_str(), job["cancel_requested"] == true) {
        (Some("queued" | "running"), false) => JobStatus::Active,
        (Some("queued" | "running"), true) => JobStatus::Cancelling,
        (Some("cancelled"), _) => JobStatus::Cancelled,
        _ => panic!("an endless job ended without being canceled: {job:#}"),
    };
    (job["job"].as_str().unwrap().to_owned(), status)
}

impl HistoryRecorder {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            history: Mutex::default(),
            started_requests: AtomicUsize::new(0),
            answered_requests: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
        }
    }

    fn history(&self) -> MutexGuard<'_, RecordedHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn first_key(&self) -> usize {
        self.started_requests.load(Ordering::Relaxed) / REQUESTS_PER_KEY
    }

    fn wait_requests(&self, cluster: &mut TestCluster) {
        let answered = || self.answered_requests.load(Ordering::Relaxed);
        let target = answered() + REQUESTS_PER_PHASE;
        cluster.wait_until("more requests to be answered", |_| (answered() >= target).then_some(()));
    }

    /// Makes random requests until the scenario ends.
    fn run_client(&self, client: &CommandTemplate, mut rng: ChaosRng) {
        while !self.is_stopping.load(Ordering::Relaxed) {
            self.started_requests.fetch_add(1, Ordering::Relaxed);
            let choice = rng.next_below(12);
            // The job that is running belongs to an earlier key, and would otherwise never be canceled.
            let running_key = if choice == 0 { self.history().running_key.take() } else { None };
            let key = running_key.unwrap_or_else(|| key_name(self.first_key() + rng.next_below(CONCURRENT_KEYS)));
            let job = self.history().job_ids.get(&key).cloned();
            match (choice, job) {
                (0..=1, Some(job)) => self.cancel(client, &key, &job),
                (2..=4, Some(job)) => self.show(client, &key, &job),
                (5..=6, _) => self.list(client),
                (7, _) => self.promote(client, 1 + rng.next_below(VERSIONS)),
                (8, _) => self.read_alias(client),
                _ => self.submit(client, &key),
            }
            // Leave the processor to the cluster for a moment.
            std::thread::sleep(Duration::from_millis(rng.next_below(100) as u64));
        }
    }

    fn run_promoting_jobs(&self, client: &CommandTemplate) {
        for version in (1..=VERSIONS).cycle().take_while(|_| !self.is_stopping.load(Ordering::Relaxed)) {
            self.promote_by_job(client, version);
        }
    }

    /// Runs a command with JSON output. Returns the time of its invocation, and its output unless it timed out.
    fn request(&self, client: &CommandTemplate, arguments: &[&str], timeout: Duration) -> (Duration, Option<ProcessOutput>) {
        let invoked = self.began.elapsed();
        let output = client.start(&[arguments, &["-o", "json"]].concat()).wait(timeout);
        assert!(output.as_ref().is_none_or(|output| output.code != USAGE_EXIT), "{arguments:?} was rejected: {output:?}");
        (invoked, output)
    }

    fn record_job(&self, key: &str, invoked: Duration, operation: JobOperation) {
        let is_unknown = matches!(operation, JobOperation::UnknownSubmit | JobOperation::UnknownCancel);
        let returned = (!is_unknown).then(|| self.began.elapsed());
        let mut history = self.history();
        if let JobOperation::Submit { job, .. } | JobOperation::Read(Some((job, _))) = &operation {
            history.job_ids.insert(key.to_owned(), job.clone());
        }
        history.jobs.entry(key.to_owned()).or_default().push(TimedOperation { invoked, returned, operation });
    }

    fn record_alias(&self, invoked: Duration, is_known: bool, operation: AliasOperation) {
        let returned = is_known.then(|| self.began.elapsed());
        self.history().aliases.entry(ALIAS.to_owned()).or_default().push(TimedOperation { invoked, returned, operation });
    }

    /// Returns the JSON output of a request that the leader has answered successfully.
    fn parse_answer(&self, output: Option<&ProcessOutput>) -> Option<Value> {
        let answer = output.filter(|output| output.code == 0)?.json();
        self.answered_requests.fetch_add(1, Ordering::Relaxed);
        Some(answer)
    }

    fn submit(&self, client: &CommandTemplate, key: &str) {
        let arguments = ["submit", "endless.yaml", "--key", key, "--name", key, "--namespace", NAMESPACE, "--quiet"];
        let (invoked, output) = self.request(client, &arguments, REQUEST_TIMEOUT);
        let operation = self.parse_answer(output.as_ref()).map_or(JobOperation::UnknownSubmit, |accepted| JobOperation::Submit {
            job: accepted["job"].as_str().unwrap().to_owned(),
            is_new: accepted["fresh"] == true,
        });
        self.record_job(key, invoked, operation);
    }

    fn cancel(&self, client: &CommandTemplate, key: &str, job: &str) {
        let (invoked, output) = self.request(client, &["jobs", "cancel", job], REQUEST_TIMEOUT);
        let Some(answer) = self.parse_answer(output.as_ref()) else {
            let is_missing = output.is_some_and(|output| output.code == NOT_FOUND_EXIT);
            return self.record_job(
                key,
                invoked,
                if is_missing { JobOperation::Read(None) } else { JobOperation::UnknownCancel },
            );
        };
        let had_ended = answer["cancelling"] == false;
        self.record_job(key, invoked, JobOperation::Cancel { had_ended });
        if had_ended {
            self.record_job(key, invoked, JobOperation::Read(Some(parse_job(&answer))));
        }
    }

    /// Reads a job. A read without a response has no effect, so it is not recorded.
    fn show(&self, client: &CommandTemplate, key: &str, job: &str) {
        let (invoked, output) = self.request(client, &["jobs", "show", job], REQUEST_TIMEOUT);
        let answer = self.parse_answer(output.as_ref());
        if answer.is_some() || output.is_some_and(|output| output.code == NOT_FOUND_EXIT) {
            self.record_job(key, invoked, JobOperation::Read(answer.as_ref().map(parse_job)));
        }
    }

    /// Lists the jobs, which reads all current keys at once, including those that have no job.
    fn list(&self, client: &CommandTemplate) {
        let first_key = self.first_key();
        let (invoked, output) =
            self.request(client, &["jobs", "list", "--namespace", NAMESPACE, "--limit", "0"], REQUEST_TIMEOUT);
        if let Some(jobs) = self.parse_answer(output.as_ref()) {
            self.record_listing(invoked, jobs.as_array().unwrap(), first_key..first_key + CONCURRENT_KEYS);
        }
    }

    fn record_listing(&self, invoked: Duration, jobs: &[Value], keys: std::ops::Range<usize>) {
        for key in keys.map(key_name) {
            let matches: Vec<&Value> = jobs.iter().filter(|job| job["name"] == key).collect();
            assert!(matches.len() <= 1, "one key created several jobs: {matches:#?}");
            self.record_job(&key, invoked, JobOperation::Read(matches.first().copied().map(parse_job)));
        }
        let running = jobs.iter().find(|job| job["state"] == "running" && job["namespace"] == NAMESPACE);
        self.history().running_key = running.and_then(|job| job["name"].as_str()).map(str::to_owned);
    }

    fn promote(&self, client: &CommandTemplate, version: usize) {
        let model = format!("promoted@{version}");
        let (invoked, output) =
            self.request(client, &["models", "promote", &model, "production", "--store", "store"], DEFAULT_TIMEOUT);
        let version = version as u64;
        match output {
            Some(output) if output.code == 0 => {
                self.record_alias(invoked, true, AliasOperation::Swap { before: output.json()["before"].as_u64(), version });
            }
            // The compare-and-swap failed, which changes nothing.
            Some(output) if output.stderr.contains("was moved concurrently") => {}
            _ => self.record_alias(invoked, false, AliasOperation::Set(version)),
        }
    }

    /// Runs the job that produces a version and gives it the alias, at some time before the job ends.
    fn promote_by_job(&self, client: &CommandTemplate, version: usize) {
        let penalty = format!("train.l2=0.{version}");
        let arguments = ["submit", "promoted.yaml", "--set", &penalty, "--set", "publish.alias=production", "--wait", "--quiet"];
        let (invoked, output) = self.request(client, &arguments, DEFAULT_TIMEOUT);
        let result = output.filter(|output| output.code == 0).map(|output| output.json());
        assert!(result.iter().all(|result| result["model"]["version"] == version), "expected version {version}: {result:#?}");
        self.record_alias(invoked, result.is_some(), AliasOperation::Set(version as u64));
    }

    fn read_alias(&self, client: &CommandTemplate) {
        let (invoked, output) = self.request(client, &["models", "show", ALIAS, "--store", "store"], DEFAULT_TIMEOUT);
        let version = output.expect("reading the store should not time out").succeeded().json()["version"].as_u64();
        self.record_alias(invoked, true, AliasOperation::Read(version));
    }
}
