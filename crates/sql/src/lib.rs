//! SQL on DataFusion: sessions, planning, functions, optimizer rules, physical operators and table scans.
//!
//! Queries are rewritten so that their results depend only on their inputs. `sheaf-query` distributes the plans.

pub mod blocking;
pub mod bundle_schema;
pub mod condition;
pub mod deadline;
pub mod functions;
pub mod local;
pub mod open_table;
pub mod operators;
pub mod optimizer;
pub mod physical;
pub mod rowwise;
pub mod scan;
pub mod session;
pub mod sql;

// BEGIN TEMPORARY
pub use sheaf_formats::batches;
pub use sheaf_formats::convert;
pub use sheaf_formats::delta;
pub use sheaf_formats::formats;
pub use sheaf_formats::parquet_file;
pub use sheaf_formats::pinned;
pub use sheaf_formats::rowid;
pub use sheaf_formats::source;
pub use sheaf_formats::table;
pub use sheaf_formats::text;
pub use sheaf_formats::types;
pub use sheaf_formats::vectors;
pub use sheaf_storage::error;
pub use sheaf_storage::pin;
pub use sheaf_storage::stores;
// END TEMPORARY
