//! Feature engineering: the definitions of feature steps, the statistics that they fit on the training rows, and the
//! row operations that make up a fitted pipeline.
//!
//! This module does not read data. The caller computes the statistics and applies the operations.

pub mod facts;
pub mod frame;
pub mod op;
mod plan;
mod scaling;
pub(crate) mod step;
pub(crate) mod steps;
mod stored;
mod supervised;
mod types;
mod vectors;
pub mod words;
pub mod zone;

pub use facts::{NotFitted, Statistic};
pub use op::Op;
pub use plan::{Expression, Plan, PlannedStep, Planner, Sql, plan};
pub use step::{Learn, Learnt, Planned, Step, Takes};
pub use steps::STEPS;
pub use stored::FittedStep;
pub use supervised::TargetType;
pub use types::{Type, float, type_name};
