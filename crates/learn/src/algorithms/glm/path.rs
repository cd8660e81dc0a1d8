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

use super::{FittedLinear, Glm, Optimizer, Solver, State as Fit, begun};
use crate::algorithm::{Algorithm, LearnError, Progress};
use crate::algorithms::scaling::{ClassWeight, Scaling, numeric_slots};
use crate::algorithms::steps::{Message, Partial};
use crate::algorithms::{linear_regression, logistic_regression};
use crate::kernels::{Affine, Level, Loss, rough, survey};
use crate::linalg::Symmetric;
use crate::optimizer::quadratic::rank;
use crate::optimizer::{Newton, Status, dot, norm};
use crate::program::{Erased, Program, ProgramSpec, together};
use crate::registry;
use crate::shard::{EncodedShard, Schema, Segment};
use crate::task::Task;

/// The program's name in the registry.
pub const NAME: &str = "penalties";
/// The parameters in which the models of one path may differ.
const PENALTIES: [&str; 2] = ["l1", "l2"];
/// The maximum error of a gradient taken from the Taylor expansion. The error is of the order of the squared distance,
/// in standardized features.
const ERROR: f64 = 1e-6;
/// The distance within which the leader reuses a Hessian. A step with such a Hessian still gains two digits.
const SAME_BEND: f64 = 2e-2;
/// The maximum number of consecutive gradient-only steps. Together they cost about as much as one Hessian.
const BY_SECANTS: u32 = 8;
/// The maximum number of coefficients for which every model keeps a Hessian.
const MOST_SLOTS: usize = 512;
/// The maximum total number of coefficients of the models that share a pass.
const SLOTS_TOGETHER: usize = 1 << 20;
/// The number of rows per coefficient from which f32 rounding errors average out and a sample of the rows estimates the
/// Hessian well.
const MANY_ROWS: u64 = 2_000;
/// The smallest relative pivot of a Hessian for which f32 precision is sufficient.
const WELL_CONDITIONED: f64 = 1e-3;
/// The maximum relative error of a loss computed in f32.
const ROUGH_LOSS: f64 = 1e-7;
/// The number of minority-class rows per coefficient from which the optimum of a sample is close to that of all rows.
const MANY_EVENTS: f64 = 250.0;
/// The leader moves to the next sampling phase after a step of at most this length, or after `MAX_PASSES_PER_PHASE`
/// passes.
const SHORT_STEP: f64 = 0.1;
const MOST_GLANCES: u32 = 6;

type Parameters = BTreeMap<String, Value>;

/// Returns the parameters that models must share to be trained in the same passes, or `None` if the learner does not
/// support this.
pub fn family(algorithm: &str, params: &Parameters) -> Option<Parameters> {
    let others = params.iter().filter(|(name, _)| !PENALTIES.contains(&name.as_str()));
    let is_linear = [linear_regression::ENTRY.name, logistic_regression::ENTRY.name].contains(&algorithm);
    is_linear.then(|| others.map(|(name, value)| (name.clone(), value.clone())).collect())
}

/// Returns the maximum number of models that can share a pass. It is limited because each model has its own sums.
pub fn most_together(schema: &Schema) -> usize {
    (SLOTS_TOGETHER / ((schema.width() + 1) * schema.classes.len().max(1))).max(1)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    algorithm: String,
    each: Vec<Parameters>,
}

/// Builds the `penalties` program. Its parameters are `algorithm` and `each`, the parameters of every model, which must
/// have the same [`shared_parameters`]. The result is a list of the learner's results. Models that do not use Newton's
/// method share only the scans.
///
/// # Errors
/// Returns an error if the parameters are invalid or differ in more than the penalties.
pub fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let Params { algorithm, each } = crate::statistics::params(spec)?;
    let first = each.first().and_then(|params| family(&algorithm, params));
    if first.is_none() || each.iter().any(|params| family(&algorithm, params) != first) {
        return Err(LearnError::param(NAME, "the models must be linear and differ only in their penalties"));
    }
    let of = |params: &Parameters| match registry::task(&algorithm, params) {
        Some(Task::Regression) => linear_regression::from_params(params, spec, level).ok(),
        Some(Task::Binary) => logistic_regression::from_params(params, spec, level).ok(),
        _ => None,
    };
    let is_narrow = spec.schema.width() <= MOST_SLOTS && !spec.schema.is_sparse();
    // The result of a fit that stops early depends on its starting point, so it cannot be warm-started.
    let arrives = ["max_iterations", "tolerance"].iter().all(|name| !each[0].contains_key(*name));
    let by_newton = |params| of(params).filter(|glm| is_narrow && arrives && glm.solver == Solver::Newton);
    let Some(models) = each.iter().map(by_newton).collect::<Option<Vec<Glm>>>() else {
        let parts: Vec<Value> = each.iter().map(|params| json!({"name": algorithm, "params": params})).collect();
        return together::build(&ProgramSpec { params: json!({"parts": parts}), ..spec.clone() }, level);
    };
    let strength = |at: &usize| models[*at].l1 + models[*at].l2.unwrap_or(0.0);
    let leader = (0..models.len()).min_by(|a, b| strength(a).total_cmp(&strength(b))).unwrap_or(0);
    Ok(Box::new(Erased(Path { models, leader })))
}

