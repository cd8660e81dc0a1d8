//! SQL planning on DataFusion: sessions, name resolution, and the rewrites and optimizer rules of logical plans.
//!
//! Queries are rewritten so that their results depend only on their inputs. `sheaf-sql-distributed` distributes the plans.

mod column_references;
pub mod constraints;
pub mod execution_context;
pub mod frontend;
pub mod local;
pub mod number_literals;
pub mod open_table;
pub mod optimizer;
pub mod predicate;
mod relations;
mod row_numbers;
pub mod rowwise;
pub mod session;
pub mod store_assignment;
#[cfg(test)]
mod tests;
pub mod workarounds;
