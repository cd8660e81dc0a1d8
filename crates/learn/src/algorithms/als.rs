//! The alternating least squares (ALS) recommender: its parameters and registry entry. The algorithm is in
//! [`crate::recommender`].

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::block_shuffle::BlockShuffle;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::{NON_NEGATIVE, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask::{Recommendation, Regression};
use sheaf_numeric::simd::SimdLevel;

use crate::recommender::als::{AlternatingLeastSquares, MAX_BLOCKS};
use crate::recommender::model::{FactorModel, MAX_RANK};
use crate::recommender::normal_equations::AlsObjective;
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "als",
    summary: "recommender: matrix factorization by alternating least squares, over `columns.user` and `columns.item`",
    aliases: &["alternating_least_squares", "matrix_factorization"],
    external_estimators: &[],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[Regression, Recommendation],
    task: |params| from_params(params, SimdLevel::detect()).ok().map(|learner| learner.template.task),
    extra_outputs: &["recommend", "similar", "factors"],
    build,
    check: |params| from_params(params, SimdLevel::detect()).map(drop),
    budget: Some("epochs"),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("rank", ParameterRange::Integer(1, MAX_RANK as u64), ParameterDefault::Fixed("10"), "number of latent factors").with_aliases(&["factors", "n_factors", "n_components"]),
    define_parameter("l2", NON_NEGATIVE, ParameterDefault::Fixed("0.1"), "L2 penalty, which is multiplied by the number of ratings of each user or item, as in Spark").with_aliases(&["reg_param"]),
    define_parameter("epochs", ParameterRange::Integer(1, 10_000), ParameterDefault::Fixed("10"), "number of times that all factors are updated").with_aliases(&["max_iterations", "max_iter", "iterations"]),
    define_parameter("implicit", ParameterRange::Boolean, ParameterDefault::Fixed("false"), "whether the target measures implicit feedback, such as plays or purchases, instead of a rating").with_aliases(&["implicit_prefs"]),
    define_parameter("alpha", NON_NEGATIVE, ParameterDefault::Fixed("1"), "with `implicit`, a pair has the confidence 1 + alpha times the absolute sum of its targets"),
    define_parameter("nonnegative", ParameterRange::Boolean, ParameterDefault::Fixed("false"), "whether all factors must be at least 0"),
    define_parameter("cold_start", ParameterRange::OneOf(&["fallback", "drop"]), ParameterDefault::Fixed("fallback"), "for an unknown user or item, `fallback` predicts the mean rating (0 with `implicit`) and recommends the most rated items; \
        `drop` predicts null and leaves the row out of the metrics").with_aliases(&["cold_start_strategy"]),
    define_parameter("task", ParameterRange::OneOf(&["regression", "recommendation"]), ParameterDefault::Depends("recommendation with `implicit`, otherwise regression"), "whether the default metrics, limits and searches measure the error of the predictions or the top-k recommendations; it does not affect the factors"),
    define_parameter("min_relevant", ParameterRange::Number(Unbounded, Unbounded), ParameterDefault::Depends("any positive target"), "smallest target that the metrics of `task: recommendation` count as relevant"),
    define_parameter("blocks", ParameterRange::Integer(1, MAX_BLOCKS), ParameterDefault::Depends("about one per million ratings"), "number of partitions of the users and of the items; more blocks use more workers and less memory, but send more data").with_aliases(&["num_blocks"]),
    define_parameter("seed", ParameterRange::Integer(0, u64::MAX), ParameterDefault::Depends("the job's `seed`"), "seed for the initial factors").with_aliases(&["random_state", "random_seed"]),
];

/// Other libraries' parameters that have no equivalent, each with the hint to show.
const EXTERNAL_PARAM_HINTS: &[(&str, &str)] = &[
    ("userCol", "name the column in `columns.user`"),
    ("itemCol", "name the column in `columns.item`"),
    ("ratingCol", "name the column in `columns.target`"),
    ("numUserBlocks", "use `blocks`, which applies to users and items"),
    ("numItemBlocks", "use `blocks`, which applies to users and items"),
    ("regularization", "use `l2`, and divide the value by the typical number of ratings per user"),
];

fn from_params(values: &BTreeMap<String, Value>, simd: SimdLevel) -> Result<AlternatingLeastSquares, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    let (rank, is_implicit, alpha) = (params.integer("rank")? as usize, params.flag("implicit")?, params.number("alpha")?);
    let task = match params.get("task") {
        Some(_) => params.choice("task", &[Regression, Recommendation].map(|task| (task.name(), task)))?,
        None if is_implicit => Recommendation,
        None => Regression,
    };
    let min_relevant = params.optional_number("min_relevant")?;
    if params.get("alpha").is_some() && params.get("implicit").is_none() {
        return Err(LearnError::param("implicit", "`alpha` applies only to implicit feedback").hint("add `implicit: true`"));
    }
    if min_relevant.is_some() && task == Regression {
        return Err(
            LearnError::param("task", "`min_relevant` applies only to ranking metrics").hint("add `task: recommendation`")
        );
    }
    // `nan` is Spark's name for null predictions. Training replaces the 0 with the mean rating.
    let default_prediction = params.choice("cold_start", &[("fallback", Some(0.0)), ("drop", None), ("nan", None)])?;
    let (users, items, loaded) = Default::default();
    Ok(AlternatingLeastSquares {
        objective: AlsObjective {
            rank,
            l2: params.number("l2")?,
            alpha: is_implicit.then_some(alpha),
            is_nonnegative: params.flag("nonnegative")?,
        },
        epochs: params.integer("epochs")?,
        blocks: params.optional_integer("blocks")?,
        seed: seed(&params)?,
        simd,
        template: FactorModel { task, rank, default_prediction, min_relevant, users, items, loaded },
    })
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(BlockShuffle::new(from_params(&to_parameter_map(&spec.params)?, simd)?))))
}
