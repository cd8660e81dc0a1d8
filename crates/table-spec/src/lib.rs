//! Definitions of a job's tables: file formats and their options, column roles, parameters and table versions.
//!
//! File readers and the SQL planner depend on these definitions, and not on the rest of a job. The crate is pure: it does
//! not access data, files or clocks.

pub mod column_names;
mod column_roles;
pub mod csv;
pub mod duration;
mod excel;
pub mod feature_type;
mod format;
mod job_param;
pub mod python;
pub mod read_rules;
mod scoring;
pub mod spark_source;
pub mod sql_dialect;
pub mod table;
pub mod table_version;
mod text_output;
pub mod time_zone;
pub mod wildcard_table;
mod write_options;

pub use column_roles::ColumnRoles;
pub use csv::{CsvOptions, DateOrder};
pub use excel::ExcelOptions;
pub use format::TableFormat;
pub use job_param::{JobParam, UUID_SEED};
pub use scoring::{LabelUse, ScoringInput, TrainingTable};
pub use sql_dialect::{SqlDialect, quote_identifier, quote_literal};
pub use table::{CONNECTION_SCHEME, FileSelection, TableSpec, WriteMode};
pub use text_output::TextOutput;
pub use write_options::{AppTransaction, FileOptions, ParquetCodec, SchemaMode, SparkOutput, WriteOptions};
