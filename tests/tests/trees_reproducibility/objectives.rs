//! Reproducibility of every boosting objective and every other tree learner.
//!
//! Each must give the same model on 1, 2, 3 and 5 workers. It must also do so in paranoid mode when, during training, a
//! worker is killed, another joins, and the coordinator is killed. All learners train concurrently.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use sheaf_learn::registry::learner;
use sheaf_model_spec::parameter::ParameterRange;
use sheaf_tests::cluster::{ClusterOptions, FollowedJob, TestCluster};
use sheaf_tests::evidence::{events_of_kind, find_loss_during_training};
use sheaf_tests::matrix::shards_per_worker;
use sheaf_tests::write_parts;

const ROWS: usize = 3000;

/// The targets, as SQL expressions: any real number, counts, amounts with many zeros, positive amounts, two classes,
/// four classes, relevance grades and binary relevance.
const PRICE: &str = "price";
const COUNT: &str = "CASE WHEN price < 1 THEN 0 ELSE CAST(price AS BIGINT) END";
const CLAIM: &str = "CASE WHEN price < 2 THEN 0 ELSE price END";
const COST: &str = "CASE WHEN price < 0.1 THEN 0.1 ELSE price END";
const LABEL: &str = "label";
const TIER: &str = "CASE WHEN price < 1 THEN 'low' WHEN price < 2.5 THEN 'mid' WHEN price < 4 THEN 'high' ELSE 'top' END";
const GRADE: &str = "CASE WHEN price < 1 THEN 0 WHEN price < 3 THEN 1 WHEN price < 5 THEN 2 ELSE 3 END";
const RELEVANT: &str = "CASE WHEN price < 4 THEN 0 ELSE 1 END";

/// The boosting cases: the objective, its target, and further parameters.
#[rustfmt::skip]
const BOOSTED: &[(&str, &str, &str)] = &[
    ("squared_error", PRICE, "subsample: 0.7"),
    ("huber", PRICE, "delta: 0.5"),
    ("quantile", PRICE, "probability: 0.8"),
    ("absolute", PRICE, "colsample_bytree: 0.8"),
    ("binary", LABEL, "early_stopping: {rounds: 5}"),
    ("multiclass", TIER, "class_weight: balanced"),
    ("poisson", COUNT, "growth: depth_wise, max_depth: 4"),
    ("tweedie", CLAIM, "power: 1.3"),
    ("gamma", COST, "monotone: {amount: 1}"),
    ("lambdarank", GRADE, "truncation_level: 8"),
    ("map", RELEVANT, "subsample: 0.8"),
];

/// The other tree learners: the model name, the target, and the `train` section. A worker grows up to 32
/// trees of a forest in one step.
#[rustfmt::skip]
const OTHERS: &[(&str, &str, &str)] = &[
    ("dart", PRICE, "algorithm: gradient_boosting, objective: squared_error, boosting: dart, drop_rate: 0.3, skip_drop: 0.2, trees: \
         6, max_leaves: 8"),
    ("random_forest", LABEL, "algorithm: random_forest, task: binary, trees: 2000, max_depth: 4, min_samples_leaf: 5"),
    ("extra_trees", TIER, "algorithm: extra_trees, task: multiclass, trees: 2000, max_depth: 3, min_samples_leaf: 5"),
];

/// The learners that finish in few steps. One isolation forest step samples the rows for a number of trees that depends
/// on `max_samples`.
#[rustfmt::skip]
const SHORT_RUNNING: &[(&str, &str, &str)] = &[
    ("decision_tree", PRICE, "algorithm: decision_tree, task: regression"),
    ("isolation_forest", LABEL, "algorithm: isolation_forest, trees: 40, max_samples: 65536, max_features: 0.7, contamination: 0.05"),
];

/// A learner and its job file.
struct Learner {
    name: &'static str,
    text: String,
}

