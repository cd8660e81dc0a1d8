//! Client load for the scenarios with replicated coordinators.
//!
//! Two clients submit jobs and wait for them, while a scenario injects faults. They run each command once, so every
//! retry is one that `sheaf` makes by itself. In the end, the jobs that were acknowledged are compared with those that
//! the cluster has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{ScenarioMeasurements, assert_matches_baseline, model_hash};
use crate::cluster::{DEFAULT_TIMEOUT, TestCluster};
use crate::evidence;
use crate::process::{CommandTemplate, ProcessOutput};

/// The file name and the text of a job that only checks the rows in `data/`.
pub const SMALL_JOB: (&str, &str) = ("small.yaml", "version: 1\nname: small\ntables: {rows: data/}\nchecks: [{not_null: id}]\n");

/// The file of the training job, as [`super::TrainingWorkload::write`] names it.
const TRAINING_JOB: &str = "job.yaml";

/// The time after which a command counts as stuck.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The running clients. They are stopped when this is dropped.
pub(super) struct ClientLoad {
    shared: Arc<LoadState>,
    threads: Vec<JoinHandle<()>>,
}

struct LoadState {
    client: CommandTemplate,
    baseline: Value,
    /// Whether the clients also run ad-hoc queries.
    runs_queries: bool,
    /// The ID of each acknowledged job, by its idempotency key. The key is also the job's name.
    acknowledged: Mutex<BTreeMap<String, String>>,
    next_key: AtomicUsize,
    completed_commands: AtomicUsize,
    completed_small_jobs: AtomicUsize,
    /// Tells the clients to exit after their current job.
    is_stopping: AtomicBool,
    /// Tells the clients to kill their current command.
    is_aborted: AtomicBool,
}

impl ClientLoad {
    /// Starts the clients. The cluster's directory must hold a training workload whose result is `baseline`.
    pub(super) fn start(cluster: &TestCluster, baseline: &Value, runs_queries: bool) -> Self {
        cluster.write(SMALL_JOB.0, SMALL_JOB.1);
        let shared = Arc::new(LoadState {
            client: cluster.client(),
            baseline: baseline.clone(),
            runs_queries,
            acknowledged: Mutex::default(),
            next_key: AtomicUsize::new(0),
            completed_commands: AtomicUsize::new(0),
            completed_small_jobs: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
        });
        let spawn = |run_job: fn(&LoadState) -> Option<()>| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                while !shared.is_stopping.load(Ordering::Relaxed) {
                    let Some(()) = run_job(&shared) else { break };
                }
            })
        };
        let threads = vec![spawn(LoadState::run_training_job), spawn(LoadState::run_small_job)];
        Self { shared, threads }
    }

    /// Submits a small job, and returns when it has been acknowledged.
    pub(super) fn write(&self) {
        self.shared.submit(SMALL_JOB.0).expect("the load is only aborted when it is dropped");
    }

    /// Panics if a client has failed. Its own message has then been printed already.
    pub(super) fn assert_running(&self) {
        assert!(!self.threads.iter().any(JoinHandle::is_finished), "a client has failed; its error is above the logs");
    }

    /// Waits until a job is in its training phase.
    pub(super) fn wait_training(&self, cluster: &mut TestCluster) {
        cluster.wait_until("a job to train", |cluster| {
            self.assert_running();
            cluster.list_jobs().iter().any(|job| job["phase"] == "train").then_some(())
        });
    }

    /// Waits until a job that is submitted after this call has succeeded.
    pub(super) fn wait_progress(&self, cluster: &mut TestCluster) {
        let completed = || self.shared.completed_small_jobs.load(Ordering::Relaxed);
        let target = completed() + 2;
        cluster.wait_until("another job to succeed", |_| {
            self.assert_running();
            (completed() >= target).then_some(())
        });
    }

    /// Stops the clients, and asserts that every acknowledged job exists once, succeeded once and has the right model.
    pub(super) fn finish(mut self, cluster: &mut TestCluster) -> ScenarioMeasurements {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            assert!(thread.join().is_ok(), "a client has failed; its error is above the logs");
        }
        let listed = cluster.wait_until_with_timeout("all jobs to end", 3 * DEFAULT_TIMEOUT, |cluster| {
            Some(cluster.list_jobs()).filter(|jobs| jobs.iter().all(|job| !job["ended_ms"].is_null()))
        });
        let mut jobs_by_key = BTreeMap::new();
        for job in &listed {
            assert_eq!(job["state"], "succeeded", "a job did not succeed: {job:#}");
            let earlier = jobs_by_key.insert(job["name"].as_str().unwrap(), job);
            assert!(earlier.is_none(), "one key created two jobs: {earlier:#?} and {job:#}");
        }
        let acknowledged = self.shared.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (completions, mut models) = (evidence::count_successes(&cluster.log()), 0);
        for (key, id) in &acknowledged {
            let listed_id = jobs_by_key.get(key.as_str()).and_then(|job| job["job"].as_str());
            assert_eq!(listed_id, Some(id.as_str()), "the acknowledged job with the key {key} is lost");
            // A leader may be killed before it logs the end of a job, so the line may also be missing.
            assert!(completions.get(id).is_none_or(|count| *count == 1), "job {id} was completed more than once");
            if key.starts_with(TRAINING_JOB.trim_end_matches(".yaml")) {
                let status = cluster.run(&["jobs", "show", id, "-o", "json"]).succeeded().json();
                assert_matches_baseline(cluster, &status, &self.shared.baseline);
                assert_eq!(status["result"]["model"]["version"], 1, "the same model was published again");
                models += 1;
            }
        }
        assert!(!completions.is_empty(), "the logs do not report the end of any job");
        let resumptions: u64 = listed.iter().filter_map(|job| job["restarts"].as_u64()).sum();
        assert!(resumptions > 0, "the faults had no effect: no job was resumed by another leader");
        let commands = self.shared.completed_commands.load(Ordering::Relaxed);
        vec![
            format!("{commands} commands, none failed; {} jobs acknowledged, none lost or run twice", acknowledged.len()),
            format!("a new leader resumed a job {resumptions} times; all {models} models and their losses match the baseline"),
        ]
    }
}

