//! Module training as a distributed algorithm, which joins the coordinator's side (`progress.rs`) and the worker's side
//! (`partials.rs`).

use std::sync::{Arc, OnceLock};

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::blob::{SharedBlobStore, missing_store_error};
use sheaf_learn_core::fit_result::{FitResult, TaggedModel};
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::program::decode;
use sheaf_learn_core::program::reduce_scatter::{
    ErasedReduceScatter, ExchangePlan, ExchangeResources, ReduceScatter, repeat_task,
};
use sheaf_learn_core::shard::{EncodedFeature, EncodedShard, FeatureKind};

use super::calls::{ModuleCaller, ModuleDefinition, read_schema_scales};
use super::messages::{ModuleLayout, ModulePartial, ModulePlan, ModuleRequest, ModuleStepInput};
use super::model::ModuleModel;
use super::partials::ShardStep;
use super::progress::ModuleProgress;
use super::step_options::{StepOptions, TrainingPosition};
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
    /// The largest number of rows in a forward pass; `None` selects the default.
    block_rows: Option<u32>,
    store: OnceLock<SharedBlobStore>,
}

fn is_numeric(feature: &EncodedFeature) -> bool {
    matches!(feature.kind, FeatureKind::Numeric { .. })
}

fn takes_part(input: &ModuleStepInput, shard: &EncodedShard) -> bool {
    let is_active = input.active_shards.as_ref().is_none_or(|shards| shards.binary_search(&shard.index).is_ok());
    is_active && !shard.range(input.split()).is_empty()
}

impl ModuleLearner {
    pub fn new(settings: TrainingSettings, options: StepOptions, definition: ModuleDefinition, block_rows: Option<u32>) -> Self {
        let (caller, mut numeric_settings) = (ModuleCaller::new(definition, &settings.schema), settings.clone());
        numeric_settings.schema.features.retain(is_numeric);
        Self { settings, numeric_settings, options, caller, block_rows, store: OnceLock::new() }
    }

    fn compute_statistics(&self, shard: &EncodedShard) -> Result<ModulePartial, LearnError> {
        // Only check that the shard matches the schema.
        DesignMatrix::new(&self.settings.schema, shard, 0..shard.rows)?;
        let columns = self.settings.schema.features.iter().zip(&shard.columns).filter(|(feature, _)| is_numeric(feature));
        let numeric_shard = shard.with_columns(columns.map(|(_, column)| column.clone()).collect());
        self.numeric_settings.compute_statistics(&numeric_shard).map(ModulePartial::Statistics)
    }
}

