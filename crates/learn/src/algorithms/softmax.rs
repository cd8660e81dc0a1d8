//! Multinomial (softmax) logistic regression with L1 and L2 regularization, fitted with L-BFGS.
//!
//! Each class has a linear function f, and the loss is −ln(e^f_y / Σ e^f). The statistics pass and the scaling are the
//! same as in the binary case, except that standardization ignores class weights. On large datasets, a warm-up phase on
//! a sample of the rows first gets close to the optimum. The Hessian estimated there preconditions the remaining
//! iterations.

use serde::{Deserialize, Serialize};

use super::curvature::{self, Classes, curvature};
use super::glm::{half_squares, listed, summed};
use super::scaling::{Choices, ClassWeight, Scaling, check, numeric_slots};
use super::steps::Point;
use crate::algorithm::{Algorithm, LearnError, Merge, Progress, Report};
use crate::kernels::{self, Affine, Design, Level, Linear, Rows, Survey};
use crate::linalg::Symmetric;
use crate::math;
use crate::model::{Fitted, Model, SoftmaxModel};
use crate::optimizer::{Lbfgs, Status, Stop, l1_norm};
use crate::program::elementwise::ElementwisePartial;
use crate::program::reduce_scatter::ErasedReduceScatter;
use crate::shard::{EncodedShard, Schema, Segment};

/// A stalled fit counts as converged if its relative gradient norm is at most this.
const STALLED_CONVERGED: f64 = 1e-6;

/// The warm-up phase reads one in this many blocks of rows, until it meets `WARMUP_STOP`.
const ONE_OF: usize = 16;
const NEAR: Stop = Stop { max_iterations: 30, tolerance: 1e-2 };
/// The warm-up phase is skipped unless its sample has this many rows per coordinate and per class.
const ROWS_EACH: f64 = 50.0;
/// The maximum number of coordinates for which computing the Hessian pays off.
const MOST_BENT: usize = 512;

/// The intercept of a class without training rows, which gives it a probability of about 1e-304.
const NEVER: f64 = -700.0;

/// The learner for multinomial logistic regression.
#[derive(Debug, Clone)]
pub struct Softmax {
    /// The strength of the L1 penalty, Σ |β|.
    pub l1: f64,
    /// The strength of the L2 penalty, Σ β² / 2.
    pub l2: Option<f64>,
    /// Whether to fit intercepts.
    pub fit_intercept: bool,
    /// Whether the penalties apply to standardized features.
    pub standardization: Option<bool>,
    /// The class weights.
    pub class_weight: ClassWeight,
    /// The stopping criteria.
    pub stop: Stop,
    /// The SIMD instruction set.
    pub level: Level,
    /// The schema of the shards.
    pub schema: Schema,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    begun: Option<Begun>,
    status: Status,
}

/// The training state after the statistics pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Begun {
    scaling: Scaling,
    /// The weight multiplier of each class.
    factors: Vec<f64>,
    /// The total weight of each class, including class weights.
    totals: Vec<f64>,
    /// The sampling stride: a step reads one in this many blocks of rows.
    one_of: usize,
    /// Whether the next step computes the Hessian.
    is_bent: bool,
    optimizer: Lbfgs,
}

/// The input of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Message {
    /// The statistics pass.
    Survey,
    /// Computes the loss and gradient, given the linear function of each class, the class weights and the sampling
    /// stride.
    Gradient(Vec<Point>, Vec<f64>, usize),
    /// Computes the Hessian on a sample of the rows, given the linear functions, the class weights, and the centers and
    /// factors of the features.
    Curvature(Vec<Point>, Vec<f64>, [Vec<f64>; 2]),
}

