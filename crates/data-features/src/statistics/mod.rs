//! Passes over the prepared rows that compute statistics for splits, folds, forecasts and profiles.

pub mod data_profile;
pub mod forecast;
pub mod group_folds;
pub mod stratification;
pub mod time_quantiles;
pub mod training_profile;
