//! Datasets, features and scoring: turns the result of a job's SQL into canonical shards and encodes them for learners.
//!
//! This crate does not train models or schedule work.

pub mod checks;
pub mod dataset;
pub mod described;
pub mod features;
mod fitted_pipeline;
mod frozen;
pub mod group_folds;
pub mod inspect;
mod load;
pub mod look;
pub mod matrix;
pub mod measures;
pub mod microseconds;
pub mod pages;
pub mod pipeline;
pub mod plan;
pub mod prepared;
pub mod profile;
pub mod queries;
pub mod query;
pub mod reader;
pub mod reading;
mod roles;
pub mod rows;
pub mod score;
pub mod sink;
pub mod split;
pub mod strata;
pub mod target;
pub mod times;
pub mod view;

// BEGIN TEMPORARY
pub use sheaf_formats::batches;
pub use sheaf_formats::convert;
pub use sheaf_formats::delta;
pub use sheaf_formats::encoding;
pub use sheaf_formats::parquet_file;
pub use sheaf_formats::pinned;
pub use sheaf_formats::rowid;
pub use sheaf_formats::schema_tasks;
pub use sheaf_formats::source;
pub use sheaf_formats::table;
pub use sheaf_formats::task_dispatch;
pub use sheaf_formats::text;
pub use sheaf_formats::types;
pub use sheaf_sql::blocking;
pub use sheaf_sql::condition;
pub use sheaf_sql::deadline;
pub use sheaf_sql::functions;
pub use sheaf_sql::local;
pub use sheaf_sql::open_table;
pub use sheaf_sql::operators;
pub use sheaf_sql::optimizer;
pub use sheaf_sql::physical;
pub use sheaf_sql::rowwise;
pub use sheaf_sql::scan;
pub use sheaf_sql::session;
pub use sheaf_sql::sql;
pub use sheaf_sql::unary;
pub use sheaf_storage::error;
pub use sheaf_storage::pin;
pub use sheaf_storage::scratch;
pub use sheaf_storage::stores;
// END TEMPORARY
