//! Distributed isolation forest training, implemented as a [`DistributedAlgorithm`] that the coordinator runs in steps
//! over the shards (fixed ranges of rows).
//!
//! Each step samples rows on the workers for a batch of trees, and the coordinator builds those trees. If
//! `contamination` is set, further steps score the training rows and find the score at that quantile.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{
    AlgorithmProgress, DistributedAlgorithm, MergeStrategy, ProgressMetric, keep_smallest_error, merge_into,
};
use sheaf_learn_core::fit_result::TaggedModel;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;

use super::grow::{IsolationTreeParams, average_path_length, grow};
use super::model::{IsolationModel, anomaly_scores};
use super::radix_select::{ScoreDigitCounts, ScoreRadixSelect};
use super::sampling::{IsolationSample, SampledRow, TREES_PER_RANDOM_BLOCK};
use crate::loss::dataset_statistics::check_shape;
use crate::loss::objective::LinkFunction;
use crate::model::TreeModel;
use crate::model::tree::DecisionTree;

/// The target size in bytes of the rows collected in one step.
const STEP_BYTES: usize = 16 << 20;
/// The maximum size in bytes of the samples for the smallest possible batch of trees.
const MAX_BATCH_BYTES: usize = 64 << 20;
/// The number of entries that a sparse row is assumed to have when steps are sized.
const ASSUMED_ENTRIES: usize = 256;

/// The configuration of an isolation forest fit.
#[derive(Debug, Clone)]
pub struct IsolationForest {
    /// The random seed.
    pub seed: u64,
    /// Number of trees.
    pub trees: u32,
    /// The maximum number of rows sampled for each tree.
    pub max_samples: u32,
    /// The fraction of features sampled for each tree.
    pub max_features: f64,
    /// The expected fraction of anomalies in the training rows.
    pub contamination: Option<f64>,
    /// The schema of the encoded shards.
    pub schema: EncodedSchema,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct IsolationState {
    /// The number of training rows, known after the first sampling step.
    rows: Option<u64>,
    trees: Vec<DecisionTree>,
    #[serde(rename = "search")]
    threshold_search: Option<ScoreRadixSelect>,
    threshold: Option<f64>,
}

/// The step input, sent to every shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IsolationStepInput {
    /// Sample rows for a batch of trees.
    SampleRows {
        /// The index of the first tree.
        first: u32,
        /// The number of trees.
        count: u32,
    },
    /// Count the scores of the training rows for one pass of the radix selection.
    CountScores(ScoreRadixSelect),
}

/// The partial result of a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum IsolationPartial {
    /// The sampled rows for a batch of trees.
    Sample(IsolationSample),
    /// The digit histogram of the scores.
    Counts(ScoreDigitCounts),
    /// An error, such as a shard that does not match the schema.
    Error(String),
}

/// Per-shard state: the anomaly scores of the training rows. Once they are computed, the columns are no longer needed.
#[derive(Debug, Default)]
pub struct ShardAnomalyScores(Option<Vec<f64>>);

/// The result of a fit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FittedForest {
    /// The model.
    pub model: TaggedModel<IsolationModel>,
    /// The number of trees in the model.
    pub iterations: u32,
    /// Always `true`, because the number of trees is fixed by a parameter.
    pub converged: bool,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

impl MergeablePartial for IsolationPartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (IsolationPartial::Error(a), IsolationPartial::Error(b)) => keep_smallest_error(a, b),
            (IsolationPartial::Error(_), _) => {}
            (_, IsolationPartial::Error(message)) => *self = IsolationPartial::Error(message),
            (IsolationPartial::Sample(a), IsolationPartial::Sample(b)) if a.has_same_shape(&b) => a.merge(b),
            (IsolationPartial::Counts(a), IsolationPartial::Counts(b)) => {
                b.into_iter().for_each(|(digit, count)| *a.entry(digit).or_default() += count);
            }
            _ => *self = IsolationPartial::Error("cannot merge partial results from different steps".into()),
        }
    }
}

impl IsolationForest {
    /// Estimates the serialized size in bytes of the sample for one tree.
    fn estimate_sample_bytes(&self) -> usize {
        // A sparse entry takes two values: its feature index and its value.
        let values_per_row =
            if self.schema.is_sparse() { 2 * self.schema.width().min(ASSUMED_ENTRIES) } else { self.schema.features.len() };
        // Allow about 24 bytes per row for its key, position and length, and up to 5 bytes per varint-encoded value.
        self.max_samples as usize * (24 + 5 * values_per_row)
    }

    /// Returns the number of trees to sample in one step.
    fn trees_per_step(&self) -> u32 {
        let tree_count = (STEP_BYTES / self.estimate_sample_bytes()).clamp(1, u32::MAX as usize) as u32;
        tree_count.next_multiple_of(TREES_PER_RANDOM_BLOCK)
    }

