//! Tests of functions, operators and scans that need a whole session.

mod deadline;
mod function_catalog;
mod functions;
mod join_order;
mod range_joins;
mod scans;
mod sessions;
mod wide_select;
mod windows;
