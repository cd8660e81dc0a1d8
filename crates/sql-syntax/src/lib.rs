//! SQL syntax: queries and statements of both dialects, before any table is opened.
//!
//! The crate is pure, and does not depend on DataFusion, so that job files can be checked without the engine.

pub mod frame_column;
pub mod history;
pub mod job_sql;
pub mod spark_quotes;
pub mod spark_settings;
pub mod sql_models;
pub mod sql_query;
pub mod sql_tokens;
pub mod syntax_tree;
pub mod table_change;
pub mod time_travel;

pub use job_sql::{JobSql, PREPARED};
pub use sql_query::SqlQuery;