struct Path {
    models: Vec<Glm>,
    /// The index of the least regularized model.
    leader: usize,
}

/// The unpenalized loss, gradient and Hessian at a point.
#[derive(Clone, Serialize, Deserialize)]
struct Known {
    at: Vec<f64>,
    loss: f64,
    gradient: Vec<f64>,
    hessian: Symmetric,
    /// The relative error of the Hessian, as estimated from the last step.
    stale: f64,
    /// Steps since the Hessian was computed.
    age: u32,
}

impl Known {
    fn is_well_conditioned(&self) -> bool {
        let (dependent, pivot) = rank(&self.hessian, &vec![0.0; self.at.len()]);
        self.loss.is_finite() && self.hessian.is_finite() && !dependent.contains(&true) && pivot >= WELL_CONDITIONED
    }

    fn step_to(&self, point: &[f64]) -> Vec<f64> {
        point.iter().zip(&self.at).map(|(to, from)| to - from).collect()
    }

    /// Estimates the loss at a new point from both gradients with the trapezoidal rule, and uses that estimate if it is
    /// within the f32 error of `loss`. Otherwise rounding noise would hide the improvement of a small step.
    fn smoothed(&self, at: &[f64], loss: f64, gradient: &[f64]) -> f64 {
        let step = self.step_to(at);
        let smooth = self.loss + 0.5 * (dot(&self.gradient, &step) + dot(gradient, &step));
        if (smooth - loss).abs() <= ROUGH_LOSS * loss { smooth } else { loss }
    }

    /// Returns the evaluation at a new point, with a BFGS update of this Hessian (Nocedal and Wright 2006, formula
    /// 6.19).
    fn moved(&self, at: Vec<f64>, loss: f64, gradient: Vec<f64>) -> Self {
        let (step, mut hessian) = (self.step_to(&at), self.hessian.clone());
        let foreseen = hessian.times(&step);
        let seen: Vec<f64> = gradient.iter().zip(&self.gradient).map(|(new, old)| new - old).collect();
        let missed: Vec<f64> = seen.iter().zip(&foreseen).map(|(a, b)| a - b).collect();
        let bends = [dot(&seen, &step), dot(&foreseen, &step)];
        if !bends.iter().all(|bend| bend.is_normal() && *bend > 0.0) {
            return Self { at, loss, gradient, hessian, stale: 1.0, age: BY_SECANTS };
        }
        hessian.add_square(&seen, 1.0 / bends[0]);
        hessian.add_square(&foreseen, -1.0 / bends[1]);
        Self { at, loss, gradient, hessian, stale: norm(&missed) / norm(&seen), age: self.age + 1 }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    /// The training state of each model. It is empty until the statistics pass is done.
    fits: Vec<Fit>,
    /// The last evaluation of each model, or its best one while it waits for the leader.
    known: Vec<Option<Known>>,
    /// The gradient norm at the leader's starting point.
    reference: Option<f64>,
    /// The dataset statistics, present while the rows are evaluated in f32. They allow a restart in f64 if that
    /// precision is insufficient.
    rough: Option<Partial>,
    sight: Sight,
    /// The number of passes in the current sampling phase.
    glances: u32,
}

/// The fraction of the rows that the leader reads in f32 mode.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum Sight {
    /// The leader approaches the optimum of a sample of the rows. The other models do not use these evaluations.
    Far,
    /// The gradient uses all rows, and the Hessian uses a sample.
    Near,
    #[default]
    Whole,
}

