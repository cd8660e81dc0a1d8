//! Module training as a distributed algorithm, which joins the coordinator's side (`progress.rs`) and the worker's side
//! (`partials.rs`).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::blob::{BlobStore, SharedBlobStore, missing_store_error};
use sheaf_learn_core::fit_result::{FitResult, TaggedModel};
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::program::decode;
use sheaf_learn_core::program::reduce_scatter::{ErasedReduceScatter, ExchangePlan, ExchangeResources, OwnerTask, ReduceScatter};
use sheaf_learn_core::shard::{EncodedFeature, EncodedShard, FeatureKind};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;

use super::callbacks::TensorAccess;
use super::calls::{ModuleCaller, ModuleDefinition, read_schema_scales};
use super::gradients::{ChunkPosition, GradientSums};
use super::messages::{ModuleLayout, ModulePartial, ModulePlan, ModuleRequest, ModuleStepInput, TensorSource};
use super::model::ModuleModel;
use super::partials::ShardStep;
use super::progress::ModuleProgress;
use super::step_options::{StepOptions, TrainingPosition};
use super::update_log::UpdateLog;
use crate::networks::messages::MlpPartial;
use crate::networks::settings::{MlpTrainingPlan, TrainingSettings};
use crate::networks::shard_state::MlpShardState;

/// The learner that trains the user's own module.
pub struct ModuleLearner {
    settings: TrainingSettings,
    /// The settings for the statistics pass, which reads only the numeric features.
    numeric_settings: TrainingSettings,
    options: StepOptions,
    caller: ModuleCaller,
    store: OnceLock<SharedBlobStore>,
    /// The log of the current step of a step loop, which creates and uses a step input without interruption.
    leased_log: Mutex<UpdateLog>,
}

/// The result of the training.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModuleFit {
    #[serde(flatten)]
    fit: FitResult<TaggedModel<ModuleModel>>,
    /// The values that the module logged in the epoch of the model, and in the test.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    logged: BTreeMap<String, f64>,
}

fn is_numeric(feature: &EncodedFeature) -> bool {
    matches!(feature.kind, FeatureKind::Numeric { .. })
}

fn takes_part(input: &ModuleStepInput, shard: &EncodedShard) -> bool {
    let is_active = input.active_shards.as_ref().is_none_or(|shards| shards.binary_search(&shard.index).is_ok());
    is_active && !shard.range(input.split()).is_empty()
}

impl ModuleLearner {
    pub fn new(settings: TrainingSettings, options: StepOptions, definition: ModuleDefinition) -> Self {
        let (caller, mut numeric_settings) = (ModuleCaller::new(definition, &settings.schema), settings.clone());
        numeric_settings.schema.features.retain(is_numeric);
        Self { settings, numeric_settings, options, caller, store: OnceLock::new(), leased_log: Mutex::default() }
    }

    pub fn into_definition(self) -> ModuleDefinition {
        self.caller.definition
    }

    fn store(&self) -> Result<&dyn BlobStore, LearnError> {
        Ok(self.store.get().ok_or_else(missing_store_error)?.as_ref())
    }

    /// Gives the rows of the task `custom` a target of zeros, so that they are checked and weighted as in regression.
    fn with_target<'a>(&self, shard: &'a EncodedShard) -> Cow<'a, EncodedShard> {
        match self.caller.definition.task {
            PredictionTask::Custom => Cow::Owned(EncodedShard { target: Some(vec![0.0; shard.rows].into()), ..shard.clone() }),
            _ => Cow::Borrowed(shard),
        }
    }

    fn compute_step(
        &self,
        input: &ModuleStepInput,
        plan: &ModulePlan,
        shard: &EncodedShard,
        shard_state: &MlpShardState,
    ) -> Result<Option<ModulePartial>, LearnError> {
        let store = self.store()?;
        let leased_log = self.leased_log.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let tensors = match &input.tensors {
            TensorSource::Log(log) => TensorAccess::Log(log, store),
            TensorSource::LeasedLog => TensorAccess::Log(&leased_log, store),
            TensorSource::Weights(weights) => TensorAccess::Weights(&weights.0),
        };
        let block_rows = input.layout.whole_block_rows.unwrap_or(plan.block_rows);
        ShardStep {
            caller: &self.caller,
            store,
            input,
            tensors,
            block_rows,
            batch_size: plan.batch_size,
            options: &self.options,
            shard,
            shard_state,
        }
        .compute(self.settings.optimizer)
    }

    fn compute_statistics(&self, shard: &EncodedShard) -> Result<ModulePartial, LearnError> {
        // Only check that the shard matches the schema.
        DesignMatrix::new(&self.settings.schema, shard, 0..shard.rows)?;
        let columns = self.settings.schema.features.iter().zip(&shard.columns).filter(|(feature, _)| is_numeric(feature));
        let numeric_shard = shard.with_columns(columns.map(|(_, column)| column.clone()).collect());
        self.numeric_settings.compute_statistics(&self.with_target(&numeric_shard)).map(ModulePartial::Statistics)
    }
}

