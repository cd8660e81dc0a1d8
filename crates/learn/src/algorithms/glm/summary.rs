//! The passes behind the regression summary of a linear model.
//!
//! The first pass sums the Fisher information, the outer products of the scores and the deviances. If there is an
//! offset, further passes over the target alone fit the null model. A job runs this once, for its final model.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::kernels::weighted_gram::weighted_gram;
use sheaf_learn_core::kernels::{self, AffineTransform, LinearPredictor, RowTargets};
use sheaf_learn_core::program::elementwise::ElementwisePartial;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::scaling::numeric_feature_mask;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_model_spec::parameter_reader::ParameterReader;
use sheaf_numeric::distributions::ln_gamma;
use sheaf_numeric::math::{ln, log1p};
use sheaf_numeric::simd::SimdLevel;

use super::family::{GlmFamily, RowTerms, relative_entropy, sum_pairwise};
use super::family_learner::sum_second_order;
use super::summary_table::{RegressionSummary, tabulate};
use super::{estimate_sum_bytes, is_too_wide, read_rows};
use crate::algorithms::glm::summary_table::{SummaryRequest, SummarySums};
use crate::algorithms::linear_messages::LinearFunction;

/// The program's name in the registry.
pub const NAME: &str = "regression_summary";
/// The key of a learner's result that holds the parameters of this program, if the model gets a summary.
pub const REQUEST_KEY: &str = "summary_request";
/// The largest models that get a summary by default. The time per row grows with the square of the numeric columns.
const MAX_DEFAULT_NUMERIC_COLUMNS: usize = 256;
const MAX_DEFAULT_WIDTH: usize = 1_024;
const MAX_NULL_STEPS: u32 = 100;
/// The relative decrease of the null deviance below which it has converged.
const NULL_TOLERANCE: f64 = 1e-12;

/// Returns whether a fit with these parameters gets a summary.
pub(crate) fn is_requested(params: &ParameterReader<'_>, schema: &EncodedSchema) -> Result<bool, LearnError> {
    let is_penalized = params.number("l1")? > 0.0 || params.optional_number("l2")?.map_or(schema.is_sparse(), |l2| l2 > 0.0);
    let numeric_columns = schema.features.iter().filter(|feature| matches!(feature.kind, FeatureKind::Numeric { .. })).count();
    let is_small = !schema.is_sparse() && numeric_columns <= MAX_DEFAULT_NUMERIC_COLUMNS && schema.width() <= MAX_DEFAULT_WIDTH;
    // Class weights are not frequencies, so they would make the classical standard errors too small.
    let has_class_weights = params.get("class_weight").is_some_and(|weights| !weights.is_null() && weights != "none");
    let reject =
        |problem: &str, fix: &str| Err(LearnError::param("summary", problem).hint(format!("remove `summary`, or {fix}")));
    match params.optional_flag("summary")? {
        Some(true) if has_class_weights => reject("class weights distort the standard errors", "remove `class_weight`"),
        Some(true) if is_too_wide(schema.width()) => reject("a summary has at most 2,048 coefficients", "use fewer features"),
        requested => Ok(requested.unwrap_or(is_small && !is_penalized && !has_class_weights)),
    }
}

/// Returns a row's term of [`SummarySums::likelihood_constant`]. Weights have the meaning that R gives them.
fn compute_likelihood_constant(family: GlmFamily, y: f64, weight: f64) -> f64 {
    let ln_factorial = |x: f64| ln_gamma(x + 1.0);
    match family {
        GlmFamily::Gaussian if weight != 1.0 => 0.5 * ln(weight),
        GlmFamily::Gamma => -weight * ln(y),
        GlmFamily::Poisson if y > 0.0 => weight * (y * ln(y) - y - ln_factorial(y)),
        GlmFamily::Binomial if y > 0.0 && y < 1.0 => {
            let combinations = ln_factorial(weight) - ln_factorial(weight * y) - ln_factorial(weight * (1.0 - y));
            combinations + weight * (relative_entropy(y, 1.0) + relative_entropy(1.0 - y, 1.0))
        }
        GlmFamily::NegativeBinomial(theta) if y > 0.0 => {
            weight * (ln_gamma(y + theta) - ln_gamma(theta) - ln_factorial(y) - theta * log1p(y / theta) - y * log1p(theta / y))
        }
        _ => 0.0,
    }
}

struct SummaryPasses {
    request: SummaryRequest,
    schema: EncodedSchema,
    simd: SimdLevel,
}

#[derive(Serialize, Deserialize)]
struct SummaryState {
    sums: Option<SummarySums>,
    /// The best intercept of the null model so far, its loss, and the step from it to evaluate next.
    null_intercept: f64,
    null_loss: f64,
    null_step: f64,
    steps: u32,
}

