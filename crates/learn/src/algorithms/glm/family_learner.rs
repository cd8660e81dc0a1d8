//! Training of a generalized linear model with any family and link, by iteratively reweighted least squares (IRLS).
//!
//! The loss is half of the mean deviance. Standardization, penalties and optimizers are those of [`GlmLearner`].

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::kernels::weighted_gram::weighted_gram;
use sheaf_learn_core::kernels::{self, AffineTransform, DesignMatrix, DesignStatistics, GlmLoss, LinearPredictor, RowTargets};
use sheaf_learn_core::program::elementwise::ElementwisePartial;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::scaling::{FeatureScaling, numeric_feature_mask};
use sheaf_learn_core::shard::{DataSplit, EncodedShard, FeatureKind};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math::{exp, ln};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use super::family::{GlmFamily, GlmLikelihood, GlmLink, RowTerms, sum_pairwise};
use super::negative_binomial::{MAX_THETA, sum_theta_derivatives, update_theta};
use super::{FittedLinear, GlmLearner, GlmOptimizer, GlmState, initialized_state, read_rows};
use crate::algorithms::linear_messages::{GlmPartial, GlmStepInput};
use crate::model::Model;
use crate::optimizer::{NewtonOptimizer, OptimizerStatus};

/// The maximum number of estimates of the negative binomial's θ.
const MAX_THETA_STEPS: u32 = 100;

