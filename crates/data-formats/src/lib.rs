//! File formats: readers and schema inference for Parquet, CSV, JSON, Avro, Arrow IPC, LIBSVM, Delta Lake and Iceberg.
//!
//! The readers turn input files into Arrow batches. `sheaf-data-storage` *pins* each file to the version that the job first
//! saw, so a file that changes during a job causes an error. This crate does not plan SQL.

pub mod columns;
pub mod convert;
pub mod database;
pub mod formats;
pub mod hive_paths;
pub mod inference;
pub mod lake;
pub mod parquet_file;
pub mod pinned;
pub mod read_options;
pub mod source;
pub mod table;
pub mod task_dispatch;
pub mod text;
pub mod types;