/// The partial result of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Partial {
    /// The dataset statistics, the total weight of each class, and the number of rows whose target is not a valid
    /// class.
    Survey(Box<Survey>, Vec<f64>, u64),
    /// Σ w and Σ w·loss, the sum of the residuals r of each class, and Σ r·x ordered by class.
    Gradient([f64; 2], Vec<f64>, Vec<f64>),
    /// Σ w, and the Hessian of each pair of classes.
    Curvature(f64, Vec<f64>),
    /// The shard does not match the schema.
    Fault(String),
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        let add = |a: &mut [f64], b: Vec<f64>| a.iter_mut().zip(b).for_each(|(a, b)| *a += b);
        match (&mut *self, right) {
            (Partial::Fault(_), _) => {}
            (_, Partial::Fault(fault)) => *self = Partial::Fault(fault),
            (Partial::Survey(a, weights, odd), Partial::Survey(b, w, o)) => {
                a.merge(*b);
                add(weights, w);
                *odd += o;
            }
            (Partial::Gradient(totals, residuals, sums), Partial::Gradient(t, r, s)) => {
                add(totals, t.to_vec());
                add(residuals, r);
                add(sums, s);
            }
            (Partial::Curvature(weight, sums), Partial::Curvature(w, s)) => {
                *weight += w;
                add(sums, s);
            }
            _ => *self = Partial::Fault("cannot merge partial results from different steps".into()),
        }
    }
}

impl Softmax {
    fn classes(&self) -> usize {
        self.schema.classes.len()
    }

    /// Returns the number of coordinates of one class: one per feature index, plus the intercept if there is one.
    fn side(&self) -> usize {
        self.schema.width() + usize::from(self.fit_intercept)
    }

    /// Maps the penalty factor of every coordinate of all classes through `each`. Intercepts get 0.
    fn coordinates(&self, each: impl Fn(f64) -> f64, scaling: &Scaling) -> Vec<f64> {
        let slots = scaling.penalised.iter().map(|f| each(*f));
        let one: Vec<f64> = self.fit_intercept.then_some(0.0).into_iter().chain(slots).collect();
        one.repeat(self.classes())
    }

    fn penalty(&self, begun: &Begun, at: &[f64]) -> f64 {
        let l1 = self.coordinates(|f| self.l1 * f, &begun.scaling);
        let l2 = self.coordinates(|f| begun.scaling.l2 * f * f, &begun.scaling);
        l1_norm(at, &l1) + half_squares(at, &l2)
    }

