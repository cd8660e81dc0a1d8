//! M-estimators: linear models that minimize the mean of a per-row loss, with an elastic net.
//!
//! A loss may have a scale parameter, which is estimated together with the coefficients. A loss with a kink, such as the
//! hinge, is minimized by an interior-point method: a logarithmic barrier smooths the kink, Newton's method solves each
//! smoothed problem, and the solutions are extrapolated along the central path as the smoothing goes to 0. The slack
//! variables are eliminated in closed form, so workers keep no state per row.
//!
//! On a large table, a classifier solves the first stages on a sample: the first rows of each shard. The later stages use
//! all rows, so the optimum is the same. If the sample misleads, as it does with rare features, the path starts again.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::kernels::weighted_gram::weighted_gram;
use sheaf_learn_core::kernels::{AffineTransform, DesignMatrix, DesignStatistics, LinearPredictor};
use sheaf_learn_core::scaling::{ClassWeight, FeatureScaling, ScalingOptions, numeric_feature_mask};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_statistics::value_grid::ValueGrid;
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::ParameterReader;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::linalg::{CholeskyFactorization, SymmetricMatrix};
use sheaf_numeric::math::{exp, ln, logistic};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::glm::family::sum_pairwise;
use super::glm::family_learner::sum_products;
use super::glm::{is_too_wide, too_wide_error};
use super::linear_messages::LinearFunction;
use super::linear_objective::standardize_gradient;
use super::linear_regression::parse_stopping_criteria;
use crate::explain::linear::expected_contributions;
use crate::model::{FitResult, LinearModel, Model};
use crate::optimizer::penalized::PenalizedOptimizer;
use crate::optimizer::ranges::update_ranges;
use crate::optimizer::{OptimizerStatus, StoppingCriteria};
use crate::summation::{NoPrelude, SumAlgorithm, SumRunner, TrainingRows, check_finite};

/// The `solver` parameter.
#[rustfmt::skip]
pub(super) const SOLVER: ParameterSpec = define_parameter("solver", ParameterRange::OneOf(&["auto", "newton", "lbfgs"]), Fixed("auto"), "optimization algorithm; `auto` uses `newton` for up to 256 columns, or for more if there are few rows; `lbfgs` slightly smooths a hinge or pinball loss");

/// The first smoothing, and the factor between two stages of the central path.
const FIRST_SMOOTHING: f64 = 0.1;
const SMOOTHING_RATIO: f64 = 0.2;
/// The smoothing at which L-BFGS stops, the one from which Newton's method may stop at any tolerance,
/// and the one at which it must.
const LBFGS_SMOOTHING: f64 = 1e-3;
const SMALL_SMOOTHING: f64 = 1e-6;
const MIN_SMOOTHING: f64 = 1e-14;

/// The number of rows for each row of the sample.
const SAMPLE_RATIO: usize = 16;
/// The minimum size of the sample, in rows per coefficient.
const MIN_SAMPLE_ROWS: usize = 512;
/// The stages with at least this smoothing use the sample.
const MIN_SAMPLE_SMOOTHING: f64 = 0.01;
/// The number of passes after which the sample is given up. It has no optimum if it lacks a class.
const MAX_SAMPLE_PASSES: u32 = 32;

/// A row's loss and its derivatives by the margin and by the logarithm of the scale.
#[derive(Clone, Copy, Default)]
pub(super) struct LossTerms {
    pub loss: f64,
    pub gradient: f64,
    pub curvature: f64,
    pub scale_gradient: f64,
    pub scale_curvature: f64,
    pub mixed_curvature: f64,
}

/// Returns the terms of |r| / 2 + slope · r, with the barrier smoothing `mu`. `sign` is the derivative of r by the margin.
#[inline(always)]
pub(super) fn smooth_kink(r: f64, slope: f64, sign: f64, mu: f64) -> LossTerms {
    let root = (mu * mu + r * r).sqrt();
    let slack = mu + root;
    LossTerms {
        loss: 0.5 * (slack - mu * ln(slack)) + slope * r,
        gradient: sign * (0.5 * r / slack + slope),
        curvature: 0.5 * mu / (slack * root),
        ..LossTerms::default()
    }
}

