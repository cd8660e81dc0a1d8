//! Generalized linear models: the training code shared by linear and binary logistic regression.
//!
//! One statistics pass over the training rows is followed by L-BFGS or Newton steps. The objective is Σ w·loss / Σ w +
//! l1·‖β‖₁ + l2/2·‖β‖₂². The intercept is never penalized.

pub mod path;

use serde::{Deserialize, Serialize};

use super::linear_regression::is_too_wide;
use super::scaling::{Choices, ClassWeight, Scaling, check, numeric_slots};
use super::steps::{Message, Partial, Point};
use crate::algorithm::{Algorithm, LearnError, Progress, Report};
use crate::kernels::{self, Affine, Design, Level, Linear, Loss, Rows, Survey};
use crate::linalg::Symmetric;
use crate::math;
use crate::model::{LinearModel, Model, Task};
use crate::optimizer::{Lbfgs, Newton, Status, Stop};
use crate::program::elementwise::ElementwisePartial;
use crate::program::reduce_scatter::ErasedReduceScatter;
use crate::shard::{EncodedShard, Schema, Segment, Shared};

/// A stalled fit counts as converged if its relative gradient norm is at most this.
const STALLED_CONVERGED: f64 = 1e-6;
/// An unregularized logistic fit whose mean loss is below this is reported as perfectly separated.
const SEPARATED: f64 = 1e-7;
/// Partials with fewer sums than this are ignored in memory accounting.
const FEW: usize = 1 << 16;
/// The maximum number of features listed in one warning.
const NAMED: usize = 8;

/// The optimization algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Solver {
    /// Newton's method. For the squared loss, the Gram matrix is computed only once.
    Newton,
    /// L-BFGS, or OWL-QN if there is an L1 penalty.
    Lbfgs,
}

/// The learner for a generalized linear model.
#[derive(Debug, Clone)]
pub struct Glm {
    /// The loss function.
    pub loss: Loss,
    /// The strength of the L1 penalty, Σ |β_j|.
    pub l1: f64,
    /// The strength of the L2 penalty, Σ β_j² / 2. If absent, [`FeatureScaling`] chooses the default.
    pub l2: Option<f64>,
    /// Whether to fit an intercept.
    pub fit_intercept: bool,
    /// Whether the penalties apply to standardized features. By default, they do for all but sparse features.
    pub standardization: Option<bool>,
    /// The class weights.
    pub class_weight: ClassWeight,
    /// The optimization algorithm to start with.
    pub solver: Solver,
    /// The number of L-BFGS iterations after which to switch to Newton's method; `None` never switches.
    pub patience: Option<u32>,
    /// The stopping criteria.
    pub stop: Stop,
    /// The SIMD instruction set.
    pub level: Level,
    /// The schema of the shards.
    pub schema: Schema,
}

/// The result of a fit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FittedLinear {
    /// The model.
    pub model: Model,
    /// The number of accepted optimizer steps.
    pub iterations: u32,
    /// Whether the gradient norm fell below the tolerance, or as far as rounding error allows.
    pub converged: bool,
    /// Weighted mean loss of the training rows, without penalties.
    pub loss: f64,
    /// Warnings about constant or collinear features and about convergence.
    pub warnings: Vec<String>,
    /// The mean contribution of each feature to the score.
    #[serde(default)]
    pub expected: Vec<f64>,
}

/// The coordinator's training state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    scaling: Option<Scaling>,
    optimizer: Option<Optimizer>,
    status: Status,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Optimizer {
    Lbfgs(Lbfgs),
    Newton(Newton),
}

impl Optimizer {
    fn ask(&self) -> &[f64] {
        match self {
            Optimizer::Lbfgs(o) => o.ask(),
            Optimizer::Newton(o) => o.ask(),
        }
    }

    fn point(&self) -> &[f64] {
        match self {
            Optimizer::Lbfgs(o) => o.point(),
            Optimizer::Newton(o) => o.point(),
        }
    }

