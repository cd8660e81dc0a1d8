//! The integration tests of `learn`, linked as one binary. A new file needs a `mod` line here.

mod common;

mod assessment;
mod clusters_golden;
mod conformance;
mod edge_cases;
mod forests_golden;
mod forests_whole_trees;
mod isolation_golden;
mod linear_golden;
mod metrics_golden;
mod profile_golden;
mod ranking_golden;
mod reduce_scatter;
mod statistics;
mod trees_batches;
mod trees_few_rows;
mod trees_golden;
mod trees_model;
mod trees_multiclass;
mod trees_naive;
mod wide_linear;
