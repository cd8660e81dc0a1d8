//! Database tables: a query runs once, and its result is stored as a Parquet table, called an *extract*.
//!
//! A database gives other rows, or another order, each time that it is asked. Planning, retried tasks and new leaders
//! therefore read only the extract.

pub mod process;
pub mod query;
pub mod scope;
