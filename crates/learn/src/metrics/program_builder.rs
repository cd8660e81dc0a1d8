//! Construction of the `metrics` program: validates its parameters and chooses the evaluator of the task.

use serde::Deserialize;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_statistics::profile::ProfileSampler;
use sheaf_learn_statistics::{SinglePassAlgorithm, parse_params};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::clusters::ClusterMetrics;
use super::concordance::ConcordanceEvaluator;
use super::definition::MetricDefinition;
use super::own_metrics::OwnMetricsPass;
use super::perplexity::PerplexityPass;
use super::prediction_profile::with_prediction_profile;
use super::program::{DEFAULT_PER_PASS, MetricsEvaluator, query_evaluator};
use super::registry::default_metric_names;
use super::scoring::{EvaluationScorer, ScoreColumnNames, invalid_param, parse_splits};
use crate::model::Model;
use crate::model::decided::DEFAULT_THRESHOLD;
use crate::prediction_statistics::PredictionProfiler;

/// The parameters of the `metrics` program. See [`build`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    task: PredictionTask,
    #[serde(default)]
    model: Option<Model>,
    #[serde(default)]
    scores: Option<ScoreColumnNames>,
    #[serde(default)]
    metrics: Vec<String>,
    /// The names of the data splits to evaluate. The key is kept for compatibility.
    #[serde(default)]
    segments: Vec<String>,
    #[serde(default = "default_per_pass")]
    per_pass: u64,
    /// The sample of training rows on which predictions are profiled. The key is kept for compatibility.
    #[serde(default)]
    draw: Option<ProfileSampler>,
}

fn default_per_pass() -> u64 {
    DEFAULT_PER_PASS
}

/// Validates the parameters and builds the `metrics` program.
///
/// * `task`: the task, such as binary, regression, multiclass or ranking.
/// * `model` (plain or packed) or `scores`: the name of a numeric score column, or one name per class for multiclass.
/// * `metrics`: the metric names. Defaults to the task's default metrics.
/// * `segments`: the names of the data splits to evaluate. Defaults to all.
/// * `per_pass`: the maximum number of distinct scores in one score range, and in a step that the coordinator merges.
/// * `draw`: the sample of training rows on which the model's predictions are profiled.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let mut params: Params = parse_params(spec)?;
    let (mut model, splits) = (params.model.take(), parse_splits(&params.segments)?);
    // A recommender can be evaluated for either of its tasks.
    if params.task == PredictionTask::Recommendation {
        model = model.map(|model| model.without_intervals().clone());
    }
    if let Some(Model::Factors(factors)) = &mut model {
        factors.task = params.task;
    }
    if let Some(model) = &model {
        model.check(&spec.schema)?;
    }
    let create_profiler =
        |(model, sampler): (&Model, ProfileSampler)| PredictionProfiler::new(model, spec.schema.clone(), sampler);
    let profiler = model.as_ref().zip(params.draw).map(create_profiler);
    if params.per_pass == 0 {
        return Err(invalid_param("per_pass", "must be at least 1".into()));
    }
    let metric_names: Vec<&str> = params.metrics.iter().map(String::as_str).collect();
    let metric_names = if metric_names.is_empty() { default_metric_names(params.task) } else { metric_names };
    let metrics = metric_names.iter().map(|name| MetricDefinition::parse(params.task, name)).collect::<Result<Vec<_>, _>>()?;
    let (task, per_pass) = (params.task, params.per_pass);
    if task == PredictionTask::Recommendation {
        return super::recommendation::evaluator::build(model.as_slice(), &metrics, splits, None);
    }
    if task.is_evaluated_without_target() {
        let model = model
            .filter(|model| model.task() == task)
            .ok_or_else(|| invalid_param("model", format!("these metrics require a model for the task {}", task.name())))?;
        let names = metrics.iter().map(|metric| metric.name).collect();
        return Ok(match task {
            PredictionTask::Custom => {
                with_prediction_profile(SinglePassAlgorithm(OwnMetricsPass(model.create_scorer(&spec.schema), splits)), None)
            }
            PredictionTask::Topics => {
                with_prediction_profile(SinglePassAlgorithm(PerplexityPass(model.create_scorer(&spec.schema), splits)), profiler)
            }
            _ => with_prediction_profile(ClusterMetrics::new(&model, &spec.schema, simd, splits, names), profiler),
        });
    }
    let scorer = EvaluationScorer::new(spec, task, model.as_ref(), params.scores.as_ref(), splits)?;
    if task == PredictionTask::Survival {
        return Ok(with_prediction_profile(ConcordanceEvaluator(scorer), profiler));
    }
    if task == PredictionTask::Ranking {
        return Ok(with_prediction_profile(query_evaluator(scorer, &metrics), profiler));
    }
    let threshold = model.as_ref().map_or(DEFAULT_THRESHOLD, Model::decision_threshold);
    let skips_unscored_rows = model.is_some_and(|model| model.kind().skips_unscored_rows());
    let evaluator = MetricsEvaluator { task, scorer, metrics, per_pass, threshold, with_curves: true, skips_unscored_rows };
    Ok(with_prediction_profile(evaluator, profiler))
}
