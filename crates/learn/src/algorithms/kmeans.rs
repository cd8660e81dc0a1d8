//! The k-means clustering learner: its parameters and registry entry. The algorithm is in [`crate::clusters`].

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::{COUNT, NON_NEGATIVE, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::clusters::kmeans::KMeans;
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "kmeans",
    summary: "k-means clustering (unsupervised)",
    aliases: &["k_means", "KMeansClustering"],
    external_estimators: &[("MiniBatchKMeans", "instead; it reads all rows in each iteration, in parallel on all workers")],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[PredictionTask::Cluster],
    task: |_| Some(PredictionTask::Cluster),
    build,
    check,
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("k", ParameterRange::Integer(1, 10_000), ParameterDefault::Required, "number of clusters").with_aliases(&["n_clusters", "num_clusters", "clusters"]),
    define_parameter("starts", ParameterRange::Integer(1, 50), ParameterDefault::Fixed("1"), "number of initializations to run in parallel; the one with the lowest loss after 3 iterations is kept").with_aliases(&["n_init"]),
    define_parameter("max_iterations", COUNT, ParameterDefault::Fixed("300"), "maximum number of iterations").with_aliases(&["max_iter", "iterations"]),
    define_parameter("tolerance", NON_NEGATIVE, ParameterDefault::Fixed("0.0001"), "convergence tolerance: training stops when the total squared shift of the cluster centers is at most this value \
         times the mean feature variance").with_aliases(&["tol"]),
    define_parameter("seed", ParameterRange::Integer(0, u64::MAX), ParameterDefault::Depends("the job's `seed`"), "seed for initializing the cluster centers").with_aliases(&["random_state", "random_seed"]),
];

/// Other libraries' parameters that have no equivalent, each with the hint to show.
const EXTERNAL_PARAM_HINTS: &[(&str, &str)] = &[
    ("init", "remove it: centers are always initialized with k-means|| (scalable k-means++)"),
    ("init_mode", "remove it: centers are always initialized with k-means|| (scalable k-means++)"),
    ("init_steps", "remove it: centers are always initialized with k-means|| (scalable k-means++)"),
    ("distance_measure", "remove it: distances are Euclidean; for cosine distance, `normalize` the features"),
    ("metric", "remove it: distances are Euclidean; for cosine distance, `normalize` the features"),
];

fn from_params(values: &BTreeMap<String, Value>, schema: &EncodedSchema, simd_level: SimdLevel) -> Result<KMeans, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    let missing_k_error =
        || LearnError::param("k", "the number of clusters is required").hint("for example, use `kmeans` with `k: 5`");
    let k = params.optional_integer("k")?.ok_or_else(missing_k_error)?;
    let kmeans = KMeans {
        k: k as usize,
        starts: params.integer("starts")? as usize,
        max_iterations: params.integer("max_iterations")?,
        tolerance: params.number("tolerance")?,
        initial_centers: None,
        seed: seed(&params)?,
        simd_level,
        schema: schema.clone(),
    };
    kmeans.check()?;
    Ok(kmeans)
}

fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(from_params(&to_parameter_map(&spec.params)?, &spec.schema, simd_level)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ())
}
