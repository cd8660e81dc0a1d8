//! Fitted state: what a model stores of its feature pipeline and its training data, for use in scoring.

pub mod blobs;
mod feature_lineage;
pub(crate) mod fitted_pipeline;
pub(crate) mod forecast_range;
pub(crate) mod scorer_spec;
pub mod skew;
