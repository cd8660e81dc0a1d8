//! The accelerated failure time (AFT) learner for right-censored times: ln T = margin + σ · error. The solver is in
//! [`super::m_estimator`].

use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::distributions::normal_cdf;
use sheaf_numeric::math::{exp, ln, log1pexp, sigmoid};
use sheaf_numeric::simd::SimdLevel;

use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};
use super::m_estimator::{LossShape, LossTerms, MEstimator, RowLoss, SOLVER};
use crate::model::survival::{SurvivalBaseline, SurvivalModel, TimeDistribution, no_events_error};
use crate::model::{LinearModel, Model};
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "aft",
    summary: "survival regression with the accelerated failure time model, for times that are censored by `columns.event`",
    aliases: &["AFTSurvivalRegression", "WeibullAFTFitter", "survreg"],
    params: PARAMS,
    external_param_hints: &[("censorCol", "name the column in `columns.event`; as in Spark, 1 means that the event occurred")],
    tasks: &[PredictionTask::Survival],
    task: |_| Some(PredictionTask::Survival),
    accepts_offset: true,
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("distribution", ParameterRange::OneOf(&["weibull", "lognormal", "loglogistic"]), Fixed("weibull"), "distribution of the time").with_aliases(&["dist"]),
    define_parameter("quantiles", ParameterRange::Other("a list of up to 100 numbers strictly between 0 and 1", r#"{"type": ["array", "number"], "items": {"type": "number"}}"#), Fixed("[0.5]"), "quantiles of the time that predictions include").with_aliases(&["quantile_probabilities"]),
    L1, L2, FIT_INTERCEPT, STANDARDIZATION, SOLVER, MAX_ITERATIONS, TOLERANCE,
];

/// ln √(2π).
const LOG_ROOT_TAU: f64 = 0.918_938_533_204_672_7;

struct AftLoss {
    distribution: TimeDistribution,
    quantiles: Vec<f64>,
}

/// Returns −ln S(z) of the standard normal distribution, and its first two derivatives.
fn evaluate_normal_tail(z: f64) -> [f64; 3] {
    let log_density = -0.5 * z * z - LOG_ROOT_TAU;
    if z < 10.0 {
        let tail = normal_cdf(-z.max(-40.0));
        let hazard = exp(log_density) / tail;
        return [-ln(tail), hazard, hazard * (hazard - z)];
    }
    // Laplace's continued fraction gives the hazard where the tail would underflow.
    let excess = (1..20).rev().fold(0.0, |rest, k| f64::from(k) / (z + rest));
    [ln(z + excess) - log_density, z + excess, (z + excess) * excess]
}

impl RowLoss for AftLoss {
    const TASK: PredictionTask = PredictionTask::Survival;

    #[inline(always)]
    fn shape(&self) -> LossShape {
        LossShape::Scaled
    }

    fn evaluate(&self, margin: f64, target: f64, scale: f64) -> LossTerms {
        let (event, z) = (f64::from(target > 0.0), (ln(target.abs()) - margin) / scale);
        let [loss, first, second] = match self.distribution {
            TimeDistribution::Weibull => {
                let hazard = exp(z);
                [hazard - event * z, hazard - event, hazard]
            }
            TimeDistribution::Lognormal if target > 0.0 => [0.5 * z * z + LOG_ROOT_TAU, z, 1.0],
            TimeDistribution::Lognormal => evaluate_normal_tail(z),
            TimeDistribution::Loglogistic => {
                let (count, p) = (1.0 + event, sigmoid(z));
                [count * log1pexp(z) - event * z, count * p - event, count * p * (1.0 - p)]
            }
        };
        LossTerms {
            loss: loss + event * ln(scale),
            gradient: -first / scale,
            curvature: second / (scale * scale),
            scale_gradient: event - first * z,
            scale_curvature: (second * z + first) * z,
            mixed_curvature: (second * z + first) / scale,
        }
    }

    fn transform_target(&self, target: f64) -> Option<f64> {
        (target != 0.0).then(|| ln(target.abs()))
    }

    fn check_targets(&self, invalid: f64, events: f64) -> Result<(), LearnError> {
        if invalid > 0.0 {
            return Err(LearnError::Data(format!(
                "{invalid} training rows have a time of 0, but the model needs positive times: filter them or add a small \
                 constant in `prepare`"
            )));
        }
        if events > 0.0 { Ok(()) } else { Err(no_events_error()) }
    }

    fn create_model(&self, linear: LinearModel, scale: f64, variances: impl FnOnce() -> Vec<f64>) -> Model {
        let baseline = SurvivalBaseline::Parametric { distribution: self.distribution, scale, quantiles: self.quantiles.clone() };
        Model::Survival(SurvivalModel::new(linear, baseline, variances()))
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    use TimeDistribution::{Loglogistic, Lognormal, Weibull};
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let loss = AftLoss {
        distribution: params
            .choice("distribution", &[("weibull", Weibull), ("lognormal", Lognormal), ("loglogistic", Loglogistic)])?,
        quantiles: params.distinct_numbers("quantiles", |p| p > 0.0 && p < 1.0)?,
    };
    Ok(MEstimator::create(loss, &params, &spec.schema, simd)?.into_linear_program())
}
