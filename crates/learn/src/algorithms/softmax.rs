//! Multinomial (softmax) logistic regression with L1 and L2 regularization, fitted with L-BFGS.
//!
//! Each class has a linear function f, and the loss is −ln(e^f_y / Σ e^f). The statistics pass and the scaling are the
//! same as in the binary case ([`super::glm`]), except that standardization ignores class weights. On large datasets, a
//! warm-up phase on a sample of the rows first gets close to the optimum. The Hessian estimated there preconditions the
//! remaining iterations.
//!
//! A *coordinate* is one entry of the optimizer's point, which holds the intercept and the coefficients of each class
//! in turn. The optimizer has an ask/tell interface: `ask` returns the point to evaluate, and `tell` passes in the
//! result.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::kernels::{self, AffineTransform, DesignMatrix, DesignStatistics, LinearPredictor, RowTargets};
use sheaf_learn_core::program::elementwise::ElementwisePartial;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::scaling::{
    ClassWeight, FeatureScaling, ScalingOptions, check_training_data, class_index, class_weight_factors, numeric_feature_mask,
};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_numeric::linalg::SymmetricMatrix;
use sheaf_numeric::math;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use super::glm::{estimate_sum_bytes, format_name_list, is_narrow};
use super::linear_messages::LinearFunction;
use super::linear_objective::{ElasticNet, standardize_gradient};
use super::softmax_hessian::{self, ClassTargets, compute_hessian_sums};
use crate::model::{FitResult, Model, SoftmaxModel};
use crate::optimizer::{LbfgsOptimizer, OptimizerStatus, StoppingCriteria};

/// A stalled fit counts as converged if its relative gradient norm is at most this.
const STALLED_TOLERANCE: f64 = 1e-6;

/// The warm-up phase reads one in this many blocks of rows.
const WARMUP_STRIDE: usize = 16;
/// The stopping criteria of the warm-up phase.
const WARMUP_STOP: StoppingCriteria = StoppingCriteria { max_iterations: 30, tolerance: 1e-2 };
/// The warm-up phase is skipped unless its sample has this many rows per coordinate and per class.
const MIN_WARMUP_ROWS: f64 = 50.0;
/// The maximum number of coordinates for which computing the Hessian pays off.
const MAX_HESSIAN_COORDINATES: usize = 512;

/// The intercept of a class without training rows, which gives it a probability of about 1e-304.
const ABSENT_CLASS_INTERCEPT: f64 = -700.0;

/// The learner for multinomial logistic regression.
#[derive(Debug, Clone)]
pub struct SoftmaxLearner {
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
    pub stopping_criteria: StoppingCriteria,
    /// The SIMD instruction set.
    pub simd_level: SimdLevel,
    /// The schema of the shards.
    pub schema: EncodedSchema,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SoftmaxState {
    #[serde(rename = "begun")]
    progress: Option<SoftmaxProgress>,
    status: OptimizerStatus,
}

/// The training state after the statistics pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct SoftmaxProgress {
    scaling: FeatureScaling,
    /// The weight multiplier of each class.
    #[serde(rename = "factors")]
    class_weights: Vec<f64>,
    /// The total weight of each class, including class weights.
    #[serde(rename = "totals")]
    class_totals: Vec<f64>,
    /// The sampling stride: a step reads one in this many blocks of rows.
    #[serde(rename = "one_of")]
    sampling_stride: usize,
    /// Whether the next step computes the Hessian.
    #[serde(rename = "is_bent")]
    needs_hessian: bool,
    optimizer: LbfgsOptimizer,
}

/// The input of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SoftmaxStepInput {
    /// The statistics pass.
    Statistics,
    /// Computes the loss and gradient, given the linear function of each class, the class weights and the sampling
    /// stride.
    Gradient(Vec<LinearFunction>, Vec<f64>, usize),
    /// Computes the Hessian on a sample of the rows, given the linear functions, the class weights, and the centers and
    /// factors of the features.
    Hessian(Vec<LinearFunction>, Vec<f64>, [Vec<f64>; 2]),
}