impl Drop for ClientLoad {
    fn drop(&mut self) {
        self.shared.is_aborted.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The scenario has already failed, and the client's own panic has been printed.
            let _ = thread.join();
        }
    }
}

/// The methods return `None` if the load was aborted.
impl LoadState {
    fn run_training_job(&self) -> Option<()> {
        let id = self.submit(TRAINING_JOB)?;
        let result = self.run(&["jobs", "watch", &id, "--quiet", "-o", "json"])?.succeeded();
        assert_eq!(result.sha256(), model_hash(&self.baseline), "the model of job {id} differs from the baseline");
        Some(())
    }

    fn run_small_job(&self) -> Option<()> {
        let id = self.submit(SMALL_JOB.0)?;
        self.run(&["jobs", "watch", &id, "--quiet"])?.succeeded();
        let status = self.run(&["jobs", "show", &id, "-o", "json"])?.succeeded().json();
        assert_eq!(status["state"], "succeeded", "a job was reported as succeeded, but is not: {status:#}");
        self.run(&["cluster", "status"])?.succeeded();
        if self.runs_queries {
            self.run_query()?;
        }
        self.completed_small_jobs.fetch_add(1, Ordering::Relaxed);
        Some(())
    }

    fn run_query(&self) -> Option<()> {
        let query = ["sql", "SELECT count(DISTINCT city) AS n FROM t", "--table", "t=data/", "-o", "csv"];
        let mut output = self.run(&query)?;
        // `sheaf sql` cannot take back rows that it has printed, so it leaves this one case to its user.
        if output.stderr.contains("the result is incomplete") {
            output = self.run(&query)?;
        }
        assert_eq!(output.succeeded().stdout, "n\n5\n");
        Some(())
    }

    /// Submits a job file under a new key, and returns the job ID.
    fn submit(&self, file: &str) -> Option<String> {
        let key = format!("{}-{}", file.trim_end_matches(".yaml"), self.next_key.fetch_add(1, Ordering::Relaxed));
        let accepted = self.run(&["submit", file, "--key", &key, "--name", &key, "--quiet", "-o", "json"])?.succeeded().json();
        let id = accepted["job"].as_str().unwrap().to_owned();
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).insert(key, id.clone());
        Some(id)
    }

    fn run(&self, arguments: &[&str]) -> Option<ProcessOutput> {
        let began = Instant::now();
        let output = self.client.start(arguments).wait_unless(|| {
            assert!(began.elapsed() < COMMAND_TIMEOUT, "`sheaf {}` did not finish in {COMMAND_TIMEOUT:?}", arguments.join(" "));
            self.is_aborted.load(Ordering::Relaxed)
        })?;
        self.completed_commands.fetch_add(1, Ordering::Relaxed);
        Some(output)
    }
}