impl Sight {
    /// Returns the stride for sampling the rows, and the stride for sampling those again for the Hessian.
    fn parts(self) -> [usize; 2] {
        match self {
            Sight::Far => [8, 2],
            Sight::Near => [1, 4],
            Sight::Whole => [1, 1],
        }
    }
}

/// The input of one step: the evaluations that the active models need.
#[derive(Serialize, Deserialize)]
struct Question {
    each: Vec<Message>,
    /// The feature scales and the sampling phase, if f32 precision is sufficient.
    rough: Option<(Vec<f64>, Sight)>,
}

impl Path {
    /// Returns the models that need an evaluation in this step.
    fn asking(&self, state: &State) -> Vec<usize> {
        let goes_on = |at: &usize| state.fits[*at].status == Status::Continue;
        if goes_on(&self.leader) { vec![self.leader] } else { (0..state.fits.len()).filter(goes_on).collect() }
    }

    /// Initializes all models in the leader's coordinates. Newton's method is invariant to the choice of coordinates.
    fn begin(&self, state: &mut State, survey: Option<Partial>) -> Result<(), LearnError> {
        let leader = &self.models[self.leader];
        let mut fit = leader.start()?;
        leader.update(&mut fit, survey)?;
        let own = |model: &Glm| {
            let scaling = fit.scaling.clone().map(|scaling| Scaling { l2: model.l2.unwrap_or(0.0), ..scaling });
            Fit { scaling, ..fit.clone() }
        };
        state.fits = self.models.iter().map(own).collect();
        state.known = vec![None; self.models.len()];
        Ok(())
    }

    /// Computes each model's partial for a shard in f32, in the format of a single fit.
    fn roughly(&self, each: &[Message], scale: &[f64], sight: Sight, shard: &EncodedShard) -> Result<Vec<Partial>, LearnError> {
        let (leader, mut asked, mut any) = (&self.models[self.leader], Vec::new(), None);
        let [every, for_hessian] = sight.parts();
        for message in each {
            let (Message::Gradient(point) | Message::SecondOrder { point, .. }) = message else { continue };
            let slots = point.weight.iter().zip(scale).map(|(weight, scale)| weight / scale);
            let hessian_of = matches!(message, Message::SecondOrder { .. }).then_some(for_hessian);
            asked.push(rough::Asked { coefficients: std::iter::once(point.intercept).chain(slots).collect(), hessian_of });
            any = Some(point);
        }
        let point = any.filter(|point| [point.shift.len(), scale.len()] == [leader.schema.width(); 2]);
        let point = point.ok_or_else(|| LearnError::Data("the step input does not match the training schema".into()))?;
        let (design, rows) = leader.rows(shard, shard.range(Segment::Train), point.class_weight)?;
        let sums = rough::logistic(leader.level, &design, Affine { shift: &point.shift, scale }, rows, every, &asked);
        let partial = |crate::kernels::SecondOrder { loss, gradient, hessian }| {
            if !hessian.is_empty() {
                return Partial::SecondOrder { loss, gradient, hessian };
            }
            let sums = gradient[1..].iter().zip(scale).map(|(sum, scale)| sum / scale).collect();
            Partial::Gradient { loss, residual: gradient[0], sums }
        };
        Ok(sums.into_iter().map(partial).collect())
    }

    /// Computes a shard's statistics pooled over both classes, at a third of the cost. Returns `None` if per-class
    /// statistics are needed.
    fn pooled(&self, shard: &EncodedShard) -> Option<Partial> {
        let leader = &self.models[self.leader];
        let (design, rows) = leader.rows(shard, shard.range(Segment::Train), None).ok()?;
        let is_enough = leader.loss == Loss::Logistic && leader.class_weight == ClassWeight::None && design.rows > 0;
        is_enough.then(|| survey::pooled(leader.level, &design, rows)).flatten().map(Partial::Survey)
    }

    /// Returns whether f32 evaluation is worth trying. The scales and the total weight must be well within the range of
    /// f32.
    fn may_be_rough(&self, state: &State, survey: &Partial) -> bool {
        let (Partial::Survey(survey), Some(scaling)) = (survey, &state.fits[self.leader].scaling) else { return false };
        let Glm { loss, schema, .. } = &self.models[self.leader];
        *loss == Loss::Logistic
            && survey.rows >= MANY_ROWS * (schema.width() as u64 + 1)
            && !numeric_slots(schema).contains(&false)
            && scaling.factor.iter().chain(&[scaling.weight]).all(|size| (1e-12..1e18).contains(size))
    }

