//! The factorization machine learner (Rendle 2010), trained by full-batch L-BFGS.
//!
//! Numeric features and a regression target are standardized, so that the default penalties suit any unit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::numeric_feature_mask;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_statistics::value_grid::ValueGrid;
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::ParameterDefault::{Depends, Fixed, Required};
use sheaf_model_spec::parameter::{COUNT, NON_NEGATIVE, POSITIVE, ParameterRange, ParameterSpec, SEED, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math::{log1pexp, sigmoid};
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use super::binary_reduction::train_one_vs_rest;
use crate::model::factorization::{FactorizationModel, score_interactions};
use crate::model::{FitResult, Model};
use crate::optimizer::penalized::PenalizedOptimizer;
use crate::optimizer::{OptimizerStatus, StoppingCriteria};
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::{NoPrelude, SumAlgorithm, SumRunner, TrainingRows, check_finite, compute_moments};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "factorization_machine",
    summary: "linear model with factorized interactions of all pairs of features, suited to sparse data",
    aliases: &["fm"],
    external_estimators: &[("FMClassifier", "with `task: binary`"), ("FMRegressor", "with `task: regression`")],
    params: PARAMS,
    external_param_hints: &[("stepSize", "remove it: L-BFGS chooses its own steps"), ("regParam", "use `l2` and `factor_l2`")],
    tasks: TASKS,
    task: |params| ParameterReader::new(params, PARAMS).ok()?.task(TASKS).ok(),
    build,
    check: |params| check_by_building(build, params),
    budget: Some("epochs"),
    extra_outputs: &["explain"],
    ..RegistryEntry::LEARNER
};

const TASKS: &[PredictionTask] = &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass];
const MAX_PARAMETERS: usize = 1 << 23;

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("task", ParameterRange::OneOf(&["regression", "binary", "multiclass"]), Required, "the type of prediction task; multiclass trains one model per class"),
    define_parameter("rank", ParameterRange::Integer(1, 256), Fixed("8"), "number of factors per feature").with_aliases(&["factor_size", "n_factors", "factors"]),
    define_parameter("epochs", COUNT, Fixed("100"), "maximum number of L-BFGS iterations, each of which reads all rows").with_aliases(&["max_iter", "max_iterations"]),
    define_parameter("l2", NON_NEGATIVE, Depends("1 divided by the total weight of the rows"), "strength of the L2 penalty on the linear coefficients"),
    define_parameter("factor_l2", NON_NEGATIVE, Depends("10 divided by the total weight of the rows"), "strength of the L2 penalty on the factors"),
    define_parameter("init_std", POSITIVE, Depends("0.1, or less for rows with a mean squared norm above 4"), "standard deviation of the initial factors").with_aliases(&["init_stdev"]),
    define_parameter("standardization", ParameterRange::Boolean, Fixed("true"), "whether numeric features are centered and scaled; one that is almost constant is scaled by its range instead of its standard deviation"),
    SEED,
];

pub(super) struct FactorizationLearner {
    task: PredictionTask,
    rank: usize,
    epochs: u32,
    l2: Option<f64>,
    factor_l2: Option<f64>,
    init_std: Option<f64>,
    standardization: bool,
    seed: u64,
    schema: EncodedSchema,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FactorizationState {
    /// The model without its weights.
    template: FactorizationModel,
    weight: f64,
    /// Each weight is a coordinate of the optimizer times this factor, which equalizes rare and frequent features.
    preconditioner: Vec<f64>,
    optimizer: PenalizedOptimizer,
}

impl FactorizationState {
    fn create_model(&self, point: &[f64]) -> FactorizationModel {
        FactorizationModel {
            weights: point.iter().zip(&self.preconditioner).map(|(x, factor)| x * factor).collect(),
            ..self.template.clone()
        }
    }
}

/// Returns the factor that scales a feature, given the reciprocal of its standard deviation.
///
/// If nearly all values are at one end of the range and the rest are far from it, as with a pixel that is rarely set,
/// standardizing would make the rare values huge, and their products even larger. The range is used instead.
fn limit_factor(factor: f64, mean: f64, [min, max]: [f64; 2]) -> f64 {
    let (below, above) = (mean - min, max - mean);
    // `below * above` is the variance if all values are at the ends (Bhatia and Davis 2000). Heavy tails stay far below it.
    let is_almost_constant = below.min(above) < 0.1 * (max - min) && 4.0 > (below * factor) * (above * factor);
    if is_almost_constant { 1.0 / (max - min) } else { factor }
}

impl SumAlgorithm for FactorizationLearner {
    type State = FactorizationState;
    type Input = FactorizationModel;
    type Cache = ();
    type Prelude = NoPrelude;

    fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    fn task(&self) -> PredictionTask {
        self.task
    }

    fn start(&self, statistics: &DesignStatistics, _: Option<ValueGrid>) -> Result<FactorizationState, LearnError> {
        let (moments, stream) = (compute_moments(&self.schema, statistics)?, RandomStream::new(self.seed, "factors", 0, 0));
        let is_numeric = numeric_feature_mask(&self.schema);
        let scaling = |j: usize| match (moments.mean[j], moments.factor[j]) {
            (mean, 0.0) => (mean, 0.0),
            _ if !self.standardization => (0.0, 1.0),
            (mean, factor) => (mean, limit_factor(factor, mean, [statistics.min[j], statistics.max[j]])),
        };
        let mean_square = |j: usize| match moments.factor[j] {
            0.0 => 0.0,
            factor if is_numeric[j] => {
                let (center, applied) = scaling(j);
                let (deviation, offset) = (applied / factor, applied * (moments.mean[j] - center));
                deviation * deviation + offset * offset
            }
            factor => 1.0 / (factor * factor) + moments.mean[j] * moments.mean[j],
        };
        // The sum of a row's interactions grows with its squared norm, so the initial factors shrink with it.
        let squared_norm: f64 = (0..is_numeric.len()).map(mean_square).sum();
        let init_std = self.init_std.unwrap_or(0.2 / squared_norm.max(4.0).sqrt());
        let penalties = [self.l2.unwrap_or(1.0 / moments.weight), self.factor_l2.unwrap_or(10.0 / moments.weight)];
        let (mut start, mut preconditioner, mut l2, mut standardization) = (vec![0.0], vec![1.0], vec![0.0], Vec::new());
        for (j, is_numeric) in is_numeric.iter().enumerate() {
            let factor = moments.factor[j];
            standardization.extend(is_numeric.then(|| scaling(j)).map(|(center, applied)| (j, center, applied)));
            // Larger steps for a numeric feature that is rarely set would inflate it as standardizing does.
            let curvature = if *is_numeric { mean_square(j).max(1.0) } else { mean_square(j) };
            for position in 0..=self.rank {
                let penalty = penalties[position.min(1)];
                // A constant feature keeps weights of 0.
                let scale = if factor == 0.0 { 0.0 } else { 1.0 / (curvature + 4.0 * penalty).sqrt() };
                let noise = (2.0 * stream.uniform(start.len() as u128) - 1.0) * 3f64.sqrt() * init_std;
                start.push(if position > 0 && scale > 0.0 { noise / scale } else { 0.0 });
                preconditioner.push(scale);
                l2.push(penalty * scale * scale);
            }
        }
        let deviation = (statistics.classes[0].squared_deviations[statistics.min.len()] / moments.weight).sqrt();
        let unit = if self.task == PredictionTask::Regression && deviation > 0.0 { deviation } else { 1.0 };
        let template = FactorizationModel {
            task: self.task,
            rank: self.rank,
            origin: moments.null_intercept(),
            unit,
            standardization,
            weights: Vec::new(),
        };
        check_finite(moments.mean.iter().chain(&[unit, template.origin]))?;
        let stopping = StoppingCriteria { max_iterations: self.epochs, tolerance: 1e-5 };
        Ok(FactorizationState {
            template,
            weight: moments.weight,
            preconditioner,
            optimizer: PenalizedOptimizer::new(start, (Vec::new(), l2), false, stopping),
        })
    }

