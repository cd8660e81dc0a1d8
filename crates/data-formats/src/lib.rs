//! File formats: readers and schema inference for Parquet, CSV, JSON, Avro, Arrow IPC, LIBSVM, Delta Lake and Iceberg.
//!
//! The readers turn input files into Arrow batches. `sheaf-data-storage` *pins* each file to the version that the job first
//! saw, so a file that changes during a job causes an error. This crate does not plan SQL.

pub mod batches;
pub mod convert;
pub mod database;
pub mod deleted_rows;
pub mod delta;
pub mod encoding;
pub mod formats;
pub mod gather;
pub mod hive_paths;
pub mod iceberg;
mod inference_cache;
mod legacy_calendar;
pub mod nested;
mod parquet_conversion;
pub mod parquet_file;
pub mod pinned;
pub mod read_options;
pub mod rowid;
pub mod schema_tasks;
pub mod schema_workers;
pub mod snapshot;
pub mod source;
pub mod table;
pub mod table_logs;
pub mod task_dispatch;
pub mod text;
pub mod text_output;
mod type_widening;
pub mod types;
pub mod vectors;
pub mod write_scope;
