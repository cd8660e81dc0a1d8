//! Spark's SQL dialect: a parser, a translator to Sheaf's default dialect, and Spark's functions.
//!
//! The semantics are Spark 4's, by default with ANSI mode on and UTC as the session time zone. The translator is an
//! allow-list: whatever it cannot give Spark's meaning is rejected by name.

pub mod aggregates;
mod calendar;
pub mod cast;
mod collections;
mod csv;
mod datum;
pub mod error;
pub mod files;
mod functions;
mod java_regex;
mod java_time;
mod json;
mod lambdas;
mod lists;
pub mod min_max_total_order;
pub mod operators;
pub mod polymorphic;
pub mod registry;
mod settings;
pub mod sort_keys;
pub mod syntax;
mod text_options;
mod time_zones;
pub mod translate;
pub mod types;

pub use functions::ieee_math::MathFunc;
