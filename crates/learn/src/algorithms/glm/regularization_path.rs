//! Regularization path: trains linear models that differ only in `l1` and `l2` in shared passes over the data.
//!
//! The loss, gradient and Hessian of the rows do not depend on the penalties, so an evaluation for one model serves all
//! of them. The least regularized model, the leader, is fitted first. Every other model is warm-started from its best
//! point on the leader's path, and reads the rows only where a Taylor expansion around an evaluated point is not
//! accurate enough. For the squared loss the expansion is exact.
//!
//! Large numeric datasets are evaluated with the f32 logistic kernel (about seven digits), as long as the Hessians are
//! well conditioned. They are also subsampled while the leader is far from the optimum ([`SamplingPhase`]).

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::kernels::{AffineTransform, GlmLoss, logistic_f32, statistics};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm};
use sheaf_learn_core::scaling::{ClassWeight, FeatureScaling, numeric_feature_mask};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::linalg::SymmetricMatrix;

use super::{FittedLinear, GlmLearner, GlmOptimizer, GlmState, initialized_state};
use crate::algorithms::linear_messages::{GlmPartial, GlmStepInput};
use crate::optimizer::quadratic::detect_dependent_columns;
use crate::optimizer::{NewtonOptimizer, OptimizerStatus, dot, norm};

/// The maximum error of a gradient taken from the Taylor expansion. The error is of the order of the squared distance,
/// in standardized features.
const MAX_EXPANSION_ERROR: f64 = 1e-6;
/// The distance within which the leader reuses a Hessian. A step with such a Hessian still gains two digits.
const HESSIAN_REUSE_DISTANCE: f64 = 2e-2;
/// The maximum number of consecutive gradient-only steps. Together they cost about as much as one Hessian.
const MAX_SECANT_STEPS: u32 = 8;
/// The number of rows per coefficient from which f32 rounding errors average out and a sample of the rows estimates the
/// Hessian well.
const MIN_ROWS_PER_COEFFICIENT: u64 = 2_000;
/// The smallest relative pivot of a Hessian for which f32 precision is sufficient.
const MIN_RELATIVE_PIVOT: f64 = 1e-3;
/// The maximum relative error of a loss computed in f32.
const F32_LOSS_ERROR: f64 = 1e-7;
/// The number of minority-class rows per coefficient from which the optimum of a sample is close to that of all rows.
const MIN_EVENTS_PER_COEFFICIENT: f64 = 250.0;
/// The leader moves to the next sampling phase after a step of at most this length, or after `MAX_PASSES_PER_PHASE`
/// passes.
const PHASE_END_STEP_LENGTH: f64 = 0.1;
const MAX_PASSES_PER_PHASE: u32 = 6;

/// Creates the program that trains `models`, which must use Newton's method and differ only in their penalties.
pub(crate) fn create_program(models: Vec<GlmLearner>) -> Box<dyn DistributedProgram> {
    let penalty_strength = |index: &usize| models[*index].l1 + models[*index].l2.unwrap_or(0.0);
    let leader = (0..models.len()).min_by(|a, b| penalty_strength(a).total_cmp(&penalty_strength(b))).unwrap_or(0);
    Box::new(ErasedAlgorithm(RegularizationPath { models, leader }))
}

/// The distributed algorithm that trains all models of a path.
struct RegularizationPath {
    models: Vec<GlmLearner>,
    /// The index of the least regularized model.
    leader: usize,
}

/// The unpenalized loss, gradient and Hessian at a point.
#[derive(Clone, Serialize, Deserialize)]
struct PointEvaluation {
    #[serde(rename = "at")]
    point: Vec<f64>,
    loss: f64,
    gradient: Vec<f64>,
    hessian: SymmetricMatrix,
    /// The relative error of the Hessian, as estimated from the last step.
    #[serde(rename = "stale")]
    hessian_error: f64,
    /// Steps since the Hessian was computed.
    age: u32,
}

