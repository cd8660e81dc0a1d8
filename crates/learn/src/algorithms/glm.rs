//! Generalized linear models: the training code shared by linear regression, logistic regression and other families.
//!
//! One statistics pass over the training rows is followed by L-BFGS or Newton steps. The objective is Σ w·loss / Σ w +
//! l1·‖β‖₁ + l2/2·‖β‖₂². The intercept is never penalized.
//!
//! The optimizers have an ask/tell interface: `ask` returns the point to evaluate, and `tell` passes in the result.
//! They work on standardized features, while the workers evaluate the unscaled *stored* columns of each shard.
//! [`FeatureScaling`] converts between the two. The *width* of a schema is its number of coefficients.

pub(super) mod family;
pub(super) mod family_learner;
mod negative_binomial;
pub(super) mod regularization_path;
pub mod summary;
pub mod summary_table;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::kernels::{self, AffineTransform, DesignMatrix, DesignStatistics, GlmLoss, LinearPredictor, RowTargets};
use sheaf_learn_core::program::elementwise::ElementwisePartial;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::scaling::{ClassWeight, FeatureScaling, ScalingOptions, check_training_data, numeric_feature_mask};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard, SharedSlice};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::linalg::SymmetricMatrix;
use sheaf_numeric::simd::SimdLevel;

use super::linear_messages::{GlmPartial, GlmStepInput, LinearFunction};
use super::linear_objective::{ElasticNet, standardize_gradient};
use crate::model::{LinearModel, Model};
use crate::optimizer::{LbfgsOptimizer, NewtonOptimizer, OptimizerStatus, StoppingCriteria};

/// A stalled fit counts as converged if its relative gradient norm is at most this.
const STALLED_TOLERANCE: f64 = 1e-6;
/// An unregularized logistic fit whose mean loss is below this is reported as perfectly separated.
const SEPARATION_LOSS: f64 = 1e-7;
/// Partials with fewer sums than this are ignored in memory accounting.
const NEGLIGIBLE_SUM_COUNT: usize = 1 << 16;
/// The most coefficients of a model that several workers train in step loops.
const MAX_NARROW_COEFFICIENTS: usize = 256;
/// The maximum number of coefficients for which a Gram matrix or Hessian is sent between processes.
const MAX_GRAM_WIDTH: usize = 2048;
/// The maximum number of features listed in one warning.
const MAX_LISTED_NAMES: usize = 8;

/// The optimization algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GlmSolver {
    /// Newton's method. For the squared loss, the Gram matrix is computed only once.
    Newton,
    /// L-BFGS, or OWL-QN if there is an L1 penalty.
    Lbfgs,
}

/// The learner for a generalized linear model.
#[derive(Debug, Clone)]
pub struct GlmLearner {
    /// The loss function.
    pub loss: GlmLoss,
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
    pub solver: GlmSolver,
    /// The number of L-BFGS iterations after which to switch to Newton's method; `None` never switches.
    pub switch_to_newton_after: Option<u32>,
    /// The stopping criteria.
    pub stopping_criteria: StoppingCriteria,
    /// Whether the result asks for a regression summary.
    pub with_summary: bool,
    /// The SIMD instruction set.
    pub simd_level: SimdLevel,
    /// The schema of the shards.
    pub schema: EncodedSchema,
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
    #[serde(rename = "expected")]
    pub expected_contributions: Vec<f64>,
    /// The parameters of the [`summary`] program, if the model gets a summary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary_request: Option<summary_table::SummaryRequest>,
}

/// The coordinator's training state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GlmState {
    /// The feature scaling. Like `optimizer`, it is `None` until the statistics pass is done.
    scaling: Option<FeatureScaling>,
    optimizer: Option<GlmOptimizer>,
    status: OptimizerStatus,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum GlmOptimizer {
    Lbfgs(LbfgsOptimizer),
    Newton(NewtonOptimizer),
}

impl GlmOptimizer {
    /// Returns the point to evaluate next.
    fn ask(&self) -> &[f64] {
        match self {
            GlmOptimizer::Lbfgs(o) => o.ask(),
            GlmOptimizer::Newton(o) => o.ask(),
        }
    }

