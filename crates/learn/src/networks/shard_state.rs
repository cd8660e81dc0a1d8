//! The per-shard state that a worker caches between the steps of neural network training.

use std::ops::Range;

use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;

use super::inputs::NetworkInputs;
use super::loss::TrainingTarget;
use super::settings::{MlpTrainingPlan, TrainingSettings};

/// The preprocessed rows of one data split.
#[derive(Debug, Default)]
pub struct NetworkRows {
    /// The network inputs.
    pub inputs: NetworkInputs,
    /// The training targets.
    pub targets: Vec<TrainingTarget>,
}

/// The cached rows of a shard, and the current permutation of the training rows.
#[derive(Debug, Default)]
pub struct MlpShardState {
    /// The cached rows, indexed by [`DataSplit`].
    splits: [Option<NetworkRows>; 3],
    /// The epoch that `permutation` belongs to.
    epoch: Option<u32>,
    /// The indices of the training rows, shuffled for `epoch`.
    permutation: Vec<u32>,
}

impl NetworkRows {
    /// Reads and preprocesses the rows of a data split.
    ///
    /// # Errors
    /// Returns an error if the shard does not match the schema or has no target.
    pub fn read(
        task: PredictionTask,
        schema: &EncodedSchema,
        plan: &MlpTrainingPlan,
        shard: &EncodedShard,
        split: DataSplit,
    ) -> Result<Self, LearnError> {
        let range = shard.range(split);
        // Only check that the shard matches the schema.
        DesignMatrix::new(schema, shard, range.clone())?;
        // An optional column is used only if it has a value for every row.
        let if_complete = |values: &Option<sheaf_learn_core::shard::SharedSlice<f64>>| {
            values.clone().filter(|values| values.len() == shard.rows)
        };
        let target = if_complete(&shard.target)
            .ok_or_else(|| LearnError::Data("there is no target: name the column in `columns.target`".into()))?;
        let (weight, offset) = (if_complete(&shard.weight), if_complete(&shard.offset));
        let training_target = |row: usize| {
            let (y, offset) = (target[row], offset.as_ref().map_or(0.0, |offset| offset[row]));
            let row_weight = weight.as_ref().map_or(1.0, |weight| weight[row]);
            let class = if task == PredictionTask::Regression { 0 } else { y as usize };
            let weight = (row_weight * plan.class_weight_factors.get(class).copied().unwrap_or_default()) as f32;
            match task {
                PredictionTask::Regression => TrainingTarget {
                    target: ((y - offset - plan.target_scale[0]) / plan.target_scale[1]) as f32,
                    weight,
                    offset: 0.0,
                },
                _ => TrainingTarget { target: y as f32, weight, offset: offset as f32 },
            }
        };
        Ok(Self {
            inputs: NetworkInputs::read(schema, &plan.scales, shard, range.clone()),
            targets: range.map(training_target).collect(),
        })
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        self.inputs.bytes() + self.targets.len() * size_of::<TrainingTarget>()
    }
}

impl MlpShardState {
    /// Returns the rows of a data split, if they are cached.
    pub fn rows(&self, split: DataSplit) -> Option<&NetworkRows> {
        self.splits.get(split as usize)?.as_ref()
    }

    /// Caches the rows of a data split and, for training, their permutation in an epoch.
    pub fn advance(
        &mut self,
        settings: &TrainingSettings,
        plan: &MlpTrainingPlan,
        shard: &EncodedShard,
        split: DataSplit,
        epoch: Option<u32>,
    ) {
        if self.rows(split).is_none() {
            self.cache_rows(split, NetworkRows::read(settings.task, &settings.schema, plan, shard, split).ok());
        }
        if let Some(epoch) = epoch {
            self.set_epoch(epoch, || plan.batch_schedule.row_permutation(epoch, shard.index, shard.range(split).len()));
        }
    }

    /// Caches the rows of a data split.
    fn cache_rows(&mut self, split: DataSplit, rows: Option<NetworkRows>) {
        if let Some(entry) = self.splits.get_mut(split as usize) {
            *entry = rows;
        }
    }

    /// Switches to the row permutation of an epoch, calling `shuffle` unless it is already cached.
    fn set_epoch(&mut self, epoch: u32, shuffle: impl FnOnce() -> Vec<u32>) {
        if self.epoch != Some(epoch) {
            (self.epoch, self.permutation) = (Some(epoch), shuffle());
        }
    }

    /// Returns the row indices of a block, which is a run of `block_rows` consecutive entries of the permutation.
    pub fn block(&self, block_rows: usize, block_index: u32) -> &[u32] {
        self.permutation.chunks(block_rows).nth(block_index as usize).unwrap_or_default()
    }

    /// Returns the row indices at some positions of the epoch's permutation.
    pub fn row_indices(&self, positions: Range<usize>) -> &[u32] {
        self.permutation.get(positions).unwrap_or_default()
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        // A `u32` row index takes four bytes.
        4 * self.permutation.len() + self.splits.iter().flatten().map(NetworkRows::bytes).sum::<usize>()
    }
}