    fn objective(&self) -> f64 {
        match self {
            Optimizer::Lbfgs(o) => o.objective(),
            Optimizer::Newton(o) => o.objective(),
        }
    }

    fn iterations(&self) -> u32 {
        match self {
            Optimizer::Lbfgs(o) => o.iterations(),
            Optimizer::Newton(o) => o.iterations(),
        }
    }

    fn relative_gradient(&self) -> f64 {
        match self {
            Optimizer::Lbfgs(o) => o.relative_gradient(),
            Optimizer::Newton(o) => o.relative_gradient(),
        }
    }

    /// Passes an evaluation to the optimizer. Fails if the accepted point is not finite; a rejected trial point need
    /// not be.
    fn tell(&mut self, value: f64, gradient: &[f64], hessian: Option<Symmetric>) -> Result<Status, LearnError> {
        let (status, finite) = match self {
            Optimizer::Lbfgs(o) => (o.tell(value, gradient), o.is_finite()),
            Optimizer::Newton(o) => (o.tell(value, gradient, hessian), o.is_finite()),
        };
        if finite { Ok(status) } else { Err(overflow()) }
    }

    fn wants_hessian(&self) -> bool {
        matches!(self, Optimizer::Newton(o) if o.wants_hessian())
    }
}

impl Algorithm for Glm {
    type State = State;
    type Message = Message;
    type Chapter = ();
    type Local = ();
    type Partial = Partial;
    type Output = FittedLinear;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State { scaling: None, optimizer: None, status: Status::Continue })
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn message(&self, state: &State) -> Message {
        let (Some(scaling), Some(optimizer)) = (&state.scaling, &state.optimizer) else { return Message::Survey };
        let point = self.point(scaling, optimizer.ask());
        if optimizer.wants_hessian() {
            Message::SecondOrder { point, centre: scaling.centre.clone(), factor: scaling.factor.clone() }
        } else {
            Message::Gradient(point)
        }
    }

    fn partial(&self, message: &Message, _chapters: &[()], shard: &EncodedShard, _local: &()) -> Option<Partial> {
        let range = shard.range(Segment::Train);
        if range.is_empty() {
            return None;
        }
        Some(self.answer(message, shard, range).unwrap_or_else(|e| Partial::Fault(e.to_string())))
    }

    fn sum_bytes(&self, message: &Message) -> usize {
        let side = self.schema.width() + 1;
        match message {
            Message::Survey => summed(2 * side),
            Message::Gradient(_) => summed(side),
            Message::SecondOrder { .. } => summed(side * (side + 1) / 2),
        }
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        let Some(total) = total else { return Err(LearnError::Data("there are no training rows".into())) };
        if !total.is_of(self.schema.features.len(), self.schema.width()) {
            return Err(LearnError::Data("partial result does not match the training schema".into()));
        }
        match total {
            Partial::Fault(fault) => return Err(LearnError::Data(fault)),
            Partial::Survey(survey) => self.begin(state, &survey)?,
            Partial::Gradient { loss, residual, sums } => self.tell_gradient(state, loss, residual, &sums)?,
            Partial::SecondOrder { loss, gradient, hessian } => self.tell_hessian(state, loss, &gradient, hessian)?,
        }
        Ok(if state.status == Status::Continue { Progress::Continue } else { Progress::Done })
    }

    fn report(&self, state: &State) -> Vec<Report> {
        let (Some(scaling), Some(optimizer)) = (&state.scaling, &state.optimizer) else { return Vec::new() };
        if !optimizer.objective().is_finite() {
            return Vec::new();
        }
        let loss = optimizer.objective() - self.penalty(scaling, optimizer.point());
        vec![
            Report { name: "loss".into(), value: loss },
            Report { name: "objective".into(), value: optimizer.objective() },
            Report { name: "relative_gradient".into(), value: optimizer.relative_gradient() },
        ]
    }

    fn finish(&self, state: State) -> Result<FittedLinear, LearnError> {
        let (Some(scaling), Some(optimizer)) = (&state.scaling, &state.optimizer) else {
            return Err(LearnError::Data("training has not started".into()));
        };
        let (intercept, coefficients) = self.split(optimizer.point());
        let (intercept, coefficients) = scaling.to_schema(&self.schema, intercept, coefficients);
        if !intercept.is_finite() || coefficients.iter().any(|c| !c.is_finite()) {
            return Err(LearnError::Data("the coefficients overflow: scale the features or the target".into()));
        }
        let task = match self.loss {
            Loss::Squared => Task::Regression,
            Loss::Logistic => Task::Binary,
        };
        let loss = optimizer.objective() - self.penalty(scaling, optimizer.point());
        if !loss.is_finite() {
            return Err(overflow());
        }
        let loss = if loss < 0.0 { 0.0 } else { loss };
        let converged = match state.status {
            Status::Converged => true,
            Status::Stalled => optimizer.relative_gradient() <= STALLED_CONVERGED,
            Status::Continue | Status::Exhausted => false,
        };
        let warnings = self.warnings(scaling, optimizer, converged, loss);
        let model = Model::Linear(LinearModel { task, intercept, coefficients });
        let expected = crate::explain::linear::expected(&model, &self.schema, &scaling.mean);
        Ok(FittedLinear { model, iterations: optimizer.iterations(), converged, loss, warnings, expected })
    }
}