    /// Returns the last accepted point.
    fn point(&self) -> &[f64] {
        match self {
            GlmOptimizer::Lbfgs(o) => o.point(),
            GlmOptimizer::Newton(o) => o.point(),
        }
    }

    fn objective(&self) -> f64 {
        match self {
            GlmOptimizer::Lbfgs(o) => o.objective(),
            GlmOptimizer::Newton(o) => o.objective(),
        }
    }

    /// Returns whether the initial gradient was only rounding error, which no step can reduce.
    fn started_at_optimum(&self) -> bool {
        matches!(self, GlmOptimizer::Newton(newton) if newton.initial_gradient_norm() < 1e-12 * newton.objective().sqrt())
    }

    fn iterations(&self) -> u32 {
        match self {
            GlmOptimizer::Lbfgs(o) => o.iterations(),
            GlmOptimizer::Newton(o) => o.iterations(),
        }
    }

    fn relative_gradient(&self) -> f64 {
        match self {
            GlmOptimizer::Lbfgs(o) => o.relative_gradient(),
            GlmOptimizer::Newton(o) => o.relative_gradient(),
        }
    }

    /// Passes an evaluation to the optimizer. Fails if the accepted point is not finite; a rejected trial point need
    /// not be.
    fn tell(&mut self, value: f64, gradient: &[f64], hessian: Option<SymmetricMatrix>) -> Result<OptimizerStatus, LearnError> {
        let (status, finite) = match self {
            GlmOptimizer::Lbfgs(o) => (o.tell(value, gradient), o.is_finite()),
            GlmOptimizer::Newton(o) => (o.tell(value, gradient, hessian), o.is_finite()),
        };
        if finite { Ok(status) } else { Err(overflow_error()) }
    }

    fn wants_hessian(&self) -> bool {
        matches!(self, GlmOptimizer::Newton(o) if o.needs_hessian())
    }
}

impl DistributedAlgorithm for GlmLearner {
    type State = GlmState;
    type StepInput = GlmStepInput;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = GlmPartial;
    type Output = FittedLinear;

    fn start(&self) -> Result<GlmState, LearnError> {
        Ok(GlmState { scaling: None, optimizer: None, status: OptimizerStatus::Continue })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn is_state_replicable(&self) -> bool {
        is_narrow(self.schema.width() + 1)
    }

    fn step_input(&self, state: &GlmState) -> GlmStepInput {
        let (Some(scaling), Some(optimizer)) = (&state.scaling, &state.optimizer) else { return GlmStepInput::Statistics };
        let point = self.to_stored_column_function(scaling, optimizer.ask());
        if optimizer.wants_hessian() {
            GlmStepInput::SecondOrder { point, center: scaling.center.clone(), factor: scaling.factor.clone() }
        } else {
            GlmStepInput::Gradient(point)
        }
    }

    fn partial(
        &self,
        step_input: &GlmStepInput,
        _broadcasts: &[()],
        shard: &EncodedShard,
        _shard_state: &(),
    ) -> Option<GlmPartial> {
        let range = shard.range(DataSplit::Train);
        if range.is_empty() {
            return None;
        }
        Some(self.compute_partial(step_input, shard, range).unwrap_or_else(|e| GlmPartial::Error(e.to_string())))
    }

    fn estimate_total_bytes(&self, step_input: &GlmStepInput) -> usize {
        // One coordinate per feature, plus the intercept. The Hessian is sent as a packed triangle.
        let dimension = self.schema.width() + 1;
        match step_input {
            GlmStepInput::Statistics => estimate_sum_bytes(2 * dimension),
            GlmStepInput::Gradient(_) => estimate_sum_bytes(dimension),
            GlmStepInput::SecondOrder { .. } => estimate_sum_bytes(dimension * (dimension + 1) / 2),
        }
    }

    fn update(&self, state: &mut GlmState, total: Option<GlmPartial>) -> Result<AlgorithmProgress, LearnError> {
        let Some(total) = total else { return Err(LearnError::Data("there are no training rows".into())) };
        if !total.matches_dimensions(self.schema.features.len(), self.schema.width()) {
            return Err(LearnError::Data("partial result does not match the training schema".into()));
        }
        match total {
            GlmPartial::Error(message) => return Err(LearnError::Data(message)),
            GlmPartial::Statistics(statistics) => self.initialize(state, &statistics)?,
            GlmPartial::Gradient { loss, residual, sums } => self.tell_gradient(state, loss, residual, &sums)?,
            GlmPartial::SecondOrder { loss, gradient, hessian } => self.tell_hessian(state, loss, &gradient, hessian)?,
        }
        Ok(if state.status == OptimizerStatus::Continue { AlgorithmProgress::Continue } else { AlgorithmProgress::Done })
    }

    fn report(&self, state: &GlmState) -> Vec<ProgressMetric> {
        let (Some(scaling), Some(optimizer)) = (&state.scaling, &state.optimizer) else { return Vec::new() };
        if !optimizer.objective().is_finite() {
            return Vec::new();
        }
        let loss = optimizer.objective() - self.penalty(scaling, optimizer.point());
        vec![
            ProgressMetric { name: "loss".into(), value: loss },
            ProgressMetric { name: "objective".into(), value: optimizer.objective() },
            ProgressMetric { name: "relative_gradient".into(), value: optimizer.relative_gradient() },
        ]
    }

    fn finish(&self, state: GlmState) -> Result<FittedLinear, LearnError> {
        let task = match self.loss {
            GlmLoss::Squared => PredictionTask::Regression,
            GlmLoss::Logistic => PredictionTask::Binary,
        };
        self.finish_fit(&state, task)
    }
}

impl ElementwisePartial for GlmLearner {
    fn estimate_vector_bytes(&self, state: &GlmState) -> usize {
        let dimension = self.schema.width() + 1;
        match &state.optimizer {
            None => estimate_sum_bytes(2 * dimension),
            Some(optimizer) if optimizer.wants_hessian() => estimate_sum_bytes(dimension * (dimension + 1) / 2),
            Some(_) => estimate_sum_bytes(dimension),
        }
    }