    /// Splits the coordinates of one class into its intercept and coefficients.
    fn split<'p>(&self, own: &'p [f64]) -> (f64, &'p [f64]) {
        if self.fit_intercept { (own[0], &own[1..]) } else { (0.0, own) }
    }

    fn answer(&self, message: &Message, shard: &EncodedShard) -> Result<Partial, LearnError> {
        let range = shard.range(Segment::Train);
        let design = Design::new(&self.schema, shard, range.clone())?;
        if shard.offset.is_some() {
            let message = "offsets are not supported for multiclass targets: leave out `columns.offset`";
            return Err(LearnError::Data(message.into()));
        }
        let Some(target) = shard.target.as_ref().filter(|target| target.len() == shard.rows) else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        let (target, weight) = (&target[range.clone()], shard.weight.as_ref().filter(|w| w.len() == shard.rows));
        let weight = weight.map(|weight| &weight[range]);
        let (points, factors) = match message {
            Message::Survey => {
                let survey =
                    kernels::survey(self.level, 1, false, &design, Rows { target, weight, offset: None, class_weight: None });
                let (mut weights, mut odd) = (vec![0.0; self.classes()], 0);
                for (row, y) in target.iter().enumerate() {
                    match class_of(*y, self.classes()) {
                        Some(class) => weights[class] += weight.map_or(1.0, |weight| weight[row]),
                        None => odd += 1,
                    }
                }
                return Ok(Partial::Survey(Box::new(survey), weights, odd));
            }
            Message::Gradient(points, factors, _) | Message::Curvature(points, factors, _) => (points, factors),
        };
        let other = || LearnError::Data("the step input does not match the schema of the shard".into());
        let numeric = numeric_slots(&self.schema);
        let shifts: Option<Vec<Vec<f64>>> = points.iter().map(|point| point.shifts(&numeric)).collect();
        let shifts =
            shifts.filter(|shifts| shifts.len() == self.classes() && factors.len() == self.classes()).ok_or_else(other)?;
        if points.iter().any(|p| p.weight.len() != design.width || p.shift != points[0].shift) {
            return Err(other());
        }
        let linear = |(point, shift): (&'_ Point, &'_ Vec<f64>)| (point.intercept, shift.clone(), point.weight.clone());
        let functions: Vec<_> = points.iter().zip(&shifts).map(linear).collect();
        let functions: Vec<Linear<'_>> =
            functions.iter().map(|(intercept, shift, weight)| Linear { intercept: *intercept, shift, weight }).collect();
        if let Message::Curvature(_, _, [shift, scale]) = message {
            if [shift.len(), scale.len()] != [design.width; 2] {
                return Err(other());
            }
            let (affine, classes) = (Affine { shift, scale }, Classes { target, weight, factors });
            let (total, sums) = curvature(self.level, &design, &functions, affine, classes, ONE_OF);
            return Ok(Partial::Curvature(total, sums));
        }
        let one_of = if let Message::Gradient(_, _, one_of) = message { (*one_of).max(1) } else { 1 };
        let found = kernels::softmax(self.level, &design, &functions, target, weight, factors, one_of);
        Ok(Partial::Gradient([found.weight, found.loss], found.residuals, found.sums))
    }

    fn begin(&self, survey: &Survey, weights: &[f64], odd: u64) -> Result<Begun, LearnError> {
        check(&self.schema, survey)?;
        let factors = factors(&self.schema, survey.rows, (weights, odd), &self.class_weight)?;
        let met: Vec<usize> = (0..weights.len()).filter(|&class| weights[class] > 0.0).collect();
        let present = met.len() as f64;
        let totals: Vec<f64> = weights.iter().zip(&factors).map(|(w, f)| w * f).collect();
        let choices = Choices {
            fit_intercept: self.fit_intercept,
            standardization: self.standardization,
            class_weight: &ClassWeight::None,
            l2: self.l2,
        };
        let scaling = Scaling::new(&self.schema, survey, choices)?;
        let weight: f64 = totals.iter().sum();
        if scaling.factor.iter().chain(&scaling.centre).any(|x| !x.is_finite()) || !weight.is_finite() {
            return Err(LearnError::Data("the sum of the features or weights overflows: scale them down".into()));
        }
        let mut start = vec![0.0; self.classes() * self.side()];
        if self.fit_intercept {
            let log = |total: f64| math::ln(total / weight);
            let mean = met.iter().map(|class| log(totals[*class])).sum::<f64>() / present;
            let starts = start.iter_mut().step_by(self.side()).zip(&totals);
            starts.for_each(|(start, total)| *start = if *total > 0.0 { log(*total) - mean } else { NEVER });
        }
        let l1 = self.coordinates(|f| self.l1 * f, &scaling);
        let least = met.iter().map(|class| totals[*class] / weight).fold(1.0, f64::min);
        let part = survey.rows as f64 / ONE_OF as f64;
        let is_part_enough = part * least >= ROWS_EACH && part >= ROWS_EACH * start.len() as f64;
        let (one_of, stop) =
            match is_part_enough && self.stop.max_iterations >= NEAR.max_iterations && self.stop.tolerance < NEAR.tolerance {
                true => (ONE_OF, NEAR),
                false => (1, self.stop),
            };
        Ok(Begun { scaling, factors, totals, one_of, is_bent: false, optimizer: Lbfgs::new(start, l1, stop) })
    }

    /// Converts the coordinates of one class to a linear function of the stored columns.
    fn point(&self, scaling: &Scaling, own: &[f64]) -> Point {
        let (intercept, coefficients) = self.split(own);
        Point::of(&self.schema, scaling, intercept, coefficients)
    }

    /// Passes the loss and gradient to the optimizer, and ends the warm-up phase once that has stopped.
    fn tell(&self, begun: &mut Begun, [weight, loss]: [f64; 2], residuals: &[f64], sums: &[f64]) -> Result<Status, LearnError> {
        let (scaling, numeric) = (&begun.scaling, numeric_slots(&self.schema));
        let mut gradient = Vec::with_capacity(self.classes() * self.side());
        let width = self.schema.width();
        for (class, (residual, total)) in residuals.iter().zip(&begun.totals).enumerate() {
            if *total == 0.0 && self.fit_intercept {
                gradient.resize(gradient.len() + self.side(), 0.0);
                continue;
            }
            let sums = sums.get(class * width..(class + 1) * width).unwrap_or_default();
            gradient.extend(self.fit_intercept.then_some(residual / weight));
            gradient.extend(sums.iter().enumerate().map(|(j, sum)| {
                let sum = if numeric[j] { *sum } else { sum - scaling.centre[j] * residual };
                scaling.factor[j] * sum / weight
            }));
        }
        let l2 = self.coordinates(|f| scaling.l2 * f * f, scaling);
        let at = begun.optimizer.ask();
        if gradient.len() != at.len() {
            return Err(LearnError::Data("partial result does not match the training schema".into()));
        }
        gradient.iter_mut().zip(at).zip(&l2).for_each(|((g, x), l)| *g += l * x);
        let value = loss / weight + half_squares(at, &l2);
        let status = begun.optimizer.tell(value, &gradient);
        if !begun.optimizer.is_finite() {
            return Err(overflow());
        }
        if begun.one_of == 1 || status == Status::Continue {
            return Ok(status);
        }
        begun.one_of = 1;
        // A dense preconditioner does not account for the kinks of an L1 penalty.
        begun.is_bent = self.l1 == 0.0 && gradient.len() <= MOST_BENT;
        if !begun.is_bent {
            begun.optimizer = begun.optimizer.clone().onto(self.stop, None);
        }
        Ok(Status::Continue)
    }
}