/// The role of the third argument of [`RowLoss::evaluate`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LossShape {
    /// It does not change the shape.
    Smooth,
    /// It is the smoothing of the kink.
    Kinked,
    /// It is the scale.
    Scaled,
}

/// The loss of an M-estimator. A regression loss must be proportional to the unit of the target.
pub(super) trait RowLoss: Send + Sync + 'static {
    const TASK: PredictionTask;

    fn shape(&self) -> LossShape;

    fn evaluate(&self, margin: f64, target: f64, parameter: f64) -> LossTerms;

    /// Returns a target on the scale of the margin, or `None` if it is invalid.
    fn transform_target(&self, target: f64) -> Option<f64> {
        Some(target)
    }

    /// Checks the number of invalid targets, and the number of targets with a positive sign.
    fn check_targets(&self, _invalid: f64, _positive: f64) -> Result<(), LearnError> {
        Ok(())
    }

    /// Creates the model. `variances` are those of the intercept, the coefficients of the stored columns and the log scale.
    fn create_model(&self, linear: LinearModel, _scale: f64, _variances: impl FnOnce() -> Vec<f64>) -> Model {
        Model::Linear(linear)
    }
}

/// The log loss of Platt's method, with a smoothed target for each class. Its derivatives are by the slope.
struct CalibrationLoss([f64; 2]);

impl RowLoss for CalibrationLoss {
    const TASK: PredictionTask = PredictionTask::Binary;

    #[inline(always)]
    fn shape(&self) -> LossShape {
        LossShape::Smooth
    }

    #[inline(always)]
    fn evaluate(&self, margin: f64, target: f64, slope: f64) -> LossTerms {
        let [negative, positive] = self.0;
        let smoothed = if target == 1.0 { positive } else { negative };
        let logit = slope * margin;
        let terms = logistic(logit);
        LossTerms {
            loss: terms.softplus - smoothed * logit,
            gradient: (terms.sigmoid - smoothed) * margin,
            curvature: terms.derivative * margin * margin,
            ..LossTerms::default()
        }
    }
}

/// The learner for a loss.
pub(super) struct MEstimator<L> {
    loss: L,
    l1: f64,
    l2: Option<f64>,
    fit_intercept: bool,
    standardization: Option<bool>,
    class_weight: ClassWeight,
    is_newton: Option<bool>,
    stopping: StoppingCriteria,
    simd: SimdLevel,
    schema: EncodedSchema,
}

#[derive(Serialize, Deserialize)]
pub(super) struct EstimatorState {
    scaling: FeatureScaling,
    rows: f64,
    /// The optimizer works on margins and targets from which `origin` is subtracted, divided by `unit`.
    origin: f64,
    unit: f64,
    /// Its coordinates are the intercept, the standardized coefficients and the log scale. Unused ones stay at 0.
    optimizer: Option<PenalizedOptimizer>,
    smoothing: f64,
    /// The solution for the previous smoothing, and the estimate of the final solution.
    previous: Vec<f64>,
    solution: Vec<f64>,
    converged: bool,
    /// For a classifier, the fit of the slope that converts margins to log-odds.
    calibration: Option<PenalizedOptimizer>,
    sampling: Option<SamplingPhase>,
}

