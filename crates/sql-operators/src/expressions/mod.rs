//! Expressions with an evaluation of their own: model calls, short-circuits and timestamp arithmetic.

pub(crate) mod decimal_arithmetic;
pub mod model_source;
pub mod models;
pub mod short_circuit;
pub(crate) mod timestamp_arithmetic;
