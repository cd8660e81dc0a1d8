//! The fault matrix: end-to-end fault-injection scenarios on real clusters.
//!
//! Each scenario, or row of the matrix, is one function. The tests run its short form, and `cargo run -p sheaf-tests
//! --features tools --bin faults` runs its long form. A scenario panics if a guarantee is violated or if the logs show
//! that the fault had no effect. Otherwise it returns its measurements.
//!
//! | File | Scenarios |
//! |---|---|
//! | `workers.rs` | Rows 1, 4, 5, 10 and 17: killed, suspended, drained and slow workers. Also scale-up and cluster sizes |
//! | `coordinator.rs` | Rows 3, 13 and 15: a crash in every phase, a full disk, crashes during checkpointing |
//! | `storage.rs` | Rows 12 and 19: a full spill disk, a poison shard |
//! | `requests.rs` | Row 18: idempotent submission. Also concurrent jobs |
//! | `network.rs` | Rows 8 and 9: disconnects, one-way partitions, latency and packet loss |
//! | `failover.rs` | Rows 2, 6, 11 and 13 with three coordinators: a killed or paused leader, a rolling restart, a full disk |
//! | `partitions.rs` | Rows 7 and 8 with three coordinators on separate hosts: two-way and one-way partitions |
//! | `history.rs` | Linearizability of concurrent requests under partitions, leader kills and pauses |
//! | `corruption.rs` | Rows 14 and 16: wrong bytes from the object store, bit flips on disk |
//! | `exchange.rs` | Reduce-scatter: a partition owner that is killed in mid-step, an unreachable peer |
//! | `prepare.rs` | The SQL prepare phase: lost workers and coordinators, cancellation, data larger than memory |

mod client_load;
pub mod coordinator;
pub mod corruption;
pub mod exchange;
pub mod failover;
pub mod history;
pub mod network;
pub mod partitions;
pub mod prepare;
pub mod requests;
pub mod storage;
pub mod workers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{FollowedJob, TestCluster};
use crate::process::SheafRunner;
use crate::write_parts;

pub use client_load::SMALL_JOB;

/// The settings for running a scenario.
#[derive(Debug, Clone)]
pub struct ScenarioConfig {
    /// The binary under test.
    pub program: PathBuf,
    /// The minimum duration of the long form, or `None` for the short form.
    pub long: Option<Duration>,
}

/// The measurements of a scenario, one line of text each.
pub type ScenarioMeasurements = Vec<String>;

impl ScenarioConfig {
    /// Returns the settings for the short form.
    pub fn short(program: &str) -> Self {
        Self { program: PathBuf::from(program), long: None }
    }

    /// Returns `short` in the short form and `long` in the long form.
    pub fn pick<T>(&self, short: T, long: T) -> T {
        if self.long.is_some() { long } else { short }
    }
}

/// A training job over seven Parquet files of uneven size.
#[derive(Debug, Clone)]
pub struct TrainingWorkload {
    /// The total number of rows.
    pub rows: usize,
    /// The number of rows per shard.
    pub shard_rows: u32,
    /// The maximum number of optimizer iterations.
    pub iterations: u32,
    /// Adds 4,096 hashed features, so that each checkpoint is large enough to be stored as a separate object.
    pub wide: bool,
    /// Additional columns for the `prepare` query, in the form `, expression AS name`.
    pub extra_columns: String,
}

impl Default for TrainingWorkload {
    fn default() -> Self {
        Self { rows: 6000, shard_rows: 64, iterations: 30, wide: false, extra_columns: String::new() }
    }
}

impl TrainingWorkload {
    /// Returns the default workload with twice as many iterations, for faults that need more time.
    pub fn longer() -> Self {
        Self { iterations: 60, ..Self::default() }
    }

    /// Returns a longer workload with a window function in its query, so that the prepared rows are written to the
    /// store.
    pub fn materialized() -> Self {
        Self { extra_columns: ", avg(amount / 100) OVER (PARTITION BY city) AS city_mean".to_owned(), ..Self::longer() }
    }

    /// Returns a training step that leaves room for a fault before it, and for more steps after it.
    pub fn late_step(&self) -> u64 {
        u64::from(self.iterations) * 5 / 6
    }

