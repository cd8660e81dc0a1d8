//! The k-means clustering learner.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::algorithm::LearnError;
use crate::clusters::kmeans::KMeans;
use crate::kernels::Level;
use crate::model::Task;
use crate::parameter::{COUNT, FROM_0, Param, Range, Unsaid, row};
use crate::params::{Params, map_of};
use crate::program::{Erased, Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;
use crate::trees::params::seed;

/// The registry entry.
pub const ENTRY: Entry = Entry {
    name: "kmeans",
    summary: "k-means clustering (unsupervised)",
    kind: Kind::Learner,
    same: &["k_means", "KMeansClustering"],
    answers: &[("MiniBatchKMeans", "instead; it reads all rows in each iteration, in parallel on all workers")],
    params: PARAMS,
    foreign: FOREIGN,
    tasks: &[Task::Cluster],
    task: |_| Some(Task::Cluster),
    takes_text: false,
    takes_missing: false,
    wants_shuffled: false,
    details: &[],
    build,
    check,
};

#[rustfmt::skip]
const PARAMS: &[Param] = &[
    row("k", Range::Whole(1, 10_000), Unsaid::Needed, "number of clusters").same(&["n_clusters", "num_clusters", "clusters"]),
    row("starts", Range::Whole(1, 50), Unsaid::Is("1"), "number of initializations to run in parallel; the one with the lowest loss after 3 iterations is kept").same(&["n_init"]),
    row("max_iterations", COUNT, Unsaid::Is("300"), "maximum number of iterations").same(&["max_iter", "iterations"]),
    row("tolerance", FROM_0, Unsaid::Is("0.0001"), "convergence tolerance: training stops when the total squared shift of the cluster centers is at most this value times the mean feature variance").same(&["tol"]),
    row("seed", Range::Whole(0, u64::MAX), Unsaid::Depends("the job's `seed`"), "seed for initializing the cluster centers").same(&["random_state", "random_seed"]),
];

const FOREIGN: &[(&str, &str)] = &[
    ("init", "remove it: centers are always initialized with k-means|| (scalable k-means++)"),
    ("init_mode", "remove it: centers are always initialized with k-means|| (scalable k-means++)"),
    ("init_steps", "remove it: centers are always initialized with k-means|| (scalable k-means++)"),
    ("distance_measure", "remove it: distances are Euclidean; for cosine distance, `normalize` the features"),
    ("metric", "remove it: distances are Euclidean; for cosine distance, `normalize` the features"),
];

fn from_params(values: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<KMeans, LearnError> {
    let params = Params::new(values, PARAMS)?;
    let missing = || LearnError::param("k", "the number of clusters is required").hint("for example, use `kmeans` with `k: 5`");
    let k = params.whole_if("k")?.ok_or_else(missing)?;
    let kmeans = KMeans {
        k: k as usize,
        starts: params.whole("starts")? as usize,
        max_iterations: params.whole("max_iterations")?,
        tolerance: params.number("tolerance")?,
        first: None,
        seed: seed(&params)?,
        level,
        schema: schema.clone(),
    };
    kmeans.check()?;
    Ok(kmeans)
}

fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(Box::new(Erased(from_params(&map_of(&spec.params)?, &spec.schema, level)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &Schema::default(), Level::detect()).map(|_| ())
}