impl Learner {
    fn boosted(at: usize, (objective, target, more): (&'static str, &str, &str)) -> Self {
        let train =
            format!("algorithm: gradient_boosting, objective: {objective}, trees: 6, max_leaves: 8, learning_rate: 0.2, {more}");
        Self::new(at, (objective, target, &train))
    }

    /// Creates the job at position `at`. Each pair of adjacent jobs has the same shard size, so they share cached
    /// shards if they have the same target. Shared shards are rarely evicted, so most jobs are given their own.
    fn new(at: usize, (name, target, train): (&'static str, &str, &str)) -> Self {
        let shard_rows = 60 + at / 2;
        let (column, role) = match target {
            GRADE | RELEVANT => ("id % 150 AS query", "query: query"),
            _ => ("id % 7 AS zone", "categorical: zone"),
        };
        let text = format!(
            "version: 1
name: {name}
seed: 3
shard_rows: {shard_rows}
tables: {{rows: data/}}
prepare: |
  SELECT id, amount, age, city, flag, {column}, {target} AS target FROM rows
  WHERE amount < 300 AND id NOT BETWEEN 1000 AND 1400
columns: {{target: target, key: id, {role}}}
split: {{by: random, test: 0.2, validation: 0.1}}
train: {{{train}}}
publish: {{model: {name}}}
"
        );
        Self { name, text }
    }

    fn file(&self) -> String {
        format!("{}.yaml", self.name)
    }
}

/// Returns the learners that take at least thirty steps.
fn long_running_learners() -> Vec<Learner> {
    let boosted = BOOSTED.iter().enumerate().map(|(at, learner)| Learner::boosted(at, *learner));
    let others = OTHERS.iter().zip(BOOSTED.len()..).map(|(learner, at)| Learner::new(at, *learner));
    boosted.chain(others).collect()
}

/// Returns the learners that take fewer steps.
fn short_running_learners() -> Vec<Learner> {
    SHORT_RUNNING.iter().zip(BOOSTED.len() + OTHERS.len()..).map(|(learner, at)| Learner::new(at, *learner)).collect()
}

fn all() -> Vec<Learner> {
    long_running_learners().into_iter().chain(short_running_learners()).collect()
}

/// Starts a cluster that runs all jobs concurrently, and writes the data and the job files.
fn cluster(setup: ClusterOptions) -> TestCluster {
    let cluster = TestCluster::start(Path::new(crate::program()), setup.with_coordinator_arguments(&["--running-jobs", "20"]));
    write_parts(&cluster.folder().join("data"), 11, ROWS);
    for learner in all() {
        cluster.write(&learner.file(), &learner.text);
    }
    cluster
}

fn submit(cluster: &TestCluster, learner: &Learner) -> FollowedJob {
    cluster.submit(&learner.file(), &["--quiet"])
}

/// Trains every learner on `workers` workers without faults, and returns the model hashes.
fn models(workers: usize) -> BTreeMap<&'static str, String> {
    let mut cluster = cluster(ClusterOptions::workers(workers).without_speculation());
    let jobs: Vec<_> = all().into_iter().map(|learner| (learner.name, submit(&cluster, &learner))).collect();
    let mut models = BTreeMap::new();
    for (name, job) in &jobs {
        let shown = cluster.wait_end(job);
        models.insert(*name, cluster.model_hash(&shown));
        let shards = shards_per_worker(&shown["result"]);
        let all_contributed = shards.len() == workers && shards.values().all(|count| *count > 0);
        assert!(all_contributed, "{name}: not each of {workers} workers contributes: {shards:?}");
    }
    cluster.finish();
    models
}

/// The model hashes from a single worker.
static BASELINE: LazyLock<BTreeMap<&'static str, String>> = LazyLock::new(|| models(1));

#[test]
#[ignore = "full tier"]
fn the_same_models_for_any_number_of_workers() {
    let different: BTreeSet<&String> = BASELINE.values().collect();
    assert_eq!(different.len(), all().len(), "each learner has a model of its own: {:?}", *BASELINE);
    for workers in [2, 3, 5] {
        assert_eq!(models(workers), *BASELINE, "{workers} workers");
    }
}

#[test]
fn no_objective_is_left_out() {
    let params = learner("gradient_boosting").unwrap().params;
    let ParameterRange::OneOf(words) = params.iter().find(|param| param.name == "objective").unwrap().range else {
        panic!("words")
    };
    let all: BTreeSet<&str> = words.iter().copied().collect();
    let tried: BTreeSet<&str> = BOOSTED.iter().map(|(objective, ..)| *objective).collect();
    assert_eq!(tried, all);
}

/// A job whose training must be in progress at each of the recorded events.
struct WatchedJob {
    name: &'static str,
    job: FollowedJob,
    events: Vec<(&'static str, u64)>,
}

impl WatchedJob {
    fn new(cluster: &TestCluster, learner: &Learner) -> Self {
        Self { name: learner.name, job: submit(cluster, learner), events: Vec::new() }
    }

