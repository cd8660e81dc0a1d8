//! Building blocks of the SQL engine: traversals and rewrites of DataFusion's plans, session settings and the planning deadline.

pub mod blocking;
pub mod bundle_schema;
pub mod deadline;
pub mod forward_scan;
pub mod logical_rule;
pub mod plan_rewriting;
pub mod rejection;
pub mod restore_schema;
pub mod settings;
pub mod size_estimate;
pub mod traversal;
pub mod unary;
