//! The functions of both SQL dialects, and the parsers of Spark's file readers.
//!
//! Every function gives the same bits on every machine, whatever the order of its input rows.

pub mod aggregates;
mod collections;
pub mod default_dialect;
mod java;
mod lambdas;
pub mod operators;
pub mod polymorphic;
pub mod registry;
pub mod scalar;
pub mod settings;
pub mod text_formats;
pub mod values;
pub mod windows;
pub mod workarounds;
