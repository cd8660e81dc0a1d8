//! Model assessment: model comparison, sliced metrics, bootstrap replicates and permutation importance.
//!
//! This distributed algorithm, registered as the program `assess`, computes the metrics of one data split many times:
//! for each model, each slice (rows with the same values in some columns), each bootstrap replicate and each shuffled
//! feature. Each such *case* supplies different rows to the evaluation in `metrics`, so every metric supports every
//! kind of case. Cases run in batches, which bounds the data that one step collects.

mod case_batches;
mod cases;
mod reduce_scatter;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;
use sheaf_statistics::SinglePassAlgorithm;

use self::case_batches::CaseBatchEvaluator;
use self::cases::CaseBuilder;
use super::clusters::ClusterMetrics;
use super::concordance::ConcordanceEvaluator;
use super::formula::CustomMetrics;
use super::perplexity::PerplexityPass;
use super::program::{DEFAULT_PER_PASS, MetricsEvaluator, query_evaluator};
use super::registry::MetricDefinition;
use super::scoring::EvaluationScorer;
use crate::explain::sample::RowSample;
use crate::model::Model;
pub use cases::MAX_SLICES;
pub(super) use cases::sample_poisson;

/// The name of this program in the program registry.
pub const NAME: &str = "assess";

/// The parameters of the `assess` program. Slices, replicates and shuffles apply to the first model only.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AssessmentSpec {
    /// The task of the models.
    pub task: PredictionTask,
    /// The models, which share the same features. If empty, the feature columns already contain scores.
    pub models: Vec<Model>,
    /// The decision threshold to use if `models` is empty.
    #[serde(rename = "cut")]
    pub threshold: f64,
    /// Whether to leave out rows without a score if `models` is empty. Otherwise they are an error.
    #[serde(default)]
    pub skips_unscored_rows: bool,
    /// The number of leading columns that are features.
    #[serde(rename = "features")]
    pub feature_count: usize,
    /// The data split to evaluate.
    #[serde(rename = "segment")]
    pub split: DataSplit,
    /// The names of the built-in metrics to compute.
    pub metrics: Vec<String>,
    /// The custom metrics to compute.
    #[serde(rename = "measures")]
    pub custom_metrics: CustomMetrics,
    /// The slicings. Each lists the indices of one or more string columns whose value combinations define the slices.
    pub slices: Vec<Vec<usize>>,
    /// The index of the integer column of sampling keys. Rows with the same key are sampled together.
    #[serde(rename = "lots")]
    pub sampling_key_column: Option<usize>,
    /// The seed for bootstrap sampling and shuffling.
    pub seed: u64,
    /// The number of bootstrap replicates.
    pub replicates: u32,
    /// The number of times that each feature is shuffled.
    pub repeats: u32,
    /// The donor rows: a sample of the entire split that supplies the shuffled values. Shuffling within a shard would
    /// not suffice, because its rows may be similar.
    pub donors: RowSample,
}

impl AssessmentSpec {
    /// Creates an assessment that only computes the metrics of `models`, with no slices, replicates or shuffles.
    pub fn new(task: PredictionTask, models: Vec<Model>, feature_count: usize, split: DataSplit, metrics: Vec<String>) -> Self {
        let (threshold, custom_metrics, donors) =
            (crate::model::decided::DEFAULT_THRESHOLD, CustomMetrics::default(), RowSample::default());
        Self {
            task,
            skips_unscored_rows: false,
            models,
            threshold,
            feature_count,
            split,
            metrics,
            custom_metrics,
            slices: Vec::new(),
            sampling_key_column: None,
            seed: 0,
            replicates: 0,
            repeats: 0,
            donors,
        }
    }
}

/// The metric values of one case.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CaseMetrics {
    /// The number of rows.
    pub rows: u64,
    /// The values by metric name. `None` if a metric is undefined.
    pub metrics: BTreeMap<String, Option<f64>>,
    /// The reason why each undefined metric is undefined.
    pub undefined: BTreeMap<String, String>,
}

impl CaseMetrics {
    /// Returns the value of a metric, or `None` if it is undefined or was not computed.
    pub fn value(&self, metric: &str) -> Option<f64> {
        self.metrics.get(metric).copied().flatten()
    }
}

/// The values that identify a slice, one per slice column. `None` is null.
pub type SliceValues = Vec<Option<String>>;

/// The result of the `assess` program.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AssessmentResult {
    /// The metrics of each model over all rows.
    pub models: Vec<CaseMetrics>,
    /// For each slicing, the metrics of its slices, sorted by slice values.
    pub slices: Vec<Vec<(SliceValues, CaseMetrics)>>,
    /// The metrics of each Poisson bootstrap replicate, in which every row is repeated a Poisson(1) number of times
    /// (Hanley and MacGibbon 2006).
    pub replicates: Vec<CaseMetrics>,
    /// For each feature, the metrics of each shuffle.
    pub shuffled: Vec<Vec<CaseMetrics>>,
}

impl AssessmentResult {
    /// Returns the value of `metric` in every replicate.
    pub fn replicate_values(&self, metric: &str) -> Vec<Option<f64>> {
        self.replicates.iter().map(|replicate| replicate.value(metric)).collect()
    }
}

/// Validates the parameters (an [`AssessmentSpec`]) and builds the `assess` program.
///
/// # Errors
/// Returns an error if the parameters are inconsistent with each other or with the schema.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let assessment: AssessmentSpec = sheaf_statistics::parse_params(spec)?;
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
            Box::new(ErasedAlgorithm(CaseBatchEvaluator {
                evaluators: cases.thresholds.iter().map(create_evaluator).collect(),
                cases,
                is_single_step,
            }))
        }
    })
}
