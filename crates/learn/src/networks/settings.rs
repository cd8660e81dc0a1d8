//! The training settings that all neural networks share, and the statistics pass that turns them into a training plan.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::{self, DesignMatrix, DesignStatistics};
use sheaf_learn_core::scaling::{self, ClassWeight, FeatureScaling, ScalingOptions, check_training_data, numeric_feature_mask};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::batching::BatchSchedule;
use super::messages::MlpPartial;
use super::optimizer::NetworkOptimizer;
use crate::networks::input_scales::InputScales;

/// The settings of a network that do not depend on its architecture.
#[derive(Debug, Clone)]
pub struct TrainingSettings {
    /// The prediction task.
    pub task: PredictionTask,
    /// The optimizer's hyperparameters.
    pub optimizer: NetworkOptimizer,
    /// The batch size; `None` selects the default.
    pub batch_size: Option<u32>,
    /// The largest number of steps that a replica takes in a round; 1 means synchronous training.
    pub local_steps: u32,
    /// The number of replicas of local SGD.
    pub replicas: u32,
    /// Whether the job sets `replicas`, in which case it gets a warning if the value cannot be used.
    pub replicas_are_explicit: bool,
    /// Training stops when the validation loss has not improved for this many epochs.
    pub early_stopping: Option<u32>,
    /// The class weights.
    pub class_weight: ClassWeight,
    /// The random seed.
    pub seed: u64,
    /// The SIMD instruction set.
    pub simd: SimdLevel,
    /// The schema of the shards.
    pub schema: EncodedSchema,
}

/// The preprocessing and batching that the statistics pass determines. It is broadcast to the workers once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MlpTrainingPlan {
    /// The standardization of the numeric features.
    pub scales: InputScales,
    /// The mean and standard deviation of a regression target.
    #[serde(rename = "target")]
    pub target_scale: [f64; 2],
    /// The weight multiplier of each class, or a single one for regression. They normalize the mean row weight to 1.
    #[serde(rename = "factors")]
    pub class_weight_factors: Vec<f64>,
    /// The division of the rows into batches.
    #[serde(rename = "order")]
    pub batch_schedule: BatchSchedule,
}