    fn select_vectors(partial: &mut GlmPartial) -> Vec<&mut Vec<f64>> {
        match partial {
            GlmPartial::Statistics(statistics) => statistics.select_sparse_sums(),
            GlmPartial::Gradient { sums, .. } => vec![sums],
            GlmPartial::SecondOrder { gradient, hessian, .. } => vec![gradient, hessian],
            GlmPartial::Error(_) => Vec::new(),
        }
    }
}

impl GlmLearner {
    fn finish_fit(&self, state: &GlmState, task: PredictionTask) -> Result<FittedLinear, LearnError> {
        let (Some(scaling), Some(optimizer)) = (&state.scaling, &state.optimizer) else {
            return Err(LearnError::Data("training has not started".into()));
        };
        let (intercept, coefficients) = self.split_intercept(optimizer.point());
        let (intercept, coefficients) = scaling.to_schema_scale(&self.schema, intercept, coefficients);
        if !intercept.is_finite() || coefficients.iter().any(|c| !c.is_finite()) {
            return Err(LearnError::Data("the coefficients overflow: scale the features or the target".into()));
        }
        let loss = optimizer.objective() - self.penalty(scaling, optimizer.point());
        if !loss.is_finite() {
            return Err(overflow_error());
        }
        // Subtracting the penalty can leave a tiny negative value due to rounding.
        let loss = if loss < 0.0 { 0.0 } else { loss };
        let converged = match state.status {
            OptimizerStatus::Converged => true,
            OptimizerStatus::Stalled => optimizer.relative_gradient() <= STALLED_TOLERANCE || optimizer.started_at_optimum(),
            OptimizerStatus::Continue | OptimizerStatus::IterationLimit => false,
        };
        let is_separated = task == PredictionTask::Binary && self.l1 == 0.0 && scaling.l2 == 0.0 && loss < SEPARATION_LOSS;
        let warnings = self.warnings(scaling, optimizer, converged, is_separated);
        // Perfectly separated classes have no maximum likelihood estimate to summarize.
        let summary_request = (self.with_summary && !is_separated)
            .then(|| summary_table::SummaryRequest::new(self, scaling, optimizer.point()))
            .filter(summary_table::SummaryRequest::is_finite);
        let model = Model::Linear(LinearModel { link: None, task, intercept, coefficients });
        let expected_contributions = crate::explain::linear::expected_contributions(&model, &self.schema, &scaling.mean);
        Ok(FittedLinear {
            model,
            iterations: optimizer.iterations(),
            converged,
            loss,
            warnings,
            expected_contributions,
            summary_request,
        })
    }

