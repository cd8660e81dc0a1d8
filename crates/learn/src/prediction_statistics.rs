//! Prediction profiles: the `predictions` pass scores a sample of one data split and profiles each output column in
//! the same format as `profile`.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_statistics::profile::{
    ColumnProfile, PROFILE_SAMPLE_ROWS, ProfileSampler, ProfileValue, count_finite_numbers, profile_from_counts,
};
use sheaf_learn_statistics::vocabulary::VocabularyValue;
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;

use crate::model::{Model, most_probable_class};

/// The maximum total number of scores in the sample. With many classes, fewer rows are sampled.
const MAX_SAMPLED_SCORES: u64 = 1 << 20;

/// The pass that profiles a model's predictions.
pub(crate) struct PredictionProfiler {
    task: PredictionTask,
    threshold: f64,
    outputs: usize,
    model: Box<dyn ModelScorer>,
    schema: EncodedSchema,
    sampler: ProfileSampler,
    split: DataSplit,
}

/// The predictions for the sampled rows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SampledPredictions {
    rows: u64,
    /// The number of rows predicted as each class, by class index. Empty for tasks without classes.
    classes: SortedRuns<u32, u64>,
    /// For each output, the number of infinite scores and the counts of the finite scores by sort key.
    scores: Vec<(u64, SortedRuns<u64, u64>)>,
}

impl MergeablePartial for SampledPredictions {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        merge_runs(&mut self.classes, right.classes);
        for (left, right) in self.scores.iter_mut().zip(right.scores) {
            left.0 += right.0;
            merge_runs(&mut left.1, right.1);
        }
    }
}

impl PredictionProfiler {
    /// Creates the profiler of the training rows. The model must already have been validated against the schema.
    pub(crate) fn new(model: &Model, schema: EncodedSchema, sampler: ProfileSampler) -> Self {
        Self {
            task: model.task(),
            threshold: model.decision_threshold(),
            outputs: model.output_count(&schema).max(1),
            model: model.create_scorer(&schema),
            schema,
            sampler,
            split: DataSplit::Train,
        }
    }

    /// Returns the target size of the sample.
    fn sample_size(&self) -> u64 {
        PROFILE_SAMPLE_ROWS.min(MAX_SAMPLED_SCORES / self.outputs as u64).max(1)
    }

    fn predicted_class(&self, scores: &[f64]) -> Option<u32> {
        match (self.task, scores) {
            _ if scores.iter().any(|score| score.is_nan()) => None,
            (PredictionTask::Binary, scores) => Some(u32::from(scores[0] >= self.threshold)),
            (PredictionTask::Multiclass, scores) => Some(most_probable_class(scores) as u32),
            (task, scores) => task.predicts_index().then_some(scores[0] as u32),
        }
    }

    /// Returns the names of the score columns as scoring writes them: `prediction`, or the probability of the positive
    /// class or of each class.
    fn output_names(&self) -> Vec<String> {
        match self.task {
            PredictionTask::Regression
            | PredictionTask::Ranking
            | PredictionTask::Recommendation
            | PredictionTask::Anomaly
            | PredictionTask::Survival => {
                vec!["prediction".to_owned()]
            }
            PredictionTask::Binary => vec!["probability".to_owned()],
            PredictionTask::Multiclass => self.schema.classes.iter().map(|class| format!("probability_{class}")).collect(),
            // The first output is the cluster index, which is profiled as a class instead.
            PredictionTask::Cluster => vec![String::new(), "distance".to_owned()],
            PredictionTask::Topics | PredictionTask::GraphCluster | PredictionTask::Custom => Vec::new(),
            PredictionTask::Patterns => vec!["score".to_owned()],
        }
    }
}

impl SinglePass for PredictionProfiler {
    type Partial = SampledPredictions;
    type Output = Vec<ColumnProfile>;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.model.as_ref()]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<SampledPredictions> {
        let rows = self.sampler.sample_rows_with_size(shard, self.split, self.sample_size());
        let offsets_match = shard.offset.as_ref().is_none_or(|offsets| offsets.len() == shard.rows);
        // Skip a shard that does not match the model's schema. Model evaluation reports that error.
        if rows.is_empty() || !offsets_match || !DesignMatrix::accepts(&self.schema, shard) {
            return None;
        }
        let scores = self.model.predict(&shard.take_rows(&rows, DataSplit::Train), 0..rows.len());
        let outputs = self.outputs;
        let mut classes: Vec<u32> = scores.chunks_exact(outputs).filter_map(|row| self.predicted_class(row)).collect();
        classes.sort_unstable();
        let summarize_output = |output: usize| {
            let output_scores = || scores.iter().skip(output).step_by(outputs).copied();
            (output_scores().filter(|score| score.is_infinite()).count() as u64, count_finite_numbers(output_scores()))
        };
        Some(SampledPredictions {
            rows: rows.len() as u64,
            classes: runs_from_sorted(classes.into_iter().map(|class| (class, 1))),
            scores: (0..outputs).map(summarize_output).collect(),
        })
    }

    fn finalize(&self, total: Option<SampledPredictions>) -> Result<Vec<ColumnProfile>, LearnError> {
        let Some(SampledPredictions { rows, classes, scores }) = total else { return Ok(Vec::new()) };
        let exact = self.sampler.rows <= self.sample_size();
        let class = |class_index: u32| {
            let name = self.schema.classes.get(class_index as usize).cloned().unwrap_or_else(|| class_index.to_string());
            ProfileValue::Text(VocabularyValue(name.into_bytes()))
        };
        let name = if self.task == PredictionTask::Cluster { "cluster" } else { "prediction" };
        let class_profile =
            (!classes.is_empty()).then(|| ColumnProfile { exact, ..profile_from_counts(name, rows, classes, class) });
        let score_profiles =
            self.output_names().into_iter().zip(scores).filter(|(name, _)| !name.is_empty()).map(|(name, (infinite, runs))| {
                let column =
                    ColumnProfile::from_number_counts(&name, rows, infinite, runs, self.sampler.edges_per_column(self.outputs));
                ColumnProfile { exact, ..column }
            });
        Ok(class_profile.into_iter().chain(score_profiles).collect())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    model: Model,
    #[serde(default)]
    split: Option<DataSplit>,
    /// The sampling settings. The JSON key is `draw`.
    #[serde(rename = "draw")]
    sampler: ProfileSampler,
}

/// Validates the parameters and builds the `predictions` pass. The parameters are `model` (as JSON), `draw` (the
/// `seed`, and the number of `rows` to sample from), and `split`, which defaults to the training rows.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params { model, split, sampler } = parse_params(spec)?;
    model.check(&spec.schema)?;
    let split = split.unwrap_or(DataSplit::Train);
    let profiler = PredictionProfiler { split, ..PredictionProfiler::new(&model, spec.schema.clone(), sampler) };
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(profiler))))
}
