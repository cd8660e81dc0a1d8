//! Feature engineering: the definitions of feature steps, the statistics that they fit on the training rows, and the
//! row operations that make up a fitted pipeline.
//!
//! This module does not read data. The caller computes the statistics and applies the operations.

mod embedding;
mod fitted_step;
pub mod op;
mod plan;
mod planner;
pub mod pretrained;
pub mod python;
mod python_op;
mod scaling;
pub mod schema;
pub mod statistics;
pub(crate) mod step;
pub(crate) mod steps;
mod supervised;
pub mod time_zone;
pub mod tokenization;
mod vectors;

pub use fitted_step::FittedStep;
pub use op::FeatureOp;
pub use plan::{FeaturePlan, PlannedStep, plan_features};
pub use planner::{FeaturePlanner, PlannedExpression, SqlExpressionPlanner, TargetType};
pub use statistics::{FeatureFitError, FeatureStatistic};
pub use step::{StepAction, StepDefinition, StepFitResult, StepSyntax, UnfittedStep};
pub use steps::STEPS;