    /// Returns the text of the job file.
    pub fn job_file(&self) -> String {
        let Self { shard_rows, iterations, extra_columns: also, .. } = self;
        let wide = if self.wide { "  - hash: {columns: city, size: 4096, as: place}\n" } else { "  - one_hot: city\n" };
        format!(
            "version: 1
name: faults
seed: 3
shard_rows: {shard_rows}
tables: {{rows: data/}}
prepare: |
  SELECT id, amount, age, city, flag, label{also} FROM rows
  WHERE amount < 300 AND id NOT BETWEEN 1000 AND 1400
columns: {{target: label, key: id}}
checks:
  - {{not_null: [amount, label]}}
split: {{by: random, test: 0.2, validation: 0.1}}
features:
  - sql: {{log_amount: ln(1 + amount), square: amount * amount / 1000, inverse: 10 / (1 + amount)}}
  - impute: {{columns: age, strategy: median, indicator: true}}
  - standardize: [amount, log_amount, square, inverse, age]
{wide}train: {{algorithm: logistic_regression, solver: lbfgs, l2: 0.0000001, tolerance: 0, max_iterations: {iterations}}}
publish: {{model: faults}}
"
        )
    }

    /// Writes the data and the job file to a directory.
    pub fn write(&self, folder: &Path) {
        write_parts(&folder.join("data"), 11, self.rows);
        std::fs::write(folder.join("job.yaml"), self.job_file()).unwrap();
    }

    /// Returns the result of a fault-free `sheaf run` on one worker. The result is cached for the life of the process.
    pub fn baseline(&self, config: &ScenarioConfig) -> Value {
        static CACHE: Mutex<BTreeMap<String, Value>> = Mutex::new(BTreeMap::new());
        let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        let key = format!("{} {}", self.rows, self.job_file());
        cache.entry(key).or_insert_with(|| run_baseline(self, config)).clone()
    }
}

fn run_baseline(workload: &TrainingWorkload, config: &ScenarioConfig) -> Value {
    let sheaf = SheafRunner::new(&config.program.display().to_string());
    workload.write(sheaf.folder());
    let result = sheaf.run(&["run", "job.yaml", "--workers", "1", "--threads", "2", "-o", "json", "--quiet"]).succeeded().json();
    let steps = training_losses(&result).len();
    assert!(steps > 20, "the job took {steps} steps, but the scenarios need more than 20");
    result
}

/// Returns the model hash of a job result.
pub fn model_hash(result: &Value) -> String {
    result["model"]["sha256"].as_str().unwrap_or_else(|| panic!("no model hash in {result:#}")).to_owned()
}

/// Returns the training loss of each step.
pub fn training_losses(result: &Value) -> Vec<f64> {
    let losses = result["training"]["loss"].as_array();
    losses.unwrap_or_else(|| panic!("no losses in {result:#}")).iter().filter_map(Value::as_f64).collect()
}

/// Returns the number of shards that each worker computed over all training steps, by worker ID.
pub fn shards_per_worker(result: &Value) -> BTreeMap<u64, u64> {
    let work = result["work"].as_array().and_then(|all| all.iter().find(|w| w["phase"] == "train"));
    let shards = work.map(|w| w["shards"].clone()).unwrap_or_default();
    let shards = shards.as_object().cloned().unwrap_or_default();
    shards.iter().filter_map(|(worker, count)| Some((worker.parse().ok()?, count.as_u64()?))).collect()
}

/// Asserts that a job produced the same model as the baseline run, with the same loss in every step.
#[track_caller]
pub fn assert_matches_baseline(cluster: &TestCluster, status: &Value, baseline: &Value) {
    assert_eq!(cluster.model_hash(status), model_hash(baseline), "the model differs from the baseline\n{}", cluster.logs());
    assert_eq!(training_losses(&status["result"]), training_losses(baseline), "the losses differ from the baseline");
}

/// Returns the mean duration of a training step in seconds, according to the leader's clock.
pub fn seconds_per_step(job: &FollowedJob) -> f64 {
    let times = job.step_times();
    let (Some(first), Some(last)) = (times.first(), times.last()) else { return f64::NAN };
    (last.1 - first.1) as f64 / 1000.0 / (last.0 - first.0).max(1) as f64
}