    /// Returns the leader's first sampling phase. It skips subsampling if a sample would contain too few rows of the
    /// minority class.
    fn first_sight(&self, state: &State) -> Sight {
        let Some(Partial::Survey(survey)) = &state.rough else { return Sight::Whole };
        let whole = survey.classes[0].weight + survey.classes[1].weight;
        let least = MANY_EVENTS * (self.models[self.leader].schema.width() + 1) as f64;
        let has_many = survey.classes.iter().all(|class| class.weight / whole * survey.rows as f64 >= least);
        if has_many { Sight::Far } else { Sight::Near }
    }

    /// Moves to the next sampling phase once the leader's step is short. Evaluations on a sample are discarded, because
    /// they do not hold for all rows.
    fn look_closer(&self, state: &mut State, known: &Known, reference: f64) -> Result<(), LearnError> {
        let fit = &mut state.fits[self.leader];
        let (has_arrived, (scaling, optimizer)) = (fit.status != Status::Continue, begun(fit)?);
        state.glances += 1;
        if !has_arrived && norm(&known.step_to(optimizer.ask())) > SHORT_STEP && state.glances < MOST_GLANCES {
            return Ok(());
        }
        let is_far = state.sight == Sight::Far;
        if is_far {
            let newton = newton(&self.models[self.leader], scaling, optimizer.ask());
            *optimizer = Optimizer::Newton(newton.after(optimizer.iterations(), reference));
            (fit.status, state.known[self.leader]) = (Status::Continue, None);
        }
        (state.sight, state.glances) = (if is_far { Sight::Near } else { Sight::Whole }, 0);
        Ok(())
    }