impl PointEvaluation {
    /// Returns whether the Hessian is far enough from singular for f32 evaluation.
    fn is_well_conditioned(&self) -> bool {
        let (dependent, pivot) = detect_dependent_columns(&self.hessian, &vec![0.0; self.point.len()]);
        self.loss.is_finite() && self.hessian.is_finite() && !dependent.contains(&true) && pivot >= MIN_RELATIVE_PIVOT
    }

    fn step_to(&self, point: &[f64]) -> Vec<f64> {
        point.iter().zip(&self.point).map(|(to, from)| to - from).collect()
    }

    /// Estimates the loss at a new point from both gradients with the trapezoidal rule, and uses that estimate if it is
    /// within the f32 error of `loss`. Otherwise rounding noise would hide the improvement of a small step.
    fn smoothed_loss(&self, point: &[f64], loss: f64, gradient: &[f64]) -> f64 {
        let step = self.step_to(point);
        let estimate = self.loss + 0.5 * (dot(&self.gradient, &step) + dot(gradient, &step));
        if (estimate - loss).abs() <= F32_LOSS_ERROR * loss { estimate } else { loss }
    }

    /// Returns the evaluation at a new point, with a BFGS update of this Hessian (Nocedal and Wright 2006, formula
    /// 6.19).
    fn bfgs_update(&self, point: Vec<f64>, loss: f64, gradient: Vec<f64>) -> Self {
        let (step, mut hessian) = (self.step_to(&point), self.hessian.clone());
        let predicted_change = hessian.multiply_vector(&step);
        let gradient_change: Vec<f64> = gradient.iter().zip(&self.gradient).map(|(new, old)| new - old).collect();
        let prediction_error: Vec<f64> = gradient_change.iter().zip(&predicted_change).map(|(a, b)| a - b).collect();
        let curvatures = [dot(&gradient_change, &step), dot(&predicted_change, &step)];
        // The update requires positive curvature. Without it, keep the Hessian and mark it as due for recomputation.
        if !curvatures.iter().all(|curvature| curvature.is_normal() && *curvature > 0.0) {
            return Self { point, loss, gradient, hessian, hessian_error: 1.0, age: MAX_SECANT_STEPS };
        }
        hessian.add_outer_product(&gradient_change, 1.0 / curvatures[0]);
        hessian.add_outer_product(&predicted_change, -1.0 / curvatures[1]);
        Self {
            point,
            loss,
            gradient,
            hessian,
            hessian_error: norm(&prediction_error) / norm(&gradient_change),
            age: self.age + 1,
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct PathState {
    /// The training state of each model. It is empty until the statistics pass is done.
    fits: Vec<GlmState>,
    /// The last evaluation of each model, or its best one while it waits for the leader.
    #[serde(rename = "known")]
    evaluations: Vec<Option<PointEvaluation>>,
    /// The gradient norm at the leader's starting point.
    #[serde(rename = "reference")]
    initial_gradient_norm: Option<f64>,
    /// The dataset statistics, present while the rows are evaluated in f32. They allow a restart in f64 if that
    /// precision is insufficient.
    #[serde(rename = "rough")]
    f32_statistics: Option<GlmPartial>,
    #[serde(rename = "sight")]
    sampling_phase: SamplingPhase,
    /// The number of passes in the current sampling phase.
    #[serde(rename = "glances")]
    phase_passes: u32,
}

/// The subsampling of the rows while the leader is evaluated in f32. The phases are passed through in order.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum SamplingPhase {
    /// The leader approaches the optimum of a sample of the rows. The other models do not use these evaluations.
    SampledRows,
    /// The gradient uses all rows, and the Hessian uses a sample.
    SampledHessian,
    /// The gradient and the Hessian use all rows.
    #[default]
    AllRows,
}

impl SamplingPhase {
    /// Returns the stride for sampling the rows, and the stride for sampling those again for the Hessian.
    fn sampling_strides(self) -> [usize; 2] {
        match self {
            SamplingPhase::SampledRows => [8, 2],
            SamplingPhase::SampledHessian => [1, 4],
            SamplingPhase::AllRows => [1, 1],
        }
    }
}

/// The input of one step: the evaluations that the active models need.
#[derive(Serialize, Deserialize)]
struct PathStepInput {
    #[serde(rename = "each")]
    model_inputs: Vec<GlmStepInput>,
    /// The feature scales and the sampling phase, if f32 precision is sufficient.
    #[serde(rename = "rough")]
    f32_settings: Option<(Vec<f64>, SamplingPhase)>,
}

impl RegularizationPath {
    /// Returns the models that need an evaluation in this step.
    fn active_models(&self, state: &PathState) -> Vec<usize> {
        let is_running = |model_index: &usize| state.fits[*model_index].status == OptimizerStatus::Continue;
        if is_running(&self.leader) { vec![self.leader] } else { (0..state.fits.len()).filter(is_running).collect() }
    }

    /// Initializes all models in the leader's coordinates. Newton's method is invariant to the choice of coordinates.
    fn initialize(&self, state: &mut PathState, statistics: Option<GlmPartial>) -> Result<(), LearnError> {
        let leader = &self.models[self.leader];
        let mut fit = leader.start()?;
        leader.update(&mut fit, statistics)?;
        let initial_state = |model: &GlmLearner| {
            let scaling = fit.scaling.clone().map(|scaling| FeatureScaling { l2: model.l2.unwrap_or(0.0), ..scaling });
            GlmState { scaling, ..fit.clone() }
        };
        state.fits = self.models.iter().map(initial_state).collect();
        state.evaluations = vec![None; self.models.len()];
        Ok(())
    }

    /// Computes each model's partial for a shard in f32, in the format of a single fit.
    fn compute_f32_partials(
        &self,
        model_inputs: &[GlmStepInput],
        scale: &[f64],
        sampling_phase: SamplingPhase,
        shard: &EncodedShard,
    ) -> Result<Vec<GlmPartial>, LearnError> {
        let (leader, mut requests, mut last_point) = (&self.models[self.leader], Vec::new(), None);
        let [row_stride, hessian_row_stride] = sampling_phase.sampling_strides();
        for step_input in model_inputs {
            let (GlmStepInput::Gradient(point) | GlmStepInput::SecondOrder { point, .. }) = step_input else { continue };
            let scaled_weights = point.weight.iter().zip(scale).map(|(weight, scale)| weight / scale);
            let stride_if_needed = matches!(step_input, GlmStepInput::SecondOrder { .. }).then_some(hessian_row_stride);
            requests.push(logistic_f32::LogisticRequest {
                coefficients: std::iter::once(point.intercept).chain(scaled_weights).collect(),
                hessian_stride: stride_if_needed,
            });
            last_point = Some(point);
        }
        let point = last_point.filter(|point| [point.shift.len(), scale.len()] == [leader.schema.width(); 2]);
        let point = point.ok_or_else(|| LearnError::Data("the step input does not match the training schema".into()))?;
        let (design, rows) = super::read_rows(&leader.schema, shard, shard.range(DataSplit::Train), point.class_weight)?;
        let sums = logistic_f32::logistic(
            leader.simd_level,
            &design,
            AffineTransform { shift: &point.shift, scale },
            rows,
            row_stride,
            &requests,
        );
        // The kernel works on scaled features. A gradient-only partial holds sums over the unscaled ones.
        let to_partial = |sheaf_learn_core::kernels::SecondOrder { loss, gradient, hessian }| {
            if !hessian.is_empty() {
                return GlmPartial::SecondOrder { loss, gradient, hessian };
            }
            let sums = gradient[1..].iter().zip(scale).map(|(sum, scale)| sum / scale).collect();
            GlmPartial::Gradient { loss, residual: gradient[0], sums }
        };
        Ok(sums.into_iter().map(to_partial).collect())
    }

    /// Computes a shard's statistics pooled over both classes, at a third of the cost. Returns `None` if per-class
    /// statistics are needed.
    fn pooled_statistics(&self, shard: &EncodedShard) -> Option<GlmPartial> {
        let leader = &self.models[self.leader];
        let (design, rows) = super::read_rows(&leader.schema, shard, shard.range(DataSplit::Train), None).ok()?;
        let can_pool = leader.loss == GlmLoss::Logistic && leader.class_weight == ClassWeight::None && design.rows > 0;
        can_pool.then(|| statistics::pooled(leader.simd_level, &design, rows)).flatten().map(GlmPartial::Statistics)
    }

    /// Returns whether f32 evaluation is worth trying. The scales and the total weight must be well within the range of
    /// f32.
    fn can_use_f32(&self, state: &PathState, statistics: &GlmPartial) -> bool {
        let (GlmPartial::Statistics(statistics), Some(scaling)) = (statistics, &state.fits[self.leader].scaling) else {
            return false;
        };
        let GlmLearner { loss, schema, .. } = &self.models[self.leader];
        *loss == GlmLoss::Logistic
            && statistics.rows >= MIN_ROWS_PER_COEFFICIENT * (schema.width() as u64 + 1)
            && !numeric_feature_mask(schema).contains(&false)
            && scaling.factor.iter().chain(&[scaling.weight]).all(|magnitude| (1e-12..1e18).contains(magnitude))
    }

    /// Returns the leader's first sampling phase. It skips subsampling if a sample would contain too few rows of the
    /// minority class.
    fn initial_sampling_phase(&self, state: &PathState) -> SamplingPhase {
        let Some(GlmPartial::Statistics(statistics)) = &state.f32_statistics else { return SamplingPhase::AllRows };
        let total_weight = statistics.classes[0].weight + statistics.classes[1].weight;
        let min_events = MIN_EVENTS_PER_COEFFICIENT * (self.models[self.leader].schema.width() + 1) as f64;
        let has_enough_events =
            statistics.classes.iter().all(|class| class.weight / total_weight * statistics.rows as f64 >= min_events);
        if has_enough_events { SamplingPhase::SampledRows } else { SamplingPhase::SampledHessian }
    }

    /// Moves to the next sampling phase once the leader's step is short. Evaluations on a sample are discarded, because
    /// they do not hold for all rows.
    fn advance_sampling_phase(
        &self,
        state: &mut PathState,
        evaluation: &PointEvaluation,
        initial_gradient_norm: f64,
    ) -> Result<(), LearnError> {
        let fit = &mut state.fits[self.leader];
        let (has_finished, (scaling, optimizer)) = (fit.status != OptimizerStatus::Continue, initialized_state(fit)?);
        state.phase_passes += 1;
        if !has_finished
            && norm(&evaluation.step_to(optimizer.ask())) > PHASE_END_STEP_LENGTH
            && state.phase_passes < MAX_PASSES_PER_PHASE
        {
            return Ok(());
        }
        let was_sampled = state.sampling_phase == SamplingPhase::SampledRows;
        // Restart the optimizer from its next point, because the objective changes when all rows are read.
        if was_sampled {
            let newton = create_newton(&self.models[self.leader], scaling, optimizer.ask());
            *optimizer = GlmOptimizer::Newton(newton.resume_from(optimizer.iterations(), initial_gradient_norm));
            (fit.status, state.evaluations[self.leader]) = (OptimizerStatus::Continue, None);
        }
        (state.sampling_phase, state.phase_passes) =
            (if was_sampled { SamplingPhase::SampledHessian } else { SamplingPhase::AllRows }, 0);
        Ok(())
    }

    /// Converts the total of a step into the evaluation of the model at `model_index`.
    fn read_evaluation(
        &self,
        state: &mut PathState,
        model_index: usize,
        total: Option<GlmPartial>,
    ) -> Result<PointEvaluation, LearnError> {
        let (model, is_sampled) = (&self.models[model_index], state.sampling_phase != SamplingPhase::AllRows);
        let (scaling, optimizer) = initialized_state(&mut state.fits[model_index])?;
        let total = total.filter(|total| total.matches_dimensions(model.schema.features.len(), model.schema.width()));
        let point = optimizer.ask().to_vec();
        match (total, &state.evaluations[model_index]) {
            (Some(GlmPartial::SecondOrder { loss, gradient, hessian }), _) => {
                let (gradient, hessian) = model.mean_gradient_and_hessian(scaling, &gradient, hessian);
                // A Hessian from a sample is marked as inaccurate, so that it is not reused.
                let (relative_error, age) = if is_sampled { (1.0, MAX_SECANT_STEPS) } else { (0.0, 0) };
                Ok(PointEvaluation { point, loss: loss / scaling.weight, gradient, hessian, hessian_error: relative_error, age })
            }
            (Some(GlmPartial::Gradient { loss, residual, sums }), Some(last)) => {
                Ok(last.bfgs_update(point, loss / scaling.weight, model.mean_gradient(scaling, residual, &sums)))
            }
            (Some(GlmPartial::Error(message)), _) => Err(LearnError::Data(message)),
            _ => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    /// Passes an evaluation to a model's optimizer, then keeps stepping for as long as the Taylor expansion around it
    /// is accurate enough.
    fn advance_model(&self, state: &mut PathState, model_index: usize, evaluation: PointEvaluation) -> Result<(), LearnError> {
        let (model, fit) = (&self.models[model_index], &mut state.fits[model_index]);
        model.tell_mean_loss(fit, evaluation.loss, evaluation.gradient.clone(), evaluation.hessian.clone())?;
        while fit.status == OptimizerStatus::Continue {
            let step = evaluation.step_to(initialized_state(fit)?.1.ask());
            let distance = norm(&step);
            let is_expansion_accurate =
                model.loss == GlmLoss::Squared || distance * (distance + evaluation.hessian_error) <= MAX_EXPANSION_ERROR;
            if !is_expansion_accurate {
                break;
            }
            let change = evaluation.hessian.multiply_vector(&step);
            let loss = evaluation.loss + dot(&evaluation.gradient, &step) + 0.5 * dot(&change, &step);
            let gradient = evaluation.gradient.iter().zip(&change).map(|(g, h)| g + h).collect();
            model.tell_mean_loss(fit, loss, gradient, evaluation.hessian.clone())?;
        }
        state.evaluations[model_index] = Some(evaluation);
        Ok(())
    }

    /// Passes an evaluation of the leader to the other models (the followers), which keep it as their starting point if
    /// it improves their objective. Starts them once the leader has finished.
    fn warm_start_followers(
        &self,
        state: &mut PathState,
        evaluation: &PointEvaluation,
        initial_gradient_norm: f64,
    ) -> Result<(), LearnError> {
        let has_finished = state.fits[self.leader].status != OptimizerStatus::Continue;
        for (model_index, model) in self.models.iter().enumerate().filter(|(model_index, _)| *model_index != self.leader) {
            let (scaling, optimizer) = initialized_state(&mut state.fits[model_index])?;
            let objective = |evaluation: &PointEvaluation| evaluation.loss + model.penalty(scaling, &evaluation.point);
            let best = match state.evaluations[model_index].take() {
                Some(best) if objective(evaluation).is_nan() || objective(&best) <= objective(evaluation) => best,
                _ => evaluation.clone(),
            };
            if !has_finished {
                state.evaluations[model_index] = Some(best);
                continue;
            }
            *optimizer = GlmOptimizer::Newton(create_newton(model, scaling, &best.point).resume_from(0, initial_gradient_norm));
            self.advance_model(state, model_index, best)?;
        }
        Ok(())
    }
}

/// Creates a Newton optimizer for a model, starting at `start`.
fn create_newton(model: &GlmLearner, scaling: &FeatureScaling, start: &[f64]) -> NewtonOptimizer {
    NewtonOptimizer::new(
        start.to_vec(),
        model.l1_penalties(scaling),
        model.l2_penalties(scaling),
        model.loss == GlmLoss::Squared,
        model.stopping_criteria,
    )
}

impl DistributedAlgorithm for RegularizationPath {
    type State = PathState;
    type StepInput = PathStepInput;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = Vec<Option<GlmPartial>>;
    type Output = Vec<FittedLinear>;

    fn start(&self) -> Result<PathState, LearnError> {
        Ok(PathState::default())
    }

    fn step_input(&self, state: &PathState) -> PathStepInput {
        if state.fits.is_empty() {
            return PathStepInput { model_inputs: vec![GlmStepInput::Statistics], f32_settings: None };
        }
        let model_input = |model_index: usize| {
            let last_evaluation = state.evaluations[model_index].as_ref().zip(state.fits[model_index].optimizer.as_ref());
            // The leader refreshes its Hessian more often, because the other models start from it.
            let max_distance = if model_index == self.leader { HESSIAN_REUSE_DISTANCE } else { f64::INFINITY };
            let can_reuse_hessian = last_evaluation.is_some_and(|(last_evaluation, optimizer)| {
                last_evaluation.age < MAX_SECANT_STEPS && norm(&last_evaluation.step_to(optimizer.ask())) <= max_distance
            });
            match self.models[model_index].step_input(&state.fits[model_index]) {
                GlmStepInput::SecondOrder { point, .. } if can_reuse_hessian => GlmStepInput::Gradient(point),
                input => input,
            }
        };
        let scaling = state.fits[self.leader].scaling.as_ref().filter(|_| state.f32_statistics.is_some());
        let f32_settings = scaling.map(|scaling| (scaling.factor.clone(), state.sampling_phase));
        PathStepInput { model_inputs: self.active_models(state).into_iter().map(model_input).collect(), f32_settings }
    }

    fn partial(
        &self,
        PathStepInput { model_inputs, f32_settings }: &PathStepInput,
        _: &[()],
        shard: &EncodedShard,
        (): &(),
    ) -> Option<Self::Partial> {
        if let Some((scale, sampling_phase)) = f32_settings.as_ref().filter(|_| !shard.range(DataSplit::Train).is_empty()) {
            let partials = self.compute_f32_partials(model_inputs, scale, *sampling_phase, shard);
            return Some(
                partials
                    .unwrap_or_else(|e| vec![GlmPartial::Error(e.to_string()); model_inputs.len()])
                    .into_iter()
                    .map(Some)
                    .collect(),
            );
        }
        if let [GlmStepInput::Statistics] = model_inputs[..]
            && let Some(statistics) = self.pooled_statistics(shard)
        {
            return Some(vec![Some(statistics)]);
        }
        model_inputs.iter().map(|step_input| self.models[self.leader].partial(step_input, &[], shard, &()).map(Some)).collect()
    }

    fn estimate_total_bytes(&self, path_input: &PathStepInput) -> usize {
        path_input.model_inputs.iter().map(|step_input| self.models[self.leader].estimate_total_bytes(step_input)).sum()
    }

    fn update(&self, state: &mut PathState, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        let mut totals = total.unwrap_or_default().into_iter();
        // The first step is the statistics pass.
        if state.fits.is_empty() {
            let statistics = totals.next().flatten();
            self.initialize(state, statistics.clone())?;
            state.f32_statistics = statistics.filter(|statistics| self.can_use_f32(state, statistics));
            state.sampling_phase = self.initial_sampling_phase(state);
            return Ok(AlgorithmProgress::Continue);
        }
        for model_index in self.active_models(state) {
            let mut evaluation = self.read_evaluation(state, model_index, totals.next().flatten())?;
            if state.f32_statistics.is_some() {
                // Restart in f64 if the problem is too ill-conditioned for f32.
                if !evaluation.is_well_conditioned() {
                    let statistics = std::mem::take(state).f32_statistics;
                    return self.initialize(state, statistics).map(|()| AlgorithmProgress::Continue);
                }
                evaluation.loss = state.evaluations[model_index]
                    .as_ref()
                    .map_or(evaluation.loss, |last| last.smoothed_loss(&evaluation.point, evaluation.loss, &evaluation.gradient));
            }
            self.advance_model(state, model_index, evaluation.clone())?;
            if model_index == self.leader {
                let initial_gradient_norm = *state.initial_gradient_norm.get_or_insert_with(|| norm(&evaluation.gradient));
                if state.sampling_phase != SamplingPhase::SampledRows {
                    self.warm_start_followers(state, &evaluation, initial_gradient_norm)?;
                }
                self.advance_sampling_phase(state, &evaluation, initial_gradient_norm)?;
            }
        }
        Ok(if self.active_models(state).is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn finish(&self, state: PathState) -> Result<Vec<FittedLinear>, LearnError> {
        self.models.iter().zip(state.fits).map(|(model, fit)| model.finish(fit)).collect()
    }
}