/// The progress of a start from a sample.
#[derive(Serialize, Deserialize)]
enum SamplingPhase {
    /// The sample has been read this many times.
    Sample(u32),
    /// The first stage on all rows is running. The sample predicts that it moves the solution by this step.
    Trial(Vec<f64>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum EstimatorStep {
    /// Summarizes the transformed targets around this value.
    Targets(f64),
    /// Evaluates the loss. The Hessian is computed if there are centers and factors for it.
    Loss {
        function: LinearFunction,
        origin: f64,
        unit: f64,
        parameter: f64,
        standardization: Option<(Vec<f64>, Vec<f64>)>,
        is_sampled: bool,
    },
    /// Evaluates the log loss of the margins times a slope, with this smoothed target for each class.
    Calibration(LinearFunction, f64, [f64; 2]),
}

/// Returns the margins of the rows without their offsets, and the shift of each feature.
pub(super) fn compute_margins<'f>(
    simd: SimdLevel,
    schema: &EncodedSchema,
    function: &'f LinearFunction,
    design: &DesignMatrix<'_>,
) -> (Vec<f64>, &'f [f64]) {
    let shift = function.expand_shifts(schema).expect("the function was made for this schema");
    let mut margins = vec![0.0; design.rows];
    sheaf_learn_core::kernels::margins(
        simd,
        design,
        LinearPredictor { intercept: function.intercept, shift, weight: &function.weight },
        None,
        &mut margins,
    );
    (margins, shift)
}

/// Returns the warning about features whose coefficients are fixed at 0. `dependent` may be empty.
pub(super) fn warn_about_features(schema: &EncodedSchema, scaling: &FeatureScaling, dependent: &[bool]) -> Option<String> {
    let names = schema.dense_feature_names();
    let unused = names.iter().filter(|(j, _)| scaling.factor[*j] == 0.0 || dependent.get(*j) == Some(&true));
    let list = super::glm::format_name_list(unused.map(|(_, name)| name.as_str()))?;
    Some(format!("these features are constant or collinear with earlier features, and get a coefficient of 0: {list}"))
}

fn subtract(left: &[f64], right: &[f64]) -> Vec<f64> {
    left.iter().zip(right).map(|(a, b)| a - b).collect()
}

/// Replaces each margin with the weighted gradient, and fills in the weighted losses and curvatures.
struct LossKernel<'a, L> {
    loss: &'a L,
    parameter: f64,
    targets: &'a [f64],
    weights: &'a [f64],
    margins: &'a mut [f64],
    losses: &'a mut [f64],
    curvatures: &'a mut [f64],
}

impl<L: RowLoss> SimdKernel for LossKernel<'_, L> {
    /// For a loss with a scale, its two derivatives and each row's mixed curvature.
    type Output = ([f64; 2], Vec<f64>);

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        let (mut scale_sums, mut mixed, has_scale) = ([0.0; 2], Vec::new(), self.loss.shape() == LossShape::Scaled);
        let outputs = self.margins.iter_mut().zip(self.losses).zip(self.curvatures);
        for (((margin, loss), curvature), (target, weight)) in outputs.zip(self.targets.iter().zip(self.weights)) {
            let terms = self.loss.evaluate(*margin, *target, self.parameter);
            let weigh = |term: f64| if *weight > 0.0 { weight * term } else { 0.0 };
            (*margin, *loss, *curvature) = (weigh(terms.gradient), weigh(terms.loss), weigh(terms.curvature));
            if has_scale {
                scale_sums[0] += weigh(terms.scale_gradient);
                scale_sums[1] += weigh(terms.scale_curvature);
                mixed.push(weigh(terms.mixed_curvature));
            }
        }
        (scale_sums, mixed)
    }
}

impl<L: RowLoss> MEstimator<L> {
    /// Reads the parameters that all M-estimators share.
    pub fn create(
        loss: L,
        params: &ParameterReader<'_>,
        schema: &EncodedSchema,
        simd: SimdLevel,
    ) -> Result<SumRunner<Self>, LearnError> {
        let is_newton = params.choice("solver", &[("auto", None), ("newton", Some(true)), ("lbfgs", Some(false))])?;
        if is_newton == Some(true) && is_too_wide(schema.width()) {
            return Err(too_wide_error("newton", schema.width()));
        }
        let estimator = Self {
            loss,
            l1: params.number("l1")?,
            l2: params.optional_number("l2")?,
            fit_intercept: params.flag("fit_intercept")?,
            standardization: params.optional_flag("standardization")?,
            class_weight: super::logistic_regression::parse_class_weight(params, &schema.classes)?,
            is_newton,
            stopping: parse_stopping_criteria(params, schema)?,
            simd,
            schema: schema.clone(),
        };
        Ok(SumRunner(estimator, simd))
    }

