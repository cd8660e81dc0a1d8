//! Regularization path: trains linear models that differ only in `l1` and `l2` in shared passes over the data. The
//! program is registered as `penalties`.
//!
//! The loss, gradient and Hessian of the rows do not depend on the penalties, so an evaluation for one model serves all
//! of them. The least regularized model, the leader, is fitted first. Every other model is warm-started from its best
//! point on the leader's path, and reads the rows only where a Taylor expansion around an evaluated point is not
//! accurate enough. For the squared loss the expansion is exact.
//!
//! Large numeric datasets are evaluated with the f32 logistic kernel (about seven digits), as long as the Hessians are
//! well conditioned. They are also subsampled while the leader is far from the optimum ([`SamplingPhase`]).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{FittedLinear, GlmLearner, GlmOptimizer, GlmSolver, GlmState as Fit, initialized_state};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, LearnError};
use crate::algorithms::linear_messages::{GlmPartial, GlmStepInput};
use crate::algorithms::scaling::{ClassWeight, FeatureScaling, numeric_feature_mask};
use crate::algorithms::{linear_regression, logistic_regression};
use crate::kernels::{AffineTransform, GlmLoss, SimdLevel, logistic_f32, statistics};
use crate::linalg::SymmetricMatrix;
use crate::optimizer::quadratic::detect_dependent_columns;
use crate::optimizer::{NewtonOptimizer, OptimizerStatus, dot, norm};
use crate::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec, shared_scan};
use crate::registry;
use crate::shard::{DataSplit, EncodedSchema, EncodedShard};
use crate::task::PredictionTask;

/// The program's name in the registry.
pub const NAME: &str = "penalties";
/// The parameters in which the models of one path may differ.
const PENALTIES: [&str; 2] = ["l1", "l2"];
/// The maximum error of a gradient taken from the Taylor expansion. The error is of the order of the squared distance,
/// in standardized features.
const MAX_EXPANSION_ERROR: f64 = 1e-6;
/// The distance within which the leader reuses a Hessian. A step with such a Hessian still gains two digits.
const HESSIAN_REUSE_DISTANCE: f64 = 2e-2;
/// The maximum number of consecutive gradient-only steps. Together they cost about as much as one Hessian.
const MAX_SECANT_STEPS: u32 = 8;
/// The maximum number of coefficients for which every model keeps a Hessian.
const MAX_HESSIAN_WIDTH: usize = 512;
/// The maximum total number of coefficients of the models that share a pass.
const MAX_COEFFICIENTS_PER_PASS: usize = 1 << 20;
/// The number of rows per coefficient from which f32 rounding errors average out and a sample of the rows estimates the
/// Hessian well.
const MIN_ROWS_PER_COEFFICIENT: u64 = 2_000;
/// The smallest relative pivot of a Hessian for which f32 precision is sufficient.
const WELL_CONDITIONED: f64 = 1e-3;
/// The maximum relative error of a loss computed in f32.
const F32_LOSS_ERROR: f64 = 1e-7;
/// The number of minority-class rows per coefficient from which the optimum of a sample is close to that of all rows.
const MIN_EVENTS_PER_COEFFICIENT: f64 = 250.0;
/// The leader moves to the next sampling phase after a step of at most this length, or after `MAX_PASSES_PER_PHASE`
/// passes.
const SHORT_STEP: f64 = 0.1;
const MAX_PASSES_PER_PHASE: u32 = 6;

type Parameters = BTreeMap<String, Value>;

/// Returns the parameters that models must share to be trained in the same passes, or `None` if the learner does not
/// support this.
pub fn shared_parameters(algorithm: &str, params: &Parameters) -> Option<Parameters> {
    let others = params.iter().filter(|(name, _)| !PENALTIES.contains(&name.as_str()));
    let is_linear = [linear_regression::ENTRY.name, logistic_regression::ENTRY.name].contains(&algorithm);
    is_linear.then(|| others.map(|(name, value)| (name.clone(), value.clone())).collect())
}