/// The learner for a family and a link.
pub(crate) struct FamilyLearner {
    /// The penalties, the optimizer and the schema. Its loss only says whether the objective is quadratic.
    pub base: GlmLearner,
    pub likelihood: GlmLikelihood,
    pub task: PredictionTask,
    /// Whether the θ of the negative binomial family is only a starting value. This needs Newton's method.
    pub estimates_theta: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FamilyState {
    fit: GlmState,
    /// The likelihood with the current θ.
    likelihood: GlmLikelihood,
    theta_steps: u32,
    /// A valid intercept for the model without features.
    initial_intercept: f64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FamilyPartial {
    fit: GlmPartial,
    /// In the statistics pass, the number of invalid targets, Σ w·y, and Σ w·e^offset. In a step for θ, its derivatives.
    sums: [f64; 3],
    min_offset: f64,
}

impl MergeablePartial for FamilyPartial {
    fn merge(&mut self, right: Self) {
        self.fit.merge(right.fit);
        self.sums.iter_mut().zip(right.sums).for_each(|(sum, other)| *sum += other);
        if right.min_offset < self.min_offset {
            self.min_offset = right.min_offset;
        }
    }
}

impl From<GlmPartial> for FamilyPartial {
    fn from(fit: GlmPartial) -> Self {
        Self { fit, sums: [0.0; 3], min_offset: f64::INFINITY }
    }
}

/// Returns Σ g, and Σ g·x for each feature, where g holds a value per row. Only numeric features are shifted.
pub(crate) fn sum_products(simd: SimdLevel, design: &DesignMatrix<'_>, shift: &[f64], values: &[f64]) -> (f64, Vec<f64>) {
    // At zero, the gradient of the squared loss is minus the target.
    let linear = LinearPredictor { intercept: 0.0, shift, weight: &vec![0.0; design.width] };
    let rows = RowTargets { target: values, weight: None, offset: None, class_weight: None };
    let sums = kernels::gradient(simd, GlmLoss::Squared, design, linear, rows);
    (-sums.intercept_gradient, sums.sums.into_iter().map(|sum| -sum).collect())
}

/// Returns the gradient and the packed information matrix by the intercept and the transformed features.
pub(super) fn sum_second_order(
    simd: SimdLevel,
    design: &DesignMatrix<'_>,
    is_numeric: &[bool],
    affine: AffineTransform<'_>,
    terms: &RowTerms,
) -> (Vec<f64>, Vec<f64>) {
    let (total, sums) = sum_products(simd, design, affine.shift, &terms.gradient);
    let transform = |j: usize| affine.scale[j] * if is_numeric[j] { sums[j] } else { sums[j] - affine.shift[j] * total };
    (
        [total].into_iter().chain((0..design.width).map(transform)).collect(),
        weighted_gram(simd, design, affine, &terms.information),
    )
}

impl FamilyLearner {
    fn compute_statistics(&self, design: &DesignMatrix<'_>, rows: RowTargets<'_>) -> FamilyPartial {
        let classes = if self.task == PredictionTask::Binary { 2 } else { 1 };
        let statistics = kernels::compute_statistics(self.base.simd_level, classes, false, design, rows);
        let (mut partial, (domain, _)) =
            (FamilyPartial::from(GlmPartial::Statistics(statistics)), self.likelihood.family.target_domain());
        for (row, y) in rows.target.iter().enumerate() {
            let (weight, offset) =
                (rows.weight.map_or(1.0, |weights| weights[row]), rows.offset.map_or(0.0, |offsets| offsets[row]));
            if weight > 0.0 {
                let exposure = if offset != 0.0 && self.likelihood.link == GlmLink::Log { exp(offset) } else { 1.0 };
                let terms = [f64::from(u8::from(!domain.contains(y))), weight * y, weight * exposure];
                partial.sums.iter_mut().zip(terms).for_each(|(sum, term)| *sum += term);
                partial.min_offset = if offset < partial.min_offset { offset } else { partial.min_offset };
            }
        }
        partial
    }

    fn compute_partial(
        &self,
        (input, likelihood, is_theta_step): &(GlmStepInput, GlmLikelihood, bool),
        shard: &EncodedShard,
    ) -> Result<FamilyPartial, LearnError> {
        let simd = self.base.simd_level;
        let (design, rows) = read_rows(&self.base.schema, shard, shard.range(DataSplit::Train), None)?;
        let (GlmStepInput::Gradient(point) | GlmStepInput::SecondOrder { point, .. }) = input else {
            return Ok(self.compute_statistics(&design, rows));
        };
        let shift = point
            .expand_shifts(&self.base.schema)
            .ok_or_else(|| LearnError::Data("the step does not match the features".into()))?;
        let mut margins = vec![0.0; design.rows];
        kernels::margins(
            simd,
            &design,
            LinearPredictor { intercept: point.intercept, shift, weight: &point.weight },
            rows.offset,
            &mut margins,
        );
        if let (GlmFamily::NegativeBinomial(theta), true) = (likelihood.family, is_theta_step) {
            likelihood.link.to_link_function().predict(&mut margins, 1);
            let rows =
                (0..design.rows).map(|row| (rows.target[row], margins[row], rows.weight.map_or(1.0, |weights| weights[row])));
            let [first, second] = sum_theta_derivatives(theta, rows);
            let empty = GlmPartial::Gradient { loss: 0.0, residual: 0.0, sums: Vec::new() };
            return Ok(FamilyPartial { sums: [first, second, 0.0], ..empty.into() });
        }
        let mut terms = likelihood.evaluate(simd, &margins, rows, /* is_newton_step */ true);
        let mut loss = sum_pairwise(&terms.loss);
        if !(loss + sum_pairwise(&terms.information)).is_finite() {
            // The optimizer rejects this point. NaNs are kept out of the partial, because their bits differ between CPUs.
            loss = f64::INFINITY;
            terms.gradient.fill(0.0);
            terms.information.fill(0.0);
        }
        Ok(FamilyPartial::from(match input {
            GlmStepInput::SecondOrder { center, factor, .. } => {
                let is_numeric = numeric_feature_mask(&self.base.schema);
                let (gradient, hessian) =
                    sum_second_order(simd, &design, &is_numeric, AffineTransform { shift: center, scale: factor }, &terms);
                GlmPartial::SecondOrder { loss, gradient, hessian }
            }
            _ => {
                let (residual, sums) = sum_products(simd, &design, shift, &terms.gradient);
                GlmPartial::Gradient { loss, residual, sums }
            }
        }))
    }

    /// Checks the targets, and starts the optimizer at the model without features.
    fn initialize(
        &self,
        state: &mut FamilyState,
        statistics: &DesignStatistics,
        total: &FamilyPartial,
    ) -> Result<(), LearnError> {
        let (mut scaling, GlmLikelihood { family, link }) = (self.base.create_scaling(statistics)?, self.likelihood);
        let ([invalid_targets, target_sum, exposure], name) = (total.sums, family.name());
        if invalid_targets > 0.0 {
            return Err(LearnError::Data(format!(
                "{invalid_targets} of {} training rows have a target {}, which the {name} family does not allow: filter them \
                 in `prepare`, or choose another `family`",
                statistics.rows,
                family.target_domain().1
            )));
        }
        let mean = target_sum / scaling.weight;
        if !link.apply(mean).is_finite() || (family != GlmFamily::Gaussian && mean == 0.0) {
            return Err(LearnError::Data(format!(
                "the mean target is {mean}, which the {name} family cannot fit with the {} link: check `columns.target`",
                link.name()
            )));
        }
        state.initial_intercept = match link {
            _ if !self.base.fit_intercept => 0.0,
            GlmLink::Log => ln(target_sum / exposure),
            // These links need a positive linear predictor in every row.
            GlmLink::Identity | GlmLink::Inverse | GlmLink::Sqrt if family != GlmFamily::Gaussian => {
                link.apply(mean) - total.min_offset
            }
            _ => link.apply(mean) - (mean - scaling.target_mean),
        };
        if self.base.l1 == 0.0 && scaling.l2 == 0.0 {
            self.choose_reference_levels(&mut scaling);
        }
        self.base.start_optimizer(&mut state.fit, scaling, state.initial_intercept);
        Ok(())
    }

    /// Fixes the first category of a column at 0 if its indicators add up to the intercept, like R's treatment contrasts.
    fn choose_reference_levels(&self, scaling: &mut FeatureScaling) {
        let (mut start, mut has_constant) = (0, self.base.fit_intercept);
        for feature in &self.base.schema.features {
            let mut indices = start..start + feature.kind.width();
            start = indices.end;
            let covers_all_rows = (scaling.mean[indices.clone()].iter().sum::<f64>() - 1.0).abs() < 1e-11;
            // Without an intercept, the first such column takes its place.
            if matches!(feature.kind, FeatureKind::Categorical { .. })
                && covers_all_rows
                && let Some(first) = indices.find(|j| scaling.factor[*j] != 0.0)
                && std::mem::replace(&mut has_constant, true)
            {
                (scaling.factor[first], scaling.penalty_factor[first]) = (0.0, 0.0);
            }
        }
    }

    /// Updates θ, and fits the coefficients again unless it has converged.
    fn step_theta(&self, state: &mut FamilyState, [first, second, _]: [f64; 3]) -> Result<AlgorithmProgress, LearnError> {
        let (GlmFamily::NegativeBinomial(theta), (scaling, GlmOptimizer::Newton(newton))) =
            (&mut state.likelihood.family, initialized_state(&mut state.fit)?)
        else {
            unreachable!("only Newton's method estimates theta")
        };
        let Some(next) = update_theta(*theta, [first, second]) else { return Ok(AlgorithmProgress::Done) };
        if state.theta_steps == MAX_THETA_STEPS {
            state.fit.status = OptimizerStatus::IterationLimit;
            return Ok(AlgorithmProgress::Done);
        }
        let (l1, l2) = (self.base.l1_penalties(scaling), self.base.l2_penalties(scaling));
        let restarted = NewtonOptimizer::new(newton.point().to_vec(), l1, l2, false, self.base.stopping_criteria);
        *newton = restarted.resume_from(newton.iterations(), newton.initial_gradient_norm());
        (*theta, state.theta_steps, state.fit.status) = (next, state.theta_steps + 1, OptimizerStatus::Continue);
        Ok(AlgorithmProgress::Continue)
    }

    fn invalid_start_error(&self) -> LearnError {
        let (family, link) = (self.likelihood.family.name(), self.likelihood.link.name());
        let fix = match self.base.fit_intercept {
            true => "check that the offset is on the scale of the link, such as ln(exposure) for the log link",
            false => "fit an intercept, or choose another `link`",
        };
        LearnError::Data(format!("the {link} link gives no valid starting values for the {family} family: {fix}"))
    }
}

impl DistributedAlgorithm for FamilyLearner {
    type State = FamilyState;
    /// The point, the likelihood, and whether to differentiate by θ instead of the coefficients.
    type StepInput = (GlmStepInput, GlmLikelihood, bool);
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = FamilyPartial;
    type Output = FittedLinear;

    fn start(&self) -> Result<FamilyState, LearnError> {
        Ok(FamilyState { fit: self.base.start()?, likelihood: self.likelihood, theta_steps: 0, initial_intercept: 0.0 })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn is_state_replicable(&self) -> bool {
        self.base.is_state_replicable()
    }

    fn step_input(&self, state: &FamilyState) -> Self::StepInput {
        (self.base.step_input(&state.fit), state.likelihood, state.fit.status != OptimizerStatus::Continue)
    }

    fn partial(&self, input: &Self::StepInput, _: &[()], shard: &EncodedShard, (): &()) -> Option<FamilyPartial> {
        let compute = || self.compute_partial(input, shard).unwrap_or_else(|error| GlmPartial::Error(error.to_string()).into());
        (!shard.range(DataSplit::Train).is_empty()).then(compute)
    }

    fn estimate_total_bytes(&self, (input, ..): &Self::StepInput) -> usize {
        self.base.estimate_total_bytes(input)
    }

    fn update(&self, state: &mut FamilyState, total: Option<FamilyPartial>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.ok_or_else(|| LearnError::Data("there are no training rows".into()))?;
        let is_first_point = state.fit.optimizer.as_ref().is_some_and(|optimizer| !optimizer.objective().is_finite());
        match &total.fit {
            GlmPartial::Statistics(statistics) => {
                self.initialize(state, statistics, &total).map(|()| AlgorithmProgress::Continue)
            }
            GlmPartial::Gradient { .. } if state.fit.status != OptimizerStatus::Continue => self.step_theta(state, total.sums),
            GlmPartial::Gradient { loss, .. } | GlmPartial::SecondOrder { loss, .. } if is_first_point && !loss.is_finite() => {
                Err(self.invalid_start_error())
            }
            _ => {
                let progress = self.base.update(&mut state.fit, Some(total.fit))?;
                let needs_theta = self.estimates_theta && state.fit.status != OptimizerStatus::IterationLimit;
                Ok(if needs_theta { AlgorithmProgress::Continue } else { progress })
            }
        }
    }

    fn report(&self, state: &FamilyState) -> Vec<ProgressMetric> {
        self.base.report(&state.fit)
    }

    fn finish(&self, state: FamilyState) -> Result<FittedLinear, LearnError> {
        let FamilyState { fit, likelihood, initial_intercept, .. } = state;
        let mut fitted = self.base.finish_fit(&fit, self.task)?;
        if let Model::Linear(model) = &mut fitted.model {
            model.link = Some(likelihood.link.to_link_function());
        }
        if let Some(request) = &mut fitted.summary_request {
            (request.likelihood, request.null_intercept, request.is_theta_estimated) =
                (likelihood, initial_intercept, self.estimates_theta);
        }
        let has_boundary = match likelihood.link {
            GlmLink::Identity | GlmLink::Sqrt | GlmLink::Inverse => likelihood.family != GlmFamily::Gaussian,
            link => link == GlmLink::Log && likelihood.family == GlmFamily::Binomial,
        };
        if has_boundary && !fitted.converged && fit.status == OptimizerStatus::Stalled {
            fitted.warnings.push(format!(
                "the {} link has probably reached the boundary of the valid means; use `link: log`, or `logit` for the \
                 binomial family",
                likelihood.link.name()
            ));
        }
        if self.estimates_theta && likelihood.family == GlmFamily::NegativeBinomial(MAX_THETA) {
            fitted.warnings.push("the target is not overdispersed, so `theta` reached its limit; use `family: poisson`".into());
        }
        Ok(fitted)
    }
}

impl ElementwisePartial for FamilyLearner {
    fn estimate_vector_bytes(&self, state: &FamilyState) -> usize {
        self.base.estimate_vector_bytes(&state.fit)
    }

    fn select_vectors(partial: &mut FamilyPartial) -> Vec<&mut Vec<f64>> {
        GlmLearner::select_vectors(&mut partial.fit)
    }
}
