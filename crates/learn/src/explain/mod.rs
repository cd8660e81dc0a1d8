//! Model explanations: partial dependence, Shapley values of linear models, and the row samples that they use.
//!
//! SHAP values of trees are in `trees::shap`, and permutation importance is in `metrics::assess`.

pub mod dependence;
pub mod linear;
pub mod sample;