    /// Splits an optimizer point into the intercept (0 if there is none) and the coefficients.
    fn split_intercept<'p>(&self, point: &'p [f64]) -> (f64, &'p [f64]) {
        if self.fit_intercept { (point[0], &point[1..]) } else { (0.0, point) }
    }

    /// Returns one value per optimizer coordinate: 0 for the intercept, followed by `values`.
    fn with_zero_intercept(&self, values: impl Iterator<Item = f64>) -> Vec<f64> {
        self.fit_intercept.then_some(0.0).into_iter().chain(values).collect()
    }

    fn elastic_net<'s>(&self, scaling: &'s FeatureScaling) -> ElasticNet<'s> {
        ElasticNet { l1: self.l1, fit_intercept: self.fit_intercept, scaling }
    }

    fn l1_penalties(&self, scaling: &FeatureScaling) -> Vec<f64> {
        self.with_zero_intercept(scaling.penalty_factor.iter().map(|f| self.l1 * f))
    }

    fn l2_penalties(&self, scaling: &FeatureScaling) -> Vec<f64> {
        self.with_zero_intercept(scaling.penalty_factor.iter().map(|f| scaling.l2 * f * f))
    }

    fn penalty(&self, scaling: &FeatureScaling, point: &[f64]) -> f64 {
        self.elastic_net(scaling).evaluate(point)
    }

    /// Converts an optimizer point to a linear function of the stored columns.
    fn to_stored_column_function(&self, scaling: &FeatureScaling, point: &[f64]) -> LinearFunction {
        let (intercept, coefficients) = self.split_intercept(point);
        LinearFunction::from_standardized(&self.schema, scaling, intercept, coefficients)
    }

    fn compute_partial(
        &self,
        step_input: &GlmStepInput,
        shard: &EncodedShard,
        range: std::ops::Range<usize>,
    ) -> Result<GlmPartial, LearnError> {
        let class_weight = match step_input {
            GlmStepInput::Statistics => None,
            GlmStepInput::Gradient(point) | GlmStepInput::SecondOrder { point, .. } => point.class_weight,
        };
        let (design_matrix, rows) = read_rows(&self.schema, shard, range, class_weight)?;
        self.run_kernel(step_input, &design_matrix, rows)
    }

    /// Runs the SIMD kernel that computes the partial for a step input.
    fn run_kernel(
        &self,
        step_input: &GlmStepInput,
        design_matrix: &DesignMatrix<'_>,
        rows: RowTargets<'_>,
    ) -> Result<GlmPartial, LearnError> {
        let (point, affine) = match step_input {
            GlmStepInput::Statistics => {
                let classes = if self.loss == GlmLoss::Logistic { 2 } else { 1 };
                let per_class = classes == 2 && self.class_weight != ClassWeight::None;
                return Ok(GlmPartial::Statistics(kernels::compute_statistics(
                    self.simd_level,
                    classes,
                    per_class,
                    design_matrix,
                    rows,
                )));
            }
            GlmStepInput::Gradient(point) => (point, None),
            GlmStepInput::SecondOrder { point, center, factor } => {
                (point, Some(AffineTransform { shift: center, scale: factor }))
            }
        };
        let shift = point.expand_shifts(&self.schema);
        // Check that every vector of the step input has one entry per coefficient.
        let lengths = affine.map_or([design_matrix.width; 2], |a| [a.shift.len(), a.scale.len()]);
        let (Some(shift), true) = (shift, point.weight.len() == design_matrix.width && lengths == [design_matrix.width; 2])
        else {
            return Err(LearnError::Data(format!(
                "the step input has {} coefficients, but the schema has {}",
                point.weight.len(),
                design_matrix.width
            )));
        };
        let linear = LinearPredictor { intercept: point.intercept, shift, weight: &point.weight };
        Ok(match affine {
            None => {
                let first_order = kernels::gradient(self.simd_level, self.loss, design_matrix, linear, rows);
                GlmPartial::Gradient { loss: first_order.loss, residual: first_order.intercept_gradient, sums: first_order.sums }
            }
            Some(affine) => {
                let second_order = kernels::second_order(self.simd_level, self.loss, design_matrix, linear, affine, rows);
                GlmPartial::SecondOrder {
                    loss: second_order.loss,
                    gradient: second_order.gradient,
                    hessian: second_order.hessian,
                }
            }
        })
    }

    /// Derives the feature scaling from the dataset statistics, and initializes the optimizer.
    fn initialize(&self, state: &mut GlmState, statistics: &DesignStatistics) -> Result<(), LearnError> {
        let scaling = self.create_scaling(statistics)?;
        let intercept = scaling.null_intercept();
        self.start_optimizer(state, scaling, intercept);
        Ok(())
    }

    /// Checks the dataset statistics, and derives the feature scaling from them.
    fn create_scaling(&self, statistics: &DesignStatistics) -> Result<FeatureScaling, LearnError> {
        check_training_data(&self.schema, statistics)?;
        let options = ScalingOptions {
            fit_intercept: self.fit_intercept,
            standardization: self.standardization,
            class_weight: &self.class_weight,
            l2: self.l2,
        };
        let scaling = FeatureScaling::new(&self.schema, statistics, options)?;
        if scaling.factor.iter().chain(&scaling.center).any(|x| !x.is_finite()) || !scaling.weight.is_finite() {
            return Err(LearnError::Data("the sum of the features or weights overflows: scale them down".into()));
        }
        Ok(scaling)
    }

    /// Starts the optimizer at the model that has only this intercept.
    fn start_optimizer(&self, state: &mut GlmState, scaling: FeatureScaling, intercept: f64) {
        let mut start = self.with_zero_intercept(std::iter::repeat_n(0.0, scaling.factor.len()));
        if self.fit_intercept {
            start[0] = intercept;
        }
        let (l1, l2) = (self.l1_penalties(&scaling), self.l2_penalties(&scaling));
        state.optimizer = Some(match self.solver {
            GlmSolver::Newton => {
                GlmOptimizer::Newton(NewtonOptimizer::new(start, l1, l2, self.loss == GlmLoss::Squared, self.stopping_criteria))
            }
            GlmSolver::Lbfgs => GlmOptimizer::Lbfgs(LbfgsOptimizer::new(start, l1, self.stopping_criteria)),
        });
        state.scaling = Some(scaling);
    }

    /// Returns the gradient of the mean loss in optimizer coordinates, given the sums over the stored columns.
    fn mean_gradient(&self, scaling: &FeatureScaling, residual: f64, sums: &[f64]) -> Vec<f64> {
        let mut gradient = vec![0.0; usize::from(self.fit_intercept) + sums.len()];
        let (intercept, features) = gradient.split_at_mut(usize::from(self.fit_intercept));
        intercept.fill(residual / scaling.weight);
        standardize_gradient(&numeric_feature_mask(&self.schema), scaling, (residual, sums), scaling.weight, features);
        gradient
    }

    /// Returns the gradient and Hessian of the mean loss in optimizer coordinates.
    fn mean_gradient_and_hessian(
        &self,
        scaling: &FeatureScaling,
        gradient: &[f64],
        hessian: Vec<f64>,
    ) -> (Vec<f64>, SymmetricMatrix) {
        // The sums always start with the intercept's coordinate. Drop it if no intercept is fitted.
        let first_coordinate = usize::from(!self.fit_intercept);
        let mut matrix = SymmetricMatrix::new(scaling.factor.len() + 1, hessian);
        if !self.fit_intercept {
            matrix = matrix.without_first();
        }
        matrix.scale(1.0 / scaling.weight);
        (gradient[first_coordinate..].iter().map(|g| g / scaling.weight).collect(), matrix)
    }

    /// Passes the total of a gradient step to the optimizer.
    fn tell_gradient(&self, state: &mut GlmState, loss: f64, residual: f64, sums: &[f64]) -> Result<(), LearnError> {
        let (scaling, optimizer) = initialized_state(state)?;
        let mut gradient = self.mean_gradient(scaling, residual, sums);
        let value = loss / scaling.weight + self.elastic_net(scaling).add_l2(optimizer.ask(), &mut gradient);
        let status = optimizer.tell(value, &gradient, None)?;
        // Switch to Newton's method if L-BFGS has stalled or is converging slowly.
        if let (Some(max_lbfgs_iterations), GlmOptimizer::Lbfgs(lbfgs)) = (self.switch_to_newton_after, &*optimizer)
            && status != OptimizerStatus::Converged
            && (status != OptimizerStatus::Continue || lbfgs.iterations() >= max_lbfgs_iterations)
        {
            let (l1, l2) = (self.l1_penalties(scaling), self.l2_penalties(scaling));
            let newton =
                NewtonOptimizer::new(lbfgs.point().to_vec(), l1, l2, self.loss == GlmLoss::Squared, self.stopping_criteria);
            *optimizer = GlmOptimizer::Newton(newton.resume_from(lbfgs.iterations(), lbfgs.initial_gradient_norm()));
            return Ok(());
        }
        state.status = status;
        Ok(())
    }

    /// Passes the total of a second-order step to the optimizer.
    fn tell_hessian(&self, state: &mut GlmState, loss: f64, gradient: &[f64], hessian: Vec<f64>) -> Result<(), LearnError> {
        let (scaling, _) = initialized_state(state)?;
        let (mean_loss, (gradient, matrix)) = (loss / scaling.weight, self.mean_gradient_and_hessian(scaling, gradient, hessian));
        self.tell_mean_loss(state, mean_loss, gradient, matrix)
    }

    /// Passes the unpenalized mean loss, gradient and Hessian to the optimizer, after adding the L2 penalty.
    fn tell_mean_loss(
        &self,
        state: &mut GlmState,
        loss: f64,
        mut gradient: Vec<f64>,
        mut matrix: SymmetricMatrix,
    ) -> Result<(), LearnError> {
        let (scaling, optimizer) = initialized_state(state)?;
        for (j, l2) in self.l2_penalties(scaling).into_iter().enumerate() {
            matrix.add_diagonal(j, l2);
        }
        let value = loss + self.elastic_net(scaling).add_l2(optimizer.ask(), &mut gradient);
        state.status = optimizer.tell(value, &gradient, Some(matrix))?;
        Ok(())
    }

    /// Returns warnings about constant or collinear features, perfect separation and lack of convergence.
    fn warnings(&self, scaling: &FeatureScaling, optimizer: &GlmOptimizer, converged: bool, is_separated: bool) -> Vec<String> {
        let names = self.schema.dense_feature_names();
        let mut warnings = Vec::new();
        // A reference category is also fixed at 0, but is not constant.
        let is_numeric = numeric_feature_mask(&self.schema);
        let constant_features =
            names.iter().filter(|(j, _)| scaling.factor[*j] == 0.0 && (is_numeric[*j] || scaling.constant[*j]));
        if let Some(list) = format_name_list(constant_features.map(|(_, name)| name.as_str())) {
            warnings.push(format!("these features are constant in the training rows and get a coefficient of 0: {list}"));
        }
        if let GlmOptimizer::Newton(newton) = optimizer {
            let (_, dependent) = newton.dependent().split_at(usize::from(self.fit_intercept));
            let collinear_features = names.iter().filter(|(j, _)| dependent[*j] && scaling.factor[*j] != 0.0);
            if let Some(list) = format_name_list(collinear_features.map(|(_, name)| name.as_str())) {
                warnings.push(format!("these features are collinear with earlier features and get a coefficient of 0: {list}"));
            }
        }
        let relative_gradient = optimizer.relative_gradient();
        if is_separated {
            warnings.push("the classes are perfectly separated, so the coefficients grow without bound; set `l2` above 0".into());
        } else if !converged {
            let iterations = optimizer.iterations();
            let solver_hint = match (optimizer, self.loss) {
                (GlmOptimizer::Lbfgs(_), _) if is_too_wide(self.schema.width()) => "",
                (GlmOptimizer::Lbfgs(_), GlmLoss::Squared) => "set `solver: gram`, or ",
                (GlmOptimizer::Lbfgs(_), GlmLoss::Logistic) => "set `solver: newton`, or ",
                (GlmOptimizer::Newton(_), _) => "",
            };
            warnings.push(format!(
                "the solver did not converge after {iterations} iterations (relative gradient norm {relative_gradient:e}); \
                 {solver_hint}increase `max_iterations` or `l2`"
            ));
        }
        warnings
    }
}