    /// Returns the completion times of all training steps, including repeated ones.
    fn steps(&self) -> Vec<u64> {
        let lines =
            self.job.lines().into_iter().filter(|line| line.phase == "train" && matches!(line.level.as_str(), "trace" | "debug"));
        lines.map(|line| line.time_ms).collect()
    }

    /// Returns whether a step has completed since the last event.
    ///
    /// # Panics
    /// Panics if training ended before that event, which means that the learner needs more steps.
    #[track_caller]
    fn has_progressed(&self) -> bool {
        let since = self.events.last().map_or(0, |(_, moment)| *moment);
        let progressed = self.steps().iter().any(|time| *time > since);
        let has_ended = self.job.lines().iter().any(|line| line.phase == "evaluate");
        assert!(progressed || !has_ended, "{} has only {} steps, and finished too early", self.name, self.steps().len());
        progressed
    }

    /// Checks that every event happened between two training steps.
    #[track_caller]
    fn assert_events_hit_training(&self) {
        let steps = self.steps();
        for (what, moment) in &self.events {
            let before = steps.iter().filter(|time| *time < moment).count();
            let after = steps.iter().filter(|time| *time > moment).count();
            assert!(before > 0 && after > 0, "{}: {before} steps before {what}, {after} after it", self.name);
        }
    }
}

/// Records an event at the current time for all jobs.
fn record_event(jobs: &mut [WatchedJob], what: &'static str) {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    // The coordinator runs on this machine, so its timestamps use the same clock.
    let now = since.unwrap().as_millis() as u64;
    jobs.iter_mut().for_each(|watched| watched.events.push((what, now)));
}

#[track_caller]
fn wait_for_all(cluster: &mut TestCluster, jobs: &[WatchedJob]) {
    cluster.wait_until("a step of every job", |_| jobs.iter().all(WatchedJob::has_progressed).then_some(()));
}

#[test]
#[ignore = "full tier"]
fn every_objective_through_a_kill_a_join_and_a_new_coordinator() {
    let mut cluster =
        cluster(ClusterOptions::workers(0).with_slow_workers().with_coordinator_arguments(&["--checkpoint-every", "200ms"]));
    cluster.hold_training_at(3);
    // Submit before any worker starts, so that all jobs begin together. The short jobs follow once all others are
    // training.
    let mut jobs: Vec<WatchedJob> = long_running_learners().iter().map(|learner| WatchedJob::new(&cluster, learner)).collect();
    (1..=2).for_each(|worker| cluster.start_worker(worker));
    wait_for_all(&mut cluster, &jobs);
    // A decision tree has too few steps for three faults. The forests grow their trees with the same code.
    let short = short_running_learners().into_iter().filter(|learner| learner.name != "decision_tree");
    jobs.extend(short.map(|learner| WatchedJob::new(&cluster, &learner)));
    wait_for_all(&mut cluster, &jobs);
    cluster.hold_within_step(&jobs[0].job, 7);
    let killed = cluster.kill_worker(1);
    record_event(&mut jobs, "the kill");
    cluster.start_worker(3);
    let joiner = cluster.wait_joined(3);
    record_event(&mut jobs, "the join");
    cluster.hold_training_at(7);
    wait_for_all(&mut cluster, &jobs);
    cluster.kill_coordinator();
    record_event(&mut jobs, "the coordinator's crash");
    cluster.release_hold();
    cluster.start_coordinator();
    let (mut interrupted, mut taken_over) = (0, 0);
    for watched in &jobs {
        assert_eq!(cluster.wait_model(&watched.job), BASELINE[watched.name], "{}", watched.name);
        watched.assert_events_hit_training();
        interrupted += usize::from(find_loss_during_training(&cluster.log(), &watched.job.id, killed).is_some());
        let joined = events_of_kind(&cluster.log(), &watched.job.id, "joining");
        taken_over += usize::from(joined.iter().any(|incident| incident.worker == Some(joiner) && incident.affected_training()));
    }
    // The kill happened during the training of every job. The number of jobs with shards assigned to the worker at that
    // moment is random; 8 to 15 of 16 have been observed.
    assert!(interrupted > 0, "the killed worker had no assigned shards in any job");
    assert!(taken_over > jobs.len() / 2, "the joiner read shards of {taken_over} jobs only");
    println!(
        "the killed worker had shards of {interrupted} of {} jobs, and the new worker read shards of {taken_over}",
        jobs.len()
    );
    cluster.finish();
}
