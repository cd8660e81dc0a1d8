//! k-means: clusters without a target.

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

/// The line in the registry.
pub const ENTRY: Entry = Entry {
    name: "kmeans",
    summary: "clusters around centres; learns without a target",
    kind: Kind::Learner,
    same: &["k_means", "KMeansClustering"],
    answers: &[("MiniBatchKMeans", "it reads all rows in each step, on all workers")],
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
    row("starts", Range::Whole(1, 50), Unsaid::Is("1"), "sets of first centres that are tried side by side, each the best of several").same(&["n_init"]),
    row("max_iterations", COUNT, Unsaid::Is("300"), "steps at most").same(&["max_iter", "iterations"]),
    row("tolerance", FROM_0, Unsaid::Is("0.0001"), "it ends when the centres' squared moves are below this times the mean variance of the features").same(&["tol"]),
    row("seed", Range::Whole(0, u64::MAX), Unsaid::Depends("the job's"), "of the first centres").same(&["random_state", "random_seed"]),
];

const FOREIGN: &[(&str, &str)] = &[
    ("init", "leave it out: first centres are found by k-means‖"),
    ("init_mode", "leave it out: first centres are found by k-means‖"),
    ("init_steps", "leave it out: first centres are found by k-means‖"),
    ("distance_measure", "leave it out: distances are Euclidean; `normalize` the features for the cosine"),
    ("metric", "leave it out: distances are Euclidean; `normalize` the features for the cosine"),
];

fn from_params(values: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<KMeans, LearnError> {
    let params = Params::new(values, PARAMS)?;
    let missing = || LearnError::param("k", "how many clusters must be said").hint("write `kmeans` with `k: 5`");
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