/// Returns the maximum number of models that can share a pass. It is limited because each model has its own sums.
pub fn max_models_per_pass(schema: &EncodedSchema) -> usize {
    (MAX_COEFFICIENTS_PER_PASS / ((schema.width() + 1) * schema.classes.len().max(1))).max(1)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PathParams {
    algorithm: String,
    each: Vec<Parameters>,
}

/// Builds the `penalties` program. Its parameters are `algorithm` and `each`, the parameters of every model, which must
/// have the same [`shared_parameters`]. The result is a list of the learner's results. Models that do not use Newton's
/// method share only the scans.
///
/// # Errors
/// Returns an error if the parameters are invalid or differ in more than the penalties.
pub fn build(spec: &ProgramSpec, level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let PathParams { algorithm, each } = crate::statistics::parse_params(spec)?;
    let first = each.first().and_then(|params| shared_parameters(&algorithm, params));
    if first.is_none() || each.iter().any(|params| shared_parameters(&algorithm, params) != first) {
        return Err(LearnError::param(NAME, "the models must be linear and differ only in their penalties"));
    }
    let create_learner = |params: &Parameters| match registry::task(&algorithm, params) {
        Some(PredictionTask::Regression) => linear_regression::from_params(params, spec, level).ok(),
        Some(PredictionTask::Binary) => logistic_regression::from_params(params, spec, level).ok(),
        _ => None,
    };
    let is_narrow = spec.schema.width() <= MAX_HESSIAN_WIDTH && !spec.schema.is_sparse();
    // The result of a fit that stops early depends on its starting point, so it cannot be warm-started.
    let runs_to_convergence = ["max_iterations", "tolerance"].iter().all(|name| !each[0].contains_key(*name));
    let by_newton =
        |params| create_learner(params).filter(|glm| is_narrow && runs_to_convergence && glm.solver == GlmSolver::Newton);
    let Some(models) = each.iter().map(by_newton).collect::<Option<Vec<GlmLearner>>>() else {
        let parts: Vec<Value> = each.iter().map(|params| json!({"name": algorithm, "params": params})).collect();
        return shared_scan::build(&ProgramSpec { params: json!({"parts": parts}), ..spec.clone() }, level);
    };
    let strength = |at: &usize| models[*at].l1 + models[*at].l2.unwrap_or(0.0);
    let leader = (0..models.len()).min_by(|a, b| strength(a).total_cmp(&strength(b))).unwrap_or(0);
    Ok(Box::new(ErasedAlgorithm(RegularizationPath { models, leader })))
}

struct RegularizationPath {
    models: Vec<GlmLearner>,
    /// The index of the least regularized model.
    leader: usize,
}

/// The unpenalized loss, gradient and Hessian at a point.
#[derive(Clone, Serialize, Deserialize)]
struct PointEvaluation {
    at: Vec<f64>,
    loss: f64,
    gradient: Vec<f64>,
    hessian: SymmetricMatrix,
    /// The relative error of the Hessian, as estimated from the last step.
    stale: f64,
    /// Steps since the Hessian was computed.
    age: u32,
}

impl PointEvaluation {
    fn is_well_conditioned(&self) -> bool {
        let (dependent, pivot) = detect_dependent_columns(&self.hessian, &vec![0.0; self.at.len()]);
        self.loss.is_finite() && self.hessian.is_finite() && !dependent.contains(&true) && pivot >= WELL_CONDITIONED
    }

    fn step_to(&self, point: &[f64]) -> Vec<f64> {
        point.iter().zip(&self.at).map(|(to, from)| to - from).collect()
    }

    /// Estimates the loss at a new point from both gradients with the trapezoidal rule, and uses that estimate if it is
    /// within the f32 error of `loss`. Otherwise rounding noise would hide the improvement of a small step.
    fn smoothed_loss(&self, at: &[f64], loss: f64, gradient: &[f64]) -> f64 {
        let step = self.step_to(at);
        let smooth = self.loss + 0.5 * (dot(&self.gradient, &step) + dot(gradient, &step));
        if (smooth - loss).abs() <= F32_LOSS_ERROR * loss { smooth } else { loss }
    }

    /// Returns the evaluation at a new point, with a BFGS update of this Hessian (Nocedal and Wright 2006, formula
    /// 6.19).
    fn bfgs_update(&self, at: Vec<f64>, loss: f64, gradient: Vec<f64>) -> Self {
        let (step, mut hessian) = (self.step_to(&at), self.hessian.clone());
        let predicted_change = hessian.multiply_vector(&step);
        let gradient_change: Vec<f64> = gradient.iter().zip(&self.gradient).map(|(new, old)| new - old).collect();
        let prediction_error: Vec<f64> = gradient_change.iter().zip(&predicted_change).map(|(a, b)| a - b).collect();
        let curvatures = [dot(&gradient_change, &step), dot(&predicted_change, &step)];
        if !curvatures.iter().all(|curvature| curvature.is_normal() && *curvature > 0.0) {
            return Self { at, loss, gradient, hessian, stale: 1.0, age: MAX_SECANT_STEPS };
        }
        hessian.add_outer_product(&gradient_change, 1.0 / curvatures[0]);
        hessian.add_outer_product(&predicted_change, -1.0 / curvatures[1]);
        Self { at, loss, gradient, hessian, stale: norm(&prediction_error) / norm(&gradient_change), age: self.age + 1 }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct PathState {
    /// The training state of each model. It is empty until the statistics pass is done.
    fits: Vec<Fit>,
    /// The last evaluation of each model, or its best one while it waits for the leader.
    known: Vec<Option<PointEvaluation>>,
    /// The gradient norm at the leader's starting point.
    reference: Option<f64>,
    /// The dataset statistics, present while the rows are evaluated in f32. They allow a restart in f64 if that
    /// precision is insufficient.
    rough: Option<GlmPartial>,
    sight: SamplingPhase,
    /// The number of passes in the current sampling phase.
    glances: u32,
}

/// The fraction of the rows that the leader reads in f32 mode.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum SamplingPhase {
    /// The leader approaches the optimum of a sample of the rows. The other models do not use these evaluations.
    Far,
    /// The gradient uses all rows, and the Hessian uses a sample.
    Near,
    #[default]
    Whole,
}

impl SamplingPhase {
    /// Returns the stride for sampling the rows, and the stride for sampling those again for the Hessian.
    fn sampling_strides(self) -> [usize; 2] {
        match self {
            SamplingPhase::Far => [8, 2],
            SamplingPhase::Near => [1, 4],
            SamplingPhase::Whole => [1, 1],
        }
    }
}

/// The input of one step: the evaluations that the active models need.
#[derive(Serialize, Deserialize)]
struct PathStepInput {
    each: Vec<GlmStepInput>,
    /// The feature scales and the sampling phase, if f32 precision is sufficient.
    rough: Option<(Vec<f64>, SamplingPhase)>,
}

impl RegularizationPath {
    /// Returns the models that need an evaluation in this step.
    fn active_models(&self, state: &PathState) -> Vec<usize> {
        let is_running = |at: &usize| state.fits[*at].status == OptimizerStatus::Continue;
        if is_running(&self.leader) { vec![self.leader] } else { (0..state.fits.len()).filter(is_running).collect() }
    }

    /// Initializes all models in the leader's coordinates. Newton's method is invariant to the choice of coordinates.
    fn initialize(&self, state: &mut PathState, survey: Option<GlmPartial>) -> Result<(), LearnError> {
        let leader = &self.models[self.leader];
        let mut fit = leader.start()?;
        leader.update(&mut fit, survey)?;
        let initial_state = |model: &GlmLearner| {
            let scaling = fit.scaling.clone().map(|scaling| FeatureScaling { l2: model.l2.unwrap_or(0.0), ..scaling });
            Fit { scaling, ..fit.clone() }
        };
        state.fits = self.models.iter().map(initial_state).collect();
        state.known = vec![None; self.models.len()];
        Ok(())
    }

    /// Computes each model's partial for a shard in f32, in the format of a single fit.
    fn compute_f32_partials(
        &self,
        each: &[GlmStepInput],
        scale: &[f64],
        sight: SamplingPhase,
        shard: &EncodedShard,
    ) -> Result<Vec<GlmPartial>, LearnError> {
        let (leader, mut requests, mut any) = (&self.models[self.leader], Vec::new(), None);
        let [every, for_hessian] = sight.sampling_strides();
        for message in each {
            let (GlmStepInput::Gradient(point) | GlmStepInput::SecondOrder { point, .. }) = message else { continue };
            let slots = point.weight.iter().zip(scale).map(|(weight, scale)| weight / scale);
            let hessian_of = matches!(message, GlmStepInput::SecondOrder { .. }).then_some(for_hessian);
            requests.push(logistic_f32::LogisticRequest {
                coefficients: std::iter::once(point.intercept).chain(slots).collect(),
                hessian_stride: hessian_of,
            });
            any = Some(point);
        }
        let point = any.filter(|point| [point.shift.len(), scale.len()] == [leader.schema.width(); 2]);
        let point = point.ok_or_else(|| LearnError::Data("the step input does not match the training schema".into()))?;
        let (design, rows) = leader.read_rows(shard, shard.range(DataSplit::Train), point.class_weight)?;
        let sums =
            logistic_f32::logistic(leader.level, &design, AffineTransform { shift: &point.shift, scale }, rows, every, &requests);
        let partial = |crate::kernels::SecondOrder { loss, gradient, hessian }| {
            if !hessian.is_empty() {
                return GlmPartial::SecondOrder { loss, gradient, hessian };
            }
            let sums = gradient[1..].iter().zip(scale).map(|(sum, scale)| sum / scale).collect();
            GlmPartial::Gradient { loss, residual: gradient[0], sums }
        };
        Ok(sums.into_iter().map(partial).collect())
    }

    /// Computes a shard's statistics pooled over both classes, at a third of the cost. Returns `None` if per-class
    /// statistics are needed.
    fn pooled_statistics(&self, shard: &EncodedShard) -> Option<GlmPartial> {
        let leader = &self.models[self.leader];
        let (design, rows) = leader.read_rows(shard, shard.range(DataSplit::Train), None).ok()?;
        let is_enough = leader.loss == GlmLoss::Logistic && leader.class_weight == ClassWeight::None && design.rows > 0;
        is_enough.then(|| statistics::pooled(leader.level, &design, rows)).flatten().map(GlmPartial::Survey)
    }

    /// Returns whether f32 evaluation is worth trying. The scales and the total weight must be well within the range of
    /// f32.
    fn can_use_f32(&self, state: &PathState, survey: &GlmPartial) -> bool {
        let (GlmPartial::Survey(survey), Some(scaling)) = (survey, &state.fits[self.leader].scaling) else { return false };
        let GlmLearner { loss, schema, .. } = &self.models[self.leader];
        *loss == GlmLoss::Logistic
            && survey.rows >= MIN_ROWS_PER_COEFFICIENT * (schema.width() as u64 + 1)
            && !numeric_feature_mask(schema).contains(&false)
            && scaling.factor.iter().chain(&[scaling.weight]).all(|size| (1e-12..1e18).contains(size))
    }

    /// Returns the leader's first sampling phase. It skips subsampling if a sample would contain too few rows of the
    /// minority class.
    fn initial_sampling_phase(&self, state: &PathState) -> SamplingPhase {
        let Some(GlmPartial::Survey(survey)) = &state.rough else { return SamplingPhase::Whole };
        let total_weight = survey.classes[0].weight + survey.classes[1].weight;
        let min_events = MIN_EVENTS_PER_COEFFICIENT * (self.models[self.leader].schema.width() + 1) as f64;
        let has_many = survey.classes.iter().all(|class| class.weight / total_weight * survey.rows as f64 >= min_events);
        if has_many { SamplingPhase::Far } else { SamplingPhase::Near }
    }

    /// Moves to the next sampling phase once the leader's step is short. Evaluations on a sample are discarded, because
    /// they do not hold for all rows.
    fn advance_sampling_phase(
        &self,
        state: &mut PathState,
        evaluation: &PointEvaluation,
        reference: f64,
    ) -> Result<(), LearnError> {
        let fit = &mut state.fits[self.leader];
        let (has_finished, (scaling, optimizer)) = (fit.status != OptimizerStatus::Continue, initialized_state(fit)?);
        state.glances += 1;
        if !has_finished && norm(&evaluation.step_to(optimizer.ask())) > SHORT_STEP && state.glances < MAX_PASSES_PER_PHASE {
            return Ok(());
        }
        let is_far = state.sight == SamplingPhase::Far;
        if is_far {
            let newton = create_newton(&self.models[self.leader], scaling, optimizer.ask());
            *optimizer = GlmOptimizer::Newton(newton.resume_from(optimizer.iterations(), reference));
            (fit.status, state.known[self.leader]) = (OptimizerStatus::Continue, None);
        }
        (state.sight, state.glances) = (if is_far { SamplingPhase::Near } else { SamplingPhase::Whole }, 0);
        Ok(())
    }

    /// Converts the total of a step into the evaluation of model `at`.
    fn read_evaluation(
        &self,
        state: &mut PathState,
        at: usize,
        total: Option<GlmPartial>,
    ) -> Result<PointEvaluation, LearnError> {
        let (model, is_partial) = (&self.models[at], state.sight != SamplingPhase::Whole);
        let (scaling, optimizer) = initialized_state(&mut state.fits[at])?;
        let total = total.filter(|total| total.matches_dimensions(model.schema.features.len(), model.schema.width()));
        let point = optimizer.ask().to_vec();
        match (total, &state.known[at]) {
            (Some(GlmPartial::SecondOrder { loss, gradient, hessian }), _) => {
                let (gradient, hessian) = model.mean_gradient_and_hessian(scaling, &gradient, hessian);
                let (stale, age) = if is_partial { (1.0, MAX_SECANT_STEPS) } else { (0.0, 0) };
                Ok(PointEvaluation { at: point, loss: loss / scaling.weight, gradient, hessian, stale, age })
            }
            (Some(GlmPartial::Gradient { loss, residual, sums }), Some(last)) => {
                Ok(last.bfgs_update(point, loss / scaling.weight, model.mean_gradient(scaling, residual, &sums)))
            }
            (Some(GlmPartial::Fault(fault)), _) => Err(LearnError::Data(fault)),
            _ => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    /// Passes an evaluation to a model's optimizer, then keeps stepping for as long as the Taylor expansion around it
    /// is accurate enough.
    fn advance_model(&self, state: &mut PathState, at: usize, evaluation: PointEvaluation) -> Result<(), LearnError> {
        let (model, fit) = (&self.models[at], &mut state.fits[at]);
        model.tell_mean_loss(fit, evaluation.loss, evaluation.gradient.clone(), evaluation.hessian.clone())?;
        while fit.status == OptimizerStatus::Continue {
            let step = evaluation.step_to(initialized_state(fit)?.1.ask());
            let distance = norm(&step);
            let is_near = model.loss == GlmLoss::Squared || distance * (distance + evaluation.stale) <= MAX_EXPANSION_ERROR;
            if !is_near {
                break;
            }
            let change = evaluation.hessian.multiply_vector(&step);
            let loss = evaluation.loss + dot(&evaluation.gradient, &step) + 0.5 * dot(&change, &step);
            let gradient = evaluation.gradient.iter().zip(&change).map(|(g, h)| g + h).collect();
            model.tell_mean_loss(fit, loss, gradient, evaluation.hessian.clone())?;
        }
        state.known[at] = Some(evaluation);
        Ok(())
    }

    /// Offers a point of the leader to the waiting models, which keep it if it improves their own objective. Starts
    /// them once the leader has finished.
    fn warm_start_followers(&self, state: &mut PathState, known: &PointEvaluation, reference: f64) -> Result<(), LearnError> {
        let has_finished = state.fits[self.leader].status != OptimizerStatus::Continue;
        for (at, model) in self.models.iter().enumerate().filter(|(at, _)| *at != self.leader) {
            let (scaling, optimizer) = initialized_state(&mut state.fits[at])?;
            let objective = |known: &PointEvaluation| known.loss + model.penalty(scaling, &known.at);
            let best = match state.known[at].take() {
                Some(best) if objective(known).is_nan() || objective(&best) <= objective(known) => best,
                _ => known.clone(),
            };
            if !has_finished {
                state.known[at] = Some(best);
                continue;
            }
            *optimizer = GlmOptimizer::Newton(create_newton(model, scaling, &best.at).resume_from(0, reference));
            self.advance_model(state, at, best)?;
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
        model.stop,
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
            return PathStepInput { each: vec![GlmStepInput::Survey], rough: None };
        }
        let model_input = |at: usize| {
            let last = state.known[at].as_ref().zip(state.fits[at].optimizer.as_ref());
            // The leader refreshes its Hessian more often, because the other models start from it.
            let max_distance = if at == self.leader { HESSIAN_REUSE_DISTANCE } else { f64::INFINITY };
            let can_reuse_hessian =
                last.is_some_and(|(last, next)| last.age < MAX_SECANT_STEPS && norm(&last.step_to(next.ask())) <= max_distance);
            match self.models[at].step_input(&state.fits[at]) {
                GlmStepInput::SecondOrder { point, .. } if can_reuse_hessian => GlmStepInput::Gradient(point),
                input => input,
            }
        };
        let scaling = state.fits[self.leader].scaling.as_ref().filter(|_| state.rough.is_some());
        let rough = scaling.map(|scaling| (scaling.factor.clone(), state.sight));
        PathStepInput { each: self.active_models(state).into_iter().map(model_input).collect(), rough }
    }

    fn partial(
        &self,
        PathStepInput { each, rough }: &PathStepInput,
        _: &[()],
        shard: &EncodedShard,
        (): &(),
    ) -> Option<Self::Partial> {
        if let Some((scale, sight)) = rough.as_ref().filter(|_| !shard.range(DataSplit::Train).is_empty()) {
            let partials = self.compute_f32_partials(each, scale, *sight, shard);
            return Some(
                partials.unwrap_or_else(|e| vec![GlmPartial::Fault(e.to_string()); each.len()]).into_iter().map(Some).collect(),
            );
        }
        if let [GlmStepInput::Survey] = each[..]
            && let Some(survey) = self.pooled_statistics(shard)
        {
            return Some(vec![Some(survey)]);
        }
        each.iter().map(|message| self.models[self.leader].partial(message, &[], shard, &()).map(Some)).collect()
    }

    fn estimate_total_bytes(&self, question: &PathStepInput) -> usize {
        question.each.iter().map(|message| self.models[self.leader].estimate_total_bytes(message)).sum()
    }

    fn update(&self, state: &mut PathState, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        let mut totals = total.unwrap_or_default().into_iter();
        if state.fits.is_empty() {
            let survey = totals.next().flatten();
            self.initialize(state, survey.clone())?;
            state.rough = survey.filter(|survey| self.can_use_f32(state, survey));
            state.sight = self.initial_sampling_phase(state);
            return Ok(AlgorithmProgress::Continue);
        }
        for at in self.active_models(state) {
            let mut evaluation = self.read_evaluation(state, at, totals.next().flatten())?;
            if state.rough.is_some() {
                // Restart in f64 if the problem is too ill-conditioned for f32.
                if !evaluation.is_well_conditioned() {
                    let survey = std::mem::take(state).rough;
                    return self.initialize(state, survey).map(|()| AlgorithmProgress::Continue);
                }
                evaluation.loss = state.known[at]
                    .as_ref()
                    .map_or(evaluation.loss, |last| last.smoothed_loss(&evaluation.at, evaluation.loss, &evaluation.gradient));
            }
            self.advance_model(state, at, evaluation.clone())?;
            if at == self.leader {
                let reference = *state.reference.get_or_insert_with(|| norm(&evaluation.gradient));
                if state.sight != SamplingPhase::Far {
                    self.warm_start_followers(state, &evaluation, reference)?;
                }
                self.advance_sampling_phase(state, &evaluation, reference)?;
            }
        }
        Ok(if self.active_models(state).is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn finish(&self, state: PathState) -> Result<Vec<FittedLinear>, LearnError> {
        self.models.iter().zip(state.fits).map(|(model, fit)| model.finish(fit)).collect()
    }
}
