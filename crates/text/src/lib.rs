//! Text analysis, shared by SQL functions, feature steps and statistics.

pub mod analyzer;
pub mod languages;