/// Returns the design matrix and the targets of a range of rows.
fn read_rows<'s>(
    schema: &EncodedSchema,
    shard: &'s EncodedShard,
    range: std::ops::Range<usize>,
    class_weight: Option<[f64; 2]>,
) -> Result<(DesignMatrix<'s>, RowTargets<'s>), LearnError> {
    let design_matrix = DesignMatrix::new(schema, shard, range.clone())?;
    let check_length = |role: &str, values: &'_ Option<SharedSlice<f64>>| match values {
        Some(v) if v.len() != shard.rows => {
            Err(LearnError::Data(format!("shard {} has {} {role}s for {} rows", shard.index, v.len(), shard.rows)))
        }
        _ => Ok(()),
    };
    check_length("target", &shard.target)?;
    check_length("weight", &shard.weight)?;
    check_length("offset", &shard.offset)?;
    let Some(target) = &shard.target else {
        return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
    };
    let rows = RowTargets {
        target: &target[range.clone()],
        weight: shard.weight.as_ref().map(|w| &w[range.clone()]),
        offset: shard.offset.as_ref().map(|o| &o[range.clone()]),
        class_weight,
    };
    Ok((design_matrix, rows))
}

/// Returns the size in bytes of `sum_count` floats, or 0 if it is negligible.
pub(super) fn estimate_sum_bytes(sum_count: usize) -> usize {
    if sum_count < NEGLIGIBLE_SUM_COUNT { 0 } else { sum_count * size_of::<f64>() }
}