impl DistributedAlgorithm for ModuleLearner {
    /// `None` until the statistics pass has finished.
    type State = Option<ModuleProgress>;
    type StepInput = ModuleStepInput;
    type BroadcastVariable = ModulePlan;
    type ShardState = MlpShardState;
    type Partial = ModulePartial;
    type Output = ModuleFit;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(None)
    }

    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.store.get_or_init(|| Arc::clone(store));
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn is_state_replicable(&self) -> bool {
        self.settings.local_steps == 1
    }

    fn is_step_short(&self, state: &Self::State) -> bool {
        state.as_ref().is_some_and(ModuleProgress::is_step_short)
    }

    fn begin_loop(&self, state: &mut Self::State) {
        if let Some(progress) = state {
            progress.is_leased = true;
        }
    }

    fn remove_expired_blobs(&self, checkpoint: &[u8]) -> Result<(), LearnError> {
        if self.settings.local_steps == 1
            && let Some(progress) = decode::<Self::State>("state", checkpoint)?
        {
            progress.remove_expired_blobs(self.store()?)?;
        }
        Ok(())
    }

    fn step_input(&self, state: &Self::State) -> ModuleStepInput {
        let Some(progress) = state else {
            return ModuleStepInput {
                active_shards: None,
                layout: ModuleLayout::default(),
                position: TrainingPosition::default(),
                blob_prefix: String::new(),
                request: ModuleRequest::Statistics,
                tensors: TensorSource::Log(UpdateLog::default()),
            };
        };
        let mut input = progress.step_input(&self.settings);
        if let (true, TensorSource::Log(log)) = (progress.is_leased, &mut input.tensors) {
            *self.leased_log.lock().unwrap_or_else(PoisonError::into_inner) = std::mem::take(log);
            input.tensors = TensorSource::LeasedLog;
        }
        input
    }

    fn active_shards(&self, message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        decode("message", message)
    }

    fn broadcast_variable(&self, state: &Self::State, index: usize) -> Option<ModulePlan> {
        state.as_ref().filter(|_| index == 0).map(|progress| progress.plan.clone())
    }

    fn advance_shard_state(
        &self,
        input: &ModuleStepInput,
        plans: &[ModulePlan],
        shard: &EncodedShard,
        shard_state: &mut MlpShardState,
    ) {
        let epoch = match &input.request {
            ModuleRequest::Statistics => return,
            ModuleRequest::Evaluate(_) | ModuleRequest::Summarize(..) | ModuleRequest::Export => None,
            _ => Some(input.position.current_epoch),
        };
        if let Some(plan) = plans.first().filter(|_| takes_part(input, shard)) {
            let shard = if shard_state.rows(input.split()).is_some() { Cow::Borrowed(shard) } else { self.with_target(shard) };
            shard_state.advance(&self.settings, &plan.preprocessing, &shard, input.split(), epoch);
        }
    }

    fn reads_columns(&self, input: &ModuleStepInput, shard_state: &MlpShardState) -> bool {
        matches!(input.request, ModuleRequest::Statistics)
            || !self.caller.definition.raw_columns.is_empty()
            || shard_state.rows(input.split()).is_none()
    }

    fn shard_state_bytes(&self, shard_state: &MlpShardState) -> usize {
        shard_state.bytes()
    }

    fn partial(
        &self,
        input: &ModuleStepInput,
        plans: &[ModulePlan],
        shard: &EncodedShard,
        shard_state: &MlpShardState,
    ) -> Option<ModulePartial> {
        if !takes_part(input, shard) {
            return None;
        }
        let result = match (&input.request, plans.first()) {
            (ModuleRequest::Statistics, _) | (_, None) => self.compute_statistics(shard).map(Some),
            (_, Some(plan)) => self.compute_step(input, plan, shard, shard_state),
        };
        result.unwrap_or_else(|error| match error {
            LearnError::Storage(message) => Some(ModulePartial::StoreFailed(message)),
            other => Some(ModulePartial::Failed(other.to_string())),
        })
    }

    fn estimate_total_bytes(&self, input: &ModuleStepInput) -> usize {
        match input.request {
            ModuleRequest::Batch(..) => input.layout.gradient.bytes,
            ModuleRequest::Round(..) => 12 * input.layout.count_parameters(),
            // Validation can use more threads than training, and each of them needs a replica with its moments.
            ModuleRequest::Evaluate(_) => 16 * input.layout.count_parameters(),
            _ => 0,
        }
    }

    fn update(&self, state: &mut Self::State, total: Option<ModulePartial>) -> Result<AlgorithmProgress, LearnError> {
        match (total, state) {
            (Some(ModulePartial::Failed(message)), _) => Err(LearnError::Data(message)),
            (Some(ModulePartial::StoreFailed(message)), _) => Err(LearnError::Storage(message)),
            (
                Some(ModulePartial::Statistics(MlpPartial::Statistics(statistics, class_totals, invalid_targets, shards))),
                state,
            ) => {
                let (plan, warnings) =
                    self.numeric_settings.derive_plan(&statistics, &class_totals, invalid_targets, shards.clone())?;
                let plan =
                    MlpTrainingPlan { scales: read_schema_scales(&self.settings.schema), target_scale: [0.0, 1.0], ..plan };
                state.insert(ModuleProgress::new(&self.settings, &self.options, plan, &shards)?).warnings.extend(warnings);
                Ok(AlgorithmProgress::Continue)
            }
            (mut total, Some(progress)) => {
                let stage = self.store()?.name_stage()?;
                if progress.repeat_foreign_export(&stage) {
                    return Ok(AlgorithmProgress::Continue);
                }
                if matches!(total, Some(ModulePartial::Exported(_))) {
                    progress.exporting_stage = stage;
                }
                if let Some(ModulePartial::Gradient(sums)) = &mut total {
                    for (index, chunk) in sums.chunks.iter_mut().enumerate() {
                        chunk.store_if_large(self.store()?, progress.locate_chunk(index))?;
                    }
                }
                progress.update(&self.settings, &self.options, total)
            }
            (_, None) => Err(LearnError::Data("there are no training rows".into())),
        }
    }

    fn report(&self, state: &Self::State) -> Vec<ProgressMetric> {
        state.as_ref().map(ModuleProgress::report).unwrap_or_default()
    }

    fn finish(&self, state: Self::State) -> Result<Self::Output, LearnError> {
        let Some(ModuleProgress {
            plan,
            layout,
            summary,
            mut warnings,
            has_validation_rows,
            exported_weights: Some(weights),
            ..
        }) = state
        else {
            return Err(LearnError::Data("training has not finished".into()));
        };
        if self.settings.early_stopping.is_some() && summary.score.is_none() {
            let reason = if has_validation_rows { "is no validation loss; set its `monitor`" } else { "are no validation rows" };
            warnings.push(format!("`early_stopping` had no effect because there {reason}"));
        }
        let block_rows = layout.whole_block_rows.unwrap_or(plan.block_rows);
        let model = ModuleModel::new(self.caller.definition.clone(), weights, block_rows, layout);
        let fit = FitResult { loss: Some(summary.loss), warnings, ..FitResult::new(TaggedModel(model), summary.epochs) };
        Ok(ModuleFit { fit, logged: summary.logged })
    }
}

