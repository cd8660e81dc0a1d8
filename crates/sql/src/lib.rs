//! SQL on DataFusion: sessions, planning, functions, optimizer rules, physical operators and table scans.
//!
//! Queries are rewritten so that their results depend only on their inputs. `sheaf-query` distributes the plans.

pub mod blocking;
pub mod bundle_schema;
mod column_references;
pub mod conditional_calls;
pub mod deadline;
pub mod execution_context;
mod forecast;
mod forward_scan;
pub mod functions;
mod global_windows;
pub mod inlining_barrier;
mod json_fields;
mod lambda_syntax;
pub mod local;
mod logical_rule;
pub mod model_source;
pub mod models;
pub mod nesting_limit;
pub mod open_table;
pub mod optimizer;
pub mod physical;
mod plan_rewriting;
pub mod predicate;
pub mod python;
mod record_sort;
pub mod recursion;
mod rejection;
mod relations;
mod restore_schema;
pub mod row_group_pruning;
mod row_numbers;
pub mod rowwise;
pub mod scan;
pub mod session;
mod settings;
mod short_circuit;
mod size_estimate;
pub mod spill_file;
mod spill_space;
pub mod sql;
pub mod traversal;
pub mod unary;
mod value_size;
mod walk;
pub mod workarounds;
