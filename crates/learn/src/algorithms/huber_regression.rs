//! The Huber regression learner, with a jointly estimated scale σ (Owen 2007).
//!
//! The loss of a residual r is σ · (1 + H(r / σ)) / 2, where H(z) is z² up to |z| = ε and continues linearly. The solver
//! is in [`super::m_estimator`].

use std::ops::Bound::{Excluded, Unbounded};

use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};
use super::m_estimator::{LossShape, LossTerms, MEstimator, RowLoss, SOLVER};
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "huber_regression",
    summary: "linear regression that is robust to outliers in the target",
    aliases: &["huber", "HuberRegressor"],
    params: PARAMS,
    external_param_hints: &[
        ("alpha", "with n training rows, `alpha=a` corresponds to `l2: a/n` with `standardization: false`"),
        ("regParam", "use `l2`"),
    ],
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain"],
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("epsilon", ParameterRange::Number(Excluded(1.0), Unbounded), Fixed("1.35"), "residual, in units of the estimated scale, at which the loss changes from quadratic to linear"),
    L1, L2, FIT_INTERCEPT, STANDARDIZATION, SOLVER, MAX_ITERATIONS, TOLERANCE,
];

/// The scale of a perfect fit, relative to the standard deviation of the target.
const MIN_SCALE: f64 = 1e-12;
/// The fraction of its IRLS weight that an outlier adds to the Hessian, which would otherwise be singular if all rows of a
/// category are outliers. It does not change the optimum.
const OUTLIER_CURVATURE: f64 = 0.01;

struct HuberLoss {
    epsilon: f64,
}

impl RowLoss for HuberLoss {
    const TASK: PredictionTask = PredictionTask::Regression;

    #[inline(always)]
    fn shape(&self) -> LossShape {
        LossShape::Scaled
    }

    #[inline(always)]
    fn evaluate(&self, margin: f64, target: f64, scale: f64) -> LossTerms {
        let (z, floor) = ((margin - target) / scale, MIN_SCALE * MIN_SCALE / scale);
        let clipped = z.clamp(-self.epsilon, self.epsilon);
        let (is_inlier, scale_gradient) = (clipped == z, 0.5 * scale * (1.0 - clipped * clipped));
        LossTerms {
            loss: scale_gradient + scale * clipped * z + floor,
            gradient: clipped,
            curvature: if is_inlier { 1.0 } else { OUTLIER_CURVATURE * clipped / z } / scale,
            scale_gradient: scale_gradient - floor,
            scale_curvature: scale_gradient + floor + if is_inlier { scale * z * z } else { 0.0 },
            mixed_curvature: if is_inlier { -z } else { 0.0 },
        }
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    Ok(MEstimator::create(HuberLoss { epsilon: params.number("epsilon")? }, &params, &spec.schema, simd)?.into_linear_program())
}
