//! Definitions of a job's tables and SQL: file formats and their options, column roles, parameters, dialects, point-in-time
//! features and model calls.
//!
//! File readers and the SQL planner depend on these definitions, and not on the rest of a job. The crate is pure: it does
//! not access data, files or clocks.

pub mod column_names;
mod column_roles;
pub mod csv;
pub mod duration;
mod excel;
pub mod feature_type;
pub mod forecast;
mod format;
pub mod frame_column;
pub mod history;
mod job_param;
mod job_sql;
pub mod python;
pub mod read_rules;
mod scoring;
pub mod spark_quotes;
pub mod spark_source;
mod sql_dialect;
pub mod sql_models;
mod sql_query;
pub mod sql_tokens;
pub mod syntax_tree;
mod table;
pub mod table_change;
pub mod table_version;
mod text_output;
pub mod time_travel;
pub mod time_zone;
pub mod wildcard_table;
mod write_options;

pub use column_roles::ColumnRoles;
pub use csv::{CsvOptions, DateOrder};
pub use excel::ExcelOptions;
pub use format::TableFormat;
pub use job_param::{JobParam, UUID_SEED};
pub use job_sql::{JobSql, PREPARED};
pub use scoring::{LabelUse, ScoringInput, TrainingTable};
pub use sql_dialect::{SqlDialect, quote_identifier, quote_literal};
pub use sql_query::SqlQuery;
pub use table::{CONNECTION_SCHEME, FileSelection, TableSpec, WriteMode};
pub use text_output::TextOutput;
pub use write_options::{AppTransaction, FileOptions, ParquetCodec, SchemaMode, SparkOutput, WriteOptions};