    fn to_function(&self, state: &EstimatorState, point: &[f64]) -> LinearFunction {
        LinearFunction::from_standardized(&self.schema, &state.scaling, point[0], &point[1..point.len() - 1])
    }

    /// The origin around which the targets are summarized, so that their variance does not cancel.
    fn choose_origin(&self, scaling: &FeatureScaling) -> f64 {
        if L::TASK == PredictionTask::Regression && self.fit_intercept { scaling.target_mean } else { 0.0 }
    }

    fn start_optimizer(&self, state: &mut EstimatorState, sums: &[f64]) -> Result<(), LearnError> {
        self.loss.check_targets(sums[0], sums[1])?;
        check_finite(sums)?;
        let (width, weight) = (self.schema.width(), state.scaling.weight);
        let mean = if self.fit_intercept { sums[2] / weight } else { 0.0 };
        let deviation = Some((sums[3] / weight - mean * mean).sqrt()).filter(|deviation| *deviation > 1e-150).unwrap_or(1.0);
        let mut start = vec![0.0; width + 2];
        match L::TASK {
            PredictionTask::Regression => state.unit = deviation,
            PredictionTask::Survival => (start[0], start[width + 1]) = (mean, ln(deviation.max(0.1))),
            _ => {}
        }
        let is_cheap = self.schema.count_inputs() <= 256 || (state.rows + width as f64) * (width * width) as f64 <= 1e9;
        let is_newton = self.is_newton.unwrap_or(is_cheap && !is_too_wide(width));
        let is_hinge = L::TASK == PredictionTask::Binary && self.loss.shape() == LossShape::Kinked;
        let is_large = state.rows >= (SAMPLE_RATIO * MIN_SAMPLE_ROWS * (width + 1)) as f64;
        state.sampling = (is_newton && is_hinge && is_large).then_some(SamplingPhase::Sample(0));
        self.reset_optimizer(state, start, is_newton);
        Ok(())
    }

    fn reset_optimizer(&self, state: &mut EstimatorState, start: Vec<f64>, is_newton: bool) {
        let factors = || [0.0].into_iter().chain(state.scaling.penalty_factor.iter().copied()).chain([0.0]);
        let penalties =
            (factors().map(|f| self.l1 * f).collect(), factors().map(|f| state.scaling.l2 * state.unit * f * f).collect());
        state.optimizer = Some(PenalizedOptimizer::new(start, penalties, is_newton, self.stage_criteria(is_newton, 0)));
    }

    /// Like [`Self::advance_path`], but also moves from the sample to all rows. `is_rejected` is whether the last step failed.
    fn advance(&self, state: &mut EstimatorState, is_rejected: bool) -> bool {
        match state.sampling {
            Some(SamplingPhase::Sample(passes)) => {
                state.sampling = Some(SamplingPhase::Sample(passes + 1));
                if self.advance_path(state) || passes >= MAX_SAMPLE_PASSES {
                    self.discard_sample(state);
                } else if let Some(optimizer) = &state.optimizer
                    && state.smoothing < MIN_SAMPLE_SMOOTHING
                {
                    let start = optimizer.ask().to_vec();
                    state.sampling = Some(SamplingPhase::Trial(subtract(&start, &state.previous)));
                    self.reset_optimizer(state, start, /* is_newton */ true);
                }
            }
            // Far from the path, a small smoothing needs more steps than all earlier stages together.
            Some(SamplingPhase::Trial(_)) if is_rejected => self.discard_sample(state),
            _ => return self.advance_path(state),
        }
        false
    }

    /// Returns to the start of the central path, on all rows.
    fn discard_sample(&self, state: &mut EstimatorState) {
        state.sampling = None;
        state.smoothing = FIRST_SMOOTHING;
        state.previous.clear();
        state.solution.clear();
        self.reset_optimizer(state, vec![0.0; self.schema.width() + 2], /* is_newton */ true);
    }