impl TrainingSettings {
    /// Computes the statistics of a shard's training rows, for the first step.
    pub(super) fn compute_statistics(&self, shard: &EncodedShard) -> Result<MlpPartial, LearnError> {
        let range = shard.range(DataSplit::Train);
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        let is_multiclass = self.task == PredictionTask::Multiclass;
        if is_multiclass && shard.offset.is_some() {
            let message = "offsets are not supported for multiclass targets: leave out `columns.offset`";
            return Err(LearnError::Data(message.into()));
        }
        // Returns a column only if it has one value per row.
        let if_complete = |values: &'_ Option<sheaf_learn_core::shard::SharedSlice<f64>>| {
            values.clone().filter(|values| values.len() == shard.rows)
        };
        let target = if_complete(&shard.target);
        let target = target.ok_or_else(|| LearnError::Data("there is no target: name the column in `columns.target`".into()))?;
        let (weight, offset) = (if_complete(&shard.weight), if_complete(&shard.offset));
        let rows = kernels::RowTargets {
            target: &target[range.clone()],
            weight: weight.as_ref().map(|weight| &weight[range.clone()]),
            offset: offset.as_ref().map(|offset| &offset[range.clone()]),
            class_weight: None,
        };
        // Binary targets get statistics per class. The sums of sparse features are not split by class.
        let statistics = kernels::compute_statistics(
            self.simd,
            if self.task == PredictionTask::Binary { 2 } else { 1 },
            /* sparse_by_class */ false,
            &design,
            rows,
        );
        let (mut class_totals, mut invalid_targets) = (vec![0.0; if is_multiclass { self.schema.classes.len() } else { 0 }], 0);
        for row in range.clone().filter(|_| is_multiclass) {
            match scaling::class_index(target[row], class_totals.len()) {
                Some(class) => class_totals[class] += weight.as_ref().map_or(1.0, |weight| weight[row]),
                None => invalid_targets += 1,
            }
        }
        Ok(MlpPartial::Statistics(Box::new(statistics), class_totals, invalid_targets, vec![(shard.index, range.len() as u32)]))
    }

    /// Validates the dataset statistics, and returns the training plan and warnings for the user.
    pub(super) fn derive_plan(
        &self,
        statistics: &DesignStatistics,
        class_totals: &[f64],
        invalid_targets: u64,
        shards: Vec<(u32, u32)>,
    ) -> Result<(MlpTrainingPlan, Vec<String>), LearnError> {
        check_training_data(&self.schema, statistics)?;
        let is_multiclass = self.task == PredictionTask::Multiclass;
        // `FeatureScaling` handles only binary class weights. Multiclass factors are computed separately below.
        let (class_weight, rows) = (if is_multiclass { &ClassWeight::None } else { &self.class_weight }, statistics.rows as f64);
        let scaling_options = ScalingOptions { fit_intercept: true, standardization: Some(true), class_weight, l2: Some(0.0) };
        let (mut factors, mut warnings) = (vec![1.0], Vec::new());
        if is_multiclass {
            factors = scaling::class_weight_factors(
                &self.schema,
                statistics.rows,
                (class_totals, invalid_targets),
                &self.class_weight,
            )?;
            let absent_classes = self.schema.classes.iter().zip(class_totals).filter(|(_, weight)| **weight == 0.0);
            warnings.extend(
                absent_classes
                    .map(|(name, _)| format!("class `{name}` has no training rows, so its predicted probability is near 0")),
            );
        }
        let scaling = FeatureScaling::new(&self.schema, statistics, scaling_options)?;
        let total_weight =
            if is_multiclass { class_totals.iter().zip(&factors).map(|(w, f)| w * f).sum() } else { scaling.weight };
        if self.task == PredictionTask::Binary {
            factors = scaling.class_weight.unwrap_or([1.0; 2]).to_vec();
        }
        // Normalize the factors so that the mean row weight is 1.
        factors.iter_mut().for_each(|factor| *factor *= rows / total_weight);
        // Standardize the numeric features. In a sparse schema, every feature counts as numeric.
        let is_numeric =
            if self.schema.is_sparse() { vec![true; self.schema.width()] } else { numeric_feature_mask(&self.schema) };
        let select_numeric =
            |values: &[f64]| values.iter().zip(&is_numeric).filter(|(_, is_numeric)| **is_numeric).map(|(x, _)| *x).collect();
        let scales = InputScales { center: select_numeric(&scaling.center), factor: select_numeric(&scaling.factor) };
        let mut target_scale = [0.0, 1.0];
        if self.task == PredictionTask::Regression {
            // The last entry of the moments is that of the target.
            let deviation = statistics.classes[0].squared_deviations.last().copied().unwrap_or_default();
            let std_dev = (deviation / statistics.classes[0].weight).sqrt();
            target_scale = [scaling.target_mean, if std_dev > 0.0 { std_dev } else { 1.0 }];
        }
        let plan_values = scales.center.iter().chain(&scales.factor).chain(&target_scale).chain(&factors);
        if plan_values.copied().any(|x| !x.is_finite()) {
            return Err(LearnError::Data("the sum of the features, targets or weights overflows: scale them down".into()));
        }
        let plan = MlpTrainingPlan {
            scales,
            target_scale,
            class_weight_factors: factors,
            batch_schedule: BatchSchedule::new(self.seed, self.batch_size, shards),
        };
        Ok((plan, warnings))
    }

    /// Returns a warning if the job sets `replicas` but training cannot use that many.
    pub(super) fn unused_replicas_warning(&self, shards: usize) -> Option<String> {
        let replicas = self.replicas;
        if !self.replicas_are_explicit {
            None
        } else if self.local_steps == 1 {
            Some(format!("`replicas: {replicas}` has no effect in synchronous training: set `local_steps` above 1"))
        } else {
            (shards < replicas as usize).then(|| {
                format!(
                    "`replicas: {replicas}` was reduced to {shards}, the number of shards with training rows: \
                     set `shard_rows` lower to use more"
                )
            })
        }
    }
}
