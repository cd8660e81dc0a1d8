//! Model explanations: partial dependence, feature contributions, and the row samples that they use.
//!
//! SHAP values of trees are in [`sheaf_trees`], and permutation importance is in [`crate::metrics`].

pub mod contributions;
pub mod dependence;
pub mod feature_group;
pub mod linear;
mod rescale;
pub mod sample;