    fn stage_criteria(&self, is_newton: bool, iterations: u32) -> StoppingCriteria {
        let tolerance = match (self.loss.shape(), is_newton) {
            // The Newton decrement ends the stage instead.
            (LossShape::Kinked, true) => 0.0,
            (LossShape::Kinked, false) => self.stopping.tolerance.max(1e-4),
            _ => self.stopping.tolerance,
        };
        StoppingCriteria { max_iterations: self.stopping.max_iterations.saturating_sub(iterations).max(1), tolerance }
    }

    /// Returns the gradient and, if the sums include it, the Hessian of the mean loss in the optimizer's coordinates.
    fn read_derivatives(&self, scaling: &FeatureScaling, mut sums: Vec<f64>) -> (Vec<f64>, Option<SymmetricMatrix>) {
        update_ranges(&mut sums, |_, sums| sums.iter_mut().for_each(|sum| *sum /= scaling.weight));
        let (size, is_numeric) = (self.schema.width() + 1, numeric_feature_mask(&self.schema));
        let read = |sums: &[f64], scale_derivative: f64| {
            let mut derivatives = vec![0.0; size + 1];
            derivatives[0] = if self.fit_intercept { sums[0] } else { 0.0 };
            standardize_gradient(&is_numeric, scaling, (sums[0], &sums[1..size]), 1.0, &mut derivatives[1..size]);
            derivatives[size] = scale_derivative;
            derivatives
        };
        let gradient = read(&sums[3..], sums[1]);
        let Some((gram, mixed)) = sums[3 + size..].split_at_checked(size * (size + 1) / 2) else { return (gradient, None) };
        let mut hessian = SymmetricMatrix::new(size + 1, vec![0.0; (size + 1) * (size + 2) / 2]);
        let pairs = (0..size).flat_map(|i| (i..size).map(move |j| (i, j)));
        pairs.zip(gram).filter(|((i, _), _)| *i > 0 || self.fit_intercept).for_each(|((i, j), sum)| hessian.set(i, j, *sum));
        if !mixed.is_empty() {
            // Far from the optimum, the loss need not be convex in the log scale. Then step in it separately.
            let scale_curvature = sums[2].abs().max(sums[1].abs());
            hessian.set(size, size, scale_curvature);
            let mut joint = hessian.clone();
            read(mixed, scale_curvature).into_iter().enumerate().for_each(|(i, sum)| joint.set(i, size, sum));
            if !CholeskyFactorization::new(joint.clone(), |j| if j == size { 0.01 } else { 1e-11 }).dependent[size] {
                hessian = joint;
            }
        }
        (gradient, Some(hessian))
    }