impl ElementwisePartial for Glm {
    fn estimate_vector_bytes(&self, state: &State) -> usize {
        let side = self.schema.width() + 1;
        match &state.optimizer {
            None => summed(2 * side),
            Some(optimizer) if optimizer.wants_hessian() => summed(side * (side + 1) / 2),
            Some(_) => summed(side),
        }
    }

    fn select_vectors(partial: &mut Partial) -> Vec<&mut Vec<f64>> {
        match partial {
            Partial::Survey(survey) => survey.select_sparse_sums(),
            Partial::Gradient { sums, .. } => vec![sums],
            Partial::SecondOrder { gradient, hessian, .. } => vec![gradient, hessian],
            Partial::Fault(_) => Vec::new(),
        }
    }
}

impl Glm {
    /// Splits an optimizer point into the intercept (0 if there is none) and the coefficients.
    fn split<'p>(&self, point: &'p [f64]) -> (f64, &'p [f64]) {
        if self.fit_intercept { (point[0], &point[1..]) } else { (0.0, point) }
    }

    /// Returns one value per optimizer coordinate: 0 for the intercept, then the values of `each`.
    fn coordinates(&self, each: impl Iterator<Item = f64>) -> Vec<f64> {
        self.fit_intercept.then_some(0.0).into_iter().chain(each).collect()
    }

    /// Returns the penalty factor of each optimizer coordinate. It returns an iterator because every step needs the
    /// factors, and they can take megabytes.
    fn penalised(&self, scaling: &Scaling) -> impl Iterator<Item = f64> {
        self.fit_intercept.then_some(0.0).into_iter().chain(scaling.penalised.iter().copied())
    }

    fn l1_penalties(&self, scaling: &Scaling) -> Vec<f64> {
        self.coordinates(scaling.penalised.iter().map(|f| self.l1 * f))
    }

    fn l2_penalties(&self, scaling: &Scaling) -> Vec<f64> {
        self.coordinates(scaling.penalised.iter().map(|f| scaling.l2 * f * f))
    }

    fn penalty(&self, scaling: &Scaling, point: &[f64]) -> f64 {
        let (mut absolute, mut squares) = (0.0, 0.0);
        for (x, f) in point.iter().zip(self.penalised(scaling)) {
            absolute += self.l1 * f * x.abs();
            squares += scaling.l2 * f * f * (x * x);
        }
        absolute + 0.5 * squares
    }

    /// Converts an optimizer point to a linear function of the stored columns.
    fn point(&self, scaling: &Scaling, at: &[f64]) -> Point {
        let (intercept, coefficients) = self.split(at);
        Point::of(&self.schema, scaling, intercept, coefficients)
    }

    fn answer(&self, message: &Message, shard: &EncodedShard, range: std::ops::Range<usize>) -> Result<Partial, LearnError> {
        let class_weight = match message {
            Message::Survey => None,
            Message::Gradient(point) | Message::SecondOrder { point, .. } => point.class_weight,
        };
        let (design, rows) = self.rows(shard, range, class_weight)?;
        self.compute(message, &design, rows)
    }

    /// Returns the design matrix and the targets of a range of rows.
    fn rows<'s>(
        &self,
        shard: &'s EncodedShard,
        range: std::ops::Range<usize>,
        class_weight: Option<[f64; 2]>,
    ) -> Result<(Design<'s>, Rows<'s>), LearnError> {
        let design = Design::new(&self.schema, shard, range.clone())?;
        let column = |what: &str, values: &'_ Option<Shared<f64>>| match values {
            Some(v) if v.len() != shard.rows => {
                Err(LearnError::Data(format!("shard {} has {} {what}s for {} rows", shard.index, v.len(), shard.rows)))
            }
            _ => Ok(()),
        };
        column("target", &shard.target)?;
        column("weight", &shard.weight)?;
        column("offset", &shard.offset)?;
        let Some(target) = &shard.target else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        let rows = Rows {
            target: &target[range.clone()],
            weight: shard.weight.as_ref().map(|w| &w[range.clone()]),
            offset: shard.offset.as_ref().map(|o| &o[range.clone()]),
            class_weight,
        };
        Ok((design, rows))
    }

    fn compute(&self, message: &Message, design: &Design<'_>, rows: Rows<'_>) -> Result<Partial, LearnError> {
        let (point, affine) = match message {
            Message::Survey => {
                let classes = if self.loss == Loss::Logistic { 2 } else { 1 };
                let apart = classes == 2 && self.class_weight != ClassWeight::None;
                return Ok(Partial::Survey(kernels::survey(self.level, classes, apart, design, rows)));
            }
            Message::Gradient(point) => (point, None),
            Message::SecondOrder { point, centre, factor } => (point, Some(Affine { shift: centre, scale: factor })),
        };
        let shift = point.shifts(&numeric_slots(&self.schema));
        let lengths = affine.map_or([design.width; 2], |a| [a.shift.len(), a.scale.len()]);
        let (Some(shift), true) = (shift, point.weight.len() == design.width && lengths == [design.width; 2]) else {
            return Err(LearnError::Data(format!("the step input has {} coefficients, but the schema has {}", point.weight.len(), design.width)));
        };
        let linear = Linear { intercept: point.intercept, shift: &shift, weight: &point.weight };
        Ok(match affine {
            None => {
                let g = kernels::gradient(self.level, self.loss, design, linear, rows);
                Partial::Gradient { loss: g.loss, residual: g.residual, sums: g.sums }
            }
            Some(affine) => {
                let s = kernels::second_order(self.level, self.loss, design, linear, affine, rows);
                Partial::SecondOrder { loss: s.loss, gradient: s.gradient, hessian: s.hessian }
            }
        })
    }

    /// Derives the feature scaling from the dataset statistics, and initializes the optimizer.
    fn begin(&self, state: &mut State, survey: &Survey) -> Result<(), LearnError> {
        check(&self.schema, survey)?;
        let choices = Choices {
            fit_intercept: self.fit_intercept,
            standardization: self.standardization,
            class_weight: &self.class_weight,
            l2: self.l2,
        };
        let scaling = Scaling::new(&self.schema, survey, choices)?;
        if scaling.factor.iter().chain(&scaling.centre).any(|x| !x.is_finite()) || !scaling.weight.is_finite() {
            return Err(LearnError::Data("the sum of the features or weights overflows: scale them down".into()));
        }
        let mut start = self.coordinates(std::iter::repeat_n(0.0, scaling.factor.len()));
        if self.fit_intercept {
            start[0] = match self.loss {
                Loss::Squared => scaling.target_mean,
                Loss::Logistic => math::ln(scaling.class_totals[1] / scaling.class_totals[0]),
            };
        }
        let (l1, l2) = (self.l1_penalties(&scaling), self.l2_penalties(&scaling));
        state.optimizer = Some(match self.solver {
            Solver::Newton => Optimizer::Newton(Newton::new(start, l1, l2, self.loss == Loss::Squared, self.stop)),
            Solver::Lbfgs => Optimizer::Lbfgs(Lbfgs::new(start, l1, self.stop)),
        });
        state.scaling = Some(scaling);
        Ok(())
    }

    /// Returns the gradient of the mean loss in optimizer coordinates, given the sums over the stored columns.
    fn slope(&self, scaling: &Scaling, residual: f64, sums: &[f64]) -> Vec<f64> {
        let numeric = numeric_slots(&self.schema);
        let slots = (0..sums.len()).map(|j| {
            let sum = if numeric[j] { sums[j] } else { sums[j] - scaling.centre[j] * residual };
            scaling.factor[j] * sum / scaling.weight
        });
        let mut gradient = self.coordinates(slots);
        if self.fit_intercept {
            gradient[0] = residual / scaling.weight;
        }
        gradient
    }

    /// Returns the gradient and Hessian of the mean loss in optimizer coordinates.
    fn slope_and_bend(&self, scaling: &Scaling, gradient: &[f64], hessian: Vec<f64>) -> (Vec<f64>, Symmetric) {
        let first = usize::from(!self.fit_intercept);
        let mut matrix = Symmetric::new(scaling.factor.len() + 1, hessian);
        if !self.fit_intercept {
            matrix = matrix.without_first();
        }
        matrix.scale(1.0 / scaling.weight);
        (gradient[first..].iter().map(|g| g / scaling.weight).collect(), matrix)
    }

    fn tell_gradient(&self, state: &mut State, loss: f64, residual: f64, sums: &[f64]) -> Result<(), LearnError> {
        let (scaling, optimizer) = begun(state)?;
        let mut gradient = self.slope(scaling, residual, sums);
        let value = self.penalise(scaling, optimizer.ask(), loss / scaling.weight, &mut gradient);
        let status = optimizer.tell(value, &gradient, None)?;
        // Switch to Newton's method if L-BFGS has stalled or is converging slowly.
        if let (Some(patience), Optimizer::Lbfgs(slow)) = (self.patience, &*optimizer)
            && status != Status::Converged
            && (status != Status::Continue || slow.iterations() >= patience)
        {
            let (l1, l2) = (self.l1_penalties(scaling), self.l2_penalties(scaling));
            let newton = Newton::new(slow.point().to_vec(), l1, l2, self.loss == Loss::Squared, self.stop);
            *optimizer = Optimizer::Newton(newton.after(slow.iterations(), slow.reference()));
            return Ok(());
        }
        state.status = status;
        Ok(())
    }

    fn tell_hessian(&self, state: &mut State, loss: f64, gradient: &[f64], hessian: Vec<f64>) -> Result<(), LearnError> {
        let (scaling, _) = begun(state)?;
        let (mean, (gradient, matrix)) = (loss / scaling.weight, self.slope_and_bend(scaling, gradient, hessian));
        self.tell_means(state, mean, gradient, matrix)
    }

    /// Passes the unpenalized mean loss, gradient and Hessian to the optimizer, after adding the L2 penalty.
    fn tell_means(&self, state: &mut State, loss: f64, mut gradient: Vec<f64>, mut matrix: Symmetric) -> Result<(), LearnError> {
        let (scaling, optimizer) = begun(state)?;
        for (j, l2) in self.l2_penalties(scaling).into_iter().enumerate() {
            matrix.add_diagonal(j, l2);
        }
        let value = self.penalise(scaling, optimizer.ask(), loss, &mut gradient);
        state.status = optimizer.tell(value, &gradient, Some(matrix))?;
        Ok(())
    }

    /// Adds the L2 penalty to a gradient, and returns the penalized loss.
    fn penalise(&self, scaling: &Scaling, at: &[f64], loss: f64, gradient: &mut [f64]) -> f64 {
        let mut squares = 0.0;
        for ((g, x), f) in gradient.iter_mut().zip(at).zip(self.penalised(scaling)) {
            let l2 = scaling.l2 * f * f;
            *g += l2 * x;
            squares += l2 * (x * x);
        }
        loss + 0.5 * squares
    }

    fn warnings(&self, scaling: &Scaling, optimizer: &Optimizer, converged: bool, loss: f64) -> Vec<String> {
        let names = self.schema.dense_slots();
        let mut out = Vec::new();
        let still = names.iter().filter(|(j, _)| scaling.factor[*j] == 0.0);
        if let Some(list) = listed(still.map(|(_, name)| name.as_str())) {
            out.push(format!("these features are constant in the training rows and get a coefficient of 0: {list}"));
        }
        if let Optimizer::Newton(newton) = optimizer {
            let (_, dependent) = newton.dependent().split_at(usize::from(self.fit_intercept));
            let told = names.iter().filter(|(j, _)| dependent[*j] && scaling.factor[*j] != 0.0);
            if let Some(list) = listed(told.map(|(_, name)| name.as_str())) {
                out.push(format!("these features are collinear with earlier features and get a coefficient of 0: {list}"));
            }
        }
        let gradient = optimizer.relative_gradient();
        if self.loss == Loss::Logistic && self.l1 == 0.0 && scaling.l2 == 0.0 && loss < SEPARATED {
            out.push("the classes are perfectly separated, so the coefficients grow without bound; set `l2` above 0".into());
        } else if !converged {
            let steps = optimizer.iterations();
            let solver = match (optimizer, self.loss) {
                (Optimizer::Lbfgs(_), _) if is_too_wide(self.schema.width()) => "",
                (Optimizer::Lbfgs(_), Loss::Squared) => "set `solver: gram`, or ",
                (Optimizer::Lbfgs(_), Loss::Logistic) => "set `solver: newton`, or ",
                (Optimizer::Newton(_), _) => "",
            };
            out.push(format!(
                "the solver did not converge after {steps} iterations (relative gradient norm {gradient:e}); {solver}increase `max_iterations` or `l2`"
            ));
        }
        out
    }
}