/// The partial result of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SoftmaxPartial {
    /// The dataset statistics, the total weight of each class, and the number of rows whose target is not a valid
    /// class.
    Statistics(Box<DesignStatistics>, Vec<f64>, u64),
    /// Σ w and Σ w·loss, the sum of the residuals r of each class, and Σ r·x ordered by class.
    Gradient([f64; 2], Vec<f64>, Vec<f64>),
    /// Σ w, and the Hessian of each pair of classes.
    Hessian(f64, Vec<f64>),
    /// An error message: a shard does not match the schema, or partials of different steps were merged.
    Error(String),
}

impl MergeablePartial for SoftmaxPartial {
    fn merge(&mut self, right: Self) {
        let add = |a: &mut [f64], b: Vec<f64>| a.iter_mut().zip(b).for_each(|(a, b)| *a += b);
        match (&mut *self, right) {
            (SoftmaxPartial::Error(_), _) => {}
            (_, SoftmaxPartial::Error(message)) => *self = SoftmaxPartial::Error(message),
            (
                SoftmaxPartial::Statistics(a, weights, invalid_targets),
                SoftmaxPartial::Statistics(b, other_weight, other_invalid_targets),
            ) => {
                a.merge(*b);
                add(weights, other_weight);
                *invalid_targets += other_invalid_targets;
            }
            (
                SoftmaxPartial::Gradient(totals, residuals, sums),
                SoftmaxPartial::Gradient(other_totals, other_residuals, other_sums),
            ) => {
                add(totals, other_totals.to_vec());
                add(residuals, other_residuals);
                add(sums, other_sums);
            }
            (SoftmaxPartial::Hessian(weight, sums), SoftmaxPartial::Hessian(other_weight, other_sums)) => {
                *weight += other_weight;
                add(sums, other_sums);
            }
            _ => *self = SoftmaxPartial::Error("cannot merge partial results from different steps".into()),
        }
    }
}

impl SoftmaxLearner {
    fn class_count(&self) -> usize {
        self.schema.classes.len()
    }

    /// Returns the number of coordinates of one class: one per feature index, plus the intercept if there is one.
    fn coordinates_per_class(&self) -> usize {
        self.schema.width() + usize::from(self.fit_intercept)
    }

    /// Maps the penalty factor of every coordinate of all classes through `transform`. Intercepts get 0.
    fn map_penalty_factors(&self, transform: impl Fn(f64) -> f64, scaling: &FeatureScaling) -> Vec<f64> {
        let feature_penalties = scaling.penalty_factor.iter().map(|f| transform(*f));
        let class_penalties: Vec<f64> = self.fit_intercept.then_some(0.0).into_iter().chain(feature_penalties).collect();
        class_penalties.repeat(self.class_count())
    }

