//! SQL on DataFusion: sessions, planning, functions, optimizer rules, physical operators and table scans.
//!
//! Queries are rewritten so that their results depend only on their inputs. `sheaf-query` distributes the plans.

pub mod blocking;
pub mod bundle_schema;
pub mod deadline;
pub mod functions;
pub mod local;
pub mod nesting_limit;
pub mod open_table;
pub mod optimizer;
pub mod physical;
pub mod predicate;
pub mod rowwise;
pub mod scan;
pub mod session;
pub mod sql;
pub mod workarounds;