/// Returns the class index that a target encodes, or `None` if it is not a valid class.
pub(crate) fn class_of(target: f64, classes: usize) -> Option<usize> {
    (target >= 0.0 && target < classes as f64 && target.fract() == 0.0).then_some(target as usize)
}

/// Returns the weight multiplier of each class, given the total weight of each class and the number of rows with an
/// invalid target.
///
/// # Errors
/// Returns an error if a target is not a valid class, or if there is only one class.
pub(crate) fn factors(
    schema: &Schema,
    rows: u64,
    (weights, odd): (&[f64], u64),
    choice: &ClassWeight,
) -> Result<Vec<f64>, LearnError> {
    let data = |message: String| Err(LearnError::Data(message));
    if odd > 0 {
        return data(format!(
            "{odd} of {rows} training rows have a target that is none of the classes: filter them in `prepare`"
        ));
    }
    let met: Vec<usize> = (0..weights.len()).filter(|&class| weights[class] > 0.0).collect();
    if let [only] = met[..] {
        let class = &schema.classes[only];
        return data(format!(
            "all {rows} training rows with a positive weight have the target `{class}`: a classifier needs at least two classes"
        ));
    }
    let (all, present): (f64, f64) = (weights.iter().sum(), met.len() as f64);
    Ok(match choice {
        ClassWeight::None => vec![1.0; weights.len()],
        ClassWeight::Given(factors) => factors.clone(),
        ClassWeight::Balanced => weights.iter().map(|w| if *w > 0.0 { all / (present * w) } else { 1.0 }).collect(),
    })
}

fn overflow() -> LearnError {
    LearnError::Data("numeric overflow during training: scale the features down".into())
}

impl ElementwisePartial for Softmax {
    fn estimate_vector_bytes(&self, state: &State) -> usize {
        let coordinates = self.classes() * self.side();
        match &state.begun {
            None => summed(2 * self.side()),
            Some(begun) if begun.is_bent => summed(coordinates.pow(2) / 2),
            Some(_) => summed(coordinates),
        }
    }

    fn select_vectors(partial: &mut Partial) -> Vec<&mut Vec<f64>> {
        match partial {
            Partial::Survey(survey, ..) => survey.select_sparse_sums(),
            Partial::Gradient(.., sums) | Partial::Curvature(_, sums) => vec![sums],
            Partial::Fault(_) => Vec::new(),
        }
    }
}

