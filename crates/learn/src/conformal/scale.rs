//! Scale model training: gradient boosting of the logarithms of a model's held-out absolute residuals.
//!
//! Each worker derives the training rows from its shards, and keeps them as shard state. The logarithm makes the fit
//! independent of the target's unit, and robust to outliers.

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy};
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard, FeatureKind};
use sheaf_learn_statistics::parse_params;
use sheaf_learn_trees::growth::partial::TreePartial;
use sheaf_learn_trees::growth::step_input::{BoostingBroadcast, BoostingStepInput};
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::training::boosting::{BoostingState, TreeBoosting};
use sheaf_learn_trees::training::shard_state::TreeShardState;
use sheaf_model_spec::parameter_reader::to_parameter_map;
use sheaf_numeric::math;
use sheaf_numeric::simd::SimdLevel;

use super::residuals::{ResidualReader, ResidualRows, ResidualSpec};
use crate::algorithms::gradient_boosting;

/// The name of the program, whose result is a [`TreeModel`].
pub const NAME: &str = "residual_scale";

/// The number of rows below which a scale model is not worth fitting.
pub const MIN_ROWS: u64 = 100;
/// More rows than this are sampled, which bounds the cost of training.
const MAX_ROWS: f64 = 200_000.0;
/// This fraction of the median residual is added to each one, so that those near 0 do not dominate the logarithms.
const RESIDUAL_SHIFT: f64 = 0.1;

/// The parameters of the program.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScaleSpec {
    /// The residuals.
    pub residuals: ResidualSpec,
    /// Their number.
    pub rows: u64,
    /// The median of the positive ones.
    pub median: f64,
    /// The names of the numeric inputs that the trees must not split on.
    pub ignored: Vec<String>,
}

struct ScaleBoosting {
    reader: ResidualReader,
    boosting: TreeBoosting,
    sampled_fraction: f64,
    residual_shift: f64,
    ignored: Vec<String>,
}

#[derive(Default)]
struct ScaleShardState {
    training_rows: Option<EncodedShard>,
    trees: TreeShardState,
}

impl ScaleBoosting {
    fn derive_training_rows(&self, shard: &EncodedShard) -> EncodedShard {
        let Some(ResidualRows { features, predictions, residuals }) = self.reader.read(shard, self.sampled_fraction) else {
            return EncodedShard::default();
        };
        let mut rows = self.reader.inputs.read(&features, 0..features.rows, &predictions);
        for (column, input) in rows.columns.iter_mut().zip(&self.reader.inputs.schema.features) {
            if matches!(input.kind, FeatureKind::Numeric { .. }) && self.ignored.contains(&input.name) {
                *column = EncodedColumn::F64(vec![0.0_f64; features.rows].into());
            }
        }
        rows.target = Some(residuals.iter().map(|residual| math::ln(residual + self.residual_shift)).collect());
        let scored: Vec<usize> = (0..rows.rows).filter(|row| residuals[*row].is_finite()).collect();
        rows.take_rows(&scored, DataSplit::Train)
    }
}

impl DistributedAlgorithm for ScaleBoosting {
    type State = BoostingState;
    type StepInput = BoostingStepInput;
    type BroadcastVariable = BoostingBroadcast;
    type ShardState = ScaleShardState;
    type Partial = TreePartial;
    type Output = TreeModel;

    fn start(&self) -> Result<BoostingState, LearnError> {
        self.boosting.start()
    }

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.reader.scorer.as_ref()]
    }

    fn merge_strategy(&self) -> MergeStrategy {
        self.boosting.merge_strategy()
    }

    fn step_input(&self, state: &BoostingState) -> BoostingStepInput {
        self.boosting.step_input(state)
    }

    fn broadcast_variable(&self, state: &BoostingState, index: usize) -> Option<BoostingBroadcast> {
        self.boosting.broadcast_variable(state, index)
    }

    fn advance_shard_state(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        state: &mut ScaleShardState,
    ) {
        let rows = state.training_rows.get_or_insert_with(|| self.derive_training_rows(shard));
        self.boosting.advance_shard_state(input, broadcasts, rows, &mut state.trees);
    }

    fn reads_columns(&self, _: &BoostingStepInput, state: &ScaleShardState) -> bool {
        state.training_rows.is_none()
    }

    fn shard_state_bytes(&self, state: &ScaleShardState) -> usize {
        state.training_rows.as_ref().map_or(0, EncodedShard::bytes) + self.boosting.shard_state_bytes(&state.trees)
    }

    fn estimate_total_bytes(&self, input: &BoostingStepInput) -> usize {
        self.boosting.estimate_total_bytes(input)
    }

    fn partial(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        _: &EncodedShard,
        state: &ScaleShardState,
    ) -> Option<TreePartial> {
        self.boosting.partial(input, broadcasts, state.training_rows.as_ref()?, &state.trees)
    }

    fn accumulate(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        _: &EncodedShard,
        state: &ScaleShardState,
        total: &mut Option<TreePartial>,
    ) {
        if let Some(rows) = &state.training_rows {
            self.boosting.accumulate(input, broadcasts, rows, &state.trees, total);
        }
    }

    fn update(&self, state: &mut BoostingState, total: Option<TreePartial>) -> Result<AlgorithmProgress, LearnError> {
        self.boosting.update(state, total)
    }

    fn finish(&self, state: BoostingState) -> Result<TreeModel, LearnError> {
        Ok(self.boosting.finish(state)?.model.0)
    }
}

/// Builds the program.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let ScaleSpec { residuals, rows, median, ignored } = parse_params(spec)?;
    let reader = ResidualReader::new(&residuals, &spec.schema, simd)?;
    // Residuals are mostly noise, so the trees are few and shallow.
    let max_depth = match rows {
        0..2_000 => 2,
        2_000..20_000 => 3,
        _ => 4,
    };
    let params = json!({
        "objective": "squared_error", "trees": 50, "learning_rate": 0.1, "growth": "depth_wise", "max_depth": max_depth,
        "min_samples_leaf": 30, "l2": 20, "seed": residuals.seed,
    });
    let boosting = gradient_boosting::from_params(&to_parameter_map(&params)?, &reader.inputs.schema, simd)?;
    let sampled_fraction = MAX_ROWS / rows as f64;
    Ok(Box::new(ErasedAlgorithm(ScaleBoosting {
        reader,
        boosting,
        sampled_fraction,
        residual_shift: RESIDUAL_SHIFT * median,
        ignored,
    })))
}