    /// Checks that the samples are small enough to collect on the coordinator.
    ///
    /// # Errors
    /// Returns an error if the smallest batch would exceed `MAX_BATCH_BYTES`.
    pub fn check(&self) -> Result<(), LearnError> {
        let bytes = self.estimate_sample_bytes() * TREES_PER_RANDOM_BLOCK as usize;
        if bytes <= MAX_BATCH_BYTES {
            return Ok(());
        }
        let (rows, features) = (self.max_samples, self.schema.count_inputs());
        let message =
            format!("a sample of {rows} rows with {features} features per tree is too large to collect on the coordinator");
        Err(LearnError::param("max_samples", message).hint("reduce `max_samples`"))
    }

    /// Returns the forest once all trees have been built.
    fn completed_forest(&self, state: &IsolationState) -> Option<TreeModel> {
        let is_complete = state.trees.len() == self.trees as usize;
        let trees = || state.trees.clone();
        is_complete.then(|| TreeModel {
            task: PredictionTask::Anomaly,
            link: LinkFunction::Identity,
            base: vec![0.0],
            trees: trees(),
            single_precision: false,
            encodings: Vec::new(),
            is_packed: false,
        })
    }

    /// Adds one shard's contribution to `total`.
    fn add_shard(
        &self,
        step_input: &IsolationStepInput,
        shard: &EncodedShard,
        shard_state: &ShardAnomalyScores,
        total: &mut Option<IsolationPartial>,
    ) -> Result<(), LearnError> {
        match *step_input {
            IsolationStepInput::SampleRows { first, count } => {
                check_shape(&self.schema, shard)?;
                let sample = total.get_or_insert_with(|| IsolationPartial::Sample(IsolationSample::new(self.max_samples, count)));
                if let IsolationPartial::Sample(sample) = sample {
                    sample.add_shard(self.seed, first, &self.schema, shard);
                }
            }
            IsolationStepInput::CountScores(search) => {
                let Some(scores) = &shard_state.0 else {
                    return Err(LearnError::Data("the shard has not been scored because the forest is missing".into()));
                };
                let counts = total.get_or_insert_with(|| IsolationPartial::Counts(ScoreDigitCounts::new()));
                if let IsolationPartial::Counts(counts) = counts {
                    search.count(scores, counts);
                }
            }
        }
        Ok(())
    }

    /// Builds a batch of trees from their samples, and starts the threshold search after the last tree.
    fn grow_batch(&self, state: &mut IsolationState, sample: &IsolationSample) -> Result<AlgorithmProgress, LearnError> {
        if sample.rows < 2 {
            let message = "found 1 training row, but an isolation forest requires at least 2";
            return Err(LearnError::Data(message.into()));
        }
        if !self.is_expected_sample(state, sample) {
            return Err(LearnError::Data("partial result does not match the schema or the current step".into()));
        }
        state.rows = Some(sample.rows);
        // The depth limit below is ceil(log2(sample size)), as in the paper.
        let sample_size = sample.rows.min(u64::from(self.max_samples));
        let params = IsolationTreeParams {
            schema: &self.schema,
            seed: self.seed,
            max_features: self.max_features,
            max_depth: sample_size.next_power_of_two().trailing_zeros(),
            path_normalizer: average_path_length(sample_size) * f64::from(self.trees),
        };
        for rows in &sample.trees {
            state.trees.push(grow(params, state.trees.len() as u32, rows));
        }
        if state.trees.len() < self.trees as usize {
            return Ok(AlgorithmProgress::Continue);
        }
        let Some(contamination) = self.contamination else { return Ok(AlgorithmProgress::Done) };
        // Select the threshold so that `floor(contamination * rows)` rows rank above it.
        let anomaly_count = (contamination * sample.rows as f64) as u64;
        state.threshold_search = Some(ScoreRadixSelect::new(sample.rows - anomaly_count.min(sample.rows - 1) - 1));
        Ok(AlgorithmProgress::Continue)
    }

    /// Returns whether the sample has the shape that the current step requested.
    fn is_expected_sample(&self, state: &IsolationState, sample: &IsolationSample) -> bool {
        let first_tree = state.trees.len() as u32;
        let expected_trees = self.trees_per_step().min(self.trees.saturating_sub(first_tree)) as usize;
        let size = sample.rows.min(u64::from(self.max_samples)) as usize;
        let (features, is_sparse) = (self.schema.features.len(), self.schema.is_sparse());
        let is_complete =
            |tree: &Vec<SampledRow>| tree.len() == size && tree.iter().all(|row| is_sparse || row.values.len() == features);
        sample.size == self.max_samples && sample.trees.len() == expected_trees && sample.trees.iter().all(is_complete)
    }

