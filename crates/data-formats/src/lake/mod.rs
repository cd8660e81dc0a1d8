//! Table formats with versions: Delta Lake and Iceberg, and the snapshots through which both are read.

pub mod deleted_rows;
pub mod delta;
pub mod iceberg;
pub mod key_ranges;
pub(crate) mod parquet_conversion;
pub mod snapshot;
pub mod table_layout;
pub mod table_logs;
pub mod write_scope;
