//! The linear support vector machine (SVM) learner, with the hinge or the squared hinge loss. The solver is in
//! [`super::m_estimator`].

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_model_spec::parameter::ParameterDefault::{Depends, Fixed};
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::binary_reduction::train_one_vs_rest;
use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};
use super::logistic_regression::CLASS_WEIGHT;
use super::m_estimator::{LossShape, LossTerms, MEstimator, RowLoss, SOLVER, smooth_kink};
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::SumRunner;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "linear_svm",
    summary: "linear support vector machine for binary or multiclass (one-vs-rest) classification",
    aliases: &["svm"],
    external_estimators: &[("LinearSVC", "with `loss: hinge` for Spark's model, or `loss: squared_hinge` for scikit-learn's")],
    params: PARAMS,
    external_param_hints: super::linear_regression::EXTERNAL_PARAM_HINTS,
    tasks: TASKS,
    task: |params| ParameterReader::new(params, PARAMS).ok()?.task(TASKS).ok(),
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain"],
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

const TASKS: &[PredictionTask] = &[PredictionTask::Binary, PredictionTask::Multiclass];

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("task", ParameterRange::OneOf(&["binary", "multiclass"]), Fixed("binary"), "binary classification, or one binary classifier per class"),
    define_parameter("loss", ParameterRange::OneOf(&["hinge", "squared_hinge"]), Fixed("hinge"), "loss function"),
    L1,
    ParameterSpec { default: Depends("1 divided by the total weight of the rows, which is C = 1"), ..L2 },
    FIT_INTERCEPT,
    STANDARDIZATION,
    CLASS_WEIGHT,
    SOLVER,
    MAX_ITERATIONS,
    TOLERANCE,
];

pub(super) struct HingeLoss {
    is_squared: bool,
}

impl RowLoss for HingeLoss {
    const TASK: PredictionTask = PredictionTask::Binary;

    #[inline(always)]
    fn shape(&self) -> LossShape {
        if self.is_squared { LossShape::Smooth } else { LossShape::Kinked }
    }

    #[inline(always)]
    fn evaluate(&self, margin: f64, target: f64, smoothing: f64) -> LossTerms {
        let sign = 1.0 - 2.0 * target;
        let violation = 1.0 + sign * margin;
        match (self.is_squared, violation < 0.0) {
            (false, _) => smooth_kink(violation, 0.5, sign, smoothing),
            (true, true) => LossTerms::default(),
            (true, false) => LossTerms {
                loss: violation * violation,
                gradient: 2.0 * sign * violation,
                curvature: 2.0,
                ..LossTerms::default()
            },
        }
    }
}

/// Creates the binary learner.
pub(super) fn create_binary(
    values: &BTreeMap<String, Value>,
    spec: &ProgramSpec,
    simd: SimdLevel,
) -> Result<SumRunner<MEstimator<HingeLoss>>, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    let is_squared = params.choice("loss", &[("hinge", false), ("squared_hinge", true)])?;
    MEstimator::create(HingeLoss { is_squared }, &params, &spec.schema, simd)
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    match ParameterReader::new(&values, PARAMS)?.task(TASKS)? {
        PredictionTask::Multiclass => train_one_vs_rest(create_binary, values, spec, simd),
        _ => Ok(create_binary(&values, spec, simd)?.into_linear_program()),
    }
}
