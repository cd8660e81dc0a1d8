//! SQL syntax: queries and statements of both dialects, before any table is opened.
//!
//! The crate is pure, and does not depend on DataFusion, so that job files can be checked without the engine.

pub mod default_dialect;
pub mod model_calls;
pub mod spark;
pub mod statement;
pub mod syntax_tree;
pub mod table_change;
pub mod time_travel;
