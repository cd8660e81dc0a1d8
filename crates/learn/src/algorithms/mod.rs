//! The learners (training algorithms). Each has a module here and an entry in [`crate::registry`]. The linear learners
//! share the code in [`glm`].

pub mod aft;
pub mod als;
pub mod auto;
mod binary_reduction;
pub mod bisecting_kmeans;
pub mod cox;
pub mod decision_tree;
pub mod extra_trees;
pub mod factorization_machine;
mod forests;
pub mod fp_growth;
pub mod gaussian_mixture;
pub mod generalized_linear_model;
pub mod glm;
pub mod gradient_boosting;
pub mod huber_regression;
pub mod isolation_forest;
pub mod isotonic_regression;
pub mod kmeans;
pub mod lda;
pub mod linear_messages;
pub mod linear_regression;
pub mod linear_svm;
pub mod logistic_regression;
mod m_estimator;
pub mod mlp;
pub mod naive_bayes;
pub mod one_vs_rest;
mod pattern_mining;
pub mod power_iteration_clustering;
pub mod prefix_span;
pub mod quantile_regression;
pub mod random_forest;
pub mod softmax;
mod softmax_hessian;
pub mod warm_start;