impl ReduceScatter for ModuleLearner {
    /// The number of partitions.
    type Routing = usize;
    /// In synchronous training, a partition is one chunk of the gradient.
    type Request = ChunkPosition;
    type OwnerCache = ();
    type Reduced = Option<ModulePartial>;

    fn plan(&self, state: &mut Self::State, resources: ExchangeResources) -> Option<ExchangePlan<usize, ChunkPosition>> {
        let progress = state.as_ref()?;
        let count = progress.count_partitions(resources)?;
        let tasks = (0..count).map(|index| Some(OwnerTask { request: progress.locate_chunk(index), needs_partials: true }));
        Some(ExchangePlan { routing: count, tasks: tasks.collect() })
    }

    fn split(&self, count: &usize, partial: ModulePartial) -> Vec<Option<ModulePartial>> {
        match partial {
            ModulePartial::Gradient(GradientSums { loss, rows, chunks }) => {
                let pieces = chunks.into_iter().map(|chunk| GradientSums { loss, rows, chunks: vec![chunk] });
                pieces.map(|piece| Some(ModulePartial::Gradient(piece))).collect()
            }
            ModulePartial::Sums(sums) => (0..*count).map(|index| Some(ModulePartial::Sums(sums.slice(*count, index)))).collect(),
            // A failure replaces the sums in every partition, so that no owner stores an incomplete one.
            ModulePartial::StoreFailed(message) => {
                (0..*count).map(|_| Some(ModulePartial::StoreFailed(message.clone()))).collect()
            }
            ModulePartial::Failed(message) => (0..*count).map(|_| Some(ModulePartial::Failed(message.clone()))).collect(),
            _ => unreachable!("only training steps are partitioned"),
        }
    }

    fn reduce(
        &self,
        position: ChunkPosition,
        _: &[ModulePlan],
        mut total: Option<ModulePartial>,
        (): &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        if let Some(ModulePartial::Gradient(GradientSums { chunks, .. })) = &mut total
            && let [chunk] = chunks.as_mut_slice()
        {
            chunk.store_if_large(self.store()?, position)?;
        }
        Ok(total)
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        let total = results.into_iter().flatten().flatten().reduce(|mut total, piece| {
            match (&mut total, piece) {
                (ModulePartial::Gradient(sums), ModulePartial::Gradient(next)) => sums.chunks.extend(next.chunks),
                (ModulePartial::Sums(sums), ModulePartial::Sums(next)) => sums.append(next),
                (total, failure) => total.merge(failure),
            }
            total
        });
        self.update(state, total)
    }
}
