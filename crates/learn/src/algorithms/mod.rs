//! The learners (training algorithms). Each has a module here and an entry in [`crate::registry`]. The linear learners
//! share the code in [`glm`].

pub mod als;
pub mod decision_tree;
pub mod extra_trees;
mod forests;
pub mod generalized_linear_model;
pub mod glm;
pub mod gradient_boosting;
pub mod isolation_forest;
pub mod kmeans;
pub mod linear_messages;
pub mod linear_regression;
pub mod logistic_regression;
pub mod mlp;
pub mod random_forest;
pub mod softmax;
mod softmax_hessian;
pub mod warm_start;