    /// Moves along the central path if the current stage is solved. Returns whether the coefficients are final.
    fn advance_path(&self, state: &mut EstimatorState) -> bool {
        let Some(optimizer) = &mut state.optimizer else { return false };
        let is_running = optimizer.status == OptimizerStatus::Continue;
        let is_exhausted = optimizer.iterations() >= self.stopping.max_iterations;
        if self.loss.shape() != LossShape::Kinked || is_exhausted {
            (state.solution, state.converged) = (optimizer.point().to_vec(), optimizer.has_converged());
            return !is_running || is_exhausted;
        }
        // A point is near the path if it misses it by much less than the smoothing. For a small smoothing, that is a
        // bound on the Newton decrement of the self-concordant barrier problem.
        let bound = 0.02 * state.smoothing * (1.0 / state.rows).max(state.smoothing * 0.1);
        let is_newton = optimizer.newton().is_some();
        if is_running && optimizer.newton().is_none_or(|newton| newton.expected_decrease() > bound) {
            return false;
        }
        let point = if is_running { optimizer.ask() } else { optimizer.point() }.to_vec();
        if let Some(SamplingPhase::Trial(step)) = &state.sampling {
            // The sampling error of the previous solution must not be extrapolated.
            state.previous = subtract(&point, step);
            state.sampling = None;
        }
        let previous = std::mem::replace(&mut state.previous, point.clone());
        let extrapolate = |factor: f64| -> Vec<f64> {
            // A coefficient that the L1 penalty has set to 0 stays there.
            let step =
                |j: usize, x: f64| previous.get(j).filter(|_| x != 0.0 && is_newton).map_or(0.0, |before| factor * (x - before));
            point.iter().enumerate().map(|(j, x)| x + step(j, *x)).collect()
        };
        let estimate = extrapolate(SMOOTHING_RATIO / (1.0 - SMOOTHING_RATIO));
        let change = estimate.iter().zip(&state.solution).map(|(a, b)| (a - b).abs()).fold(0.0, f64::max);
        let size = estimate[1..].iter().map(|x| x.abs()).fold(1e-4, f64::max);
        let precision = 10.0 * self.stopping.tolerance;
        let has_settled =
            state.smoothing <= precision.clamp(SMALL_SMOOTHING, LBFGS_SMOOTHING) * size.min(1.0) && change <= precision * size;
        state.solution = estimate;
        // Outliers inflate the unit of a regression, so there the smoothing is compared with the coefficients.
        let margin_size = if L::TASK == PredictionTask::Binary { 1.0 } else { size.min(1.0) };
        state.converged = has_settled || state.smoothing <= if is_newton { MIN_SMOOTHING } else { LBFGS_SMOOTHING * margin_size };
        if !state.converged {
            state.smoothing *= SMOOTHING_RATIO;
            optimizer.restart(extrapolate(SMOOTHING_RATIO), self.stage_criteria(is_newton, optimizer.iterations()));
        }
        state.converged
    }
}

impl<L: RowLoss> SumAlgorithm for MEstimator<L> {
    type State = EstimatorState;
    type Input = EstimatorStep;
    type Cache = ();
    type Prelude = NoPrelude;

    fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    fn task(&self) -> PredictionTask {
        L::TASK
    }

    fn start(&self, statistics: &DesignStatistics, _: Option<ValueGrid>) -> Result<EstimatorState, LearnError> {
        let weight: f64 = statistics.classes.iter().map(|class| class.weight).sum();
        // Without a penalty, separable classes have no unique maximum margin.
        let l2 = self.l2.or((L::TASK == PredictionTask::Binary).then_some(1.0 / weight));
        let options = ScalingOptions {
            fit_intercept: self.fit_intercept,
            standardization: self.standardization,
            class_weight: &self.class_weight,
            l2,
        };
        let mut scaling = FeatureScaling::new(&self.schema, statistics, options)?;
        if self.l2.is_none() && l2.is_some() {
            // The loss is a mean over the class-weighted rows.
            scaling.l2 = 1.0 / scaling.weight;
        }
        Ok(EstimatorState {
            origin: self.choose_origin(&scaling),
            scaling,
            rows: statistics.rows as f64,
            unit: 1.0,
            optimizer: None,
            smoothing: FIRST_SMOOTHING,
            previous: Vec::new(),
            solution: Vec::new(),
            converged: false,
            calibration: None,
            sampling: None,
        })
    }

    fn input(&self, state: &EstimatorState) -> EstimatorStep {
        let (Some(optimizer), scaling) = (&state.optimizer, &state.scaling) else { return EstimatorStep::Targets(state.origin) };
        if let Some(calibration) = &state.calibration {
            // Platt's smoothed targets keep the slope finite for separable classes.
            let [negative, positive] = [0, 1].map(|class| scaling.class_totals[class] * (state.rows / scaling.weight).max(1.0));
            let targets = [1.0 / (negative + 2.0), (positive + 1.0) / (positive + 2.0)];
            return EstimatorStep::Calibration(self.to_function(state, &state.solution), calibration.ask()[0], targets);
        }
        let point = optimizer.ask();
        EstimatorStep::Loss {
            function: self.to_function(state, point),
            origin: state.origin,
            unit: state.unit,
            parameter: if self.loss.shape() == LossShape::Scaled { exp(point[point.len() - 1]) } else { state.smoothing },
            standardization: optimizer.newton().map(|_| (scaling.center.clone(), scaling.factor.clone())),
            is_sampled: matches!(state.sampling, Some(SamplingPhase::Sample(_))),
        }
    }

