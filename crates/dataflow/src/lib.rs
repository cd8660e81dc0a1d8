//! Datasets, features and scoring: turns the result of a job's SQL into canonical shards and encodes them for learners.
//!
//! This crate does not train models or schedule work.

pub mod checks;
pub mod custom_metrics;
pub mod data_profile;
pub mod dataset;
pub mod features;
mod fitted_pipeline;
pub mod group_folds;
pub mod inspect;
mod loader;
pub mod matrix;
pub mod microseconds;
pub mod output_rows;
pub mod pages;
pub mod pipeline;
pub mod plan;
pub mod prepared;
pub mod preview;
pub mod profile;
pub mod query;
pub mod ranking_groups;
pub mod read_options;
pub mod reader;
mod reuse_fitted_features;
mod roles;
pub mod score;
pub mod sink;
pub mod split;
pub mod strata;
pub mod target;
pub mod time_quantiles;
pub mod view;