/// Returns whether even the Hessian of this many coefficients is small, so that every worker can repeat the update.
pub(super) fn is_narrow(coefficients: usize) -> bool {
    coefficients <= MAX_NARROW_COEFFICIENTS
}

/// Returns whether there are too many coefficients for a second-order solver.
pub(super) fn is_too_wide(width: usize) -> bool {
    width > MAX_GRAM_WIDTH
}

/// Returns the error for a second-order solver with too many coefficients.
pub(super) fn too_wide_error(solver: &str, width: usize) -> LearnError {
    let message = format!("`{solver}` supports at most {MAX_GRAM_WIDTH} coefficients, but the features need {width}");
    LearnError::param("solver", message).hint("use `lbfgs`")
}

fn overflow_error() -> LearnError {
    LearnError::Data("the loss overflows: scale the features or the target, for example with a larger unit or a logarithm".into())
}

/// Returns the scaling and the optimizer, or an error if the statistics pass has not run yet.
fn initialized_state(state: &mut GlmState) -> Result<(&FeatureScaling, &mut GlmOptimizer), LearnError> {
    match (&state.scaling, &mut state.optimizer) {
        (Some(scaling), Some(optimizer)) => Ok((scaling, optimizer)),
        _ => Err(LearnError::Data("received a gradient before the dataset statistics".into())),
    }
}

/// Formats names as `a, b and 7 more`, or returns `None` if there are none.
pub(super) fn format_name_list<'n>(names: impl Iterator<Item = &'n str>) -> Option<String> {
    let names: Vec<&str> = names.collect();
    let omitted_count = names.len().saturating_sub(MAX_LISTED_NAMES);
    let list = names[..names.len() - omitted_count].join(", ");
    match (names.is_empty(), omitted_count) {
        (true, _) => None,
        (false, 0) => Some(list),
        (false, omitted_count) => Some(format!("{list} and {omitted_count} more")),
    }
}