    fn elastic_net<'s>(&self, scaling: &'s FeatureScaling) -> ElasticNet<'s> {
        ElasticNet { l1: self.l1, fit_intercept: self.fit_intercept, scaling }
    }

    fn penalty(&self, progress: &SoftmaxProgress, point: &[f64]) -> f64 {
        self.elastic_net(&progress.scaling).evaluate(point)
    }

    /// Splits the coordinates of one class into its intercept and coefficients.
    fn split_intercept<'p>(&self, class_point: &'p [f64]) -> (f64, &'p [f64]) {
        if self.fit_intercept { (class_point[0], &class_point[1..]) } else { (0.0, class_point) }
    }

    fn compute_partial(&self, step_input: &SoftmaxStepInput, shard: &EncodedShard) -> Result<SoftmaxPartial, LearnError> {
        let range = shard.range(DataSplit::Train);
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        if shard.offset.is_some() {
            let message = "offsets are not supported for multiclass targets: leave out `columns.offset`";
            return Err(LearnError::Data(message.into()));
        }
        let Some(target) = shard.target.as_ref().filter(|target| target.len() == shard.rows) else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        let (target, weight) = (&target[range.clone()], shard.weight.as_ref().filter(|w| w.len() == shard.rows));
        let weight = weight.map(|weight| &weight[range]);
        let (points, factors) = match step_input {
            SoftmaxStepInput::Statistics => {
                // Compute the statistics as for a single class, without per-class sums. The class weights are totaled
                // below.
                let statistics = kernels::compute_statistics(
                    self.simd_level,
                    1,
                    /* per_class */ false,
                    &design,
                    RowTargets { target, weight, offset: None, class_weight: None },
                );
                let (mut weights, mut invalid_targets) = (vec![0.0; self.class_count()], 0);
                for (row, y) in target.iter().enumerate() {
                    match class_index(*y, self.class_count()) {
                        Some(class) => weights[class] += weight.map_or(1.0, |weight| weight[row]),
                        None => invalid_targets += 1,
                    }
                }
                return Ok(SoftmaxPartial::Statistics(Box::new(statistics), weights, invalid_targets));
            }
            SoftmaxStepInput::Gradient(points, factors, _) | SoftmaxStepInput::Hessian(points, factors, _) => (points, factors),
        };
        let schema_mismatch = || LearnError::Data("the step input does not match the schema of the shard".into());
        // Check that the step input has one function per class, and that each function matches the schema.
        let shift = points
            .first()
            .and_then(|point| point.expand_shifts(&self.schema))
            .filter(|_| points.len() == self.class_count() && factors.len() == self.class_count())
            .ok_or_else(schema_mismatch)?;
        if points.iter().any(|p| p.weight.len() != design.width || p.shift != points[0].shift) {
            return Err(schema_mismatch());
        }
        let functions: Vec<LinearPredictor<'_>> =
            points.iter().map(|point| LinearPredictor { intercept: point.intercept, shift, weight: &point.weight }).collect();
        if let SoftmaxStepInput::Hessian(_, _, [shift, scale]) = step_input {
            if [shift.len(), scale.len()] != [design.width; 2] {
                return Err(schema_mismatch());
            }
            let (affine, classes) = (AffineTransform { shift, scale }, ClassTargets { target, weight, class_weights: factors });
            let (total, sums) = compute_hessian_sums(self.simd_level, &design, &functions, affine, classes, WARMUP_STRIDE);
            return Ok(SoftmaxPartial::Hessian(total, sums));
        }
        let stride = if let SoftmaxStepInput::Gradient(_, _, stride) = step_input { (*stride).max(1) } else { 1 };
        let gradient = kernels::softmax(self.simd_level, &design, &functions, target, weight, factors, stride);
        Ok(SoftmaxPartial::Gradient([gradient.weight, gradient.loss], gradient.residuals, gradient.sums))
    }

    /// Derives the feature scaling and the class weights from the statistics pass, and creates the optimizer.
    fn initialize(
        &self,
        statistics: &DesignStatistics,
        weights: &[f64],
        invalid_targets: u64,
    ) -> Result<SoftmaxProgress, LearnError> {
        check_training_data(&self.schema, statistics)?;
        let factors = class_weight_factors(&self.schema, statistics.rows, (weights, invalid_targets), &self.class_weight)?;
        let present_classes: Vec<usize> = (0..weights.len()).filter(|&class| weights[class] > 0.0).collect();
        let present_count = present_classes.len() as f64;
        let totals: Vec<f64> = weights.iter().zip(&factors).map(|(w, f)| w * f).collect();
        let options = ScalingOptions {
            fit_intercept: self.fit_intercept,
            standardization: self.standardization,
            class_weight: &ClassWeight::None,
            l2: self.l2,
        };
        let scaling = FeatureScaling::new(&self.schema, statistics, options)?;
        let weight: f64 = totals.iter().sum();
        if scaling.factor.iter().chain(&scaling.center).any(|x| !x.is_finite()) || !weight.is_finite() {
            return Err(LearnError::Data("the sum of the features or weights overflows: scale them down".into()));
        }
        let mut start = vec![0.0; self.class_count() * self.coordinates_per_class()];
        if self.fit_intercept {
            // Start the intercepts at the centered log priors of the classes.
            let log_prior = |total: f64| math::ln(total / weight);
            let mean = present_classes.iter().map(|class| log_prior(totals[*class])).sum::<f64>() / present_count;
            let intercepts = start.iter_mut().step_by(self.coordinates_per_class()).zip(&totals);
            intercepts
                .for_each(|(start, total)| *start = if *total > 0.0 { log_prior(*total) - mean } else { ABSENT_CLASS_INTERCEPT });
        }
        let l1 = self.map_penalty_factors(|f| self.l1 * f, &scaling);
        let rarest_fraction = present_classes.iter().map(|class| totals[*class] / weight).fold(1.0, f64::min);
        let sample_rows = statistics.rows as f64 / WARMUP_STRIDE as f64;
        let is_sample_large_enough =
            sample_rows * rarest_fraction >= MIN_WARMUP_ROWS && sample_rows >= MIN_WARMUP_ROWS * start.len() as f64;
        // Warm up on a sample only if it is large enough, and if the requested stopping criteria are stricter than
        // those of the warm-up.
        let (sampling_stride, stopping_criteria) = match is_sample_large_enough
            && self.stopping_criteria.max_iterations >= WARMUP_STOP.max_iterations
            && self.stopping_criteria.tolerance < WARMUP_STOP.tolerance
        {
            true => (WARMUP_STRIDE, WARMUP_STOP),
            false => (1, self.stopping_criteria),
        };
        Ok(SoftmaxProgress {
            scaling,
            class_weights: factors,
            class_totals: totals,
            sampling_stride,
            needs_hessian: false,
            optimizer: LbfgsOptimizer::new(start, l1, stopping_criteria),
        })
    }

    /// Converts the coordinates of one class to a linear function of the stored columns.
    fn to_stored_column_function(&self, scaling: &FeatureScaling, class_point: &[f64]) -> LinearFunction {
        let (intercept, coefficients) = self.split_intercept(class_point);
        LinearFunction::from_standardized(&self.schema, scaling, intercept, coefficients)
    }

    /// Passes the loss and gradient to the optimizer, and ends the warm-up phase once that has stopped.
    fn tell_gradient(
        &self,
        progress: &mut SoftmaxProgress,
        [weight, loss]: [f64; 2],
        residuals: &[f64],
        sums: &[f64],
    ) -> Result<OptimizerStatus, LearnError> {
        let (scaling, numeric) = (&progress.scaling, numeric_feature_mask(&self.schema));
        let width = self.schema.width();
        if residuals.len() != self.class_count() || sums.len() != self.class_count() * width {
            return Err(LearnError::Data("partial result does not match the training schema".into()));
        }
        let mut gradient = vec![0.0; self.class_count() * self.coordinates_per_class()];
        for (class, gradient) in gradient.chunks_mut(self.coordinates_per_class().max(1)).enumerate() {
            // Keep the coordinates of a class without training rows fixed.
            if progress.class_totals[class] == 0.0 && self.fit_intercept {
                continue;
            }
            let (intercept, features) = gradient.split_at_mut(usize::from(self.fit_intercept));
            intercept.fill(residuals[class] / weight);
            standardize_gradient(&numeric, scaling, (residuals[class], &sums[class * width..][..width]), weight, features);
        }
        let value = loss / weight + self.elastic_net(scaling).add_l2(progress.optimizer.ask(), &mut gradient);
        let status = progress.optimizer.tell(value, &gradient);
        if !progress.optimizer.is_finite() {
            return Err(overflow_error());
        }
        if progress.sampling_stride == 1 || status == OptimizerStatus::Continue {
            return Ok(status);
        }
        // The warm-up phase has ended, so continue on all rows.
        progress.sampling_stride = 1;
        // A dense preconditioner does not account for the kinks of an L1 penalty.
        progress.needs_hessian = self.l1 == 0.0 && gradient.len() <= MAX_HESSIAN_COORDINATES;
        if !progress.needs_hessian {
            progress.optimizer.warm_restart(self.stopping_criteria, None);
        }
        Ok(OptimizerStatus::Continue)
    }
}

