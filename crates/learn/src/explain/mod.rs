//! Model explanations: partial dependence, Shapley values of linear models, and the row samples that they use.
//!
//! SHAP values of trees are in [`sheaf_trees`], and permutation importance is in [`crate::metrics`].

pub mod dependence;
pub mod feature_group;
pub mod linear;
pub mod sample;