/// Returns the size in bytes of `sums` floats, or 0 if it is negligible.
pub(super) fn summed(sums: usize) -> usize {
    if sums < FEW { 0 } else { sums * size_of::<f64>() }
}

fn overflow() -> LearnError {
    LearnError::Data("the loss overflows: scale the features or the target, for example with a larger unit or a logarithm".into())
}

fn begun(state: &mut State) -> Result<(&Scaling, &mut Optimizer), LearnError> {
    match (&state.scaling, &mut state.optimizer) {
        (Some(scaling), Some(optimizer)) => Ok((scaling, optimizer)),
        _ => Err(LearnError::Data("received a gradient before the dataset statistics".into())),
    }
}

/// Returns the L2 penalty, Σ l2_j · x_j² / 2.
pub(super) fn half_squares(x: &[f64], l2: &[f64]) -> f64 {
    let mut sum = 0.0;
    for (x, l) in x.iter().zip(l2) {
        sum += l * (x * x);
    }
    0.5 * sum
}

/// Formats names as `a, b and 7 more`, or returns `None` if there are none.
pub(super) fn listed<'n>(names: impl Iterator<Item = &'n str>) -> Option<String> {
    let names: Vec<&str> = names.collect();
    let more = names.len().saturating_sub(NAMED);
    let list = names[..names.len() - more].join(", ");
    match (names.is_empty(), more) {
        (true, _) => None,
        (false, 0) => Some(list),
        (false, more) => Some(format!("{list} and {more} more")),
    }
}