impl DistributedAlgorithm for ModuleLearner {
    /// `None` until the statistics pass has finished.
    type State = Option<ModuleProgress>;
    type StepInput = ModuleStepInput;
    type BroadcastVariable = ModulePlan;
    type ShardState = MlpShardState;
    type Partial = ModulePartial;
    type Output = FitResult<TaggedModel<ModuleModel>>;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(None)
    }

    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.store.get_or_init(|| Arc::clone(store));
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &Self::State) -> ModuleStepInput {
        match state {
            Some(progress) => progress.step_input(&self.settings),
            None => ModuleStepInput {
                active_shards: None,
                layout: ModuleLayout::default(),
                position: TrainingPosition::default(),
                request: ModuleRequest::Statistics,
            },
        }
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
            ModuleRequest::Initialize => Some(0),
            ModuleRequest::Batch(rows, _) | ModuleRequest::Round(rows, ..) => Some(rows.epoch),
            ModuleRequest::Optimize(..) | ModuleRequest::Validate(_) | ModuleRequest::Export(_) => None,
        };
        if let Some(plan) = plans.first().filter(|_| takes_part(input, shard)) {
            shard_state.advance(&self.settings, &plan.preprocessing, shard, input.split(), epoch);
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
        let result = match (&input.request, plans.first(), self.store.get()) {
            (ModuleRequest::Statistics, ..) | (_, None, _) => self.compute_statistics(shard).map(Some),
            (_, _, None) => Err(missing_store_error()),
            (_, Some(plan), Some(store)) => {
                let (caller, block_rows) = (&self.caller, plan.block_rows);
                ShardStep {
                    caller,
                    store: store.as_ref(),
                    input,
                    block_rows,
                    max_grad_norm: self.options.max_grad_norm,
                    shard,
                    shard_state,
                }
                .compute(self.settings.optimizer)
            }
        };
        result.unwrap_or_else(|error| Some(ModulePartial::Failed(error.to_string())))
    }

    fn estimate_total_bytes(&self, input: &ModuleStepInput) -> usize {
        match input.request {
            ModuleRequest::Batch(..) => 4 * input.layout.count_parameters(),
            ModuleRequest::Round(..) | ModuleRequest::Optimize(..) => 12 * input.layout.count_parameters(),
            _ => 0,
        }
    }

    fn update(&self, state: &mut Self::State, total: Option<ModulePartial>) -> Result<AlgorithmProgress, LearnError> {
        match (total, state) {
            (Some(ModulePartial::Failed(message)), _) => Err(LearnError::Data(message)),
            (
                Some(ModulePartial::Statistics(MlpPartial::Statistics(statistics, class_totals, invalid_targets, shards))),
                state,
            ) => {
                let (plan, warnings) =
                    self.numeric_settings.derive_plan(&statistics, &class_totals, invalid_targets, shards.clone())?;
                let plan =
                    MlpTrainingPlan { scales: read_schema_scales(&self.settings.schema), target_scale: [0.0, 1.0], ..plan };
                state
                    .insert(ModuleProgress::new(&self.settings, &self.options, self.block_rows, plan, &shards))
                    .warnings
                    .extend(warnings);
                Ok(AlgorithmProgress::Continue)
            }
            (total, Some(progress)) => progress.update(&self.settings, &self.options, total),
            (_, None) => Err(LearnError::Data("there are no training rows".into())),
        }
    }

    fn report(&self, state: &Self::State) -> Vec<ProgressMetric> {
        state.as_ref().map(ModuleProgress::report).unwrap_or_default()
    }

    fn finish(&self, state: Self::State) -> Result<Self::Output, LearnError> {
        let Some(ModuleProgress { plan, summary, mut warnings, exported_weights: Some(weights), .. }) = state else {
            return Err(LearnError::Data("training has not finished".into()));
        };
        if self.settings.early_stopping.is_some() && summary.validation_loss.is_none() {
            warnings.push("`early_stopping` had no effect because there are no validation rows".into());
        }
        let model = ModuleModel::new(self.caller.definition.clone(), weights, plan.block_rows);
        Ok(FitResult { loss: Some(summary.loss), warnings, ..FitResult::new(TaggedModel(model), summary.epochs) })
    }
}

impl ReduceScatter for ModuleLearner {
    /// The number of partitions.
    type Routing = usize;
    type Request = ();
    type OwnerCache = ();
    type Reduced = Option<ModulePartial>;

    fn plan(&self, state: &mut Self::State, resources: ExchangeResources) -> Option<ExchangePlan<usize, ()>> {
        let (bytes, count) = (state.as_ref()?.estimate_exchange_bytes(resources.workers)?, resources.workers as usize);
        resources.is_worthwhile(bytes).then(|| ExchangePlan { routing: count, tasks: repeat_task(count, || ()) })
    }

    fn split(&self, count: &usize, partial: ModulePartial) -> Vec<Option<ModulePartial>> {
        match partial {
            ModulePartial::Sums(sums) => (0..*count).map(|index| Some(ModulePartial::Sums(sums.slice(*count, index)))).collect(),
            // A failure goes to the first partition, where it replaces the sums.
            failure => std::iter::once(Some(failure)).chain((1..*count).map(|_| None)).collect(),
        }
    }

    fn reduce(&self, (): (), _: &[ModulePlan], total: Option<ModulePartial>, (): &mut ()) -> Result<Self::Reduced, LearnError> {
        Ok(total)
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        let total = results.into_iter().flatten().flatten().reduce(|mut total, piece| {
            if let (ModulePartial::Sums(sums), ModulePartial::Sums(next)) = (&mut total, piece) {
                sums.append(next);
            }
            total
        });
        self.update(state, total)
    }
}