fn overflow_error() -> LearnError {
    LearnError::Data("numeric overflow during training: scale the features down".into())
}

impl ElementwisePartial for SoftmaxLearner {
    fn estimate_vector_bytes(&self, state: &SoftmaxState) -> usize {
        let coordinates = self.class_count() * self.coordinates_per_class();
        match &state.progress {
            None => estimate_sum_bytes(2 * self.coordinates_per_class()),
            Some(progress) if progress.needs_hessian => estimate_sum_bytes(coordinates.pow(2) / 2),
            Some(_) => estimate_sum_bytes(coordinates),
        }
    }

    fn select_vectors(partial: &mut SoftmaxPartial) -> Vec<&mut Vec<f64>> {
        match partial {
            SoftmaxPartial::Statistics(statistics, ..) => statistics.select_sparse_sums(),
            SoftmaxPartial::Gradient(.., sums) | SoftmaxPartial::Hessian(_, sums) => vec![sums],
            SoftmaxPartial::Error(_) => Vec::new(),
        }
    }
}

impl DistributedAlgorithm for SoftmaxLearner {
    type State = SoftmaxState;
    type StepInput = SoftmaxStepInput;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = SoftmaxPartial;
    type Output = FitResult;

    fn start(&self) -> Result<SoftmaxState, LearnError> {
        Ok(SoftmaxState { progress: None, status: OptimizerStatus::Continue })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn is_state_replicable(&self) -> bool {
        is_narrow(self.class_count() * self.coordinates_per_class())
    }

    fn step_input(&self, state: &SoftmaxState) -> SoftmaxStepInput {
        let Some(progress) = &state.progress else { return SoftmaxStepInput::Statistics };
        let point = if progress.needs_hessian { progress.optimizer.point() } else { progress.optimizer.ask() };
        let points = point
            .chunks(self.coordinates_per_class().max(1))
            .map(|class_point| self.to_stored_column_function(&progress.scaling, class_point))
            .collect();
        if progress.needs_hessian {
            let centers_and_factors = [progress.scaling.center.clone(), progress.scaling.factor.clone()];
            return SoftmaxStepInput::Hessian(points, progress.class_weights.clone(), centers_and_factors);
        }
        SoftmaxStepInput::Gradient(points, progress.class_weights.clone(), progress.sampling_stride)
    }

    fn partial(&self, step_input: &SoftmaxStepInput, _: &[()], shard: &EncodedShard, (): &()) -> Option<SoftmaxPartial> {
        let result = (!shard.range(DataSplit::Train).is_empty()).then(|| self.compute_partial(step_input, shard));
        result.map(|result| result.unwrap_or_else(|e| SoftmaxPartial::Error(e.to_string())))
    }

    fn estimate_total_bytes(&self, step_input: &SoftmaxStepInput) -> usize {
        match step_input {
            SoftmaxStepInput::Statistics => estimate_sum_bytes(2 * self.coordinates_per_class()),
            SoftmaxStepInput::Gradient(points, ..) => estimate_sum_bytes(points.len() * self.coordinates_per_class()),
            SoftmaxStepInput::Hessian(points, ..) => estimate_sum_bytes((points.len() * self.coordinates_per_class()).pow(2) / 2),
        }
    }

    fn update(&self, state: &mut SoftmaxState, total: Option<SoftmaxPartial>) -> Result<AlgorithmProgress, LearnError> {
        match (total, &mut state.progress) {
            (None, _) => return Err(LearnError::Data("there are no training rows".into())),
            (Some(SoftmaxPartial::Error(message)), _) => return Err(LearnError::Data(message)),
            (Some(SoftmaxPartial::Statistics(statistics, weights, invalid_targets)), progress) => {
                *progress = Some(self.initialize(&statistics, &weights, invalid_targets)?)
            }
            (Some(SoftmaxPartial::Gradient(totals, residuals, sums)), Some(progress)) => {
                state.status = self.tell_gradient(progress, totals, &residuals, &sums)?;
            }
            (Some(SoftmaxPartial::Hessian(weight, sums)), Some(progress)) => {
                let l2 = self.map_penalty_factors(|f| progress.scaling.l2 * f * f, &progress.scaling);
                let matrix = softmax_hessian::assemble_hessian(self.class_count(), self.fit_intercept, &l2, (weight, &sums));
                let preconditioner = Some(matrix).filter(SymmetricMatrix::is_finite);
                progress.needs_hessian = false;
                progress.optimizer.warm_restart(self.stopping_criteria, preconditioner);
            }
            (Some(SoftmaxPartial::Gradient(..) | SoftmaxPartial::Hessian(..)), None) => {
                return Err(LearnError::Data("training has not started".into()));
            }
        }
        Ok(if state.status == OptimizerStatus::Continue { AlgorithmProgress::Continue } else { AlgorithmProgress::Done })
    }

    fn report(&self, state: &SoftmaxState) -> Vec<ProgressMetric> {
        let Some(progress) = state.progress.as_ref().filter(|progress| progress.optimizer.objective().is_finite()) else {
            return Vec::new();
        };
        let objective = progress.optimizer.objective();
        vec![
            ProgressMetric { name: "loss".into(), value: objective - self.penalty(progress, progress.optimizer.point()) },
            ProgressMetric { name: "objective".into(), value: objective },
            ProgressMetric { name: "relative_gradient".into(), value: progress.optimizer.relative_gradient() },
        ]
    }

    fn finish(&self, state: SoftmaxState) -> Result<FitResult, LearnError> {
        let progress = state.progress.ok_or_else(|| LearnError::Data("training has not started".into()))?;
        let point = progress.optimizer.point();
        let class_parameters = |class_point: &[f64]| {
            let (intercept, coefficients) = self.split_intercept(class_point);
            progress.scaling.to_schema_scale(&self.schema, intercept, coefficients)
        };
        let (intercepts, coefficients): (Vec<f64>, Vec<Vec<f64>>) =
            point.chunks(self.coordinates_per_class().max(1)).map(class_parameters).unzip();
        let loss = progress.optimizer.objective() - self.penalty(&progress, point);
        if !loss.is_finite() || intercepts.iter().chain(coefficients.iter().flatten()).any(|c| !c.is_finite()) {
            return Err(overflow_error());
        }
        let converged = match state.status {
            OptimizerStatus::Converged => true,
            OptimizerStatus::Stalled => progress.optimizer.relative_gradient() <= STALLED_TOLERANCE,
            OptimizerStatus::Continue | OptimizerStatus::IterationLimit => false,
        };
        let names = self.schema.dense_feature_names();
        let constant_features =
            format_name_list(names.iter().filter(|(j, _)| progress.scaling.factor[*j] == 0.0).map(|(_, name)| name.as_str()));
        let mut warnings: Vec<String> = constant_features
            .map(|list| format!("these features are constant in the training rows and get a coefficient of 0: {list}"))
            .into_iter()
            .collect();
        let absent_classes =
            self.schema.classes.iter().zip(&progress.class_totals).filter(|(_, total)| **total == 0.0 && self.fit_intercept);
        warnings.extend(
            absent_classes
                .map(|(name, _)| format!("class `{name}` has no training rows, so its predicted probability is always 0")),
        );
        if !converged {
            let iterations = progress.optimizer.iterations();
            warnings.push(format!(
                "the solver did not converge after {iterations} iterations; increase `max_iterations`, or set `l2` above 0 if \
                 the classes are perfectly separated"
            ));
        }
        let model = Model::Softmax(SoftmaxModel { intercepts, coefficients });
        Ok(FitResult {
            mean_contributions: crate::explain::linear::expected_contributions(&model, &self.schema, &progress.scaling.mean),
            model,
            iterations: progress.optimizer.iterations(),
            converged,
            loss: Some(loss.max(0.0)),
            warnings,
        })
    }
}