    fn input(&self, state: &FactorizationState) -> FactorizationModel {
        state.create_model(state.optimizer.ask())
    }

    fn count_sums(&self, state: &FactorizationState) -> usize {
        state.preconditioner.len() + 1
    }

    /// Returns the gradient, followed by the loss.
    fn sum(&self, model: &FactorizationModel, rows: &TrainingRows<'_>, (): &()) -> Vec<f64> {
        let (mut sums, mut loss, mut totals) = (vec![0.0; model.weights.len() + 1], 0.0, vec![0.0; self.rank]);
        let (norms, stride) = (model.compute_squared_norms(), self.rank + 1);
        let mut squares = vec![0.0; norms.len()];
        model.create_transform().for_each_row(&rows.design, |row, features| {
            let (weight, target) = (rows.weight(row), rows.roles.target[row]);
            if weight == 0.0 {
                return;
            }
            let margin = model.origin + model.unit * score_interactions(&model.weights, &norms, features, &mut totals);
            let error = (margin - target) / model.unit;
            let (row_loss, residual) = match self.task {
                PredictionTask::Regression => (0.5 * error * error, weight * error),
                _ => (log1pexp(margin) - target * margin, weight * (sigmoid(margin) - target)),
            };
            loss += weight * row_loss;
            sums[0] += residual;
            for (j, x) in features {
                sums[1 + j * stride] += residual * x;
                add_scaled(&mut sums[2 + j * stride..][..self.rank], residual * x, &totals);
                squares[*j] += residual * x * x;
            }
        });
        // A feature does not interact with itself.
        for ((sums, weights), square) in
            sums[1..].chunks_exact_mut(stride).zip(model.weights[1..].chunks_exact(stride)).zip(squares)
        {
            add_scaled(&mut sums[1..], -square, &weights[1..]);
        }
        sums[model.weights.len()] = loss;
        sums
    }

    fn update(&self, state: &mut FactorizationState, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        let gradient = sums.iter().zip(&state.preconditioner).map(|(sum, factor)| sum * factor / state.weight).collect();
        state.optimizer.tell(sums[sums.len() - 1] / state.weight, gradient, None)?;
        Ok(if state.optimizer.status == OptimizerStatus::Continue {
            AlgorithmProgress::Continue
        } else {
            AlgorithmProgress::Done
        })
    }

    fn loss(&self, state: &FactorizationState) -> Option<f64> {
        Some(state.optimizer.loss * state.template.unit * state.template.unit)
    }

    fn finish(&self, state: FactorizationState) -> Result<FitResult, LearnError> {
        Ok(FitResult::new(Model::Factorization(state.create_model(state.optimizer.point())), state.optimizer.iterations()))
    }
}

/// Creates the learner for regression or binary classification.
pub(super) fn create(
    values: &BTreeMap<String, Value>,
    spec: &ProgramSpec,
    simd: SimdLevel,
) -> Result<SumRunner<FactorizationLearner>, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    let (rank, width) = (params.integer("rank")? as usize, spec.schema.width());
    if width * (rank + 1) > MAX_PARAMETERS {
        let error =
            LearnError::param("rank", format!("{width} features of rank {rank} need more than {MAX_PARAMETERS} parameters"));
        return Err(error.hint("decrease `rank`, or the output size of the `hash` step"));
    }
    let learner = FactorizationLearner {
        rank,
        epochs: params.integer("epochs")?,
        l2: params.optional_number("l2")?,
        factor_l2: params.optional_number("factor_l2")?,
        init_std: params.optional_number("init_std")?,
        standardization: params.flag("standardization")?,
        seed: seed(&params)?,
        task: params.task(TASKS)?,
        schema: spec.schema.clone(),
    };
    Ok(SumRunner(learner, simd))
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let learner = create(&values, spec, simd)?;
    if learner.0.task == PredictionTask::Multiclass {
        train_one_vs_rest(create, values, spec, simd)
    } else {
        Ok(learner.into_linear_program())
    }
}
