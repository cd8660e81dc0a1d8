//! Datasets, features and scoring: turns the result of a job's SQL into shards and encodes them for learners.
//!
//! The result of the job's `prepare` query is called the *prepared rows*. A shard is a fixed range of these rows, with
//! the same boundaries on every cluster, and is the unit of work that is assigned to workers. An *encoding
//! specification* describes how the rows are converted into the input columns of an algorithm.
//!
//! This crate does not train models or schedule work.

pub mod checks;
pub mod custom_metrics;
pub mod encoding;
pub mod features;
pub mod fitted;
pub mod pipeline;
pub mod plan;
pub mod preview;
pub mod reader;
pub mod roles;
pub mod score;
pub mod script;
pub mod split;
pub mod stage_spec;
pub mod statistics;
pub mod table_change;