    fn count_sums(&self, state: &EstimatorState) -> usize {
        let size = self.schema.width() + 4;
        if state.optimizer.as_ref().is_some_and(|optimizer| optimizer.newton().is_some()) { size * size / 2 } else { size }
    }

    fn sum(&self, step: &EstimatorStep, rows: &TrainingRows<'_>, (): &()) -> Vec<f64> {
        let shard_rows = rows.design.rows;
        let is_sampled = matches!(step, EstimatorStep::Loss { is_sampled: true, .. });
        let rows = &rows.head(if is_sampled { shard_rows.div_ceil(SAMPLE_RATIO) } else { shard_rows });
        let (count, targets) = (rows.design.rows, rows.roles.target);
        let offset = |row: usize| rows.roles.offset.map_or(0.0, |offsets| offsets[row]);
        let weigh = |function: &LinearFunction| -> Vec<f64> {
            let factors = function.class_weight.unwrap_or([1.0; 2]).map(|factor| factor * (shard_rows as f64 / count as f64));
            (0..count).map(|row| rows.weight(row) * factors[usize::from(targets[row] == 1.0)]).collect()
        };
        let mut sums = vec![0.0; 4];
        match step {
            EstimatorStep::Targets(origin) => {
                for row in (0..count).filter(|row| rows.weight(*row) > 0.0) {
                    match self.loss.transform_target(targets[row]).map(|y| y - offset(row) - origin) {
                        Some(y) => {
                            add_scaled(&mut sums[1..], rows.weight(row), &[f64::from(targets[row].is_sign_positive()), y, y * y])
                        }
                        None => sums[0] += 1.0,
                    }
                }
            }
            EstimatorStep::Calibration(function, slope, smoothed) => {
                let (mut margins, _) = compute_margins(self.simd, &self.schema, function, &rows.design);
                add_scaled(&mut margins, 1.0, rows.roles.offset.unwrap_or_default());
                let mut losses = vec![0.0; count];
                let mut curvatures = vec![0.0; count];
                self.simd.run(LossKernel {
                    loss: &CalibrationLoss(*smoothed),
                    parameter: *slope,
                    targets,
                    weights: &weigh(function),
                    margins: &mut margins,
                    losses: &mut losses,
                    curvatures: &mut curvatures,
                });
                sums = [losses, margins, curvatures].map(|terms| sum_pairwise(&terms)).to_vec();
            }
            EstimatorStep::Loss { function, origin, unit, parameter, standardization, .. } => {
                let (mut margins, shift) = compute_margins(self.simd, &self.schema, function, &rows.design);
                add_scaled(&mut margins, 1.0 / unit, rows.roles.offset.unwrap_or_default());
                let targets: Vec<f64> = targets.iter().map(|y| (y - origin) / unit).collect();
                let (mut losses, mut curvatures) = (vec![0.0; count], vec![0.0; count]);
                let (scale_sums, mixed) = self.simd.run(LossKernel {
                    loss: &self.loss,
                    parameter: *parameter,
                    targets: &targets,
                    weights: &weigh(function),
                    margins: &mut margins,
                    losses: &mut losses,
                    curvatures: &mut curvatures,
                });
                let multiply = |values: &[f64]| {
                    let (total, products) = sum_products(self.simd, &rows.design, shift, values);
                    [total].into_iter().chain(products)
                };
                sums = [sum_pairwise(&losses)].into_iter().chain(scale_sums).chain(multiply(&margins)).collect();
                if let Some((shift, scale)) = standardization {
                    sums.extend(weighted_gram(self.simd, &rows.design, AffineTransform { shift, scale }, &curvatures));
                    sums.extend((!mixed.is_empty()).then(|| multiply(&mixed)).into_iter().flatten());
                }
            }
        }
        sums
    }

