//! Values and columns: Spark's types and casts, and the kernels that many functions share.

pub mod byte_views;
pub(crate) mod calendar;
pub mod cast;
pub mod column_words;
pub mod datum;
pub mod group_log;
pub mod intervals;
pub(crate) mod lists;
pub mod sort_keys;
pub(crate) mod time_zones;
pub mod types;
