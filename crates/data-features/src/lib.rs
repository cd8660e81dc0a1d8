//! Datasets, features and scoring: turns the result of a job's SQL into shards and encodes them for learners.
//!
//! The result of the job's `prepare` query is called the *prepared rows*. A shard is a fixed range of these rows, with
//! the same boundaries on every cluster, and is the unit of work that is assigned to workers. An *encoding
//! specification* describes how the rows are converted into the input columns of an algorithm.
//!
//! This crate does not train models or schedule work.

pub mod artifact;
pub mod blobs;
pub mod checks;
mod column_buffer;
pub mod custom_metrics;
pub mod data_profile;
pub mod encoding;
pub mod error_limits;
mod feature_lineage;
pub mod features;
mod fitted_pipeline;
pub mod forecast;
pub mod forecast_calendar;
mod forecast_range;
pub mod group_folds;
pub mod local_prepare;
pub mod matrix;
pub mod output_rows;
pub mod pipeline;
pub mod plan;
pub mod prepared;
pub mod preview;
mod ranking_checks;
pub mod reader;
mod reuse_fitted_features;
mod roles;
pub mod score;
mod scorer_spec;
pub mod skew;
pub mod split;
pub mod stage_spec;
pub mod stratification;
pub mod table_change;
pub mod target;
pub mod time_quantiles;
pub mod training_profile;
pub mod write_scope;