impl SummaryPasses {
    fn sum_shard(&self, shard: &EncodedShard, null_intercept: f64, is_first_pass: bool) -> Result<SummarySums, LearnError> {
        let (SummaryRequest { likelihood, point, scaling, .. }, simd) = (&self.request, self.simd);
        let (design, rows) = read_rows(&self.schema, shard, shard.range(DataSplit::Train), None)?;
        let weights: Vec<f64> = (0..design.rows).map(|row| rows.weight.map_or(1.0, |weights| weights[row])).collect();
        let evaluate = |margins: &[f64]| likelihood.evaluate(simd, margins, RowTargets { weight: Some(&weights), ..rows }, false);
        let mut margins: Vec<f64> =
            (0..design.rows).map(|row| null_intercept + rows.offset.map_or(0.0, |offsets| offsets[row])).collect();
        let RowTerms { loss, gradient, information } = evaluate(&margins);
        let null = [loss, gradient, information].map(|terms| sum_pairwise(&terms));
        let null = if null.iter().all(|sum| sum.is_finite()) { null } else { [f64::INFINITY; 3] };
        let mut sums = SummarySums { null, ..SummarySums::default() };
        if !is_first_pass {
            return Ok(sums);
        }
        let function = LinearFunction::from_standardized(&self.schema, scaling, point[0], &point[1..]);
        let linear = LinearPredictor { intercept: function.intercept, shift: &scaling.center, weight: &function.weight };
        kernels::margins(simd, &design, linear, rows.offset, &mut margins);
        let (terms, affine) = (evaluate(&margins), AffineTransform { shift: &scaling.center, scale: &scaling.factor });
        let squares: Vec<f64> = terms.gradient.iter().map(|gradient| gradient * gradient).collect();
        (sums.gradient, sums.information) = sum_second_order(simd, &design, &numeric_feature_mask(&self.schema), affine, &terms);
        (sums.deviance, sums.score_products) = (2.0 * sum_pairwise(&terms.loss), weighted_gram(simd, &design, affine, &squares));
        for row in (0..design.rows).filter(|row| weights[*row] > 0.0) {
            sums.rows += 1;
            sums.pearson += if squares[row] > 0.0 { squares[row] / terms.information[row] } else { 0.0 };
            sums.likelihood_constant += compute_likelihood_constant(likelihood.family, rows.target[row], weights[row]);
        }
        Ok(sums)
    }
}

impl DistributedAlgorithm for SummaryPasses {
    type State = SummaryState;
    /// The intercept of the null model, and whether this is the first pass.
    type StepInput = (f64, bool);
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = SummarySums;
    type Output = RegressionSummary;

    fn start(&self) -> Result<SummaryState, LearnError> {
        Ok(SummaryState {
            sums: None,
            null_intercept: self.request.null_intercept,
            null_loss: f64::INFINITY,
            null_step: 0.0,
            steps: 0,
        })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &SummaryState) -> (f64, bool) {
        (state.null_intercept + state.null_step, state.sums.is_none())
    }

    fn partial(&self, &(intercept, is_first_pass): &(f64, bool), _: &[()], shard: &EncodedShard, (): &()) -> Option<SummarySums> {
        let sums = (!shard.range(DataSplit::Train).is_empty()).then(|| self.sum_shard(shard, intercept, is_first_pass))?;
        Some(sums.unwrap_or_else(|error| SummarySums { error: Some(error.to_string()), ..SummarySums::default() }))
    }

    fn estimate_total_bytes(&self, &(_, is_first_pass): &(f64, bool)) -> usize {
        estimate_sum_bytes(usize::from(is_first_pass) * self.request.point.len() * self.request.point.len())
    }

    fn update(&self, state: &mut SummaryState, total: Option<SummarySums>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.ok_or_else(|| LearnError::Data("there are no training rows".into()))?;
        if let Some(error) = total.error {
            return Err(LearnError::Data(error));
        }
        let [loss, gradient, information] = total.null;
        state.sums.get_or_insert(total);
        state.steps += 1;
        // Fisher scoring with step halving.
        if loss <= state.null_loss {
            (state.null_intercept, state.null_loss) = (state.null_intercept + state.null_step, loss);
            state.null_step = -gradient / information;
        } else {
            state.null_step /= 2.0;
        }
        let can_improve = (state.null_step * gradient).abs() > NULL_TOLERANCE * state.null_loss.abs();
        let continues = self.request.fit_intercept && can_improve && state.steps < MAX_NULL_STEPS;
        Ok(if continues { AlgorithmProgress::Continue } else { AlgorithmProgress::Done })
    }

    fn finish(&self, state: SummaryState) -> Result<RegressionSummary, LearnError> {
        let sums = state.sums.ok_or_else(|| LearnError::Data("the summary has not started".into()))?;
        let null_deviance = if state.steps < MAX_NULL_STEPS { 2.0 * state.null_loss } else { f64::NAN };
        Ok(tabulate(&self.request, &self.schema, sums, null_deviance))
    }
}

impl ElementwisePartial for SummaryPasses {
    fn estimate_vector_bytes(&self, state: &SummaryState) -> usize {
        self.estimate_total_bytes(&self.step_input(state))
    }

    fn select_vectors(sums: &mut SummarySums) -> Vec<&mut Vec<f64>> {
        vec![&mut sums.information, &mut sums.score_products]
    }
}

/// Builds the program from a [`SummaryRequest`].
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let request: SummaryRequest = sheaf_learn_statistics::parse_params(spec)?;
    if request.point.len() != spec.schema.width() + 1 {
        return Err(LearnError::param(NAME, "the fit does not match the features"));
    }
    Ok(Box::new(ErasedAlgorithm(SummaryPasses { request, schema: spec.schema.clone(), simd })))
}