    /// Advances the threshold search by one digit.
    fn advance_threshold_search(
        &self,
        state: &mut IsolationState,
        counts: &ScoreDigitCounts,
    ) -> Result<AlgorithmProgress, LearnError> {
        let outcome = state.threshold_search.as_mut().and_then(|outcome| outcome.advance(counts));
        let Some(threshold) = outcome else { return Err(LearnError::Data("there are fewer scores than training rows".into())) };
        state.threshold = threshold;
        Ok(if threshold.is_some() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }
}

impl DistributedAlgorithm for IsolationForest {
    type State = IsolationState;
    type StepInput = IsolationStepInput;
    type BroadcastVariable = TreeModel;
    type ShardState = ShardAnomalyScores;
    type Partial = IsolationPartial;
    type Output = FittedForest;

    fn start(&self) -> Result<IsolationState, LearnError> {
        Ok(IsolationState::default())
    }

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn step_input(&self, state: &IsolationState) -> IsolationStepInput {
        if let Some(search) = state.threshold_search {
            return IsolationStepInput::CountScores(search);
        }
        let first = state.trees.len() as u32;
        IsolationStepInput::SampleRows { first, count: self.trees_per_step().min(self.trees - first) }
    }

    fn broadcast_variable(&self, state: &IsolationState, index: usize) -> Option<TreeModel> {
        if index == 0 { self.completed_forest(state) } else { None }
    }

    fn advance_shard_state(
        &self,
        step_input: &IsolationStepInput,
        broadcasts: &[TreeModel],
        shard: &EncodedShard,
        shard_state: &mut ShardAnomalyScores,
    ) {
        // Score the rows once, in the first step of the threshold search. The only broadcast variable is the completed
        // forest.
        if let (IsolationStepInput::CountScores(_), None, Some(forest)) = (step_input, &shard_state.0, broadcasts.first()) {
            shard_state.0 = Some(anomaly_scores(forest, &self.schema, shard, shard.range(DataSplit::Train)));
        }
    }

    fn reads_columns(&self, step_input: &IsolationStepInput, shard_state: &ShardAnomalyScores) -> bool {
        matches!(step_input, IsolationStepInput::SampleRows { .. }) || shard_state.0.is_none()
    }

    fn shard_state_bytes(&self, shard_state: &ShardAnomalyScores) -> usize {
        shard_state.0.as_ref().map_or(0, |scores| scores.len() * size_of::<f64>())
    }

    fn save_shard_state<'l>(&self, shard_state: &'l ShardAnomalyScores) -> Option<Vec<StateSection<'l>>> {
        Some(vec![StateSection::constant(shard_state.0.as_deref()?)])
    }

    fn load_shard_state(&self, sections: &mut SectionReader<'_>) -> Result<ShardAnomalyScores, LearnError> {
        Ok(ShardAnomalyScores(Some(sections.array()?)))
    }

    fn partial(
        &self,
        step_input: &IsolationStepInput,
        broadcasts: &[TreeModel],
        shard: &EncodedShard,
        shard_state: &ShardAnomalyScores,
    ) -> Option<IsolationPartial> {
        let mut total = None;
        self.accumulate(step_input, broadcasts, shard, shard_state, &mut total);
        total
    }

    fn accumulate(
        &self,
        step_input: &IsolationStepInput,
        _broadcasts: &[TreeModel],
        shard: &EncodedShard,
        shard_state: &ShardAnomalyScores,
        total: &mut Option<IsolationPartial>,
    ) {
        if shard.range(DataSplit::Train).is_empty() {
            return;
        }
        if let Err(error) = self.add_shard(step_input, shard, shard_state, total) {
            merge_into(total, IsolationPartial::Error(error.to_string()));
        }
    }

    fn update(&self, state: &mut IsolationState, total: Option<IsolationPartial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => Err(LearnError::Data("there are no training rows".into())),
            Some(IsolationPartial::Error(message)) => Err(LearnError::Data(message)),
            Some(IsolationPartial::Sample(sample)) if state.threshold_search.is_none() => self.grow_batch(state, &sample),
            Some(IsolationPartial::Counts(counts)) if state.threshold_search.is_some() => {
                self.advance_threshold_search(state, &counts)
            }
            Some(_) => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    fn report(&self, state: &IsolationState) -> Vec<ProgressMetric> {
        vec![ProgressMetric { name: "trees".into(), value: state.trees.len() as f64 }]
    }

    fn finish(&self, state: IsolationState) -> Result<FittedForest, LearnError> {
        let Some(forest) = self.completed_forest(&state) else {
            return Err(LearnError::Data("training has not finished".into()));
        };
        let mut warnings = Vec::new();
        if forest.trees.iter().all(|tree| tree.splits() == 0) {
            warnings.push("all sampled rows are equal, so every row gets the same anomaly score".into());
        }
        if let Some(rows) = state.rows.filter(|&rows| rows < u64::from(self.max_samples)) {
            warnings.push(format!("`max_samples` exceeds the {rows} training rows, so every tree uses all of them"));
        }
        let model = TaggedModel(IsolationModel { forest, threshold: state.threshold });
        Ok(FittedForest { model, iterations: self.trees, converged: true, warnings })
    }
}
