//! Definitions that all of the SQL engine shares: queries with their settings, their stored form, and pinned models.
//!
//! The crate is pure and has no parser, so that an edit of one rebuilds neither the functions, the operators nor the readers.

pub mod error;
pub mod frame_column;
pub mod history;
pub mod job_sql;
pub mod scanner;
pub mod spark_settings;
pub mod spark_types;
pub mod sql_models;
pub mod sql_query;
pub mod stored_form;
pub mod table_change;
pub mod table_copies;

pub use job_sql::{JobSql, PREPARED};
pub use sql_query::SqlQuery;
