//! The linear quantile regression learner, which minimizes the pinball loss. The solver is in [`super::m_estimator`].

use std::ops::Bound::Excluded;

use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};
use super::m_estimator::{LossShape, LossTerms, MEstimator, RowLoss, SOLVER, smooth_kink};
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "quantile_regression",
    summary: "linear model of a quantile of the target, such as the median",
    aliases: &["QuantileRegressor", "QuantReg"],
    params: PARAMS,
    external_param_hints: &[("alpha", "in scikit-learn, `alpha=a` corresponds to `l1: a` with `standardization: false`")],
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain"],
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("quantile", ParameterRange::Number(Excluded(0.0), Excluded(1.0)), Fixed("0.5"), "quantile to predict").with_aliases(&["probability", "tau", "q"]),
    L1, L2, FIT_INTERCEPT, STANDARDIZATION, SOLVER, MAX_ITERATIONS, TOLERANCE,
];

struct PinballLoss {
    quantile: f64,
}

impl RowLoss for PinballLoss {
    const TASK: PredictionTask = PredictionTask::Regression;

    #[inline(always)]
    fn shape(&self) -> LossShape {
        LossShape::Kinked
    }

    #[inline(always)]
    fn evaluate(&self, margin: f64, target: f64, smoothing: f64) -> LossTerms {
        smooth_kink(target - margin, self.quantile - 0.5, -1.0, smoothing)
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    Ok(MEstimator::create(PinballLoss { quantile: params.number("quantile")? }, &params, &spec.schema, simd)?
        .into_linear_program())
}