impl Algorithm for Softmax {
    type State = State;
    type Message = Message;
    type Chapter = ();
    type Local = ();
    type Partial = Partial;
    type Output = Fitted;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State { begun: None, status: Status::Continue })
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn message(&self, state: &State) -> Message {
        let Some(begun) = &state.begun else { return Message::Survey };
        let at = if begun.is_bent { begun.optimizer.point() } else { begun.optimizer.ask() };
        let points = at.chunks(self.side().max(1)).map(|own| self.point(&begun.scaling, own)).collect();
        if begun.is_bent {
            let slots = [begun.scaling.centre.clone(), begun.scaling.factor.clone()];
            return Message::Curvature(points, begun.factors.clone(), slots);
        }
        Message::Gradient(points, begun.factors.clone(), begun.one_of)
    }

    fn partial(&self, message: &Message, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let answer = (!shard.range(Segment::Train).is_empty()).then(|| self.answer(message, shard));
        answer.map(|answer| answer.unwrap_or_else(|e| Partial::Fault(e.to_string())))
    }

    fn sum_bytes(&self, message: &Message) -> usize {
        match message {
            Message::Survey => summed(2 * self.side()),
            Message::Gradient(points, ..) => summed(points.len() * self.side()),
            Message::Curvature(points, ..) => summed((points.len() * self.side()).pow(2) / 2),
        }
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match (total, &mut state.begun) {
            (None, _) => return Err(LearnError::Data("there are no training rows".into())),
            (Some(Partial::Fault(fault)), _) => return Err(LearnError::Data(fault)),
            (Some(Partial::Survey(survey, weights, odd)), begun) => *begun = Some(self.begin(&survey, &weights, odd)?),
            (Some(Partial::Gradient(totals, residuals, sums)), Some(begun)) => {
                state.status = self.tell(begun, totals, &residuals, &sums)?;
            }
            (Some(Partial::Curvature(weight, sums)), Some(begun)) => {
                let l2 = self.coordinates(|f| begun.scaling.l2 * f * f, &begun.scaling);
                let matrix = curvature::matrix(self.classes(), self.fit_intercept, &l2, (weight, &sums));
                let known = Some(matrix).filter(Symmetric::is_finite);
                (begun.is_bent, begun.optimizer) = (false, begun.optimizer.clone().onto(self.stop, known));
            }
            (Some(Partial::Gradient(..) | Partial::Curvature(..)), None) => {
                return Err(LearnError::Data("training has not started".into()));
            }
        }
        Ok(if state.status == Status::Continue { Progress::Continue } else { Progress::Done })
    }

    fn report(&self, state: &State) -> Vec<Report> {
        let Some(begun) = state.begun.as_ref().filter(|begun| begun.optimizer.objective().is_finite()) else { return Vec::new() };
        let objective = begun.optimizer.objective();
        vec![
            Report { name: "loss".into(), value: objective - self.penalty(begun, begun.optimizer.point()) },
            Report { name: "objective".into(), value: objective },
            Report { name: "relative_gradient".into(), value: begun.optimizer.relative_gradient() },
        ]
    }

    fn finish(&self, state: State) -> Result<Fitted, LearnError> {
        let begun = state.begun.ok_or_else(|| LearnError::Data("training has not started".into()))?;
        let point = begun.optimizer.point();
        let class = |own: &[f64]| {
            let (intercept, coefficients) = self.split(own);
            begun.scaling.to_schema(&self.schema, intercept, coefficients)
        };
        let (intercepts, coefficients): (Vec<f64>, Vec<Vec<f64>>) = point.chunks(self.side().max(1)).map(class).unzip();
        let loss = begun.optimizer.objective() - self.penalty(&begun, point);
        if !loss.is_finite() || intercepts.iter().chain(coefficients.iter().flatten()).any(|c| !c.is_finite()) {
            return Err(overflow());
        }
        let converged = match state.status {
            Status::Converged => true,
            Status::Stalled => begun.optimizer.relative_gradient() <= STALLED_CONVERGED,
            Status::Continue | Status::Exhausted => false,
        };
        let names = self.schema.dense_slots();
        let still = listed(names.iter().filter(|(j, _)| begun.scaling.factor[*j] == 0.0).map(|(_, name)| name.as_str()));
        let mut warnings: Vec<String> =
            still.map(|list| format!("these features are constant in the training rows and get a coefficient of 0: {list}")).into_iter().collect();
        let never = self.schema.classes.iter().zip(&begun.totals).filter(|(_, total)| **total == 0.0 && self.fit_intercept);
        warnings.extend(never.map(|(name, _)| format!("class `{name}` has no training rows, so its predicted probability is always 0")));
        if !converged {
            let steps = begun.optimizer.iterations();
            warnings.push(format!(
                "the solver did not converge after {steps} iterations; increase `max_iterations`, or set `l2` above 0 if the classes are perfectly separated"
            ));
        }
        let model = Model::Softmax(SoftmaxModel { intercepts, coefficients });
        Ok(Fitted {
            expected: crate::explain::linear::expected(&model, &self.schema, &begun.scaling.mean),
            model,
            iterations: begun.optimizer.iterations(),
            converged,
            loss: Some(loss.max(0.0)),
            warnings,
        })
    }
}
