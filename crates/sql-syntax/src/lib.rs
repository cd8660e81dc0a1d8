//! SQL syntax: the parsers of both dialects, and what can be known of a statement before any table is opened.
//!
//! [`SqlStatement::parse`] reads any statement. Its grammar is written once, and leaves queries, expressions, tables and types to
//! the parser of the [default dialect](default_dialect) or of [Spark's](spark). Both give the same kind of [syntax tree](tree),
//! from which [`references`], [`time_travel`] and [`model_calls`] take what they need.
//!
//! The crate is pure, and does not depend on DataFusion, so that job files can be checked without the engine.

pub mod default_dialect;
pub mod model_calls;
mod parser;
pub mod references;
pub mod script;
pub mod spark;
pub mod spark_connect;
pub mod statement;
pub mod time_travel;
pub mod tree;

pub use parser::{MAX_SQL_BYTES, MAX_SQL_DEPTH, with_stack};
pub use statement::{SqlStatement, StatementKind};