    /// Converts the total of a step into the evaluation of model `at`.
    fn answer(&self, state: &mut State, at: usize, total: Option<Partial>) -> Result<Known, LearnError> {
        let (model, is_partial) = (&self.models[at], state.sight != Sight::Whole);
        let (scaling, optimizer) = begun(&mut state.fits[at])?;
        let total = total.filter(|total| total.is_of(model.schema.features.len(), model.schema.width()));
        let point = optimizer.ask().to_vec();
        match (total, &state.known[at]) {
            (Some(Partial::SecondOrder { loss, gradient, hessian }), _) => {
                let (gradient, hessian) = model.slope_and_bend(scaling, &gradient, hessian);
                let (stale, age) = if is_partial { (1.0, BY_SECANTS) } else { (0.0, 0) };
                Ok(Known { at: point, loss: loss / scaling.weight, gradient, hessian, stale, age })
            }
            (Some(Partial::Gradient { loss, residual, sums }), Some(last)) => {
                Ok(last.moved(point, loss / scaling.weight, model.slope(scaling, residual, &sums)))
            }
            (Some(Partial::Fault(fault)), _) => Err(LearnError::Data(fault)),
            _ => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    /// Passes an evaluation to a model's optimizer, then keeps stepping for as long as the Taylor expansion around it
    /// is accurate enough.
    fn go_on(&self, state: &mut State, at: usize, known: Known) -> Result<(), LearnError> {
        let (model, fit) = (&self.models[at], &mut state.fits[at]);
        model.tell_means(fit, known.loss, known.gradient.clone(), known.hessian.clone())?;
        while fit.status == Status::Continue {
            let step = known.step_to(begun(fit)?.1.ask());
            let distance = norm(&step);
            let is_near = model.loss == Loss::Squared || distance * (distance + known.stale) <= ERROR;
            if !is_near {
                break;
            }
            let change = known.hessian.times(&step);
            let loss = known.loss + dot(&known.gradient, &step) + 0.5 * dot(&change, &step);
            let gradient = known.gradient.iter().zip(&change).map(|(g, h)| g + h).collect();
            model.tell_means(fit, loss, gradient, known.hessian.clone())?;
        }
        state.known[at] = Some(known);
        Ok(())
    }

    /// Offers a point of the leader to the waiting models, which keep it if it improves their own objective. Starts
    /// them once the leader has finished.
    fn follow(&self, state: &mut State, known: &Known, reference: f64) -> Result<(), LearnError> {
        let has_arrived = state.fits[self.leader].status != Status::Continue;
        for (at, model) in self.models.iter().enumerate().filter(|(at, _)| *at != self.leader) {
            let (scaling, optimizer) = begun(&mut state.fits[at])?;
            let objective = |known: &Known| known.loss + model.penalty(scaling, &known.at);
            let best = match state.known[at].take() {
                Some(best) if objective(known).is_nan() || objective(&best) <= objective(known) => best,
                _ => known.clone(),
            };
            if !has_arrived {
                state.known[at] = Some(best);
                continue;
            }
            *optimizer = Optimizer::Newton(newton(model, scaling, &best.at).after(0, reference));
            self.go_on(state, at, best)?;
        }
        Ok(())
    }
}

/// Creates a Newton optimizer for a model, starting at `start`.
fn newton(model: &Glm, scaling: &Scaling, start: &[f64]) -> Newton {
    Newton::new(start.to_vec(), model.l1_penalties(scaling), model.l2_penalties(scaling), model.loss == Loss::Squared, model.stop)
}

impl Algorithm for Path {
    type State = State;
    type Message = Question;
    type Chapter = ();
    type Local = ();
    type Partial = Vec<Option<Partial>>;
    type Output = Vec<FittedLinear>;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn message(&self, state: &State) -> Question {
        if state.fits.is_empty() {
            return Question { each: vec![Message::Survey], rough: None };
        }
        let of = |at: usize| {
            let last = state.known[at].as_ref().zip(state.fits[at].optimizer.as_ref());
            // The leader refreshes its Hessian more often, because the other models start from it.
            let reach = if at == self.leader { SAME_BEND } else { f64::INFINITY };
            let serves = last.is_some_and(|(last, next)| last.age < BY_SECANTS && norm(&last.step_to(next.ask())) <= reach);
            match self.models[at].message(&state.fits[at]) {
                Message::SecondOrder { point, .. } if serves => Message::Gradient(point),
                asked => asked,
            }
        };
        let scaling = state.fits[self.leader].scaling.as_ref().filter(|_| state.rough.is_some());
        let rough = scaling.map(|scaling| (scaling.factor.clone(), state.sight));
        Question { each: self.asking(state).into_iter().map(of).collect(), rough }
    }

    fn partial(&self, Question { each, rough }: &Question, _: &[()], shard: &EncodedShard, (): &()) -> Option<Self::Partial> {
        if let Some((scale, sight)) = rough.as_ref().filter(|_| !shard.range(Segment::Train).is_empty()) {
            let partials = self.roughly(each, scale, *sight, shard);
            return Some(
                partials.unwrap_or_else(|e| vec![Partial::Fault(e.to_string()); each.len()]).into_iter().map(Some).collect(),
            );
        }
        if let [Message::Survey] = each[..]
            && let Some(survey) = self.pooled(shard)
        {
            return Some(vec![Some(survey)]);
        }
        each.iter().map(|message| self.models[self.leader].partial(message, &[], shard, &()).map(Some)).collect()
    }

    fn sum_bytes(&self, question: &Question) -> usize {
        question.each.iter().map(|message| self.models[self.leader].sum_bytes(message)).sum()
    }

    fn update(&self, state: &mut State, total: Option<Self::Partial>) -> Result<Progress, LearnError> {
        let mut totals = total.unwrap_or_default().into_iter();
        if state.fits.is_empty() {
            let survey = totals.next().flatten();
            self.begin(state, survey.clone())?;
            state.rough = survey.filter(|survey| self.may_be_rough(state, survey));
            state.sight = self.first_sight(state);
            return Ok(Progress::Continue);
        }
        for at in self.asking(state) {
            let mut known = self.answer(state, at, totals.next().flatten())?;
            if state.rough.is_some() {
                // Restart in f64 if the problem is too ill-conditioned for f32.
                if !known.is_well_conditioned() {
                    let survey = std::mem::take(state).rough;
                    return self.begin(state, survey).map(|()| Progress::Continue);
                }
                known.loss =
                    state.known[at].as_ref().map_or(known.loss, |last| last.smoothed(&known.at, known.loss, &known.gradient));
            }
            self.go_on(state, at, known.clone())?;
            if at == self.leader {
                let reference = *state.reference.get_or_insert_with(|| norm(&known.gradient));
                if state.sight != Sight::Far {
                    self.follow(state, &known, reference)?;
                }
                self.look_closer(state, &known, reference)?;
            }
        }
        Ok(if self.asking(state).is_empty() { Progress::Done } else { Progress::Continue })
    }

    fn finish(&self, state: State) -> Result<Vec<FittedLinear>, LearnError> {
        self.models.iter().zip(state.fits).map(|(model, fit)| model.finish(fit)).collect()
    }
}