    fn update(&self, state: &mut EstimatorState, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        let weight = state.scaling.weight;
        let is_done = match (&mut state.optimizer, &mut state.calibration) {
            (None, _) => self.start_optimizer(state, &sums).map(|()| false)?,
            (_, Some(calibration)) => {
                calibration.tell(
                    sums[0] / weight,
                    vec![sums[1] / weight],
                    Some(SymmetricMatrix::new(1, vec![sums[2] / weight])),
                )?;
                calibration.status != OptimizerStatus::Continue
            }
            (Some(optimizer), None) => {
                let (loss, (gradient, hessian)) = (sums[0] / weight, self.read_derivatives(&state.scaling, sums));
                let trial = state.sampling.is_some().then(|| optimizer.ask().to_vec());
                optimizer.tell(loss, gradient, hessian)?;
                let is_rejected = trial.is_some_and(|trial| trial != optimizer.point());
                let is_final = self.advance(state, is_rejected);
                let stopping = StoppingCriteria { max_iterations: 30, tolerance: 1e-7 };
                state.calibration = (is_final && L::TASK == PredictionTask::Binary)
                    .then(|| PenalizedOptimizer::new(vec![0.0], (vec![0.0], vec![0.0]), true, stopping));
                is_final && state.calibration.is_none()
            }
        };
        Ok(if is_done { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn loss(&self, state: &EstimatorState) -> Option<f64> {
        Some(state.optimizer.as_ref()?.loss * state.unit)
    }

    fn finish(&self, state: EstimatorState) -> Result<FitResult, LearnError> {
        let (Some(optimizer), [intercept, coefficients @ .., log_scale]) = (&state.optimizer, &state.solution[..]) else {
            return Err(LearnError::Data("training has not finished".into()));
        };
        let (scaling, size) = (&state.scaling, state.solution.len());
        let coefficients: Vec<f64> = coefficients.iter().map(|b| b * state.unit).collect();
        let (intercept, coefficients) =
            scaling.to_schema_scale(&self.schema, state.origin + intercept * state.unit, &coefficients);
        check_finite(coefficients.iter().chain(&[intercept, exp(*log_scale)]))?;
        // The slope must be positive, so that the sign of the margin decides the class.
        let link = state.calibration.map(|fit| LinkFunction::ScaledLogistic(fit.point()[0].max(1e-3)));
        // Along the central path, a coordinate can also become dependent because the optimum is not unique.
        let dependent = optimizer.newton().map_or(&[][..], |newton| &newton.dependent()[1..]);
        let dependent: Vec<bool> =
            dependent.iter().zip(&coefficients).map(|(is_dependent, b)| *is_dependent && *b == 0.0).collect();
        let mut warnings = Vec::from_iter(warn_about_features(&self.schema, scaling, &dependent));
        let iterations = optimizer.iterations();
        warnings
            .extend((!state.converged).then(|| {
                format!("the solver did not converge after {iterations} iterations; increase `max_iterations` or `l2`")
            }));
        if L::TASK == PredictionTask::Survival && state.converged && optimizer.is_diverging() {
            warnings.push("a coefficient may be infinite, because a feature separates the events; increase `l2`".into());
        }
        let combine = |term: usize| {
            let mut vector = vec![0.0; size];
            vector[term] = term.checked_sub(1).and_then(|j| scaling.factor.get(j)).copied().unwrap_or(1.0);
            (0..size - 2).filter(|_| term == 0).for_each(|j| vector[j + 1] = -scaling.center[j] * scaling.factor[j]);
            vector
        };
        let linear = LinearModel { task: L::TASK, link, intercept, coefficients };
        let model = self
            .loss
            .create_model(linear, exp(*log_scale), || optimizer.compute_variances(scaling.weight, (0..size).map(combine)));
        let mean_contributions = expected_contributions(&model, &self.schema, &scaling.mean);
        Ok(FitResult { converged: state.converged, warnings, mean_contributions, ..FitResult::new(model, iterations) })
    }
}
