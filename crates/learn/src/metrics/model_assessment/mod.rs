//! Model assessment: model comparison, sliced metrics, bootstrap replicates and permutation importance.
//!
//! This distributed algorithm, registered as the program `assess`, computes the metrics of one data split many times:
//! for each model, each slice (rows with the same values in some columns), each bootstrap replicate and each shuffled
//! feature. Each such *case* supplies different rows to the evaluation in `metrics`, so every metric supports every
//! kind of case. Cases run in batches, which bounds the data that one step collects.

mod case_batches;
mod cases;
mod reduce_scatter;

use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema};
use sheaf_learn_statistics::SinglePassAlgorithm;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use self::case_batches::CaseBatchEvaluator;
use self::cases::CaseBuilder;
pub use super::assessment_spec::{AssessmentResult, AssessmentSpec, CaseMetrics, MAX_SLICES, SliceValues};
use super::clusters::ClusterMetrics;
use super::concordance::ConcordanceEvaluator;
use super::definition::MetricDefinition;
use super::own_metrics::OwnMetricsPass;
use super::perplexity::PerplexityPass;
use super::program::{DEFAULT_PER_PASS, MetricsEvaluator, query_evaluator};
use super::scoring::EvaluationScorer;
use crate::model::Model;

/// The name of this program in the program registry.
pub const NAME: &str = "assess";

/// Validates the parameters (an [`AssessmentSpec`]) and builds the `assess` program.
///
/// # Errors
/// Returns an error if the parameters are inconsistent with each other or with the schema.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let assessment: AssessmentSpec = sheaf_learn_statistics::parse_params(spec)?;
    let features = spec.schema.features.iter().take(assessment.feature_count).cloned().collect();
    let schema = EncodedSchema { features, classes: spec.schema.classes.clone() };
    assessment.models.iter().try_for_each(|model| model.check(&schema))?;
    let task = assessment.task;
    // Every model must have the requested task. Clustering cannot be evaluated from precomputed scores.
    if assessment.models.iter().any(|model| model.task() != task)
        || (assessment.models.is_empty() && task.is_evaluated_without_target())
    {
        return Err(LearnError::param(NAME, format!("expected models for the task {}", task.name())));
    }
    let metrics = assessment.metrics.iter().map(|name| MetricDefinition::parse(task, name)).collect::<Result<Vec<_>, _>>()?;
    let cases = CaseBuilder::new(&assessment, &spec.schema, &schema, simd)?;
    let outputs = cases.outputs;
    Ok(match task {
        PredictionTask::Cluster => {
            let names: Vec<&str> = metrics.iter().map(|metric| metric.name).collect();
            let create_evaluator = |model: &Model| ClusterMetrics::new(model, &schema, simd, [true; 3], names.clone());
            Box::new(ErasedAlgorithm(CaseBatchEvaluator {
                evaluators: assessment.models.iter().map(create_evaluator).collect(),
                cases,
                is_single_step: false,
            }))
        }
        PredictionTask::Custom => {
            let create_evaluator = |model: &Model| SinglePassAlgorithm(OwnMetricsPass(model.create_scorer(&schema), [true; 3]));
            let evaluators = assessment.models.iter().map(create_evaluator).collect();
            Box::new(ErasedAlgorithm(CaseBatchEvaluator { evaluators, cases, is_single_step: false }))
        }
        PredictionTask::Topics => {
            let create_evaluator = |model: &Model| SinglePassAlgorithm(PerplexityPass(model.create_scorer(&schema), [true; 3]));
            let evaluators = assessment.models.iter().map(create_evaluator).collect();
            Box::new(ErasedAlgorithm(CaseBatchEvaluator { evaluators, cases, is_single_step: false }))
        }
        PredictionTask::Survival => {
            let evaluators =
                cases.thresholds.iter().map(|_| ConcordanceEvaluator(EvaluationScorer::from_leading_columns(1))).collect();
            Box::new(ErasedAlgorithm(CaseBatchEvaluator { evaluators, cases, is_single_step: false }))
        }
        PredictionTask::Recommendation => {
            let splits = DataSplit::ALL.map(|split| split == assessment.split);
            super::recommendation::evaluator::build(&assessment.models, &metrics, splits, Some(&assessment))?
        }
        PredictionTask::Ranking => {
            let evaluators = cases
                .thresholds
                .iter()
                .map(|_| query_evaluator(EvaluationScorer::from_leading_columns(outputs), &metrics))
                .collect();
            Box::new(ErasedAlgorithm(CaseBatchEvaluator { evaluators, cases, is_single_step: false }))
        }
        _ => {
            // The evaluators read the scores that `CaseBuilder` puts in the leading columns.
            let per_pass = DEFAULT_PER_PASS;
            let create_evaluator = |threshold: &f64| MetricsEvaluator {
                task,
                scorer: EvaluationScorer::from_leading_columns(outputs),
                metrics: metrics.clone(),
                per_pass,
                threshold: *threshold,
                with_curves: false,
                skips_unscored_rows: assessment.skips_unscored_rows
                    || assessment.models.iter().any(|model| model.kind().skips_unscored_rows()),
            };
            // Metrics of a single score that need no ranking follow from the sums of one step.
            let is_single_step = outputs == 1 && !metrics.iter().any(|metric| metric.is_ranked());
            let mut evaluators: Vec<MetricsEvaluator> = cases.thresholds.iter().map(create_evaluator).collect();
            for (evaluator, model) in evaluators.iter_mut().zip(&assessment.models) {
                evaluator.scorer.interval_level = model.interval_level();
            }
            Box::new(ErasedAlgorithm(CaseBatchEvaluator { evaluators, cases, is_single_step }))
        }
    })
}
